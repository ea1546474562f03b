//! Benchmarks shard tables: balance, shards moved, handoff pause, failover time, lookup time and placement time. Names
//! each result that misses its aim. The lease benchmarks need etcd, so run `scripts/fetch-peers` first.
//!
//! ```text
//! cargo bench --bench sharding
//! cargo bench --bench sharding -- --quick    # fewer samples; times are not compared with their aims
//! cargo bench --bench sharding -- --restarts # only the restarts in large, simulated fleets
//! cargo bench --bench sharding -- --leases   # only the simulated move of the leases to another store
//! cargo bench --bench sharding -- --load     # only the simulated placement by load
//! ```

mod lease_move;
mod load;
mod restarts;

use std::collections::BTreeMap;
use std::hint::black_box;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use annulus::config::RingConfig;
use annulus::sharding::{OwnedShard, ShardState, Sharding};
use annulus::stores::etcd::{EtcdBackend, EtcdOptions};
use annulus::{Config, Node, key_hash};
use annulus_core::sharding::place;
use annulus_testkit::limits::limited;
use annulus_testkit::measure::samples::{Samples, digits};
use annulus_testkit::measure::table::Table;
use annulus_testkit::measure::timing;
use annulus_testkit::servers::etcd::Etcd;
use annulus_testkit::{PortLease, wait_until};
use anyhow::{Context as _, Result, ensure};
use tokio::time::Instant;

/// The placement cases, as (nodes, shards, fleets to sample). The target for shards moved applies to the first case.
const SIZES: [(usize, u32, usize); 6] =
    [(10, 256, 1000), (30, 256, 200), (100, 256, 200), (30, 1024, 100), (100, 4096, 20), (1000, 16_384, 5)];

/// The live fleet.
const NODES: usize = 5;
const SHARDS: u32 = 256;
const LEASE: Duration = Duration::from_secs(4);
const DEADLINE: Duration = Duration::from_secs(60);

/// The results, and the aims that they missed.
struct Report {
    quick: bool,
    table: Table,
    missed: Vec<String>,
}

impl Report {
    /// Records a missed aim, without a row in the table.
    fn check(&mut self, name: &str, value: f64, aim: f64) {
        if value > aim {
            self.missed.push(format!("{name}: {} instead of at most {aim}", digits(value)));
        }
    }

    /// Adds a row of times. With `--quick`, their median is not compared with `aim`.
    fn time(&mut self, name: &str, samples: &Samples, aim: Option<f64>) {
        self.table.row(name, [samples.plain()]);
        if let Some((median, aim)) = samples.median().zip(aim).filter(|_| !self.quick) {
            self.check(name, median, aim);
        }
    }

    /// Adds the rows for a set of handoff pauses, in milliseconds.
    fn pauses(&mut self, name: &str, mut pauses: Vec<f64>) {
        let p99 = Samples::from_iter([timing::quantile(&mut pauses, 0.99)]);
        self.time(&format!("{name}, ms"), &pauses.into_iter().collect(), None);
        self.time(&format!("{name}, p99, ms"), &p99, Some(100.0));
    }

    fn print(&self, table: &Table, method: &str) {
        table.print(&format!("{method}{}", if self.quick { ", with `--quick`" } else { "" }));
    }
}

fn ids(fleet: usize, nodes: usize) -> Vec<String> {
    (0..nodes).map(|node| format!("fleet-{fleet}-{node:04}")).collect()
}

/// Returns each shard's owner among instances of equal weight.
fn owners<'a>(shards: u32, ids: impl Iterator<Item = &'a String>) -> Vec<&'a str> {
    let instances: Vec<_> = ids.map(|id| (id.as_str(), 1)).collect();
    place("counters", shards, &instances).into_iter().flatten().map(|index| instances[index].0).collect()
}

fn load(owners: &[&str], id: &str) -> usize {
    owners.iter().filter(|owner| **owner == id).count()
}

/// Returns the number of shards that change owner when `id` joins or dies, and the number that must: the shards that
/// `id` owns. `with` and `without` list each shard's owner with and without `id`.
fn moves(with: &[&str], without: &[&str], id: &str) -> [f64; 2] {
    [with.iter().zip(without).filter(|(one, other)| one != other).count() as f64, load(with, id) as f64]
}

/// Returns two ratios of shards moved to shards that had to move: one over all sampled fleets, and one for the worst
/// fleet.
fn ratios(samples: &[[f64; 2]]) -> [f64; 2] {
    let sum = |column: usize| samples.iter().map(|sample| sample[column]).sum::<f64>();
    [sum(0) / sum(1), samples.iter().map(|[moved, necessary]| moved / necessary.max(1.0)).fold(0.0, f64::max)]
}

