//! `annulus dev` starts a cluster, kills and restarts its nodes, rehearses a migration, and leaves nothing behind.

#![cfg(unix)]

use std::fs;
use std::net::SocketAddr;
use std::process::Output;

use annulus_testkit::servers::consul::Consul;
use annulus_testkit::servers::etcd::Etcd;
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD as BASE64;
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::net::TcpSocket;

use crate::dev_cluster::{DevCluster, annulus, eventually, find};

/// A key of another cluster that uses the same server.
const FOREIGN_KEY: &str = "annulus/kv/settings";

#[track_caller]
fn assert_fails(output: &Output, code: i32, cause: &str) {
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(code), "{stderr}");
    assert!(stderr.contains(cause), "{cause:?} is not in {stderr:?}");
}

/// Returns one field of every item in a list, sorted.
fn column(list: &Value, field: &str) -> Vec<String> {
    let mut values: Vec<_> = list.as_array().unwrap().iter().map(|item| item[field].as_str().unwrap().into()).collect();
    values.sort();
    values
}

fn owners(cluster: &DevCluster) -> Vec<String> {
    column(&cluster.json("ring lookup ingester user-42")["instances"], "id")
}

/// Returns an address that refuses connections for as long as the socket lives.
fn refusing_address() -> (TcpSocket, SocketAddr) {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let address = socket.local_addr().unwrap();
    (socket, address)
}

#[test]
fn tokens_survive_when_every_node_is_killed() {
    let (cluster, _) = DevCluster::start("--nodes 2");
    let tokens = || ["node-1", "node-2"].map(|id| cluster.wait_for_health(id, true)["token_list"].clone());
    let before = tokens();
    for command in ["kill node-1", "kill node-2", "restart node-2", "restart node-1", "restart node-1"] {
        cluster.json(&format!("dev {command}"));
    }
    assert_eq!(tokens(), before);
    cluster.json("dev kill node-2");
    assert_eq!(cluster.stop("TERM"), Some(0));
}

#[test]
fn clusters_of_any_size_run_side_by_side() {
    let (single, _) = DevCluster::start("--nodes 1");
    let (five, overview) = DevCluster::start("--nodes 5");
    assert_eq!(column(&overview["nodes"], "zone"), ["zone-a", "zone-a", "zone-b", "zone-b", "zone-c"]);
    assert_eq!(column(&five.json("ring ingester")["instances"], "id"), column(&overview["nodes"], "id"));
    assert_eq!(owners(&single), ["node-1"]);
    assert_eq!((single.stop("HUP"), five.stop("TERM")), (Some(0), Some(0)));
}

#[test]
fn the_suggested_commands_work() {
    let mut cluster = DevCluster::start_in_terminal("");
    cluster.paste_export();
    let suggested: Vec<_> = cluster.printed.lines().filter_map(|line| line.strip_prefix("  annulus ")).collect();
    assert!(suggested.len() >= 4, "{}", cluster.printed);
    for line in suggested {
        cluster.json(line.split('#').next().unwrap());
    }
}

