//! The agent's log: messages, fields, levels and targets.

#![cfg(unix)]

use std::process::Stdio;
use std::sync::mpsc::Receiver;

use annulus_testkit::child_process::ChildGuard;
use serde_json::Value;

use super::settings::FREE_PORTS;
use crate::dev_cluster::{DEADLINE, annulus, json_of, lines};

const FAST: [&str; 5] = [
    "node.address=127.0.0.1:9095",
    "rings.0.name=ingester",
    "memberlist.probe_interval=300ms",
    "memberlist.probe_timeout=150ms",
    "memberlist.suspicion_mult=3",
];

struct Logged {
    process: ChildGuard,
    log: Receiver<String>,
    seen: Vec<String>,
}

impl Logged {
    fn start(id: &str, options: &str) -> Self {
        let mut command = annulus(&format!("agent --set node.id={id} --set node.zone=zone-{id} {options}"));
        command.args(FREE_PORTS.into_iter().chain(FAST).flat_map(|setting| ["--set", setting]));
        let mut process = ChildGuard::from(command.stderr(Stdio::piped()).spawn().unwrap());
        Self { log: lines(process.stderr.take().unwrap()), process, seen: Vec::new() }
    }

    /// Waits for a line that contains all these parts.
    fn line(&mut self, parts: &[&str]) -> String {
        loop {
            if let Some(line) = self.seen.iter().find(|line| parts.iter().all(|part| line.contains(part))) {
                return line.clone();
            }
            let line = self.log.recv_timeout(DEADLINE).unwrap_or_else(|_| panic!("no {parts:?} in {:#?}", self.seen));
            self.seen.push(line);
        }
    }

    fn json(&mut self, parts: &[&str]) -> Value {
        serde_json::from_str(&self.line(parts)).unwrap()
    }
}

#[test]
fn a_death_is_a_warning_with_fields_and_every_line_names_the_node() {
    let mut json = Logged::start("n1", "--log-format json");
    let seed = json.json(&["gossip is listening"])["fields"]["address"].as_str().unwrap().to_owned();
    let url = json.json(&["HTTP is listening"])["fields"]["url"].as_str().unwrap().to_owned();
    let join = format!("--set memberlist.join_members={seed}");
    let mut text = Logged::start("n2", &format!("{join} --set memberlist.randomize_node_name=true"));
    let victim = Logged::start("n3", &join);
    text.line(&["member joined", r#"member="n3""#]);
    json.line(&["ring_changed", r#""instances":3"#]);

    // Without zone-aware routing, the members' zones come from their instances.
    let members = json_of(annulus(&format!("members --node {url}")));
    let zones: Vec<_> = members["members"].as_array().unwrap().iter().map(|member| &member["zone"]).collect();
    assert_eq!(zones, ["zone-n1", "zone-n2", "zone-n3"]);

    victim.process.signal("KILL");
    let line = text.line(&["member was declared dead", r#"member="n3""#]);
    assert!(line.contains(" WARN ") && line.contains(r#"kind="member_failed""#), "{line}");
    for line in &text.seen {
        assert!(line.matches(r#" node="n2""#).count() == 1, "{line}");
    }
    let line = json.json(&["member_failed", r#""member":"n3""#]);
    assert_eq!((&line["level"], &line["fields"]["message"]), (&"WARN".into(), &"member was declared dead".into()));
    assert_eq!(line["target"], "annulus::actors::events");
    for line in &json.seen {
        assert_eq!(serde_json::from_str::<Value>(line).unwrap()["fields"]["node"], "n1", "{line}");
    }
}

#[test]
fn documented_targets_select_lines_and_problems_name_their_help() {
    let filter = "annulus::actors::membership=debug,annulus::actors::transport=debug,annulus::actors::events=warn";
    let mut seed = Logged::start("n1", &format!("--log-format json --log {filter},annulus::agent=info"));
    let address = seed.json(&["gossip is listening"])["fields"]["address"].as_str().unwrap().to_owned();
    let options = format!("--log {filter} --set memberlist.join_members={address} --set memberlist.cluster_label=x");
    Logged::start("n2", &options).line(&["annulus::actors::membership", "could not join any seed"]);
    seed.line(&["annulus::actors::transport", "stream refused"]);
    let problem = seed.json(&[r#""problem":"foreign_label""#]);
    assert_eq!(problem["fields"]["help"], "annulus explain foreign_label");
}
