//! Counts the requests that Consul receives, and checks the guarantees that omitted requests and fields could weaken.

use std::sync::Arc;

use annulus::clock::Now;
use annulus::config::StoreKind;
use annulus::internal::ConsulStore;
use annulus::kv::{CasOutcome, Store, StoreError, Value};
use annulus::ring::Desc;
use annulus::stores::consul::ConsulOptions;
use annulus_core::kv::{CasAction, Codecs};
use annulus_core::ring::RingCodec;
use annulus_testkit::checks::store_scenarios::{codecs, read, set};
use annulus_testkit::cluster::fleet::{Fleet, RING_KEY, until};
use annulus_testkit::faults::proxy::{Fault, FaultProxy};
use annulus_testkit::servers::consul::Consul;

fn open(host: String) -> Arc<ConsulStore> {
    ConsulStore::new(ConsulOptions { host, ..ConsulOptions::default() }, codecs()).unwrap()
}

/// Returns the method and URL of each request so far.
fn requests(proxy: &FaultProxy) -> Vec<String> {
    proxy.requests().iter().map(|head| head.split(' ').take(2).collect::<Vec<_>>().join(" ")).collect()
}

#[tokio::test]
async fn a_raw_read_has_the_version_of_its_own_key() {
    let Some(consul) = Consul::start() else { return };
    let proxy = FaultProxy::start(consul.addr()).await;
    let direct = open(consul.host());
    let store = open(proxy.host());
    for key in ["key", "key-2", "other"] {
        set(&direct, key, "a", key).await.unwrap();
    }
    direct.delete("key-2").await.unwrap();
    let entry = store.get("key").await.unwrap().unwrap();
    let json = consul.request("GET", "/v1/kv/key", b"").replace([' ', '\n'], "");
    assert!(json.contains(&format!("\"ModifyIndex\":{}}}", entry.version)), "{} in {json}", entry.version);
    assert_eq!(read(&store, "key").await.get("a"), Some("key"));
    assert_eq!(requests(&proxy), ["GET /v1/kv/key?raw"; 2]);
}

