//! Checks that the memory allocated for a heartbeat does not grow with the ring.
//!
//! The test counts allocations in the whole two-node process, from the write on one node until lookups on the other
//! reflect it. This covers the compare-and-swap, broadcast, packet, store, watch, ring watcher, snapshot and ring
//! status. Mirroring into a store of whole values, such as Consul or etcd, adds one read and one write of the value per
//! node.

#![allow(clippy::unwrap_used)]

use std::alloc::System;
use std::time::Duration;

use annulus::clock::Now;
use annulus::config::StoreKind;
use annulus::kv::{CasAction, Codec as _, Value};
use annulus::ring::{Desc, RingCodec};
use annulus::{Config, Node};
use annulus_testkit::cluster::fleet::{Fleet, RING, RING_KEY, two_stores, until};
use annulus_testkit::measure::large_ring::{self, id, with_heartbeat};
use stats_alloc::{INSTRUMENTED_SYSTEM, StatsAlloc};

#[global_allocator]
static ALLOCATOR: &StatsAlloc<System> = &INSTRUMENTED_SYSTEM;

/// The number of heartbeats measured. The test uses the median, because background work inflates some samples.
const HEARTBEATS: usize = 41;

/// The extra bytes allowed for a larger ring, whose maps have one more level to copy on each change.
const LEVELS: usize = 50_000;

fn allocated() -> usize {
    ALLOCATOR.stats().bytes_allocated
}

fn customise(config: &mut Config, mirror: bool) {
    if mirror {
        two_stores(config, StoreKind::Memberlist, StoreKind::InMemory);
        config.kv.multi.mirror_enabled = true;
    }
    // The nodes' own heartbeats would be counted too, and more of them on a slower machine.
    config.rings[0].heartbeat_period = Duration::from_secs(600);
    config.rings[0].heartbeat_timeout = Duration::from_secs(3600);
    // Avoid push/pull during the test.
    config.memberlist.pull_push_interval = Some(Duration::from_secs(3600));
}

/// Writes a heartbeat on one node and waits until the other sees it.
async fn beat(nodes: &[Node], index: usize, date: i64) {
    let write = move |stored: Option<&Value>| {
        let ring: &Desc = stored.unwrap().downcast_ref().unwrap();
        CasAction::Write(Value::new(with_heartbeat(ring, index, date)))
    };
    nodes[0].store().cas(RING_KEY, Box::new(write)).await.unwrap();
    let id = id(index);
    until("the other node shows the heartbeat", async || {
        let snapshot = nodes[1].ring(RING).unwrap().snapshot();
        snapshot.heartbeat(&id).is_some_and(|heartbeat| heartbeat.timestamp == date)
    })
    .await;
    // Frequently polled calls must not copy the ring either.
    assert!(nodes[1].problems().len() < 100);
    assert_eq!(annulus_testkit::page(&nodes[1], "/api/v1/summary").await.0, 200);
}

/// Returns the bytes that both nodes allocate for one heartbeat in a ring of this size.
async fn cost(instances: usize, mirror: bool) -> usize {
    let mut fleet = Fleet::empty(move |_, config| customise(config, mirror));
    fleet.add(1).await;
    let ring = Value::new(large_ring::desc(instances, 8));
    fleet.nodes[0].store().cas(RING_KEY, Box::new(move |_| CasAction::Write(ring.clone()))).await.unwrap();
    fleet.add(2).await;
    until("both nodes have the ring", async || {
        fleet.nodes.iter().all(|node| node.ring(RING).unwrap().snapshot().instances().len() == instances + 2)
    })
    .await;
    if mirror {
        fleet.mirrored().await;
    }

    let now = Now::read().unix_secs();
    let mut costs = Vec::new();
    for number in 0..HEARTBEATS {
        let before = allocated();
        beat(&fleet.nodes, number, now + 1 + number as i64).await;
        costs.push(allocated() - before);
    }
    fleet.stop().await;
    costs.sort_unstable();
    println!(
        "{instances} instances: {} to {} bytes, {} in the middle",
        costs[0],
        costs[HEARTBEATS - 1],
        costs[HEARTBEATS / 2]
    );
    costs[HEARTBEATS / 2]
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn heartbeat_allocation_does_not_grow_with_ring_size() {
    let small = cost(100, false).await;
    let large = cost(10_000, false).await;
    assert!(large <= small + LEVELS, "{small} bytes among 100 instances, {large} among 10 000");

    let mirrored = cost(10_000, true).await;
    let ring = Value::new(large_ring::desc(10_000, 8));
    let before = allocated();
    let bytes = RingCodec.encode(&ring).unwrap();
    drop(RingCodec.decode_sharing(&bytes, &ring).unwrap());
    let whole = allocated() - before;
    // Allow for several copies of the value, because the store occasionally retries a write.
    assert!(
        mirrored <= large + 3 * whole + LEVELS,
        "{mirrored} bytes with a mirror, {large} without, {whole} for a value"
    );
}
