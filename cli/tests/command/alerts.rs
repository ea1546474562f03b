//! Tests of the alerts, dashboards and runbooks. Rules and dashboards use only metrics that nodes export, and every
//! alert has a runbook. A real Prometheus raises alerts for real nodes, and the runbooks' commands resolve them.
//!
//! This takes about 40 seconds, mostly spent waiting for gossip and for alerts, whose durations are scaled to a
//! hundredth. `scripts/soak alerts` covers every alert.

#![cfg(unix)]

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use annulus_testkit::checks::runbook;
use annulus_testkit::cluster::fleet::until;
use annulus_testkit::cluster::monitored::{JOB, MonitoredFleet, PREFIX, deploy};
use annulus_testkit::root;
use annulus_testkit::servers::prometheus::promtool;
use serde_json::Value;

const PROGRAM: &str = env!("CARGO_BIN_EXE_annulus");
const DASHBOARDS: [&str; 3] = ["ring", "gossip", "migration"];

fn deployed(path: &str) -> String {
    std::fs::read_to_string(root().join("deploy").join(path)).unwrap()
}

fn page(name: &str) -> String {
    std::fs::read_to_string(root().join("docs").join(name)).unwrap()
}

/// Runs promtool and asserts that it succeeds. Returns `false` if promtool is not installed.
fn content(arguments: &[&str], directory: &std::path::Path) -> bool {
    let Some(output) = promtool(arguments, directory) else { return false };
    let said = String::from_utf8_lossy(&output.stdout) + String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() && !said.contains("FAILED"), "{arguments:?}: {said}");
    true
}

/// Returns the metric names in a text, except Prometheus's own.
fn metrics(text: &str) -> BTreeSet<String> {
    let parts: Vec<_> = text.split("{job=~").collect();
    let name = |part: &&str| {
        let start = part.trim_end_matches(|symbol: char| symbol.is_ascii_alphanumeric() || "_:".contains(symbol)).len();
        part[start..].to_owned()
    };
    let names = parts[..parts.len() - 1].iter().map(name);
    names.filter(|name| !["up", "ALERTS"].contains(&name.as_str())).collect()
}

/// Returns the name and text of each rule in a file.
fn rules(text: &str, mark: &str) -> Vec<(String, String)> {
    let mark = format!("      - {mark}: ");
    let rules = text.split(&mark).skip(1);
    rules.map(|rule| rule.split_once('\n').unwrap()).map(|(name, rule)| (name.to_owned(), rule.to_owned())).collect()
}

#[test]
fn every_alert_has_a_runbook_and_every_problem_code_has_an_alert() {
    let books = runbook::read(&page("runbooks.md"));
    let alerts = rules(&deployed("prometheus/alerts.yaml"), "alert");
    let names: Vec<_> = alerts.iter().map(|(name, _)| name).collect();
    assert_eq!(books.keys().collect::<BTreeSet<_>>(), names.iter().copied().collect(), "runbooks must match alerts");
    for (name, rule) in &alerts {
        let link = rule.lines().find_map(|line| line.trim().strip_prefix("runbook_url: ")).unwrap();
        let explains = link.contains(&format!("/explain/{name}")) || link.contains("/explain/{{ $labels.code }}");
        // AnnulusNotScraped has no link, because it fires when Prometheus knows no node that could serve the runbook.
        assert!(if name == "AnnulusNotScraped" { link == "''" } else { explains }, "{link}");
        assert!(rule.contains(&format!("runbook: annulus explain {name}\n")), "{name} does not name its runbook");
        let book = &books[name];
        assert!(!book.shown.is_empty() && !book.cure.is_empty(), "{name}: the runbook lacks a diagnosis or a fix");
    }
    // Each problem code that the AnnulusProblem alert excludes is covered by another alert, directly or through a
    // metric. Two codes are excluded only during a rollout.
    let codes = |text: &str| -> BTreeSet<String> {
        let lists = text.split(", code").skip(1).map(|part| part.split('"').nth(1).unwrap());
        lists.flat_map(|list| list.split('|')).map(str::to_owned).collect()
    };
    let of = |name: &str| codes(&alerts.iter().find(|(alert, _)| alert == name).unwrap().1);
    let others = alerts.iter().filter(|(name, _)| name != "AnnulusProblem").flat_map(|(_, rule)| codes(rule));
    let told =
        ["actor_panicked", "mirror_behind", "ring_degraded", "runtime_config_refused", "alone", "seed_unreachable"];
    let told = told.map(str::to_owned);
    assert_eq!(of("AnnulusProblem"), others.chain(told).collect());

    // `ProblemCode::alert` must return the alert that covers the code.
    for code in annulus::ProblemCode::ALL {
        let alert = code.alert();
        let name = code.as_str();
        let is_excluded = of("AnnulusProblem").contains(name) && !["alone", "seed_unreachable"].contains(&name);
        assert_eq!(alert != "AnnulusProblem", is_excluded, "{name} names the wrong alert, {alert}");
        assert!(!is_excluded || of(alert).is_empty() || of(alert).contains(name), "{alert} does not cover {name}");
    }
}

