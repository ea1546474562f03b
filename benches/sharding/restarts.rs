//! Measures a cold start and planned restarts of complete nodes in virtual time, which counts round trips, timers and
//! bytes, but no CPU time.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use annulus::Node;
use annulus::sharding::{ShardState, Sharding};
use annulus::testing::{Cluster, RING};
use annulus_testkit::faults::distant::DistantStore;
use annulus_testkit::measure::samples::digits;
use annulus_testkit::measure::table::Table;
use annulus_testkit::measure::timing;
use annulus_testkit::metric_value;
use anyhow::{Result, ensure};

use super::{DEADLINE, Report, Timeline, record};

/// The fleets, as nodes, shards and whether they use leases.
const FLEETS: [(usize, u32, bool); 4] = [(5, 256, true), (50, 2560, true), (50, 2560, false), (100, 1024, true)];
const RESTARTS: usize = 2;
pub(super) const LEASE: Duration = Duration::from_secs(10);
/// The delay of a link in each direction.
pub(super) const LINK_DELAY: Duration = Duration::from_millis(1);

/// Advances time until all nodes see every shard running on its target, and all nodes accepting shards.
pub(super) fn settle(cluster: &Cluster) -> Result<()> {
    let is_settled = |node: &Node| {
        node.shard_tables().pop().map(|table| table.status()).is_some_and(|status| {
            status.count(ShardState::Running) == status.shards.len()
                && status.instances.iter().filter(|one| one.live && one.weight > 0).count() == cluster.nodes().count()
        })
    };
    let deadline = cluster.elapsed() + DEADLINE;
    while !cluster.nodes().all(is_settled) {
        ensure!(cluster.elapsed() < deadline, "the shards did not settle");
        cluster.advance(Duration::from_millis(100));
    }
    Ok(())
}

/// Returns the bytes that a node has sent in packets.
fn packet_bytes(node: &Node) -> f64 {
    metric_value(&node.metrics(), "memberlist_udp_sent_bytes_total")
}

/// The results for one fleet. Moves and megabytes are per restart.
struct Outcome {
    moves: f64,
    pause_ms: [f64; 2],
    packet_mb: f64,
    stream_mb: f64,
    store_mb: f64,
    cold_start_s: f64,
}

fn run(nodes: usize, shards: u32, leases: bool) -> Result<Outcome> {
    let timeline = Arc::<Mutex<Timeline>>::default();
    let store = DistantStore::default();
    let shared = timeline.clone();
    let measured = store.clone();
    let service = move |node: Node, _| {
        let mut builder = Sharding::builder(&node.ring(RING).expect("every node has it"), "counters", shards);
        if leases {
            builder = builder.leases(store.clone(), LEASE);
        }
        let timeline = shared.clone();
        async move { drop(builder.start(move |shard| record(shard, timeline.clone())).await.expect("valid settings")) }
    };
    let mut cluster = Cluster::builder(nodes).service(service).start();
    let all: Vec<_> = (0..nodes).collect();
    cluster.delay(&all, &all, LINK_DELAY);
    settle(&cluster)?;
    let cold_start_s = cluster.elapsed().as_secs_f64();
    cluster.advance(Duration::from_secs(5));

    *timeline.lock().expect("no task panics") = Timeline::default();
    let transferred_before = measured.transferred();
    let streamed_before = cluster.stream_bytes();
    let sent_by_all = |cluster: &Cluster| cluster.run(async { cluster.nodes().map(packet_bytes).sum::<f64>() });
    let mut sent = -sent_by_all(&cluster);
    for number in nodes - RESTARTS..nodes {
        let leaver = cluster.node(number).clone();
        ensure!(cluster.leave(number).is_empty(), "node {number} did not finish leaving");
        sent += cluster.run(async move { packet_bytes(&leaver) });
        cluster.restart(number);
        settle(&cluster)?;
    }
    sent += sent_by_all(&cluster);
    let mut pauses = std::mem::take(&mut timeline.lock().expect("no task panics").pauses);
    ensure!(!pauses.is_empty() && sent > 0.0, "no shard moved, or no bytes were counted");
    Ok(Outcome {
        moves: pauses.len() as f64 / RESTARTS as f64,
        pause_ms: [0.5, 0.99].map(|share| timing::quantile(&mut pauses, share)),
        packet_mb: sent / 1e6 / RESTARTS as f64,
        stream_mb: (cluster.stream_bytes() - streamed_before) as f64 / 1e6 / RESTARTS as f64,
        store_mb: (measured.transferred() - transferred_before) as f64 / 1e6 / RESTARTS as f64,
        cold_start_s,
    })
}

pub(super) fn measure(report: &mut Report) -> Result<()> {
    let heads = [
        "Nodes × shards",
        "Moves",
        "Median pause, ms",
        "p99 pause, ms",
        "Packets, MB",
        "Streams, MB",
        "Lease store, MB",
        "Cold start, s",
    ];
    let mut table = Table::simulated("restarts", heads);
    let mut outcomes = Vec::new();
    for (nodes, shards, leases) in FLEETS.into_iter().take(if report.quick { 2 } else { FLEETS.len() }) {
        let one = run(nodes, shards, leases)?;
        let cells =
            [one.moves, one.pause_ms[0], one.pause_ms[1], one.packet_mb, one.stream_mb, one.store_mb, one.cold_start_s];
        table.row(format!("{nodes} × {shards}, {}", if leases { "leases" } else { "no leases" }), cells.map(digits));
        outcomes.push(one);
    }
    if let [small, large, _, largest] = &outcomes[..] {
        let bytes = |one: &Outcome| one.packet_mb + one.stream_mb + one.store_mb;
        report.check("Median pause of 50 nodes, relative to 5", large.pause_ms[0] / small.pause_ms[0], 10.0);
        report.check("Bytes of 50 nodes, relative to 5", bytes(large) / bytes(small), 15.0);
        report.check("Cold start of 100 nodes, relative to 5", largest.cold_start_s / small.cold_start_s, 10.0);
    }
    report.print(&table, "One run in virtual time");
    Ok(())
}
