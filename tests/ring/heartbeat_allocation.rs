//! Checks that the memory allocated for a heartbeat does not grow with the ring.
//!
//! The test counts allocations in the whole two-node process, from the write on one node until lookups on the other
//! reflect it. This covers the compare-and-swap, broadcast, packet, store, watch, ring watcher, snapshot and ring
//! status. Mirroring into a store of whole values, such as Consul or etcd, adds one read and one write of the value.
//!
//! The nodes run in virtual time, so that a slow machine does not add their periodic work to each sample.

#![allow(clippy::unwrap_used)]

use std::alloc::System;
use std::time::Duration;

use annulus::config::StoreKind;
use annulus::kv::{Codec as _, Value};
use annulus::ring::Desc;
use annulus::stores::memory::Memory;
use annulus::testing::{Cluster, RING};
use annulus::{Config, Node};
use annulus_core::kv::CasAction;
use annulus_core::ring::RingCodec;
use annulus_testkit::cluster::fleet::{RING_KEY, two_stores};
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
    config.rings[0].key = "ring".into();
    // The nodes' own heartbeats would be counted too.
    config.rings[0].heartbeat_period = Duration::from_secs(600);
    config.rings[0].heartbeat_timeout = Duration::from_secs(3600);
    // Avoid push/pull during the test.
    config.memberlist.pull_push_interval = Some(Duration::from_secs(3600));
}

/// Writes a heartbeat on one node and waits until the other sees it.
fn beat(cluster: &Cluster, index: usize) {
    let writer = cluster.node(0);
    let reader = cluster.node(1);
    let date = writer.now().unix_secs();
    let write = move |stored: Option<&Value>| {
        let ring: &Desc = stored.unwrap().downcast_ref().unwrap();
        CasAction::Write(Value::new(with_heartbeat(ring, index, date)))
    };
    cluster.run(writer.store().cas(RING_KEY, Box::new(write))).unwrap();
    let id = id(index);
    cluster.until("the other node shows the heartbeat", || {
        let snapshot = reader.ring(RING).unwrap().snapshot();
        snapshot.heartbeat(&id).is_some_and(|heartbeat| heartbeat.timestamp == date)
    });
    // Frequently polled calls must not copy the ring either.
    assert!(reader.problems().len() < 100);
    assert_eq!(cluster.run(annulus_testkit::page(reader, "/api/v1/summary")).0, 200);
}

/// Returns the bytes that both nodes allocate for one heartbeat in a ring of this size.
fn cost(instances: usize, mirror: bool) -> usize {
    let memory = Memory::new();
    let cluster = Cluster::builder(2)
        .configure(move |_, config| customise(config, mirror))
        .build_with(move |_, builder| builder.memory_store(memory.clone()))
        .start();
    let mut ring = large_ring::desc(instances, 8);
    let now = cluster.node(0).now().unix_secs();
    for index in 0..instances {
        ring = with_heartbeat(&ring, index, now - 1);
    }
    cluster.run(cluster.node(0).store().join(RING_KEY, Value::new(ring))).unwrap();
    let has_ring = |node: &Node| node.ring(RING).unwrap().snapshot().instances().len() == instances + 2;
    let has_mirrored = |node: &Node| node.migration().is_none_or(|status| status.backfill.verified);
    cluster.until("every store has the ring", || cluster.nodes().all(|node| has_ring(node) && has_mirrored(node)));

    let mut costs = Vec::new();
    for index in 0..HEARTBEATS {
        let before = allocated();
        beat(&cluster, index);
        costs.push(allocated() - before);
    }
    costs.sort_unstable();
    println!(
        "{instances} instances: {} to {} bytes, {} in the middle",
        costs[0],
        costs[HEARTBEATS - 1],
        costs[HEARTBEATS / 2]
    );
    costs[HEARTBEATS / 2]
}

#[test]
fn heartbeat_allocation_does_not_grow_with_ring_size() {
    let small = cost(100, false);
    let large = cost(10_000, false);
    assert!(large <= small + LEVELS, "{small} bytes among 100 instances, {large} among 10 000");

    let mirrored = cost(10_000, true);
    let ring = Value::new(large_ring::desc(10_000, 8));
    let before = allocated();
    let bytes = RingCodec.encode(&ring).unwrap();
    drop(RingCodec.decode_sharing(&bytes, &ring).unwrap());
    let whole = allocated() - before;
    assert!(
        (large + whole..large + 2 * whole).contains(&mirrored),
        "{mirrored} bytes with a mirror, {large} without, {whole} for a value"
    );
}
