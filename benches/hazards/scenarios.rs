//! The scenarios.

use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::{Value, json};
use tokio::time::sleep;

use crate::process::{Side, start_fleet};
use crate::{FleetOptions, Hazard};
use annulus_testkit::checks::ring_in_consul::RingStats;
use annulus_testkit::faults::proxy::{Fault, FaultProxy};
use annulus_testkit::servers::consul::Consul;

/// The number of nodes that join while Consul's responses are delayed.
const JOINERS: u32 = 10;

/// The period over which those nodes join.
const JOINING: Duration = Duration::from_secs(45);

/// The delay of a late response.
const LATE: Duration = Duration::from_secs(2);

/// The fraction of writes to Consul whose responses are delayed.
const SHARE: f64 = 0.02;

/// How long Consul is polled after the flip.
const AFTER_THE_FLIP: Duration = Duration::from_secs(45);

const OBSERVERS: usize = 3;

/// Runs one hazard scenario for one implementation, on a fresh Consul server.
pub(crate) async fn run(hazard: Hazard, side: &Side, seed: u64) -> Result<Value> {
    let consul = tokio::task::spawn_blocking(Consul::start).await?;
    let consul = consul.context("there is no consul; scripts/fetch-peers gets one")?;
    let proxy = FaultProxy::start(consul.addr()).await;
    let begin = Instant::now();
    let mut result = match hazard {
        Hazard::Late => late(side, seed, &consul, &proxy).await,
        Hazard::Cut => cut(side, &consul, &proxy).await,
    }
    .with_context(|| format!("{hazard:?}, {}, seed {seed}", side.name))?;
    result["hazard"] = json!(format!("{hazard:?}").to_lowercase());
    result["side"] = json!(side.name);
    result["seed"] = json!(seed);
    result["seconds"] = json!(begin.elapsed().as_secs());
    Ok(result)
}

fn options(proxy: &FaultProxy, nodes: usize, isolated: bool) -> FleetOptions {
    FleetOptions { nodes, observers: OBSERVERS, isolated, consul: proxy.host() }
}

/// Starts twelve nodes with mirroring on, then adds ten more while some of Consul's responses are delayed.
async fn late(side: &Side, seed: u64, consul: &Consul, proxy: &FaultProxy) -> Result<Value> {
    let mut fleet = start_fleet(side, &options(proxy, 12, false))?;
    fleet.request("mirror")?;
    let quiet = fleet.request("count")?;
    anyhow::ensure!(quiet["false_left"] == 0, "LEFT before anything was late: {quiet}");
    proxy.set(Fault::SomeLate { method: "PUT", by: LATE, share: SHARE, seed });
    let mut rng = SmallRng::seed_from_u64(seed);
    let mut ages = RingStats::default();
    for _ in 0..JOINERS {
        watch(consul, &mut ages, JOINING.mul_f64(rng.random_range(0.8..1.2)) / JOINERS).await?;
        fleet.request("join")?;
    }
    // Wait for the last join and the last delayed response.
    watch(consul, &mut ages, LATE + Duration::from_secs(4)).await?;
    proxy.set(Fault::None);
    let mut result = fleet.request("count")?;
    result["late_answers"] = json!(proxy.injected());
    result["left_in_consul"] = json!(ages.left.len());
    // Control: check that the observers do detect a real leave.
    fleet.request("leave")?;
    Ok(result)
}

/// Starts ten nodes, one of which is cut off from gossip. Flips them to gossip, then measures how stale the ring in
/// Consul becomes.
async fn cut(side: &Side, consul: &Consul, proxy: &FaultProxy) -> Result<Value> {
    let mut fleet = start_fleet(side, &options(proxy, 10, true))?;
    fleet.request("mirror")?;
    sleep(Duration::from_secs(5)).await;
    fleet.request("flip")?;
    let mut ages = RingStats::default();
    watch(consul, &mut ages, AFTER_THE_FLIP).await?;
    let mut result = fleet.request("count")?;
    result["looks"] = json!(ages.looks);
    result["stale_looks"] = json!(ages.stale_looks);
    result["most_stale"] = json!(ages.most_stale);
    result["oldest_s"] = json!(ages.oldest);
    result["fewest"] = json!(ages.fewest);
    result["left_in_consul"] = json!(ages.left.len());
    Ok(result)
}

/// Polls the ring in Consul four times per second for `length`.
async fn watch(consul: &Consul, ages: &mut RingStats, length: Duration) -> Result<()> {
    let end = Instant::now() + length;
    loop {
        tokio::task::block_in_place(|| ages.look(consul))?;
        let left = end.saturating_duration_since(Instant::now());
        if left.is_zero() {
            return Ok(());
        }
        sleep(left.min(Duration::from_millis(250))).await;
    }
}
