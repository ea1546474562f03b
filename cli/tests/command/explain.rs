//! Tests `annulus explain`, the explanations that a node serves over HTTP, and the links to them.

use annulus::{Node, ProblemCode, Severity};
use annulus_testkit::cluster::fleet::config;
use annulus_testkit::{PortLease, http_client, page, root};
use serde_json::Value;

use crate::dev_cluster::{annulus, json_of};

/// Returns the exit code, and the output with all whitespace reduced to single spaces.
fn explain(arguments: &str) -> (Option<i32>, String) {
    let output = annulus(&format!("explain {arguments}")).output().unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    (output.status.code(), text.split_whitespace().collect::<Vec<_>>().join(" "))
}

async fn html(node: &Node, path: &str) -> String {
    let request = http_client().build().unwrap().get(format!("http://{}{path}", node.config().http.listen));
    let response = request.header("accept", "text/html").send().await.unwrap();
    assert_eq!(response.status(), 200, "{path}");
    response.text().await.unwrap()
}

#[test]
fn a_code_is_explained_without_a_node() {
    let (status, text) = explain("id_taken");
    assert_eq!(status, Some(0), "{text}");
    let code = ProblemCode::IdTaken;
    for part in [code.explanation(), code.remedy(), "not ready: always", "`annulus explain AnnulusDuplicateId`"] {
        assert!(text.contains(part), "{part} is not in {text}");
    }
    assert_eq!(explain("ID-Taken").1, text);
    for gate in annulus::node::Preflight::gate_names() {
        assert!(explain(gate).1.starts_with(&format!("{gate} Open when")), "{gate}");
    }
    let (_, runbook) = explain("AnnulusNodeDown");
    assert!(runbook.contains("systemctl start annulus") && !runbook.contains("```"), "{runbook}");
    assert!(runbook.contains("`annulus explain AnnulusInstanceUnhealthy`"), "{runbook}");
}

#[test]
fn an_unknown_code_fails_with_similar_names() {
    for (typed, meant) in [("stor_lots", "store_lost"), ("udp", "udp_blocked"), ("NodeDown", "AnnulusNodeDown")] {
        let (status, text) = explain(typed);
        assert!(status == Some(1) && text.contains(&format!("did you mean `{meant}`")), "{text}");
    }
    let (status, text) = explain("zzzzzzzz");
    assert!(status == Some(1) && text.contains("`annulus explain` lists them"), "{text}");
}

#[test]
fn every_code_and_alert_is_listed_and_refers_only_to_existing_texts() {
    let all = json_of(annulus("explain"));
    let (_, listed) = explain("");
    let entries: Vec<&Value> =
        ["problems", "alerts", "gates"].iter().flat_map(|kind| all[kind].as_array().unwrap()).collect();
    let names: Vec<&str> = entries.iter().map(|entry| entry["code"].as_str().unwrap()).collect();
    let rules = std::fs::read_to_string(root().join("deploy/prometheus/alerts.yaml")).unwrap();
    let alerts = rules.lines().filter_map(|line| line.trim().strip_prefix("- alert: "));
    for name in ProblemCode::ALL.iter().map(|code| code.as_str()).chain(alerts).chain(["steady", "runtime", "readers"])
    {
        assert!(names.contains(&name) && listed.contains(name), "{name} is not listed");
    }
    for entry in entries {
        assert!(entry["alert"].as_str().is_none_or(|alert| names.contains(&alert)), "{entry}");
        for text in ["explanation", "remedy"].map(|field| entry[field].as_str().unwrap()) {
            assert!(!text.is_empty() && !text.contains("](") && !text.contains("**"), "{entry}");
            for rest in text.split("annulus explain ").skip(1) {
                assert!(names.contains(&rest.split(['`', '\n']).next().unwrap()), "{entry}");
            }
            for rest in text.split("(docs/").skip(1) {
                let file = rest.split(['#', ')']).next().unwrap();
                assert!(root().join("docs").join(file).is_file(), "{file} in {entry}");
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_serves_the_same_texts_at_the_links_of_its_problems() {
    let mut config = config(1);
    let ports = PortLease::new(1);
    let address = format!("127.0.0.1:{}", ports.ports()[0]);
    config.http.listen.clone_from(&address);
    ports.release();
    let node = Node::builder(config).serve().await.unwrap();
    for (path, command) in [("/api/v1/explain", "explain"), ("/explain/store_lost", "explain store_lost")] {
        let served: Value = serde_json::from_str(&page(&node, path).await.1).unwrap();
        assert_eq!(served, json_of(annulus(command)));
    }
    let (status, body) = page(&node, "/api/v1/explain/store_lots").await;
    assert!(status == 404 && body.contains("did you mean `store_lost`"), "{body}");
    assert!(html(&node, "/explain").await.contains(r#"explain/AnnulusNodeDown""#));
    assert!(html(&node, "/explain/AnnulusNodeDown").await.contains("systemctl start annulus</pre>"));

    assert_eq!(page(&node, "/explain/disk_full").await.0, 404);
    node.raise_problem("disk_full", "/data", Severity::Warning, "<b>no space</b>");
    node.raise_problem(ProblemCode::LogUnwritable.as_str(), "stderr", Severity::Warning, "<b>no space</b>");
    for (code, remedy) in [("disk_full", "documentation"), ("log_unwritable", ProblemCode::LogUnwritable.remedy())] {
        let problem = node.problems().into_iter().find(|problem| problem.code == code).unwrap();
        let shown = html(&node, &problem.url()).await;
        assert!(shown.contains(remedy) && shown.contains("&lt;b&gt;no space"), "{shown}");
    }
    let listed =
        String::from_utf8(annulus(&format!("problems --node http://{address}")).output().unwrap().stdout).unwrap();
    for help in ["annulus explain log_unwritable".to_owned(), format!("http://{address}/explain/disk_full")] {
        assert!(listed.lines().any(|line| line == help), "{help} is not in {listed}");
    }
    node.leave().await;
}