fn placement(report: &mut Report) {
    let heads = ["Nodes", "Shards", "Fleets", "Fair share", "Busiest", "Least loaded: median, worst"];
    let moved = ["Moves on a join: mean, worst", "Moves on a death: mean, worst"];
    let mut table = Table::new("sharding-placement", heads.into_iter().chain(moved));
    let mut overload = 0.0_f64;
    for (row, (nodes, shards, fleets)) in SIZES.into_iter().enumerate() {
        let fleets = if report.quick && row > 0 { fleets.div_ceil(20) } else { fleets };
        let mut busiest = 0;
        let mut least = Vec::new();
        let mut joins = Vec::new();
        let mut deaths = Vec::new();
        for fleet in 0..fleets {
            let ids = ids(fleet, nodes + 1);
            let present = &ids[..nodes];
            let joiner = &ids[nodes];
            let victim = &ids[fleet % nodes];
            let before = owners(shards, present.iter());
            let loads: Vec<_> = present.iter().map(|id| load(&before, id)).collect();
            busiest = loads.iter().copied().fold(busiest, usize::max);
            least.push(loads.iter().copied().fold(usize::MAX, usize::min) as f64);
            joins.push(moves(&owners(shards, ids.iter()), &before, joiner));
            deaths.push(moves(&before, &owners(shards, present.iter().filter(|id| *id != victim)), victim));
        }
        let fair = f64::from(shards) / nodes as f64;
        let [median, fewest] = [0.5, 0.0].map(|share| timing::quantile(&mut least, share));
        let [join, worst_join] = ratios(&joins);
        let [death, worst_death] = ratios(&deaths);
        let loads = [shards.to_string(), fleets.to_string(), format!("{fair:.1}"), busiest.to_string()];
        let pairs = [
            format!("{median}, {fewest}"),
            format!("{join:.2}, {worst_join:.2}"),
            format!("{death:.2}, {worst_death:.2}"),
        ];
        table.row(nodes, loads.into_iter().chain(pairs));
        overload = overload.max(busiest as f64 / (11 * shards as usize).div_ceil(10 * nodes) as f64);
        if row == 0 {
            report.check("Mean moves when a node joins 10, relative to the necessary ones", join, 1.5);
            report.check("Mean moves when one of 10 nodes dies, relative to the necessary ones", death, 1.5);
        }
    }
    report.check("Busiest node, relative to 1.1 times its fair share, rounded up", overload, 1.0);
    report.print(&table, "Deterministic");
    let ids = ids(0, 1000);
    let builds = (0..if report.quick { 1 } else { 21 }).map(|_| {
        let began = Instant::now();
        black_box(owners(4096, ids.iter()));
        began.elapsed().as_secs_f64() * 1000.0
    });
    report.time("Placing 4,096 shards on 1,000 nodes, ms", &builds.collect(), Some(50.0));
}

/// Records when shards stop and start. The benchmark's shards do no other work.
#[derive(Default)]
struct Timeline {
    stopped: BTreeMap<u32, Instant>,
    /// The time from each stop to the shard's next start, in milliseconds.
    pauses: Vec<f64>,
}

/// Nodes in this process that gossip over loopback with default settings.
struct Fleet {
    nodes: Vec<(Node, Sharding)>,
    timeline: Arc<Mutex<Timeline>>,
}

impl Fleet {
    async fn start(etcd: Option<&Etcd>) -> Result<Self> {
        let ports = PortLease::new(NODES).release();
        let mut fleet = Self { nodes: Vec::new(), timeline: Arc::default() };
        for (number, port) in ports.iter().enumerate() {
            let config = Config::builder(format!("node-{number}"))
                .bind("127.0.0.1".parse()?, *port)
                .join_members([format!("127.0.0.1:{}", ports[0])])
                .address(format!("127.0.0.1:{port}"))
                .ring_with(RingConfig::named("ring"));
            let node = Node::builder(limited(config.build()?)).start().await?;
            let mut builder = Sharding::builder(&node.ring("ring").context("no ring")?, "counters", SHARDS);
            if let Some(etcd) = etcd {
                let options = EtcdOptions { endpoints: vec![etcd.host()], ..EtcdOptions::default() };
                builder = builder.leases(EtcdBackend::new(options)?, LEASE);
            }
            let timeline = fleet.timeline.clone();
            fleet.nodes.push((node, builder.start(move |shard| record(shard, timeline.clone())).await?));
        }
        fleet.settle(NODES).await?;
        Ok(fleet)
    }

    /// Waits until all nodes see every shard running, on `owners` different instances.
    async fn settle(&self, owners: usize) -> Result<()> {
        let is_settled = |(_, sharding): &(Node, Sharding)| {
            let status = sharding.status();
            status.count(ShardState::Running) == SHARDS as usize
                && status.instances.iter().filter(|instance| instance.shards > 0).count() == owners
        };
        ensure!(wait_until(DEADLINE, async || self.nodes.iter().all(is_settled)).await, "the shards did not settle");
        Ok(())
    }

