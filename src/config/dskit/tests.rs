//! Checks the dskit mapping table against the Annulus keys, and tests the converter.

#![allow(clippy::unwrap_used)]

use std::collections::BTreeSet;

use super::*;
use crate::config::schema;

#[test]
fn every_key_that_the_table_names_is_there() {
    let named = BLOCKS.iter().flat_map(|(_, _, settings)| settings.iter());
    let named = named.filter_map(|setting| match setting.here {
        Here::Key(key) | Here::Part(key, _) => Some(key),
        Here::Instead(_) | Here::Nothing(_) => None,
    });
    let missing: BTreeSet<&str> = named.filter(|key| schema::find(key).is_none()).collect();
    assert!(
        missing.is_empty(),
        "src/config/dskit/table.rs names {missing:?}, which are no keys of ours: were they renamed?"
    );
}

#[test]
fn keys_of_theirs_say_what_to_write() {
    for (path, part) in [
        ("memberlist.compression_enabled", "memberlist.compression: none"),
        ("memberlist.acquire_writer_timeout", "remove it, because"),
        ("kv.consul.http_client_timeout", "heartbeat_timeout"),
        ("rings[].instance_addr", "node.address"),
        ("rings[].instance_id", "write node.id"),
        ("rings[].availability_zone", "write node.zone"),
        ("rings[].kvstore", "`kv`"),
        ("partition_rings[].kvstore", "`kv`"),
        ("kvstore", "`kv`"),
        ("lifecycler", "`rings`"),
        ("multi_kv_config", "runtime_config.file"),
        ("ingester", "annulus config convert"),
    ] {
        assert!(instead(path).is_some_and(|text| text.contains(part)), "{path}: {:?}", instead(path));
    }
    for path in ["memberlist.bind_prot", "kv.acl_token", "rings[].nmae", "membrelist", "node.ingester"] {
        assert_eq!(instead(path), None, "{path}");
    }
}

fn mimir(text: &str) -> Converted {
    Converter::new(Program::Mimir).text(text).convert().unwrap()
}

#[test]
fn a_ring_in_another_store_is_left_out_and_said() {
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
    let made = mimir("ingester: {ring: {num_tokens: 9}}\nruler: {ring: {num_tokens: 9}}\n");
    for part in ["prefix: \"\"", "key: collectors/ring", "key: rulers/ring"] {
        assert!(made.yaml.contains(part), "{}", made.yaml);
    }
}

#[test]
fn flags_that_may_be_repeated_add_to_the_file_and_others_go_over_it() {
    let theirs = "memberlist: {join_members: [a], bind_port: 1}";
    let flags = ["-memberlist.join=b,c", "-memberlist.join=d", "-memberlist.bind-port=2"];
    let made = Converter::new(Program::Mimir).text(theirs).flags(flags).convert().unwrap();
    for part in [r#"join_members: ["a", "b", "c", "d"]"#, "bind_port: 2"] {
        assert!(made.yaml.contains(part), "{}", made.yaml);
    }
}

#[test]
fn the_port_that_they_announce_counts_with_an_address_only() {
    let has_port = |theirs| mimir(theirs).yaml.lines().any(|line| line.trim() == "advertise_port: 7946");
    assert!(!has_port("memberlist: {bind_port: 7950, advertise_port: 7946, advertise_addr: ''}"));
    assert!(has_port("memberlist: {bind_port: 7950, advertise_port: 7946, advertise_addr: 10.0.0.1}"));
}

#[test]
fn what_is_wrong_or_unknown_is_said_and_secrets_are_not() {
    let made = mimir(
        "ingester: {ring: {num_tokens: many, nmu_tokens: 1, heartbeat_timeout: 1s, kvstore: {consul: {acl_token: hunter2}}}}\n\
         memberlist: {bind_port: 99999}\ndistributor: {ring: {kvstore: {consul: {acl_token: hunter3}}}}\n",
    );
    for part in [
        "num_tokens = many is left out: the value must be a whole number",
        "ingester.ring.nmu_tokens is left out: unknown key",
        "memberlist.bind_port = 99999",
        "TO DO: rings[0].heartbeat_timeout",
        "acl_token: \"hunter2\"",
    ] {
        assert!(made.yaml.contains(part), "{part}: {}", made.yaml);
    }
    assert!(!format!("{made:?}").contains("hunter"), "the file has them, and no log");
    assert!(!made.yaml.contains("hunter3") && made.yaml.matches("hunter2").count() == 1, "{}", made.yaml);
    assert_eq!(made.problems[0].key, "rings[0].heartbeat_timeout");
}

#[test]
fn variables_stay_for_the_start_unless_they_are_wanted_now() {
    let made = mimir("memberlist: {bind_port: '${PORT}', cluster_label: '${NAME:-x}'}\n");
    assert!(
        made.yaml.contains("bind_port: ${PORT}") && made.yaml.contains("cluster_label: \"${NAME:-x}\""),
        "{}",
        made.yaml
    );
}
