//! Nodes with two stores beside nodes with one, which remove their entries without leaving a tombstone.

use annulus::Node;
use annulus::config::Config;
use annulus::kv::StoreKind;
use annulus::ring::InstanceState;
use annulus_testkit::cluster::fleet::{
    self, FLIPPED, Fleet, MIRROR, RING, RuntimeFile, WIRED, is_complete, ring_ids, ring_text, two_stores,
    until_with_state,
};
use annulus_testkit::servers::consul::Consul;
use annulus_testkit::servers::etcd::Etcd;

/// Nodes from this number on have a single store.
const FIRST_PLAIN: usize = 3;

/// Starts two nodes with two stores and two plain ones. `connect` sets the address of `store`.
async fn mixed_fleet(
    store: StoreKind,
    runtime: &RuntimeFile,
    connect: impl Fn(&mut Config) + Send + Sync + 'static,
) -> Fleet {
    let path = runtime.path();
    let mut fleet = Fleet::empty(move |number, config| {
        config.kv.store = store;
        if number < FIRST_PLAIN {
            two_stores(config, store, StoreKind::Memberlist);
            config.kv.multi.keep_tombstones = false;
            config.runtime_config.file = vec![path.clone()];
        }
        connect(config);
    });
    for number in 1..=4 {
        fleet.add(number).await;
    }
    all_see(&fleet.nodes, 4).await;
    fleet
}

async fn all_see(nodes: &[Node], count: usize) {
    for node in nodes {
        let what = format!("{} sees {count} instances", node.id());
        until_with_state(&what, || ring_text(node), async || is_complete(node, count)).await;
    }
}

async fn departed_instances_do_not_return_at_the_flip(mut fleet: Fleet, runtime: &RuntimeFile) {
    // Remove both single-store nodes: one before the backfill, and the other after its entry was copied to gossip.
    fleet.take(&fleet::id(4)).leave().await;
    all_see(&fleet.nodes, 3).await;
    runtime.write(MIRROR);
    for node in &fleet.nodes[..2] {
        let verified = async || node.migration().is_some_and(|status| status.backfill.verified);
        until_with_state("the backfill is verified", || node.migration(), verified).await;
    }
    fleet.take(&fleet::id(3)).leave().await;
    all_see(&fleet.nodes, 2).await;

    runtime.write(FLIPPED);
    fleet.primary(StoreKind::Memberlist).await;
    for node in &fleet.nodes {
        assert_eq!(ring_ids(node), ["node-1", "node-2"]);
    }
    // A node that never read the old store depends on the tombstone in gossip.
    let mut config = fleet.config(5);
    config.kv.store = StoreKind::Memberlist;
    fleet.nodes.push(Node::builder(config).start().await.unwrap());
    all_see(&fleet.nodes, 3).await;
    // The flipped nodes do not write either instance back into the old store.
    fleet.wait_for_heartbeats().await;
    let mut config = fleet.config(6);
    config.rings[0].join = false;
    let reader = Node::builder(config).start().await.unwrap();
    until_with_state("the plain reader sees the ring", || ring_ids(&reader), async || ring_ids(&reader).len() >= 2)
        .await;
    assert!(!ring_ids(&reader).iter().any(|id| id == "node-3" || id == "node-4"), "{:?}", ring_ids(&reader));
    fleet.nodes.push(reader);
    fleet.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn forgetting_works_from_both_kinds_of_node_without_tombstones() {
    let Some(consul) = Consul::start() else { return };
    let runtime = RuntimeFile::new(WIRED);
    let host = consul.host();
    let mut fleet =
        mixed_fleet(StoreKind::Consul, &runtime, move |config| config.kv.consul.host.clone_from(&host)).await;
    for (dead, by, left) in [("node-2", 1, 3), ("node-4", 0, 2)] {
        fleet.take(dead).stop().await;
        assert!(fleet.nodes[by].ring(RING).unwrap().forget(dead).await.unwrap());
        all_see(&fleet.nodes, left).await;
    }
    fleet.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_state_change_within_one_second_is_seen_without_another_heartbeat() {
    let Some(consul) = Consul::start() else { return };
    let runtime = RuntimeFile::new(WIRED);
    let host = consul.host();
    let mut fleet =
        mixed_fleet(StoreKind::Consul, &runtime, move |config| config.kv.consul.host.clone_from(&host)).await;
    let restarted = fleet.take("node-4");
    let mut entry = restarted.ring(RING).unwrap().desc().instances["node-4"].clone();
    restarted.stop().await;
    entry.timestamp += 2;
    let wired = &fleet.nodes[0];
    let plain = fleet.nodes[2].ring(RING).unwrap();
    // As in a quick restart, the entry is deleted and written again with the same timestamp.
    for state in [InstanceState::Leaving, InstanceState::Active] {
        plain.forget("node-4").await.unwrap();
        entry.state = state;
        let instances = [("node-4".into(), entry.clone())].into_iter().collect();
        let delta = annulus::kv::Value::new(annulus::ring::Desc { instances, ..Default::default() });
        fleet.nodes[2].store().join(fleet::RING_KEY, delta).await.unwrap();
        let seen = || wired.ring(RING).unwrap().desc().instances.get("node-4").map(|entry| entry.state);
        until_with_state(&format!("it is {state}"), seen, async || seen() == Some(state)).await;
    }
    fleet.stop().await;
}

#[cfg(feature = "slow")]
mod slow {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn instances_that_left_consul_do_not_return_at_the_flip() {
        let Some(consul) = Consul::start() else { return };
        let runtime = RuntimeFile::new(WIRED);
        let host = consul.host();
        let fleet =
            mixed_fleet(StoreKind::Consul, &runtime, move |config| config.kv.consul.host.clone_from(&host)).await;
        departed_instances_do_not_return_at_the_flip(fleet, &runtime).await;
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn instances_that_left_etcd_do_not_return_at_the_flip() {
        let Some(etcd) = Etcd::start() else { return };
        let runtime = RuntimeFile::new(WIRED);
        let host = etcd.host();
        let fleet =
            mixed_fleet(StoreKind::Etcd, &runtime, move |config| config.kv.etcd.endpoints = vec![host.clone()]).await;
        departed_instances_do_not_return_at_the_flip(fleet, &runtime).await;
    }
}
