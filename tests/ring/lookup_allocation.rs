//! Checks that ring lookups allocate only once per snapshot, that tenants take little memory, and that a large ring's
//! snapshot is built off the node's thread.

#![allow(clippy::unwrap_used)]

use std::hint::black_box;
use std::sync::Arc;

use annulus::clock::Now;
use annulus::kv::Value;
use annulus::ring::{RingOptions, Snapshot};
use annulus::routing::RouteLayer;
use annulus::testing::{Cluster, RING};
use annulus::{Operation, key_hash};
use annulus_core::kv::CasAction;
use annulus_testkit::cluster::fleet::{self, Fleet, RING_KEY, until};
use annulus_testkit::measure::large_ring;
use axum::body::Body;
use axum::extract::Request;
use axum::http::request::Parts;
use axum::{Router, ServiceExt};
use futures_util::FutureExt as _;

#[test]
fn lookups_allocate_only_once_per_snapshot_even_with_a_dead_instance() {
    let mut cluster = Cluster::new(5);
    let ring = cluster.node(0).ring(RING).unwrap();
    let allocations = || {
        let mut view = ring.view();
        let look_up = || {
            for key in (0..1000_u32).map(|key| key_hash(key.to_le_bytes())) {
                for operation in [Operation::Write, Operation::WriteNoExtend, Operation::Read] {
                    black_box(ring.get(key, operation).unwrap());
                    black_box(ring.owner(key, operation).unwrap());
                    black_box(ring.shuffle_shard("tenant", 4).get(key, operation).unwrap());
                    black_box(view.get(key, operation).unwrap());
                    black_box(view.owner(key, operation).unwrap());
                }
            }
        };
        let counted = allocation_counter::measure(look_up);
        (counted.count_total, counted.bytes_total)
    };
    let check = |cluster: &Cluster| {
        // The first pass also selects the tenant's shard.
        allocations();
        assert_eq!(allocations(), (0, 0));
        let before = ring.snapshot();
        cluster.until("a heartbeat arrives", || !Arc::ptr_eq(&before, &ring.snapshot()));
        assert_eq!(allocations(), (1, 256));
        assert_eq!(allocations(), (0, 0));
    };
    check(&cluster);
    cluster.kill(4);
    cluster.until("it is unhealthy", || ring.snapshot().healthy_count(Operation::Write) == 4);
    check(&cluster);
}

#[test]
fn a_tenant_takes_tens_of_bytes_until_the_cache_of_shards_is_full() {
    let ring = Arc::new(Snapshot::build(&large_ring::desc(12, 128), &RingOptions::default(), Now::read().unix));
    let retained_for = |tenants: std::ops::Range<u32>| {
        let look_up = || {
            for number in tenants {
                ring.shuffle_shard(&format!("tenant-{number}"), 3).get(number, Operation::Write).unwrap();
            }
        };
        allocation_counter::measure(look_up).bytes_current
    };
    // The first tenants also pay for the cache's slots and for each instance's table.
    let first = retained_for(0..100);
    let second = retained_for(100..1100);
    let filling = retained_for(1100..10_000);
    let beyond = retained_for(10_000..20_000);
    assert!((1..=1000 * 40).contains(&second), "{second} bytes for 1,000 tenants");
    assert!(beyond < 1000, "{beyond} bytes for 10,000 more tenants");
    let total = first + second + filling + beyond;
    assert!(total <= 2 * (first + second), "{total} bytes for 20,000 tenants, {} for 1,100", first + second);
}

/// Returns the number of allocations for a request that `service` serves immediately, after a first one as a warm-up.
fn allocations_per_request<S: ServiceExt<Request>>(mut service: S) -> u64 {
    let mut serve = || assert!(matches!(service.call(Request::new(Body::empty())).now_or_never(), Some(Ok(_))));
    serve();
    allocation_counter::measure(serve).count_total
}

#[test]
fn routing_finds_the_local_owner_without_allocating() {
    let cluster = Cluster::new(1);
    let ring = cluster.node(0).ring(RING).unwrap();
    for first_replica in [false, true] {
        // A request without a key is served locally without a lookup.
        let [with_key, without_key] = [Some(7), None].map(|key| {
            let layer = RouteLayer::new(ring.clone(), move |_: &Parts| key);
            let layer = if first_replica { layer.first_replica() } else { layer };
            let app: Router = Router::new().fallback(async || "served").layer(layer);
            allocations_per_request(app)
        });
        assert_eq!(with_key, without_key, "first_replica: {first_replica}");
    }
}

/// Returns the bytes that the node's thread allocates to publish a new ring of 100 instances with this many tokens
/// each.
fn arranged_on_the_nodes_thread(tokens: usize) -> u64 {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let local = tokio::task::LocalSet::new();
    let fleet = Fleet::empty(|_, config| {
        config.kv.store = annulus::config::StoreKind::Memberlist;
        config.rings[0].join = false;
    });
    let node = local.block_on(&runtime, async { fleet.builder(1).start_local().unwrap() });
    let ring = node.ring(fleet::RING).unwrap();
    let value = Value::new(large_ring::desc(100, tokens));
    let store = node.store();
    // Write from another thread, so that the write's own allocations are not counted.
    let write = move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(store.cas(RING_KEY, Box::new(move |_| CasAction::Write(value.clone())))).unwrap();
    };
    let writer = std::thread::spawn(write);
    let shown = until("the ring is shown", async || ring.snapshot().instances().len() == 100 && writer.is_finished());
    let allocated = allocation_counter::measure(|| local.block_on(&runtime, shown)).bytes_total;
    local.block_on(&runtime, node.stop());
    allocated
}

#[test]
fn large_ring_snapshot_is_built_off_the_node_thread() {
    let small = arranged_on_the_nodes_thread(490);
    let large = arranged_on_the_nodes_thread(510);
    println!("{small} bytes for 49 000 tokens, {large} for 51 000");
    assert!(large < small / 2, "{small} bytes for 49 000 tokens, {large} for 51 000");
}
