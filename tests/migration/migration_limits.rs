//! Tests migration edge cases with real stores: keys deleted while writes are pending, oversized values, codecs that
//! are registered late, and log output.
#![allow(clippy::unwrap_used)]

use std::sync::{Arc, OnceLock};

use annulus::kv::{Kv, StoreKind};
use annulus::{JSON_PREFIX, Node};
use annulus_testkit::checks::json_map::{Map, set_entry, try_set_entry, values};
use annulus_testkit::checks::log::Log;
use annulus_testkit::cluster::fleet::{
    FLIPPED, Fleet, MIRROR, RuntimeFile, WIRED, two_stores, until, until_with_state,
};
use annulus_testkit::faults::proxy::{Fault, FaultProxy};
use annulus_testkit::servers::consul::Consul;
use serde_json::json;

const FLIPPED_BACK: &str = "multi_kv_config: { mirror_enabled: true, primary: consul }\n";

async fn is_there(node: &Node, key: &str) -> bool {
    values(node).get(key).await.unwrap().is_some()
}

fn waiting(node: &Node) -> usize {
    node.migration().unwrap().outbox_len
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deleted_key_is_not_resurrected_by_flips_or_queued_mirror_writes() {
    let Some(consul) = Consul::start() else { return };
    // Each node reaches Consul through its own proxy.
    let ways = [FaultProxy::start(consul.addr()).await, FaultProxy::start(consul.addr()).await];
    let hosts = [ways[0].host(), ways[1].host(), consul.host()];
    let runtime = RuntimeFile::new(MIRROR);
    let path = runtime.path();
    let fleet = Fleet::start(3, move |number, config| {
        two_stores(config, StoreKind::Consul, StoreKind::Memberlist);
        config.kv.consul.host.clone_from(&hosts[number - 1]);
        config.runtime_config.file = vec![path.clone()];
    })
    .await;
    let writer = &fleet.nodes[0];
    let deleter = &fleet.nodes[1];
    fleet.mirrored().await;

    // Consul is primary: written by one node, deleted by another.
    set_entry(writer, "there", "x", json!(1)).await;
    set_entry(writer, "stays", "x", json!(1)).await;
    values(deleter).delete("there").await.unwrap();
    runtime.write(FLIPPED);
    fleet.primary(StoreKind::Memberlist).await;
    for node in &fleet.nodes {
        until("what was deleted is gone on every node", async || !is_there(node, "there").await).await;
        until("what was not is there", async || is_there(node, "stays").await).await;
    }
    fleet.mirrored().await;

    // Gossip is primary and neither node reaches Consul. One queues the write, and the other the deletion.
    ways.iter().for_each(|way| way.set(Fault::Refuse));
    set_entry(writer, "back", "x", json!(1)).await;
    until("the other node hears of it", async || is_there(deleter, "back").await).await;
    values(deleter).delete("back").await.unwrap();
    until("the writer hears that it is gone", async || !is_there(writer, "back").await).await;
    until("both wait for Consul", async || waiting(writer) > 0 && waiting(deleter) > 0).await;
    ways[1].set(Fault::None);
    until("the deletion reached Consul", async || waiting(deleter) == 0).await;
    assert!(!consul.has_key("annulus/kv/back"));
    ways[0].set(Fault::None);
    until("the write has nothing to wait for any more", async || waiting(writer) == 0).await;
    assert!(!consul.has_key("annulus/kv/back"), "a queued write recreated a deleted key");
    until("it is counted", async || writer.migration().unwrap().mirror_dropped_total > 0).await;

    runtime.write(FLIPPED_BACK);
    fleet.primary(StoreKind::Consul).await;
    fleet.mirrored().await;
    for node in &fleet.nodes {
        assert!(!is_there(node, "back").await && !is_there(node, "there").await && is_there(node, "stays").await);
    }
    assert!(!consul.has_key("annulus/kv/back") && !consul.has_key("annulus/kv/there"));
    assert!(consul.has_key("annulus/kv/stays"));
    fleet.stop().await;
}
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn value_too_large_for_consul_is_reported_before_mirroring_and_copied_once_it_fits() {
    use annulus::internal::EtcdStore;
    use annulus::stores::etcd::EtcdOptions;
    use annulus_core::kv::Codecs;
    use annulus_testkit::servers::etcd::Etcd;

    let Some((consul, etcd)) = Consul::start().zip(Etcd::start()) else { return };
    let codecs = Arc::new(Codecs::default());
    codecs.register(JSON_PREFIX, Arc::new(Map::codec()));
    let config = EtcdOptions { endpoints: vec![etcd.host()], ..EtcdOptions::default() };
    let before: Kv<Map> = Kv::new(EtcdStore::new(config, codecs).unwrap(), JSON_PREFIX);
    try_set_entry(&before, "huge", "x", json!("x".repeat(600_000))).await.unwrap();
    try_set_entry(&before, "near", "x", json!("x".repeat(450_000))).await.unwrap();
    try_set_entry(&before, "small", "x", json!(1)).await.unwrap();

    let runtime = RuntimeFile::new(WIRED);
    let path = runtime.path();
    let host = consul.host();
    let endpoint = etcd.host();
    let fleet = Fleet::start(1, move |_, config| {
        two_stores(config, StoreKind::Etcd, StoreKind::Consul);
        config.kv.consul.host.clone_from(&host);
        config.kv.etcd.endpoints = vec![endpoint.clone()];
        config.runtime_config.file = vec![path.clone()];
    })
    .await;
    let node = &fleet.nodes[0];
    let gate = |name: &str| node.preflight().unwrap().gates.into_iter().find(|gate| gate.name == name).unwrap();
    until_with_state(
        "the gate is red, and says why",
        || gate("size"),
        async || {
            let size = gate("size");
            !size.open && size.reason.contains("annulus/kv/huge") && size.reason.contains("524288")
        },
    )
    .await;
    let warning = gate("size").warning.expect("a warning for the value near the limit");
    assert!(warning.contains("annulus/kv/near") && !warning.contains("small"), "{warning}");
    let large = node.migration().unwrap().large_values.clone();
    assert!(large[0].key == "annulus/kv/huge" && large[0].size > 600_000 && large.len() == 2, "{large:?}");

    runtime.write(MIRROR);
    until_with_state(
        "the backfill is through with the others",
        || node.migration(),
        async || {
            let backfill = node.migration().unwrap().backfill;
            !backfill.running && backfill.too_large == 1 && !backfill.verified
        },
    )
    .await;
    assert!(consul.has_key("annulus/kv/small") && consul.has_key("annulus/kv/near"));
    assert!(!consul.has_key("annulus/kv/huge"));
    assert_eq!(waiting(node), 0, "an oversized value is not queued");
    assert!(node.metrics().contains("annulus_mirror_values_too_large 1\n"), "{}", node.metrics());

    set_entry(node, "huge", "x", json!("fits")).await;
    until_with_state(
        "it is copied",
        || node.migration(),
        async || gate("size").open && node.migration().unwrap().backfill.verified && consul.has_key("annulus/kv/huge"),
    )
    .await;
    fleet.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn keys_whose_codec_is_registered_later_are_copied_and_compared_too() {
    let Some(consul) = Consul::start() else { return };
    // The writer is gone before the migration starts, so the key will never be written again.
    let host = consul.host();
    let only_consul = host.clone();
    let before = Fleet::start(1, move |_, config| {
        config.kv.store = StoreKind::Consul;
        config.kv.consul.host.clone_from(&only_consul);
    })
    .await;
    try_set_entry(&before.nodes[0].kv("late/"), "flags", "x", json!(1)).await.unwrap();
    before.stop().await;
    assert!(consul.has_key("late/flags"));

    let runtime = RuntimeFile::new(MIRROR);
    let path = runtime.path();
    let mut fleet = Fleet::empty(move |_, config| {
        two_stores(config, StoreKind::Consul, StoreKind::Memberlist);
        config.kv.consul.host.clone_from(&host);
        config.runtime_config.file = vec![path.clone()];
    });
    let node = fleet.add(1).await;
    fleet.mirrored().await;
    let keys = node.migration().unwrap().backfill.keys;
    let late: Kv<Map> = node.kv("late/");
    until_with_state(
        "the backfill covers what came",
        || node.migration(),
        async || {
            let backfill = node.migration().unwrap().backfill;
            backfill.verified && backfill.keys == keys + 1
        },
    )
    .await;
    let report = node.parity().await.unwrap().unwrap();
    assert_eq!((report.keys.primary, report.only_primary.count), (keys + 1, 0), "{report:?}");
    runtime.write(FLIPPED);
    fleet.primary(StoreKind::Memberlist).await;
    assert_eq!(late.get("flags").await.unwrap().unwrap().get("x"), Some(&json!(1)));
    fleet.stop().await;
}

/// Returns the captured log of the whole process.
fn log() -> &'static Log {
    static LOG: OnceLock<Log> = OnceLock::new();
    LOG.get_or_init(|| {
        let log = Log::default();
        let writer = log.clone();
        let subscriber = tracing_subscriber::fmt()
            .with_env_filter("annulus::migration=info")
            .with_writer(move || writer.clone())
            .with_ansi(false)
            .finish();
        // Other tests in this process may log too. This test identifies its lines by their stores.
        tracing::subscriber::set_global_default(subscriber).unwrap();
        log
    })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn migration_steps_are_logged_once_with_structured_fields() {
    let log = log();
    let runtime = RuntimeFile::new(WIRED);
    let path = runtime.path();
    let fleet = Fleet::start(1, move |_, config| {
        two_stores(config, StoreKind::InMemory, StoreKind::Memberlist);
        config.runtime_config.file = vec![path.clone()];
    })
    .await;
    runtime.write(MIRROR);
    fleet.mirrored().await;
    runtime.write(FLIPPED);
    fleet.primary(StoreKind::Memberlist).await;
    runtime.write("multi_kv_config: { mirror_enabled: true, primary: inmemory }\n");
    fleet.primary(StoreKind::InMemory).await;
    let text = || log.text();
    until("the way back is told", async || text().contains("from=memberlist to=inmemory took_ms=")).await;
    fleet.stop().await;
    let text = text();
    let lines = |what: &str| text.lines().filter(|line| line.contains(what)).collect::<Vec<_>>();
    for once in [
        "step=\"flip_begun\" from=inmemory to=memberlist",
        "step=\"flipped\" from=inmemory to=memberlist took_ms=",
        "step=\"flip_begun\" from=memberlist to=inmemory",
        "step=\"flipped\" from=memberlist to=inmemory took_ms=",
        "step=\"parity_regained\" store=inmemory",
    ] {
        assert_eq!(lines(once).len(), 1, "{once}: {text}");
    }
    let flipped = lines("step=\"flipped\" from=inmemory")[0];
    assert!(
        flipped.contains("generation=1") && flipped.contains(" INFO flip: annulus::migration: flipped from"),
        "{flipped}"
    );
    assert!(!lines("step=\"phase\" from=\"wired\" to=\"dual\"").is_empty(), "{text}");
    assert!(!lines("step=\"mirror_enabled\"").is_empty() && !lines("step=\"backfill_verified\" keys=").is_empty());
}
