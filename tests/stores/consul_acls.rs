//! Keys that Consul hides from a token are not absent in reads, listings, watches, exports or a migration.

use std::sync::Arc;

use annulus::Node;
use annulus::internal::ConsulStore;
use annulus::kv::{SharedStore, StoreError, StoreKind, Value};
use annulus::migration::{Gate, GateState};
use annulus::stores::consul::ConsulOptions;
use annulus_core::kv::Codecs;
use annulus_testkit::checks::problems::{wait_for_problem, wait_until_cleared};
use annulus_testkit::checks::store_scenarios::{codecs, next, next_where, notes, set};
use annulus_testkit::checks::store_suite::{self, Map};
use annulus_testkit::cluster::fleet::{FLIPPED, Fleet, MIRROR, RuntimeFile, two_stores, until, until_with_state};
use annulus_testkit::faults::proxy::{Fault, FaultProxy};
use annulus_testkit::page;
use annulus_testkit::servers::consul::Consul;
use serde_json::json;

const MANAGEMENT: &str = "6e6a6f10-0000-4000-8000-000000000001";
const TOKEN: &str = "6e6a6f10-0000-4000-8000-000000000002";

/// A Consul server in which [`TOKEN`] has one policy.
struct Server {
    consul: Consul,
    policy: String,
}

impl Server {
    fn start(prefixes: &[&str]) -> Option<Self> {
        let consul = Consul::start_acl(MANAGEMENT)?;
        let policy = manage(&consul, "policy", &json!({ "Name": "node" }))["ID"].as_str().unwrap().to_owned();
        manage(&consul, "token", &json!({ "SecretID": TOKEN, "Policies": [{ "ID": policy }] }));
        let server = Self { consul, policy };
        server.permit(prefixes);
        Some(server)
    }

