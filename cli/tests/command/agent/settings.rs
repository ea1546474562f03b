//! `annulus agent` runs without a configuration file.

#![cfg(unix)]

use std::process::{Command, Stdio};

use annulus_testkit::child_process::ChildGuard;
use serde_json::Value;

use crate::dev_cluster::{DEADLINE, annulus, eventually, json_of, lines};

/// Settings that put an agent on free loopback ports.
pub(crate) const FREE_PORTS: [&str; 3] =
    ["memberlist.bind_addr=127.0.0.1", "memberlist.bind_port=0", "http.listen=127.0.0.1:0"];

const INSTANCE: [&str; 3] = ["node.id=solo", "node.address=127.0.0.1:9095", "rings.0.name=ingester"];

/// Starts an agent, and returns it with its URL once its instance is in the ring.
pub(crate) fn start_agent(mut command: Command) -> (ChildGuard, String) {
    let mut agent = ChildGuard::from(command.args(["--log-format", "json"]).stderr(Stdio::piped()).spawn().unwrap());
    let log = lines(agent.stderr.take().unwrap());
    let url = loop {
        let line = log.recv_timeout(DEADLINE).expect("the agent did not log its URL");
        let record: Value = serde_json::from_str(&line).unwrap_or_else(|_| panic!("{line}"));
        if let Some(url) = record["fields"]["url"].as_str() {
            break url.to_owned();
        }
    };
    let rings = || json_of(annulus(&format!("ring --node {url}")));
    eventually(rings, |rings| rings["rings"][0]["instances"][0]["state"] == "ACTIVE");
    (agent, url)
}

fn assert_runs(command: Command) {
    let (mut agent, url) = start_agent(command);
    assert_eq!(json_of(annulus(&format!("ring ingester --node {url}")))["instances"][0]["id"], "solo");
    agent.signal("TERM");
    assert_eq!(agent.wait_for_exit(DEADLINE), Some(0));
}

#[test]
fn an_agent_runs_from_set_alone() {
    let mut command = annulus("agent");
    command.args(FREE_PORTS.into_iter().chain(INSTANCE).flat_map(|setting| ["--set", setting]));
    assert_runs(command);
}

#[test]
fn an_agent_runs_from_the_environment_alone() {
    let mut command = annulus("agent");
    for setting in FREE_PORTS.into_iter().chain(INSTANCE) {
        let (key, value) = setting.split_once('=').unwrap();
        command.env(format!("ANNULUS__{}", key.to_uppercase().replace('.', "__")), value);
    }
    assert_runs(command);
}

#[test]
fn a_missing_setting_is_named() {
    let output = annulus("agent").args(FREE_PORTS.into_iter().flat_map(|setting| ["--set", setting])).output().unwrap();
    assert_eq!(output.status.code(), Some(1));
    assert!(String::from_utf8_lossy(&output.stderr).contains("node.id"), "{output:?}");
}