/// Returns the metrics used by each alert, dashboard and recording rule.
fn users() -> BTreeMap<String, BTreeSet<String>> {
    let dashboards = DASHBOARDS.iter().map(|name| ((*name).to_owned(), deployed(&format!("grafana/{name}.json"))));
    let recorded = rules(&deployed("prometheus/recording.yaml"), "record");
    let alerts = rules(&deployed("prometheus/alerts.yaml"), "alert");
    dashboards.chain(recorded).chain(alerts).map(|(user, text)| (user, metrics(&text))).collect()
}

#[test]
fn dashboards_can_be_imported_and_read() {
    for name in DASHBOARDS {
        let dashboard: Value = serde_json::from_str(&deploy(PROGRAM, &["dashboard", name])).unwrap();
        assert_eq!(dashboard["uid"], format!("annulus-{name}"));
        assert!(dashboard["schemaVersion"].as_u64().unwrap() >= 39 && dashboard["id"].is_null());
        let variables = dashboard["templating"]["list"].as_array().unwrap();
        assert_eq!((&variables[0]["name"], &variables[0]["type"]), (&"datasource".into(), &"datasource".into()));
        let mut ids = BTreeSet::new();
        let mut taken = BTreeSet::new();
        for panel in dashboard["panels"].as_array().unwrap() {
            let title = panel["title"].as_str().unwrap();
            assert!(ids.insert(panel["id"].as_u64().unwrap()), "{title}: duplicate panel id");
            let place = |side: &str| panel["gridPos"][side].as_u64().unwrap();
            for (x, y) in (0..place("w")).flat_map(|x| (0..place("h")).map(move |y| (x, y))) {
                assert!(place("x") + x < 24, "{title} exceeds the grid width");
                assert!(taken.insert((place("x") + x, place("y") + y)), "{title} overlaps another panel");
            }
            if panel["type"] == "row" {
                continue;
            }
            assert!(
                panel["description"].as_str().is_some_and(|text| text.ends_with('.')),
                "{title} has no description"
            );
            assert!(panel["fieldConfig"]["defaults"]["unit"].is_string(), "{title} has no unit");
            for target in panel["targets"].as_array().unwrap().iter().chain([panel]) {
                assert_eq!(target["datasource"]["uid"], "${datasource}", "{title}");
            }
        }
    }
}

/// Returns every dashboard query, in the form that Grafana would send to Prometheus.
fn queries() -> Vec<(String, String)> {
    let mut queries = Vec::new();
    for name in DASHBOARDS {
        let dashboard: Value =
            serde_json::from_str(&deploy(PROGRAM, &["dashboard", name, "--metrics-prefix", PREFIX])).unwrap();
        for panel in dashboard["panels"].as_array().unwrap() {
            for target in panel["targets"].as_array().into_iter().flatten() {
                let query = target["expr"].as_str().unwrap().replace("$__rate_interval", "10s").replace("$job", JOB);
                let query = query.replace("$cluster", ".*").replace("$namespace", ".*");
                queries.push((format!("{name}: {}", panel["title"]), query));
            }
        }
    }
    queries
}

mod slow {
    use super::*;

    #[test]
    fn every_prometheus_rule_is_tested_and_passes_promtool() {
        let folder = root().join("deploy/prometheus");
        if !content(&["check", "rules", "--lint=all", "--lint-fatal", "alerts.yaml", "recording.yaml"], &folder) {
            return;
        }
        let tests: Vec<PathBuf> =
            std::fs::read_dir(folder.join("tests")).unwrap().map(|file| file.unwrap().path()).collect();
        let arguments: Vec<_> =
            ["test", "rules"].into_iter().chain(tests.iter().map(|test| test.to_str().unwrap())).collect();
        content(&arguments, &folder);
        let cases = deployed("prometheus/tests/alerts.yaml");
        for (alert, _) in rules(&deployed("prometheus/alerts.yaml"), "alert") {
            assert!(cases.contains(&format!("alertname=\"{alert}\"")), "no test fires {alert}");
        }
        let cases = deployed("prometheus/tests/recording.yaml");
        for (name, _) in rules(&deployed("prometheus/recording.yaml"), "record") {
            assert!(cases.contains(&format!("expr: {name}\n")), "no test covers {name}");
        }
    }