    /// Replaces the token's rules.
    fn permit(&self, prefixes: &[&str]) {
        let rules: Vec<_> =
            prefixes.iter().map(|name| format!(r#"key_prefix "{name}" {{ policy = "write" }}"#)).collect();
        let policy = json!({ "Name": "node", "Rules": rules.join("\n") });
        manage(&self.consul, &format!("policy/{}", self.policy), &policy);
    }

    fn open(&self, token: &str, codecs: Arc<Codecs>) -> SharedStore {
        let options = ConsulOptions { host: self.consul.host(), acl_token: token.into(), ..ConsulOptions::default() };
        ConsulStore::new(options, codecs).unwrap()
    }

    /// Returns a fleet without nodes that flips to gossip only when its gates are open.
    fn fleet(&self, runtime: &RuntimeFile) -> Fleet {
        let host = self.consul.host();
        let path = runtime.path();
        Fleet::empty(move |_, config| {
            two_stores(config, StoreKind::Consul, StoreKind::Memberlist);
            config.kv.consul.host.clone_from(&host);
            config.kv.consul.acl_token = TOKEN.into();
            config.runtime_config.file = vec![path.clone()];
        })
    }
}

fn manage(consul: &Consul, path: &str, body: &serde_json::Value) -> serde_json::Value {
    let response = consul.request("PUT", &format!("/v1/acl/{path}?token={MANAGEMENT}"), body.to_string().as_bytes());
    assert!(response.starts_with("HTTP/1.0 200"), "{response}");
    serde_json::from_str(response.split_once("\r\n\r\n").unwrap().1).unwrap()
}

/// Starts a node that registers `suite/`, under which Consul has a key that the node may not read.
async fn start_with_hidden_value(server: &Server, runtime: &RuntimeFile) -> Fleet {
    let mut map = Map::new();
    map.insert(annulus::clock::Now::read(), "entry", 1);
    server.open(MANAGEMENT, store_suite::codecs()).join("suite/key", Value::new(map)).await.unwrap();

    let mut fleet = server.fleet(runtime);
    let node = fleet.builder(1).codec("suite/", Arc::new(Map::codec())).start().await.unwrap();
    fleet.nodes.push(node.clone());
    wait_for_problem(&node, "keys_hidden").await;
    fleet
}

fn access_gate(node: &Node) -> Option<Gate> {
    node.migration().unwrap().gates.iter().find(|gate| gate.name == "access").cloned()
}

#[tokio::test]
async fn reads_and_listings_of_hidden_keys_are_refused() {
    let Some(server) = Server::start(&["open/"]) else { return };
    for key in ["open/a", "hidden/a"] {
        set(&server.open(MANAGEMENT, codecs()), key, "a", "x").await.unwrap();
    }
    let store = server.open(TOKEN, codecs());

    let reads = store.get_many(&["open/a", "open/b", "hidden/a", "hidden/b"].map(Arc::from)).await.unwrap();
    assert!(matches!(reads[..2], [Ok(Some(_)), Ok(None)]), "{reads:?}");
    assert!(reads[2..].iter().all(|read| matches!(read, Err(StoreError::Refused { .. }))), "{reads:?}");

    assert!(matches!(store.list("hidden/").await, Err(StoreError::Refused { .. })));
    assert!(store.list("open/none/").await.unwrap().is_empty());
    assert_eq!(store.list("").await.unwrap(), ["open/a"]);
    assert!(!next(&mut store.watch_prefix("hidden/")).await.fresh);
}

#[tokio::test]
async fn an_empty_listing_that_a_newer_consul_marks_as_filtered_is_refused() {
    let Some(consul) = Consul::start() else { return };
    let proxy = FaultProxy::start(consul.addr()).await;
    let headers = "X-Consul-Index: 7\r\nX-Consul-Results-Filtered-By-ACLs: true\r\n".to_owned();
    proxy.set(Fault::Answer { method: "GET", status: "404 Not Found", headers, body: String::new() });

    let options = ConsulOptions { host: proxy.host(), ..ConsulOptions::default() };
    let store: SharedStore = ConsulStore::new(options, codecs()).unwrap();
    assert!(matches!(store.list("notes/").await, Err(StoreError::Refused { .. })));
}

#[tokio::test]
async fn a_watch_keeps_a_hidden_key_and_still_reports_real_deletions() {
    let Some(server) = Server::start(&["notes/"]) else { return };
    let store = server.open(TOKEN, codecs());
    for key in ["notes/hidden", "notes/open"] {
        set(&store, key, "a", "x").await.unwrap();
    }
    let mut watch = store.watch_prefix("notes/");
    next_where(&mut watch, |change| &*change.key == "notes/open").await;

    server.permit(&["notes/open"]);
    store.delete("notes/open").await.unwrap();
    let hidden = next(&mut watch).await;
    assert!(&*hidden.key == "notes/hidden" && !hidden.fresh && notes(&hidden).get("a") == Some("x"), "{hidden:?}");
    let deleted = next(&mut watch).await;
    assert!(&*deleted.key == "notes/open" && deleted.fresh && deleted.entry.is_none(), "{deleted:?}");

    server.permit(&["notes/"]);
    let visible = next(&mut watch).await;
    assert!(visible.key == hidden.key && visible.fresh && visible.entry.is_some(), "{visible:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_fleet_with_only_rings_flips_with_a_warning() {
    let Some(server) = Server::start(&["collectors/"]) else { return };
    let runtime = RuntimeFile::new(MIRROR);
    let mut fleet = server.fleet(&runtime);
    let node = fleet.add(1).await;
    fleet.mirrored().await;

    let gate = access_gate(&node).unwrap();
    assert!(gate.open && gate.warning.as_ref().unwrap().contains(r#""annulus/kv/" are unchecked"#), "{gate:?}");
    wait_for_problem(&node, "keys_hidden").await;
    let (status, body) = page(&node, "/api/v1/export").await;
    assert!(status != 200 && body.contains("may not read all keys"), "{status} {body}");
    assert_eq!(page(&node, "/api/v1/export?partial=true").await.0, 200);

    runtime.write(FLIPPED);
    fleet.primary(StoreKind::Memberlist).await;
    fleet.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_flip_waits_until_hidden_values_are_visible_and_copied() {
    let Some(server) = Server::start(&["collectors/", "annulus/kv/"]) else { return };
    let runtime = RuntimeFile::new(MIRROR);
    let fleet = start_with_hidden_value(&server, &runtime).await;
    let node = fleet.nodes[0].clone();

    runtime.write(FLIPPED);
    let status = || node.migration().unwrap();
    until_with_state("the flip waits only for access", status, async || {
        status().pending_flip.is_some() && status().gates.iter().all(|gate| gate.open != (gate.name == "access"))
    })
    .await;
    let gate = access_gate(&node).unwrap();
    assert!(gate.state() == GateState::Unknown && gate.reason.contains("suite/"), "{gate:?}");
    assert!(!node.preflight().unwrap().safe);
    assert_eq!(node.primary_store(), StoreKind::Consul);

    server.permit(&[""]);
    node.parity().await.unwrap().unwrap();
    fleet.primary(StoreKind::Memberlist).await;
    assert!(node.store().get("suite/key").await.unwrap().is_some());
    wait_until_cleared(&node, "keys_hidden").await;
    fleet.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restore_waits_for_hidden_values() {
    let Some(server) = Server::start(&["collectors/"]) else { return };
    let runtime = RuntimeFile::new(FLIPPED);
    let fleet = start_with_hidden_value(&server, &runtime).await;
    let store = fleet.nodes[0].store();
    store.get("suite/key").await.unwrap_err();

    server.permit(&["collectors/", "suite/"]);
    until("the value is restored", async || matches!(store.get("suite/key").await, Ok(Some(_)))).await;
    fleet.stop().await;
}
