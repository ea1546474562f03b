//! Compares placement by load and by count, on complete nodes in virtual time. The balance is computed from the true
//! loads and the shards' owners, not from the nodes' own figures.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use annulus::Node;
use annulus::sharding::{OwnedShard, Sharding};
use annulus::testing::{Cluster, RING};
use annulus_core::sharding::ShardTable;
use annulus_testkit::measure::samples::Samples;
use annulus_testkit::measure::table::Table;
use anyhow::{Result, ensure};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::restarts::{LINK_DELAY, settle};
use super::{Report, SHARDS};

const NODES: usize = 10;
const TENANTS: u32 = 10_000;
const ZIPF_EXPONENT: f64 = 0.9;
const SEEDS: u64 = 3;

/// The interval at which the balance is sampled and the noise changes.
const TICK: Duration = Duration::from_secs(30);
const WARM_UP_TICKS: u32 = 20;
const HOUR_TICKS: u32 = 120;
const HOT_SPOT_TICKS: u32 = 30;

#[derive(Clone, Copy, PartialEq)]
enum Scenario {
    Steady,
    Noisy,
    HotSpot,
    Restart,
}

/// The state that the shards share with the benchmark.
#[derive(Default)]
struct Work {
    costs: Vec<u64>,
    starts: usize,
}

fn lock(work: &Mutex<Work>) -> MutexGuard<'_, Work> {
    work.lock().expect("no task panics")
}

async fn run_shard(shard: OwnedShard, work: Arc<Mutex<Work>>) {
    lock(&work).starts += 1;
    while tokio::time::timeout(Duration::from_secs(2), shard.stopping()).await.is_err() {
        shard.charge(lock(&work).costs.get(shard.id() as usize).copied().unwrap_or(0));
    }
}

/// The busiest node's load over the mean, and the number of moves.
#[derive(Default)]
struct Outcome {
    busiest: f64,
    moves: f64,
}

struct Comparison {
    by_count: Outcome,
    by_load: Outcome,
}

struct Fleet {
    cluster: Cluster,
    work: Arc<Mutex<Work>>,
    rng: StdRng,
    /// Each shard's true load.
    loads: Vec<f64>,
    /// The standard deviation of the logarithm of a cost.
    noise: f64,
}

impl Fleet {
    fn start(seed: u64, is_balanced: bool, noise: f64) -> Result<Self> {
        let mut rng = StdRng::seed_from_u64(seed);
        let mut loads = vec![0.0; SHARDS as usize];
        for rank in 1..=TENANTS {
            loads[rng.random_range(0..SHARDS as usize)] += 1e5 * f64::from(rank).powf(-ZIPF_EXPONENT);
        }

        let work = Arc::<Mutex<Work>>::default();
        let shared = work.clone();
        let service = move |node: Node, _| {
            let table = Sharding::builder(&node.ring(RING).expect("every node has it"), "tenants", SHARDS);
            let table = if is_balanced { table.balance_by_load() } else { table };
            let work = shared.clone();
            async move { drop(table.start(move |shard| run_shard(shard, work.clone())).await.expect("valid settings")) }
        };
        let cluster = Cluster::builder(NODES).seed(seed).service(service).start();
        let all: Vec<_> = (0..NODES).collect();
        cluster.delay(&all, &all, LINK_DELAY);
        settle(&cluster)?;
        Ok(Self { cluster, work, rng, loads, noise })
    }

    fn tick(&mut self) {
        // The sum of twelve uniform numbers is close to a normal one.
        let mut normal = || (0..12).map(|_| self.rng.random_range(-0.5..0.5)).sum::<f64>();
        lock(&self.work).costs = self.loads.iter().map(|load| (load * (self.noise * normal()).exp()) as u64).collect();
        self.cluster.advance(TICK);
    }

    fn warm_up(&mut self) {
        (0..WARM_UP_TICKS).for_each(|_| self.tick());
        lock(&self.work).starts = 0;
    }

    /// Returns the owners as soon as no shard is in transit.
    fn owners(&self) -> Result<Arc<ShardTable>> {
        settle(&self.cluster)?;
        Ok(self.cluster.nodes().next().expect("a node runs").shard_tables()[0].table())
    }

    fn mean_load(&self) -> f64 {
        self.loads.iter().sum::<f64>() / self.cluster.nodes().count() as f64
    }

    fn busiest(&self, owners: &ShardTable) -> f64 {
        let mut sums = BTreeMap::<_, f64>::new();
        for (shard, load) in (0..).zip(&self.loads) {
            *sums.entry(owners.owner_of_shard(shard).map(|owner| &owner.id)).or_default() += load;
        }
        sums.into_values().fold(0.0, f64::max) / self.mean_load()
    }

