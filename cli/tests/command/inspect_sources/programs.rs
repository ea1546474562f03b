//! `annulus inspect` against recorded Loki and Tempo responses.

use serde_json::{Value, json};

use super::{Mock, assert_gate, consul_with, cortex_config, gossip_address, inspect, inspect_with, node, response};

/// Serves a recorded process, which responds to other paths with `other_status`. Give the command `--consul`, and
/// `--gossip` if the process gossips, so that it does not contact the recorded addresses.
fn replay(name: &str, other_status: &'static str, edit: fn(String) -> String) -> Mock {
    let [config, metrics] = ["config.yaml", "metrics.txt"].map(|page| {
        edit(std::fs::read_to_string(annulus_testkit::root().join(format!("tests/data/{name}.{page}"))).unwrap())
    });
    let config_path = if name.starts_with("tempo") { "/status/config" } else { "/config" };
    Mock::start(move |path| match path {
        _ if path == config_path => response("200 OK", config.clone()),
        "/metrics" => response("200 OK", metrics.clone()),
        _ => response(other_status, ""),
    })
}

#[test]
fn runtime_file_of_loki_is_unknown_until_it_is_given() {
    let consul = consul_with(&[("u0", 1)]);
    let folder = tempfile::tempdir().unwrap();
    let file = |name: &str, content: &str| {
        std::fs::write(folder.path().join(name), content).unwrap();
        format!("--runtime-file={}", folder.path().join(name).display())
    };
    let empty = file("empty", "{}");
    let early = file("early", "multi_kv_config: {primary: memberlist}");
    let run = |loki: &Mock, flags: &[&str]| inspect(&[&[&*loki.host, "--consul", &*consul.host][..], flags].concat());
    for status in ["404 Not Found", "307 Temporary Redirect", "500 Internal Server Error", "200 OK"] {
        let loki = replay("loki/solo", status, |page| page);
        let unread = run(&loki, &[]);
        assert_gate(&unread, "runtime", "unknown", "--runtime-file");
        assert_eq!(unread.json()["processes"][0]["error"], Value::Null);
        assert_gate(&run(&loki, &[&early]), "runtime", "closed", "names memberlist as the primary");
        assert_gate(&run(&loki, &[&empty]), "runtime", "open", "");
    }

    let two_files =
        replay("loki/solo", "404 Not Found", |page| page.replace("/runtime.yaml", "/runtime.yaml,/more.yaml"));
    assert_gate(&run(&two_files, &[&empty]), "runtime", "unknown", "/more.yaml");
    assert_gate(&run(&two_files, &[&early, &empty]), "runtime", "closed", "names memberlist");
    let no_file = replay("loki/solo", "404 Not Found", |page| page.replace("/var/loki/ui/u0/runtime.yaml", "''"));
    assert_gate(&run(&no_file, &[]), "runtime", "open", "");
    for other in [
        "{apiVersion: v1, kind: ConfigMap, data: {runtime.yaml: 'multi_kv_config: {primary: memberlist}'}}",
        "{loki: {runtimeConfig: {multi_kv_config: {primary: memberlist}}}}",
        "{ingester: {lifecycler: {}}, overrides: {}}",
    ] {
        let refused = run(&no_file, &[&file("other", other)]);
        assert!(refused.code == 2 && refused.stderr.contains("is not a runtime file"), "{other}: {}", refused.stderr);
    }
    let malformed = run(&no_file, &[&file("malformed", "multi_kv_config: [")]);
    assert!(malformed.code == 2 && !malformed.stderr.contains("contacting"), "{}", malformed.stderr);
}

#[test]
fn first_step_of_loki_covers_the_ui_ring_and_text_reports_a_cause_once() {
    let consul = consul_with(&[("u0", 1)]);
    let loki = replay("loki/solo", "404 Not Found", |page| page);
    let change = inspect(&[&loki.host, "--consul", &consul.host]).json()["changes"][0].to_string();
    assert!(
        change.contains("collectors/ui") && change.contains("Set ingester.lifecycler.tokens_file_path"),
        "{change}"
    );
    assert_eq!(change.matches("will move keys").count(), 1, "{change}");

    let text = inspect_with(&[], &[&loki.host, "--consul", &consul.host]).stdout;
    assert!(text.matches("was observed for only").count() == 1 && text.contains(" s (all rings)"), "{text}");
}

#[test]
fn migration_is_not_complete_while_any_block_or_client_uses_consul() {
    let consul = consul_with(&[]);
    let member = node("a", "transport: tcp");
    let run = |name: &str, edit: fn(String) -> String| {
        let process = replay(name, "404 Not Found", edit);
        inspect(&[&process.host, "--consul", &consul.host, "--gossip", &gossip_address(&member)])
    };
    assert_gate(&run("loki/finished", |page| page), "leftovers", "closed", "common.ring.kvstore");
    let loki = replay("loki/finished", "404 Not Found", |page| page);
    let text = inspect_with(&[], &[&loki.host, "--consul", &consul.host, "--gossip", &gossip_address(&member)]).stdout;
    assert!(text.contains("\n  block common.ring.kvstore\n"), "{text}");
    let moved = run("loki/finished", |page| page.replace("store: consul", "store: memberlist"));
    assert_gate(&moved, "leftovers", "open", "");

    let report = run("tempo/distributor", |page| page).json();
    assert_eq!(report["stage"], "solo", "{report}");
    assert_eq!(report["changes"][0]["rings"], json!(["collectors/metrics-generator"]), "{report}");
    // No table has a ring of this name.
    let renamed = run("tempo/distributor", |page| page.replace("generator", "maker"));
    assert_gate(&renamed, "leftovers", "closed", "metrics_maker.ring.kvstore");
    assert_gate(&renamed, "leftovers", "closed", "the store client \"metrics-maker-ring\"");
}

#[test]
fn ring_is_selected_by_name_and_other_processes_are_queried_under_the_path_prefix() {
    let config = cortex_config(&consul_with(&[("cx2", 1)]), None);
    let [first, second] = ["id: cx1", "id: cx2"].map(|id| {
        let config = config.replace("id: cx1", id).replace("http_path_prefix: \"\"", "http_path_prefix: /db/");
        Mock::start(move |path| match path {
            "/db/config" => response("200 OK", config.clone()),
            "/db/metrics" => response("200 OK", "up 1"),
            _ => response("404 Not Found", ""),
        })
    });
    let url = format!("{}/db", first.host);
    let port = second.host.rsplit(':').next().unwrap();
    let run = inspect(&[&url, "--http-port", port, "--ring", "ingester"]);
    assert_gate(&run, "sources", "open", "2 processes were read");
    assert_eq!(run.json()["rings"][0]["key"], "collectors/ring");
    let mistyped = inspect(&[&url, "--ring", "ingestor"]).stderr;
    assert!(mistyped.contains("collectors/ring"), "{mistyped}");
}