/// Runs every step of a migration, with a crash in the middle, and checks that no token or value is lost.
fn rehearse(cluster: &DevCluster, old_store: &str, key: &str) {
    let tokens = || ["node-1", "node-2", "node-3"].map(|id| cluster.wait_for_health(id, true)["token_list"].clone());
    let before = tokens();
    cluster.json(&format!(r#"kv put {key} {{"colour":"red"}}"#));
    let value = cluster.json(&format!("kv get {key}"))["value"].clone();
    let plan = cluster.json("migrate plan");
    assert_eq!((&plan["possible"], &plan["silent"]), (&json!(true), &json!([])));
    let step = |command: &str, stage: &str, primary: &str| {
        cluster.json(&format!("migrate {command}"));
        let status = || cluster.json("migrate status");
        eventually(status, |status| status["stage"] == stage && status["primary"] == primary);
    };
    step("mirror", "dual", old_store);
    step("flip", "flipped", "memberlist");
    cluster.json("dev restart node-2");
    step("rollback", "shadow", old_store);
    step("flip", "flipped", "memberlist");
    step("seal", "sealed", "memberlist");
    step("finish", "clean", "memberlist");
    assert_eq!(tokens(), before);
    assert_eq!(cluster.json(&format!("kv get {key}"))["value"], value);
}

/// Rehearses on a server that holds only [`FOREIGN_KEY`]. `keys` lists all keys on the server.
fn rehearse_on_server(store: &str, address: &str, keys: impl Fn() -> Vec<String>) {
    let (cluster, overview) = DevCluster::start(&format!("--{store} {address}"));
    let prefix = overview["prefix"].as_str().unwrap();
    cluster.json(&format!("kv delete {FOREIGN_KEY}"));
    let inspected = cluster.run(&format!("inspect --{store} {address} --root {prefix} --window 0s --output json"));
    let inspected: Value = serde_json::from_slice(&inspected.stdout).unwrap();
    assert_eq!(column(&inspected["rings"], "key"), ["collectors/ring"]);
    rehearse(&cluster, store, FOREIGN_KEY);
    let (own, foreign): (Vec<_>, Vec<_>) = keys().into_iter().partition(|key| key.starts_with(prefix));
    for key in ["collectors/ring", "collectors/annulus-migration/decisions", FOREIGN_KEY] {
        assert!(own.contains(&format!("{prefix}{key}")), "{own:?}");
    }
    assert_eq!(foreign, [FOREIGN_KEY]);
    assert_eq!(cluster.stop("TERM"), Some(0));
    assert_eq!(keys(), [FOREIGN_KEY]);
}

#[test]
fn keys_that_cannot_be_removed_cause_exit_code_1() {
    let Some(consul) = Consul::start() else { return };
    let (cluster, _) = DevCluster::start(&format!("--nodes 1 --consul {}", consul.host()));
    consul.pause();
    assert_eq!(cluster.stop("INT"), Some(1));
}

#[test]
fn a_server_that_denies_writes_is_reported() {
    let Some(consul) = Consul::start_acl("management-token") else { return };
    let output = annulus(&format!("dev --consul {}", consul.host())).output().unwrap();
    assert_fails(&output, 1, "cannot use the consul server");
}

#[test]
fn bad_input_is_reported_and_leaves_no_files() {
    let (_socket, refusing) = refusing_address();
    let temporary = TempDir::new().unwrap();
    for (options, code, cause) in [
        ("--nodes 0".to_owned(), 2, "1..=20"),
        ("--nodes 21".to_owned(), 2, "1..=20"),
        ("--consul no-port".to_owned(), 2, "HOST:PORT"),
        (format!("--etcd https://{refusing}"), 2, "without TLS"),
        (format!("--consul {refusing} --etcd {refusing}"), 2, "--etcd"),
        (format!("--consul {refusing}"), 1, &*format!("cannot use the consul server at {refusing}")),
        (format!("--etcd {refusing}"), 1, &*format!("cannot use the etcd server at {refusing}")),
        ("kill node-1".to_owned(), 1, "ANNULUS_DEV is not set"),
        (format!("kill node-1 --control {refusing}"), 1, "cannot reach `annulus dev`"),
    ] {
        let output = annulus(&format!("dev {options}")).env("TMPDIR", temporary.path()).output().unwrap();
        assert_fails(&output, code, cause);
    }
    assert_eq!(fs::read_dir(temporary.path()).unwrap().count(), 0);
    assert_fails(&annulus("dev").env("TMPDIR", temporary.path().join("missing")).output().unwrap(), 1, "TMPDIR");
}

mod slow {
    use super::*;

    #[test]
    fn a_migration_is_rehearsed_in_memory() {
        let (cluster, _) = DevCluster::start("--migration");
        rehearse(&cluster, "inmemory", "annulus/kv/settings");
        assert_eq!(cluster.stop("INT"), Some(0));
    }

    #[test]
    fn a_migration_is_rehearsed_on_consul_and_its_keys_are_removed() {
        let Some(consul) = Consul::start() else { return };
        consul.request("PUT", &format!("/v1/kv/{FOREIGN_KEY}"), b"foreign");
        rehearse_on_server("consul", &consul.url(), || {
            let response = consul.request("GET", "/v1/kv/?keys", b"");
            serde_json::from_str(response.split_once("\r\n\r\n").unwrap().1).unwrap()
        });
        assert!(consul.request("GET", &format!("/v1/kv/{FOREIGN_KEY}?raw"), b"").ends_with("foreign"));
    }

    #[test]
    fn a_migration_is_rehearsed_on_etcd_and_its_keys_are_removed() {
        let Some(etcd) = Etcd::start() else { return };
        etcd.put(FOREIGN_KEY, b"foreign");
        rehearse_on_server("etcd", &etcd.host(), || {
            let all = etcd.call("/v3/kv/range", &json!({ "key": "AA==", "range_end": "AA==", "keys_only": true }));
            column(&all["kvs"], "key")
                .iter()
                .map(|key| String::from_utf8(BASE64.decode(key).unwrap()).unwrap())
                .collect()
        });
        assert_eq!(etcd.bytes(FOREIGN_KEY).unwrap().0, b"foreign");
    }

    #[test]
    fn a_killed_node_is_detected_and_restarts_with_its_tokens_and_addresses() {
        let (cluster, overview) = DevCluster::start("");
        assert_eq!(column(&cluster.json("ring ingester")["instances"], "zone"), ["zone-a", "zone-b", "zone-c"]);
        assert!(String::from_utf8_lossy(&cluster.run("ring").stdout).contains("share of the keys within a zone"));
        let before = cluster.wait_for_health("node-3", true);
        assert_eq!(before["token_list"].as_array().unwrap().len(), 128);
        let member = || find(&cluster.json("members")["members"], "name", "node-3");
        let ask_node_3 = format!("members --node {}", overview["nodes"][2]["url"].as_str().unwrap());

        assert_eq!(cluster.json("dev kill node-3"), json!({ "action": "kill", "node": "node-3" }));
        assert_eq!(cluster.run(&ask_node_3).status.code(), Some(1));
        // A node that left gracefully would be `left`, and would be gone from the ring.
        eventually(member, |member| member["state"] == "dead");
        assert_eq!(cluster.wait_for_health("node-3", false)["state"], "ACTIVE");
        eventually(|| owners(&cluster), |owners| *owners == ["node-1", "node-2"]);
        assert_fails(&cluster.run("dev kill node-3"), 1, "node-3 is not running");
        assert_fails(&cluster.run("dev restart node-4"), 1, "the nodes are node-1, node-2, node-3");

        let by_name = overview["control"].as_str().unwrap().replace("127.0.0.1", "localhost");
        cluster.json(&format!("dev restart node-3 --control {by_name}"));
        cluster.json(&ask_node_3);
        let after = cluster.wait_for_health("node-3", true);
        assert_eq!((&after["token_list"], &after["address"]), (&before["token_list"], &before["address"]));
        assert_eq!(eventually(member, |member| member["state"] == "alive")["address"], overview["nodes"][2]["gossip"]);
        assert_eq!(cluster.stop("INT"), Some(0));
    }
}