    /// Returns the means over an hour. Placement by count is the one before the first plan, because no node comes or
    /// goes.
    fn run_for_an_hour(mut self, has_hot_spot: bool) -> Result<Comparison> {
        let first_owners = self.owners()?;
        let steady = self.loads.clone();
        let half_a_share = self.mean_load() / 2.0;
        self.warm_up();

        let mut by_count = Outcome::default();
        let mut by_load = Outcome::default();
        for tick in 0..HOUR_TICKS {
            if has_hot_spot && tick % HOT_SPOT_TICKS == 0 {
                self.loads.clone_from(&steady);
                for shard in rand::seq::index::sample(&mut self.rng, steady.len(), 3) {
                    self.loads[shard] += half_a_share;
                }
            }
            by_count.busiest += self.busiest(&first_owners) / f64::from(HOUR_TICKS);
            by_load.busiest += self.busiest(&*self.owners()?) / f64::from(HOUR_TICKS);
            self.tick();
        }
        by_load.moves = lock(&self.work).starts as f64;
        Ok(Comparison { by_count, by_load })
    }

    /// Restarts one node a minute, and returns the peak. Each node is away for half of its minute.
    fn restart_all(mut self) -> Result<Outcome> {
        self.warm_up();
        let mut busiest = 0.0_f64;
        for number in 0..NODES {
            ensure!(self.cluster.leave(number).is_empty(), "node {number} did not finish leaving");
            busiest = busiest.max(self.busiest(&*self.owners()?));
            self.tick();
            self.cluster.restart(number);
            busiest = busiest.max(self.busiest(&*self.owners()?));
            self.tick();
        }
        Ok(Outcome { busiest, moves: lock(&self.work).starts as f64 })
    }
}

fn compare(scenario: Scenario, seed: u64) -> Result<Comparison> {
    let noise = if scenario == Scenario::Noisy { 0.5 } else { 0.1 };
    let balanced = Fleet::start(seed, true, noise)?;
    if scenario == Scenario::Restart {
        let by_load = balanced.restart_all()?;
        return Ok(Comparison { by_load, by_count: Fleet::start(seed, false, noise)?.restart_all()? });
    }
    balanced.run_for_an_hour(scenario == Scenario::HotSpot)
}

fn aim(scenario: Scenario, moves_by_count: f64) -> Outcome {
    match scenario {
        Scenario::Steady => Outcome { busiest: 1.10, moves: 0.0 },
        Scenario::Noisy => Outcome { busiest: 1.10, moves: 0.15 * f64::from(SHARDS) },
        Scenario::HotSpot => Outcome { busiest: 1.20, moves: 0.30 * f64::from(SHARDS) },
        Scenario::Restart => Outcome { busiest: 1.15, moves: 1.5 * moves_by_count },
    }
}

pub(super) fn measure(report: &mut Report) -> Result<()> {
    let heads = ["Load", "Busiest, by count", "Busiest, by load", "Moves, by count", "Moves, by load"];
    let mut table = Table::simulated("load", heads);
    let seeds = if report.quick { 1 } else { SEEDS };
    for (scenario, name) in [
        (Scenario::Steady, "Steady"),
        (Scenario::Noisy, "With 50 % noise"),
        (Scenario::HotSpot, "A hot spot that moves every 15 minutes"),
        (Scenario::Restart, "A rolling restart"),
    ] {
        let runs = (0..seeds).map(|seed| compare(scenario, seed)).collect::<Result<Vec<_>>>()?;
        let column = |select: fn(&Comparison) -> f64| runs.iter().map(select).collect::<Samples>();
        let busiest_by_count = column(|run| run.by_count.busiest);
        let busiest = column(|run| run.by_load.busiest);
        let moves_by_count = column(|run| run.by_count.moves);
        let moves = column(|run| run.by_load.moves);
        table.row(name, [&busiest_by_count, &busiest, &moves_by_count, &moves].map(Samples::plain));

        let median = |samples: &Samples| samples.median().expect("a seed has run");
        let aim = aim(scenario, median(&moves_by_count));
        report.check(&format!("{name}, busiest node over the mean"), median(&busiest), aim.busiest);
        report.check(&format!("{name}, moves"), median(&moves), aim.moves);
    }
    report.print(&table, &format!("Median (range) of {seeds} seeds in virtual time"));
    Ok(())
}