    /// Drains and resumes each node in turn, and reports the pauses.
    async fn handoffs(&self, mode: &str, report: &mut Report) -> Result<()> {
        *self.timeline.lock().expect("no task panics") = Timeline::default();
        for (_, sharding) in self.nodes.iter().cycle().take(if report.quick { 2 } else { 2 * NODES }) {
            sharding.drain().await?;
            self.settle(NODES - 1).await?;
            sharding.resume();
            self.settle(NODES).await?;
        }
        let pauses = std::mem::take(&mut self.timeline.lock().expect("no task panics").pauses);
        ensure!(!pauses.is_empty(), "no shard moved");
        report.pauses(&format!("Pause in a handoff {mode}"), pauses);
        Ok(())
    }

    /// Crashes a node. Returns the seconds until the others run all shards and route to them.
    async fn failover(&mut self) -> Result<f64> {
        let (node, _) = self.nodes.pop().context("no node is left")?;
        let began = Instant::now();
        node.stop().await;
        self.settle(self.nodes.len()).await?;
        Ok(began.elapsed().as_secs_f64())
    }

    async fn stop(self) {
        for (node, _) in self.nodes {
            node.stop().await;
        }
    }
}

async fn record(shard: OwnedShard, timeline: Arc<Mutex<Timeline>>) {
    {
        let mut timeline = timeline.lock().expect("no task panics");
        let pause = timeline.stopped.remove(&shard.id()).map(|stopped| stopped.elapsed().as_secs_f64() * 1000.0);
        timeline.pauses.extend(pause);
    }
    shard.stopping().await;
    timeline.lock().expect("no task panics").stopped.insert(shard.id(), Instant::now());
}

/// Returns the nanoseconds and the allocations per call of `find`, over keys that cover all shards.
fn lookups<T>(find: impl Fn(u32) -> T) -> (Samples, f64) {
    let keys: Vec<u32> = (0..4096).map(|tenant| key_hash(format!("tenant-{tenant}"))).collect();
    let all = || keys.iter().for_each(|key| drop(black_box(find(black_box(*key)))));
    let nanos = timing::batches(|| (), |_| all());
    (nanos.scaled(1.0 / keys.len() as f64), allocation_counter::measure(all).count_total as f64 / keys.len() as f64)
}

fn key_to_owner(sharding: &Sharding, report: &mut Report) {
    let table = sharding.table();
    let calls =
        [("sharding.owner", lookups(|key| sharding.owner(key))), ("table.owner", lookups(|key| table.owner(key)))];
    for (call, (nanos, allocations)) in calls {
        report.time(&format!("`{call}(key)`, ns"), &nanos, Some(20.0));
        report.check(&format!("`{call}(key)`, allocations"), allocations, 0.0);
    }
    let (nanos, allocations) = lookups(|key| sharding.try_locate(key));
    report.time("`sharding.try_locate(key)`, ns", &nanos, None);
    report.check("`sharding.try_locate(key)`, allocations", allocations, 0.0);
}

#[tokio::main]
async fn real_time(report: &mut Report) -> Result<()> {
    let fleet = Fleet::start(None).await?;
    key_to_owner(&fleet.nodes[0].1, report);
    fleet.handoffs("without leases", report).await?;
    fleet.stop().await;

    let Some(etcd) = Etcd::start() else {
        report.table.incomplete("etcd is missing");
        report.missed.push("leases were not measured, because etcd is missing".to_owned());
        return Ok(());
    };
    let mut fleet = Fleet::start(Some(&etcd)).await?;
    fleet.handoffs("with leases", report).await?;
    let mut failovers = Vec::new();
    for _ in 0..if report.quick { 1 } else { 3 } {
        failovers.push(fleet.failover().await?);
    }
    let name = format!("Failover with a lease of {} s, s", LEASE.as_secs());
    let aim = LEASE.as_secs_f64() + 3.0;
    report.time(&name, &failovers.iter().copied().collect(), Some(aim));
    if !report.quick {
        report.check("Slowest failover, s", timing::quantile(&mut failovers, 1.0), aim);
    }
    fleet.stop().await;
    Ok(())
}

fn main() -> Result<()> {
    let quick = std::env::args().any(|argument| argument == "--quick");
    let table = Table::new("sharding", ["Measurement", "Result"]);
    let mut report = Report { quick, table, missed: Vec::new() };
    if std::env::args().any(|argument| argument == "--restarts") {
        restarts::measure(&mut report)?;
    } else if std::env::args().any(|argument| argument == "--leases") {
        lease_move::measure(&mut report)?;
    } else if std::env::args().any(|argument| argument == "--load") {
        load::measure(&mut report)?;
    } else {
        placement(&mut report);
        real_time(&mut report)?;
        report.print(&report.table, "Median (range) of all handoffs, crashes or batches in one run");
    }
    if !report.missed.is_empty() {
        println!("Missed aims: {}", report.missed.join("; "));
    }
    Ok(())
}