#[tokio::test]
async fn a_raw_response_that_a_proxy_may_have_altered_is_read_again_as_json() {
    let Some(consul) = Consul::start() else { return };
    set(&open(consul.host()), "key", "a", "x").await.unwrap();
    let body = consul.request("GET", "/v1/kv/key?raw", b"").split_once("\r\n\r\n").unwrap().1.to_owned();
    let text = "Content-Type: text/plain";
    let index = "X-Consul-Index: 7";
    let length = &*format!("Content-Length: {}", body.len());
    let respond = |headers: &[&str], body: &str| Fault::Raw {
        method: "GET",
        bytes: format!("HTTP/1.1 200 OK\r\nConnection: close\r\n{}\r\n\r\n{body}", headers.join("\r\n")).into_bytes(),
    };
    for headers in [
        &[text, length][..],
        &[text, length, "X-Consul-Index: 0"],
        &[text, index],
        &[text, index, length, "Content-Encoding: gzip"],
        &[index, length, "Content-Type: application/json"],
        &[index, length, "Content-Type: text/html"],
    ] {
        let proxy = FaultProxy::start(consul.addr()).await;
        let store = open(proxy.host());
        proxy.set(respond(headers, &body));
        // The proxy repeats its response, which is not a valid one in JSON.
        let result = store.get_latest("key").await;
        assert!(matches!(result, Err(StoreError::Unavailable { .. })), "{headers:?}: {result:?}");
        proxy.set(Fault::None);
        assert_eq!(read(&store, "key").await.get("a"), Some("x"));
        assert_eq!(requests(&proxy), ["GET /v1/kv/key?raw", "GET /v1/kv/key", "GET /v1/kv/key"], "{headers:?}");
    }

    let proxy = FaultProxy::start(consul.addr()).await;
    let store = open(proxy.host());
    proxy.set(respond(&[text, index, length], &body));
    assert_eq!(store.get("key").await.unwrap().unwrap().version, 7);
    proxy.set(respond(&[text, index, length], &body[1..]));
    let truncated = store.get("key").await;
    assert!(matches!(truncated, Err(StoreError::Unavailable { .. })), "{truncated:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_heartbeat_costs_one_read_and_one_write_and_other_edits_return_the_exact_version() {
    let Some(consul) = Consul::start() else { return };
    let proxy = FaultProxy::start(consul.addr()).await;
    let host = proxy.host();
    let fleet = Fleet::start(1, move |_, config| {
        config.kv.store = StoreKind::Consul;
        config.kv.consul.host.clone_from(&host);
    })
    .await;
    fleet.wait_for_heartbeats().await;
    // A heartbeat writes nothing in the second of the last write, and several can fall into the second of the startup.
    let started = Now::read().unix_secs();
    until("the next second has begun", async || Now::read().unix_secs() > started).await;
    let before = requests(&proxy).len();
    fleet.wait_for_heartbeats().await;
    let seen = requests(&proxy).split_off(before);
    let count = |start: &str| seen.iter().filter(|request| request.starts_with(start)).count();
    let reads = seen.iter().filter(|request| request.ends_with("?raw")).count();
    let writes = count("PUT");
    assert!(writes > 0 && reads.abs_diff(writes) <= 1, "{seen:?}");
    assert_eq!(count(&format!("GET /v1/kv/{RING_KEY}?keys")), 0, "{seen:?}");

    // Edit a copy of the ring, to which no node writes.
    let ring = fleet.nodes[0].store().get(RING_KEY).await.unwrap().unwrap().value;
    fleet.stop().await;
    let codecs = Codecs::default();
    codecs.register("copy", Arc::new(RingCodec));
    let options = ConsulOptions { host: consul.host(), ..ConsulOptions::default() };
    let store = ConsulStore::new(options, Arc::new(codecs)).unwrap();
    store.join("copy", ring).await.unwrap();
    for changes_zone in [false, true] {
        let old = store.get("copy").await.unwrap().unwrap().version;
        // Advance Consul's index, so that the exact version differs from the lower bound.
        consul.request("PUT", "/v1/kv/other", changes_zone.to_string().as_bytes());
        let edit = move |stored: Option<&Value>| {
            let mut desc = stored.unwrap().downcast_ref::<Desc>().unwrap().clone();
            let (id, mut instance) = desc.live().next().map(|(id, one)| (id.clone(), one.clone())).unwrap();
            instance.timestamp += 1;
            if changes_zone {
                instance.zone = "moved".into();
            }
            desc.instances.insert(id, instance);
            CasAction::Write(Value::new(desc))
        };
        let CasOutcome::Written { version, .. } = store.cas("copy", Box::new(edit)).await.unwrap() else { panic!() };
        let new = store.get("copy").await.unwrap().unwrap().version;
        assert!(old < version && version <= new, "{old} < {version} <= {new}");
        assert_eq!(version == new, changes_zone);
    }
}

#[tokio::test]
async fn values_are_read_and_watched_on_the_leader_and_rings_on_any_server() {
    use futures_util::StreamExt as _;

    let Some(consul) = Consul::start() else { return };
    for stale_values in [false, true] {
        for (key, is_stale) in [("value", stale_values), ("ring", true)] {
            let proxy = FaultProxy::start(consul.addr()).await;
            let codecs = codecs();
            codecs.register_key("ring", Arc::new(RingCodec));
            let options = ConsulOptions { host: proxy.host(), stale_values, ..ConsulOptions::default() };
            let store = ConsulStore::new(options, codecs).unwrap();
            store.get(key).await.unwrap();
            store.list(key).await.unwrap();
            store.watch_key(key).next().await.unwrap();
            let seen = requests(&proxy);
            assert!(seen.len() >= 3 && seen.iter().all(|one| one.contains("stale") == is_stale), "{key}: {seen:?}");
        }
    }
}