    #[test]
    fn generated_rules_work_with_a_custom_job_prefix_and_grouping() {
        let folder = tempfile::tempdir().unwrap();
        let file = |name: &str, text: &str| std::fs::write(folder.path().join(name), text).unwrap();
        // By default, the command prints the files unchanged.
        let usual = deploy(PROGRAM, &["rules"]);
        assert!(usual.starts_with(&deployed("prometheus/alerts.yaml")), "{usual}");
        for (name, rule) in rules(&deployed("prometheus/recording.yaml"), "record") {
            assert!(usual.contains(&format!("- record: {name}\n{rule}")), "{name} is missing or differs");
        }
        // The rule tests also pass with a different job, prefix and grouping.
        let other = [
            "--job",
            r"prod\.ring|x",
            "--host-prefix",
            "my_",
            "--by",
            "region,job",
            "--runbooks",
            "https://wiki/annulus",
        ];
        let other = deploy(PROGRAM, &[&["rules"], &other[..]].concat());
        file("rules.yaml", &other);
        assert!(
            !other.contains("namespace, job")
                && !other.contains("/explain/")
                && other.contains("https://wiki/annulus#annulusnodedown")
        );
        let cases = deployed("prometheus/tests/alerts.yaml").replace("../alerts.yaml", "rules.yaml");
        let cases = cases
            .replace("series: '", "series: 'my_")
            .replace("my_up{", "up{")
            .replace("job=\"annulus\"", "job=\"prod.ring\"");
        file("tests.yaml", &cases);
        content(&["test", "rules", "tests.yaml"], folder.path());
        // Alerts can group across jobs, but recording rules keep `job` for the dashboards.
        let across = deploy(PROGRAM, &["rules", "--by", "cluster"]);
        assert!(
            across.contains("> count by (cluster) (up{") && across.contains("expr: sum by (cluster, job) (up{"),
            "{across}"
        );
        // The PrometheusRule resource contains the same rules, indented.
        let resource = deploy(PROGRAM, &["rules", "--prometheus-rule"]);
        let (head, rules) = resource.split_once("spec:\n").unwrap();
        assert!(head.contains("kind: PrometheusRule"), "{head}");
        let rules: String =
            rules.lines().map(|line| line.strip_prefix("  ").unwrap_or(line).to_owned() + "\n").collect();
        assert_eq!(rules, usual);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn alerts_fire_on_real_faults_and_resolve_with_the_runbook_commands() {
        let Some(mut watched) = MonitoredFleet::start(PROGRAM, "0.01").await else { return };

        // Inject three faults: kill a node, give another an invalid runtime file, and give a third the wrong cluster
        // label.
        watched.fleet.host("ingester-5").kill();
        watched.fleet.host("ingester-4").write("runtime.yaml", "multi_kv_config: { mirror_enabled: ");
        watched.restart_with("ingester-3", "cluster_label: prod", "cluster_label: prodd").await;
        let gossip = "AnnulusGossipMembersOutOfSync";
        for alert in ["AnnulusNodeDown", "AnnulusInstanceUnhealthy", "AnnulusBadRuntimeConfig", gossip] {
            watched.prometheus.fires(alert).await;
        }

        // Every dashboard query must now return data.
        for (panel, query) in queries() {
            until(&format!("{panel} shows something: {query}"), async || {
                !watched.prometheus.query(&query).await.is_empty()
            })
            .await;
        }
        let there = watched.prometheus.names().await;
        for (user, names) in users() {
            for name in names {
                let there = there.contains(&name) || there.contains(&format!("{PREFIX}{name}"));
                assert!(there, "{user} uses {name}, which no node exports");
            }
        }

        for (alert, host) in [
            (gossip, "ingester-3"),
            ("AnnulusBadRuntimeConfig", "ingester-4"),
            ("AnnulusInstanceUnhealthy", "ingester-1"),
            ("AnnulusNodeDown", "ingester-5"),
        ] {
            watched.cure(alert, host).await;
        }
    }
}
