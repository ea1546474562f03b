//! Checks that a node's store satisfies the store contract with every backend.
//!
//! The suite requires only eventual consistency: it waits for one node's write before the other node relies on it.

use annulus::Node;
use annulus::config::Config;
use annulus::kv::StoreKind;
use annulus_testkit::checks::store_suite::{self, Map};
use annulus_testkit::cluster::fleet::{FLIPPED, Fleet, MIRROR, RING_KEY, RuntimeFile, two_stores, until};
use std::sync::Arc;

/// Starts two connected nodes with the suite's codecs registered.
async fn two_nodes(customise: impl Fn(usize, &mut Config) + Send + Sync + 'static) -> Fleet {
    let mut fleet = Fleet::empty(customise);
    for number in 1..=2 {
        let node = fleet.builder(number).codec("suite/", Arc::new(Map::codec())).start().await.unwrap();
        fleet.nodes.push(node);
    }
    fleet.complete().await;
    fleet
}

async fn run(fleet: &Fleet) {
    store_suite::run(fleet.nodes[0].store(), fleet.nodes[1].store()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_gossip_nodes_pass_the_store_suite() {
    let fleet = two_nodes(|_, _| {}).await;
    assert_eq!(fleet.nodes[0].store().name(), StoreKind::Memberlist);
    run(&fleet).await;
    fleet.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn single_gossip_node_passes_the_store_suite() {
    let fleet = Fleet::start(1, |_, _| {}).await;
    let node = &fleet.nodes[0];
    node.codecs().register("suite/", Arc::new(Map::codec()));
    store_suite::run(node.store(), node.store()).await;
    // Check that every store wrapper forwards `at_hand`, which returns a key's cached value. Without that value, a
    // compare-and-swap still works but takes twice as long.
    until("the ring is at hand through all wrappers", async || node.store().at_hand(RING_KEY).is_some()).await;
    fleet.stop().await;
}

/// Tests two nodes that mirror from one store to another, using real servers where the store has one.
async fn pair(primary: StoreKind, secondary: StoreKind) {
    let uses = |store| [primary, secondary].contains(&store);
    let mut consul = None;
    let mut etcd = None;
    if uses(StoreKind::Consul) {
        let Some(server) = annulus_testkit::servers::consul::Consul::start() else { return };
        consul = Some(server);
    }
    if uses(StoreKind::Etcd) {
        let Some(server) = annulus_testkit::servers::etcd::Etcd::start() else { return };
        etcd = Some(server);
    }
    let consul_host = consul.as_ref().map(|server| server.host());
    let etcd_host = etcd.as_ref().map(|server| server.host());
    let fleet = two_nodes(move |_, config| {
        two_stores(config, primary, secondary);
        if let Some(host) = &consul_host {
            config.kv.consul.host.clone_from(host);
        }
        config.kv.etcd.endpoints = etcd_host.iter().cloned().collect();
        config.kv.multi.mirror_enabled = true;
    })
    .await;
    run(&fleet).await;
    if primary != StoreKind::Memberlist {
        store_suite::concurrent_increments_are_linearizable(&fleet.nodes[0].store(), &fleet.nodes[1].store()).await;
    }
    fleet.mirrored().await;
    fleet.stop().await;
    // Verify that the data the nodes reported as mirrored is really there.
    if let Some(consul) = consul {
        let keys = consul.request("GET", "/v1/kv/suite/?keys", b"");
        assert!(keys.contains("suite/count"), "{keys}");
    }
    if let Some(etcd) = etcd {
        assert!(etcd.bytes("suite/count").is_some());
    }
}
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mirroring_consul_to_gossip_passes_the_store_suite() {
    pair(StoreKind::Consul, StoreKind::Memberlist).await;
}
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn mirroring_etcd_to_gossip_passes_the_store_suite() {
    pair(StoreKind::Etcd, StoreKind::Memberlist).await;
}
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn consul_only_nodes_see_each_others_writes_and_deletes() {
    let Some(consul) = annulus_testkit::servers::consul::Consul::start() else { return };
    let host = consul.host();
    let fleet = two_nodes(move |_, config| {
        config.kv.store = StoreKind::Consul;
        config.kv.consul.host.clone_from(&host);
    })
    .await;
    let here = kv(&fleet.nodes[0]);
    let there = kv(&fleet.nodes[1]);
    let insert = |old: Option<Map>| {
        let mut map = old.unwrap_or_default();
        map.insert(annulus::clock::Now::read(), "x", 1);
        Ok(Some(map))
    };
    here.cas("alone", insert).await.unwrap();
    assert_eq!(there.get("alone").await.unwrap().and_then(|map| map.get("x").copied()), Some(1));
    there.delete("alone").await.unwrap();
    assert_eq!(here.get("alone").await.unwrap(), None);
    fleet.stop().await;
}
fn kv(node: &Node) -> annulus::kv::Kv<Map> {
    annulus::kv::Kv::new(node.store(), "suite/")
}

#[cfg(feature = "slow")]
mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn mirroring_memory_to_gossip_passes_the_store_suite() {
        let fleet = two_nodes(|_, config| {
            two_stores(config, StoreKind::InMemory, StoreKind::Memberlist);
            config.kv.multi.mirror_enabled = true;
        })
        .await;
        assert_eq!(fleet.nodes[0].store().name(), StoreKind::Multi);
        run(&fleet).await;
        fleet.mirrored().await;
        fleet.stop().await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn mirroring_gossip_to_memory_passes_the_store_suite() {
        let fleet = two_nodes(|_, config| {
            two_stores(config, StoreKind::Memberlist, StoreKind::InMemory);
            config.kv.multi.mirror_enabled = true;
        })
        .await;
        run(&fleet).await;
        fleet.mirrored().await;
        fleet.stop().await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn nodes_flipped_to_gossip_pass_the_store_suite() {
        let file = RuntimeFile::new(MIRROR);
        let path = file.path();
        let fleet = two_nodes(move |_, config| {
            two_stores(config, StoreKind::InMemory, StoreKind::Memberlist);
            config.runtime_config.file = vec![path.clone()];
        })
        .await;
        fleet.mirrored().await;
        file.write(FLIPPED);
        fleet.primary(StoreKind::Memberlist).await;
        run(&fleet).await;
        fleet.stop().await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn mirroring_gossip_to_consul_passes_the_store_suite() {
        pair(StoreKind::Memberlist, StoreKind::Consul).await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn mirroring_gossip_to_etcd_passes_the_store_suite() {
        pair(StoreKind::Memberlist, StoreKind::Etcd).await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn mirroring_memory_to_etcd_passes_the_store_suite() {
        pair(StoreKind::InMemory, StoreKind::Etcd).await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn value_too_large_for_the_secondary_is_reported_and_blocks_backfill_verification() {
        use annulus::kv::Value;
        use annulus_core::kv::CasAction;
        use annulus_testkit::cluster::fleet::{WAIT_TIMEOUT, until_with_state};

        let Some(consul) = annulus_testkit::servers::consul::Consul::start() else { return };
        let host = consul.host();
        let file = RuntimeFile::new("multi_kv_config: { mirror_enabled: false }\n");
        let path = file.path();
        let fleet = two_nodes(move |_, config| {
            two_stores(config, StoreKind::InMemory, StoreKind::Consul);
            config.kv.consul.host.clone_from(&host);
            config.runtime_config.file = vec![path.clone()];
        })
        .await;
        let store = fleet.nodes[0].store();
        let large = |_: Option<&Value>| {
            let mut map = Map::new();
            let now = annulus::clock::Now::read();
            (0..20_000).for_each(|number| map.insert(now, format!("an entry with number {number}"), number));
            CasAction::Write(Value::new(map))
        };
        store.cas("suite/large", Box::new(large)).await.unwrap();
        file.write(MIRROR);
        let status = || fleet.nodes[0].migration().unwrap();
        until_with_state("it is known not to fit", status, async || {
            let known = |large: &annulus::migration::LargeValue| large.key == "suite/large" && large.limit == 524_288;
            let status = status();
            status.large_values.iter().any(known) && status.backfill.too_large == 1
        })
        .await;
        assert!(!status().backfill.verified, "{:?}", status());
        // The store itself is healthy, so other keys still work.
        let small = |old: Option<&Value>| {
            let mut map = old.and_then(Value::downcast_ref::<Map>).cloned().unwrap_or_default();
            map.insert(annulus::clock::Now::read(), "x", 1);
            CasAction::Write(Value::new(map))
        };
        store.cas("suite/small", Box::new(small)).await.unwrap();
        let arrived = async || consul.request("GET", "/v1/kv/suite/?keys", b"").contains("suite/small");
        assert!(annulus_testkit::wait_until(WAIT_TIMEOUT, arrived).await, "{:?}", status());
        assert!(!status().backfill.verified, "{:?}", status());
        assert!(!consul.request("GET", "/v1/kv/suite/?keys", b"").contains("suite/large"));
        for node in &fleet.nodes {
            node.store().delete("suite/large").await.unwrap();
        }
        fleet.mirrored().await;
        fleet.stop().await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn mirroring_consul_to_etcd_passes_the_store_suite() {
        pair(StoreKind::Consul, StoreKind::Etcd).await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn mirroring_etcd_to_consul_passes_the_store_suite() {
        pair(StoreKind::Etcd, StoreKind::Consul).await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn mirroring_memory_to_consul_passes_the_store_suite() {
        pair(StoreKind::InMemory, StoreKind::Consul).await;
    }
}
