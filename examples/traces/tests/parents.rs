//! Runs the example, and checks the links between its spans.

use std::process::Command;

use serde_json::Value;

#[test]
fn one_trace_crosses_both_processes() {
    let output = Command::new(env!("CARGO_BIN_EXE_traces")).output().expect("the example starts");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let text = String::from_utf8_lossy(&output.stdout);
    let spans: Vec<Value> = text.lines().map(|line| serde_json::from_str(line).expect(line)).collect();
    let find = |name: &str| spans.iter().find(|span| span["span"] == name).expect(&text);
    let request = find("request");
    let message = find("greetings/greet");
    let compose = find("compose");

    assert_eq!([&request["process"], &message["process"]], ["caller", "owner"]);
    assert_eq!(message["parent"], request["id"]);
    assert_eq!(compose["parent"], message["id"]);
    assert!(spans.iter().all(|span| span["trace"] == request["trace"]), "{text}");
    assert_eq!([&message["table"], &message["message_name"]], ["greetings", "greet"]);
    assert_eq!(message["kind"], "Server");
    assert!(message["shard"].is_string());
}
