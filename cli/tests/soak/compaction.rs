//! Runs a ring on etcd while etcd repeatedly compacts its history.

use annulus::config::StoreKind;
use annulus::kv::LwwMap;
use annulus::{JSON_PREFIX, Node};
use serde_json::Value;

use crate::sized;
use annulus_testkit::checks::json_map::set_entry;
use annulus_testkit::checks::workload::Workload;
use annulus_testkit::cluster::fleet::{Fleet, all_identities, assert_same_identities, until};
use annulus_testkit::servers::etcd::Etcd;

async fn count(node: &Node) -> Option<u64> {
    let map = node.kv::<LwwMap<Value>>(JSON_PREFIX).get("count").await.ok()??;
    map.get("n")?.as_u64()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn compactions_of_etcd_lose_no_change() {
    let Some(etcd) = Etcd::start() else { return };
    let host = etcd.host();
    let fleet = Fleet::start(2, move |_, config| {
        config.kv.store = StoreKind::Etcd;
        config.kv.etcd.endpoints = vec![host.clone()];
        config.rings[0].replication_factor = 2;
    })
    .await;
    let before = all_identities(&fleet);
    let workload = Workload::lookups(&fleet.nodes);
    let rounds: u64 = sized(30, 1031);
    for round in 1..=rounds {
        let writer = &fleet.nodes[usize::try_from(round % 2).unwrap()];
        set_entry(writer, "count", "n", round).await;
        etcd.compact();
    }
    for node in &fleet.nodes {
        until("the last write is read", async || count(node).await == Some(rounds)).await;
    }
    workload.wait_for_lookups().await;
    workload.stop().await.assert_lookups();
    fleet.complete().await;
    assert_same_identities(&fleet, &before);
    println!("SOAK compaction: {rounds} compactions, no change was missed, no lookup failed");
    fleet.stop().await;
}
