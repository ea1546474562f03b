//! Measures what one update costs a simulated cluster, with or without announcements.

use std::time::Duration;

use base64::Engine as _;
use rand::rngs::SmallRng;
use rand::{Rng as _, SeedableRng as _};

use crate::cluster::simulation::LargeCluster;

/// The bytes of the IP and UDP headers of a packet.
const PACKET_HEADERS: u64 = 28;

/// The time after which the last update causes no more traffic.
const SETTLE: Duration = Duration::from_secs(30);

/// The time over which the idle traffic is measured. It covers two periodic push/pulls of each of 30 nodes.
const IDLE: Duration = Duration::from_secs(60);

/// The conditions of a measurement.
#[derive(Clone, Copy, Debug)]
pub struct Setup {
    pub nodes: usize,
    /// The length of the value, in bytes.
    pub size: usize,
    /// The packet loss rate, from 0 to 1.
    pub loss: f64,
    pub updates: usize,
}

/// The cost of one update.
#[derive(Clone, Copy, Debug)]
pub struct Spread {
    /// The bytes that all nodes send, as a multiple of one value for each peer of the writer.
    pub copies: f64,
    pub streams: f64,
    /// The median time until all nodes have the update.
    pub p50: Duration,
    pub p99: Duration,
}

/// The traffic of a cluster over some time.
struct Traffic {
    bytes: f64,
    streams: f64,
    seconds: f64,
}

/// Overwrites one key through random nodes, about once a second. The traffic of the idle cluster does not count.
#[must_use]
pub fn measure(setup: Setup, announcements: bool) -> Spread {
    let mut rng = SmallRng::seed_from_u64(1);
    let mut value = || {
        let mut bytes = vec![0; setup.size * 3 / 4];
        rng.fill_bytes(&mut bytes);
        base64::engine::general_purpose::STANDARD.encode(bytes).into()
    };
    let mut cluster = LargeCluster::with_announcements(setup.nodes, 1, announcements);
    cluster.loss = setup.loss;
    // Push/pulls carry the value, so the idle cluster must have one too.
    cluster.update_with(value());
    cluster.run(SETTLE);
    let idle = traffic(&mut cluster, |cluster| cluster.run(IDLE));

    let mut times = Vec::new();
    let busy = traffic(&mut cluster, |cluster| {
        times.extend((0..setup.updates).filter_map(|_| cluster.update_with(value()).pop()));
        cluster.run(SETTLE);
    });
    times.sort();

    let per_update = |busy_total: f64, idle_total: f64| {
        (busy_total - idle_total * busy.seconds / idle.seconds) / setup.updates as f64
    };
    let quantile = |part: f64| times[((times.len() - 1) as f64 * part).round() as usize];
    Spread {
        copies: per_update(busy.bytes, idle.bytes) / (setup.size * (setup.nodes - 1)) as f64,
        streams: per_update(busy.streams, idle.streams).max(0.0),
        p50: quantile(0.5),
        p99: quantile(0.99),
    }
}

fn traffic(cluster: &mut LargeCluster, run: impl FnOnce(&mut LargeCluster)) -> Traffic {
    let bytes = |cluster: &LargeCluster| cluster.sent + PACKET_HEADERS * cluster.packets;
    let bytes_before = bytes(cluster);
    let streams_before = cluster.streams();
    let begun = cluster.now();
    run(cluster);
    Traffic {
        bytes: (bytes(cluster) - bytes_before) as f64,
        streams: (cluster.streams() - streams_before) as f64,
        seconds: (cluster.now() - begun).as_secs_f64(),
    }
}
