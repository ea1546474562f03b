//! Tests of the converter.

#![allow(clippy::unwrap_used)]

use super::*;

fn mimir(text: &str) -> Converted {
    Converter::new(Program::Mimir).text(text).convert().unwrap()
}

#[test]
fn ring_in_another_store_is_omitted_with_a_note() {
    let made =
        mimir("ingester: {ring: {kvstore: {store: memberlist}}}\ndistributor: {ring: {kvstore: {store: consul}}}\n");
    assert!(
        made.yaml.contains("distributor.ring is left out") && !made.yaml.contains("name: distributor"),
        "{}",
        made.yaml
    );
    assert_eq!(made.problems, []);
}

#[test]
fn rings_below_several_prefixes_have_them_in_their_keys() {
    let made = mimir("target: ingester,ruler\n");
    for part in ["prefix: \"\"", "key: collectors/ring", "key: rulers/ring"] {
        assert!(made.yaml.contains(part), "{}", made.yaml);
    }
}

#[test]
fn repeatable_flags_append_to_the_file_and_other_flags_override_it() {
    let theirs = "memberlist: {join_members: [a], bind_port: 1}";
    let flags = ["-memberlist.join=b,c", "-memberlist.join=d", "-memberlist.bind-port=2"];
    let made = Converter::new(Program::Mimir).text(theirs).flags(flags).convert().unwrap();
    for part in ["join_members: [a, b, c, d]", "bind_port: 2"] {
        assert!(made.yaml.contains(part), "{}", made.yaml);
    }
}

#[test]
fn advertise_port_is_converted_only_with_an_advertise_addr() {
    let has_port = |theirs| mimir(theirs).yaml.lines().any(|line| line.trim() == "advertise_port: 7946");
    assert!(!has_port("memberlist: {bind_port: 7950, advertise_port: 7946, advertise_addr: ''}"));
    assert!(has_port("memberlist: {bind_port: 7950, advertise_port: 7946, advertise_addr: 10.0.0.1}"));
}

#[test]
fn invalid_and_unknown_settings_are_reported_without_leaking_secrets() {
    let made = mimir(
        "ingester: {ring: {num_tokens: many, nmu_tokens: 1, heartbeat_timeout: 1s, kvstore: {consul: {acl_token: hunter2}}}}\n\
         memberlist: {bind_port: 99999}\ndistributor: {ring: {kvstore: {consul: {acl_token: hunter3}}}}\n",
    );
    for part in [
        "num_tokens: `many` is left out: the value must be a whole number",
        "ingester.ring.nmu_tokens is left out: unknown key",
        "memberlist.bind_port: `99999`",
        "TO DO: rings[0].heartbeat_timeout",
        "acl_token: hunter2",
    ] {
        assert!(made.yaml.contains(part), "{part}: {}", made.yaml);
    }
    assert!(!format!("{made:?}").contains("hunter"), "Debug output must not contain secrets");
    assert!(!made.yaml.contains("hunter3") && made.yaml.matches("hunter2").count() == 1, "{}", made.yaml);
    let keys: Vec<&str> = made.problems.iter().map(|problem| problem.key.as_str()).collect();
    assert_eq!(keys, ["ingester.ring.num_tokens", "memberlist.bind_port", "rings[0].heartbeat_timeout"]);
}

#[test]
fn conversion_leaves_variables_unexpanded() {
    let made = mimir("memberlist: {bind_port: '${PORT}', cluster_label: '${NAME:-x}'}\n");
    assert!(
        made.yaml.contains("bind_port: ${PORT}") && made.yaml.contains("cluster_label: \"${NAME:-x}\""),
        "{}",
        made.yaml
    );
}
