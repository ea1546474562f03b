//! Runs `annulus inspect` against a fleet, and applies its advice.

use std::collections::BTreeSet;
use std::process::Output;
use std::time::{Duration, Instant};

use annulus_testkit::cluster::agent::annulus_command;
use annulus_testkit::peers::dskit_fleet::DskitFleet;
use annulus_testkit::peers::{WAIT_TIMEOUT, until};
use serde_json::Value;

/// Returns the command `annulus inspect` with these arguments.
pub(super) fn command(arguments: &[String]) -> tokio::process::Command {
    let mut command = tokio::process::Command::from(annulus_command());
    command.arg("inspect").args(arguments).kill_on_drop(true);
    command
}

/// Returns the URLs of all members, followed by the flags.
pub(super) fn all_urls(fleet: &DskitFleet, flags: &[&str]) -> Vec<String> {
    fleet.urls().into_iter().chain(flags.iter().map(|flag| (*flag).to_owned())).collect()
}

/// Runs the command once. Checks that it sends Consul only reads, and that no member ever lists it.
pub(super) async fn run(fleet: &DskitFleet, arguments: &[String]) -> Output {
    let names: BTreeSet<String> = fleet.members.iter().map(|member| member.name.clone()).collect();
    let mut running = std::pin::pin!(command(arguments).output());
    let started = Instant::now();
    loop {
        let finished = tokio::time::timeout(Duration::from_millis(500), &mut running).await;
        // A member that joined would stay listed for seconds, until a probe of it failed.
        for member in &fleet.members {
            let listed = member.gossip_members().await;
            assert!(listed.is_subset(&names), "{} lists an unknown member: {listed:?}", member.name);
        }
        if let Ok(output) = finished {
            for request in fleet.proxy.requests() {
                assert!(request.starts_with("GET /v1/kv/"), "the command sent Consul {request}");
            }
            return output.unwrap();
        }
        assert!(started.elapsed() < 2 * WAIT_TIMEOUT, "the command does not exit");
    }
}

/// Runs the command once and returns its JSON report.
pub(super) async fn report(fleet: &DskitFleet, arguments: &[String]) -> Value {
    parse_report(&run(fleet, &[arguments, &["--output=json".to_owned()]].concat()).await)
}

/// Returns the JSON report of a run. Checks that the exit code matches the verdict.
pub(super) fn parse_report(output: &Output) -> Value {
    let report: Value = serde_json::from_slice(&output.stdout).unwrap_or_else(|error| panic!("{error}: {output:?}"));
    let code = match report["verdict"].as_str() {
        Some("safe") => 0,
        Some("unsafe") => 1,
        Some("unknown") => 3,
        _ => panic!("no verdict: {report:#}"),
    };
    assert_eq!(output.status.code(), Some(code), "{report:#}");
    report
}

/// Repeats the command until its report meets the condition, because a fleet needs time to settle after a change.
pub(super) async fn report_until(
    fleet: &DskitFleet,
    arguments: &[String],
    condition: impl Fn(&Value) -> bool,
) -> Value {
    let started = Instant::now();
    loop {
        let report = report(fleet, arguments).await;
        if condition(&report) {
            return report;
        }
        assert!(started.elapsed() < WAIT_TIMEOUT, "the expected report did not come; the last one is {report:#}");
    }
}

/// Waits for a safe verdict, and checks its stage and step.
pub(super) async fn safe(fleet: &DskitFleet, flags: &[&str], stage: &str, step: Option<&str>) -> Value {
    let report = report_until(fleet, &all_urls(fleet, flags), |report| report["verdict"] == "safe").await;
    assert_eq!((report["stage"].as_str(), report["step"].as_str()), (Some(stage), step), "{report:#}");
    assert!(strings(&report["blame"]).is_empty() && report["remedy"] == false, "{report:#}");
    report
}

/// Waits for an unsafe verdict in which the gate is closed and exactly these instances are blamed. The fault must
/// exist already, so any safe verdict in the meantime fails the test.
pub(super) async fn blocked(fleet: &DskitFleet, arguments: &[String], gate: &str, blame: &[&str]) -> Value {
    report_until(fleet, arguments, |report| {
        assert_ne!(report["verdict"], "safe", "{report:#}");
        report["verdict"] == "unsafe" && !closed(report, gate).is_empty() && strings(&report["blame"]) == blame
    })
    .await
}

/// Returns the closed gates of this name.
pub(super) fn closed<'a>(report: &'a Value, name: &str) -> Vec<&'a Value> {
    let gates = report["gates"].as_array().unwrap().iter();
    gates.filter(|gate| gate["name"] == name && gate["state"] == "closed").collect()
}

/// Returns the strings of a JSON array, sorted.
pub(super) fn strings(array: &Value) -> Vec<&str> {
    let mut strings: Vec<&str> = array.as_array().unwrap().iter().map(|item| item.as_str().unwrap()).collect();
    strings.sort_unstable();
    strings
}

/// Returns the advised YAML for the `runtime` or `static` file.
pub(super) fn advice<'a>(report: &'a Value, file: &str) -> Vec<&'a str> {
    let changes = report["changes"].as_array().unwrap().iter();
    changes.filter(|change| change["file"] == file).map(|change| change["yaml"].as_str().unwrap()).collect()
}

/// Replaces the runtime file with the advised one, if there is any.
pub(super) async fn apply_runtime(fleet: &mut DskitFleet, report: &Value) {
    for yaml in advice(report, "runtime") {
        fleet.set_runtime_file(yaml).await;
    }
}

/// Adds the advised static YAML, if there is any, and restarts the members one at a time.
pub(super) async fn apply_static(fleet: &mut DskitFleet, report: &Value) {
    let changes = advice(report, "static");
    for yaml in &changes {
        fleet.configure(*yaml);
    }
    if !changes.is_empty() {
        fleet.roll().await;
    }
}

/// Applies all changes of a report.
pub(super) async fn apply(fleet: &mut DskitFleet, report: &Value) {
    apply_runtime(fleet, report).await;
    apply_static(fleet, report).await;
}

/// Waits until the first member sees this many ACTIVE instances in the ingester ring, and returns them.
pub(super) async fn active_ingesters(fleet: &DskitFleet, count: usize) -> Vec<Value> {
    let instances = async || fleet.members[0].ring("ingester").await;
    let mut seen = Vec::new();
    until("the ingesters are ACTIVE", instances, |all| {
        seen.clone_from(all);
        all.len() == count && all.iter().all(|one| one["state"] == "ACTIVE")
    })
    .await;
    seen
}
