//! Sends skewed load to real processes that each have a fixed capacity, and whose shards count requests in memory.

#![cfg(unix)]

use std::cell::{Cell, RefCell};
use std::convert::Infallible;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use annulus::sharding::{OwnedShard, ShardMessage, ShardRouter, ShardState, Sharding, ShardingBuilder};
use annulus::{Config, Node, key_hash};
use annulus_testkit::child_process::{ChildGuard, clean_command};
use annulus_testkit::limits::limited;
use annulus_testkit::{PortLease, wait_until};
use futures_util::future::join_all;
use parking_lot::Mutex;
use rand::distr::weighted::WeightedIndex;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use serde::{Deserialize, Serialize};
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{Instant, sleep, sleep_until};

/// The test that runs a worker if the variable `SETUP` holds a [`Setup`].
const TEST: &str = "sharding::hot_spots::an_hour_of_hot_spots_and_restarts_fails_no_call_and_loses_no_state";
const SETUP: &str = "WORKER_SETUP";

const WORKERS: usize = 6;
const SHARDS: u32 = 128;
const TENANTS: u32 = 10_000;
const MINUTE: Duration = Duration::from_secs(60);

/// A worker serves one request at a time, for this long. It waits instead of computing, so that the workers do not
/// compete for the machine.
const SERVICE_TIME: Duration = Duration::from_millis(40);

#[derive(Serialize, Deserialize)]
struct Setup {
    /// An index into `ports`. The last port is the gateway's.
    number: usize,
    ports: Vec<u16>,
    is_balanced: bool,
}

impl Setup {
    async fn start_node(&self) -> Node {
        let seeds: Vec<_> = self.ports.iter().map(|port| format!("127.0.0.1:{port}")).collect();
        let config =
            Config::builder(format!("n{}", self.number)).bind(Ipv4Addr::LOCALHOST.into(), self.ports[self.number]);
        let config = config.join_members(&seeds).address(&seeds[self.number]).ring("workers");
        Node::builder(limited(config.build().unwrap())).start().await.unwrap()
    }

    fn table(&self, node: &Node) -> ShardingBuilder {
        let table = Sharding::builder(&node.ring("workers").unwrap(), "tenants", SHARDS);
        if self.is_balanced { table.balance_by_load() } else { table }
    }

    fn spawn_worker(&self, number: usize) -> ChildGuard {
        let setup = Self { number, ports: self.ports.clone(), ..*self };
        let mut command = clean_command(std::env::current_exe().unwrap().to_str().unwrap());
        command.args([TEST, "--exact", "--ignored", "--nocapture"]).env(SETUP, serde_json::to_string(&setup).unwrap());
        command.stdout(std::process::Stdio::null()).spawn().unwrap().into()
    }
}

/// Returns the number of the shard's earlier requests.
#[derive(Serialize, Deserialize)]
struct Count;

impl actix::Message for Count {
    type Result = u64;
}

impl ShardMessage for Count {
    const NAME: &'static str = "count";
}

async fn run_worker(setup: Setup) {
    let mut sigterm = signal(SignalKind::terminate()).unwrap();
    let node = setup.start_node().await;
    let load = |shard: OwnedShard| async move {
        let count = Arc::new(AtomicU64::new(shard.take_state().unwrap_or(0)));
        Ok::<_, Infallible>((count.clone(), async move {
            shard.stopping().await;
            shard.hand_over(&count.load(Ordering::Relaxed)).unwrap();
        }))
    };
    let busy_until = Mutex::new(Instant::now());
    let serve = move |count: Arc<AtomicU64>, _: Count| {
        let mut busy_until = busy_until.lock();
        *busy_until = Instant::now().max(*busy_until) + SERVICE_TIME;
        let served = sleep_until(*busy_until);
        async move {
            served.await;
            count.fetch_add(1, Ordering::Relaxed)
        }
    };
    setup.table(&node).tasks(load).handle(serve).start().await.unwrap();

    sigterm.recv().await;
    let report = node.leave().await.unfinished.concat();
    assert!(!report.contains("shard table"), "{report}");
}

/// The client of a fleet of workers.
struct Gateway {
    setup: Setup,
    _node: Node,
    table: ShardRouter,
    /// The time limit of a request.
    deadline: Duration,
    /// The tenant with the most requests. The next ones follow it in rank.
    top_tenant: Cell<usize>,
    /// The number of responses from each shard.
    responses: RefCell<Vec<u64>>,
}

impl Gateway {
    async fn start(is_balanced: bool, deadline: Duration) -> Self {
        let setup = Setup { number: WORKERS, ports: PortLease::new(WORKERS + 1).release(), is_balanced };
        let node = setup.start_node().await;
        let table = setup.table(&node).start_router().await.unwrap();
        Self {
            setup,
            _node: node,
            table,
            deadline,
            top_tenant: Cell::new(0),
            responses: vec![0; SHARDS as usize].into(),
        }
    }

    async fn start_workers(&self) -> Vec<ChildGuard> {
        let workers = (0..WORKERS).map(|number| self.setup.spawn_worker(number)).collect();
        self.settle().await;
        workers
    }

    async fn settle(&self) {
        let is_settled = async || {
            let status = self.table.status();
            status.count(ShardState::Running) == SHARDS as usize
                && status.instances.iter().filter(|instance| instance.shards > 0).count() == WORKERS
        };
        assert!(wait_until(2 * MINUTE, is_settled).await);
    }

    /// Keeps `callers` requests in flight for `time`, with tenants from a Zipf distribution. Returns the number of
    /// requests.
    async fn send(&self, callers: u64, time: Duration) -> u64 {
        let ranks = WeightedIndex::new((1..=TENANTS).map(|rank| f64::from(rank).powf(-0.9))).unwrap();
        let total = || self.responses.borrow().iter().sum::<u64>();
        let before = total();
        let end = Instant::now() + time;
        let call = async |caller| {
            let mut rng = StdRng::seed_from_u64(before + caller);
            while Instant::now() < end {
                let key = key_hash(format!("tenant-{}", self.top_tenant.get() + rng.sample(&ranks)));
                self.table.ask_within(key, Count, self.deadline).await.unwrap();
                self.responses.borrow_mut()[self.table.shard_of(key) as usize] += 1;
            }
        };
        join_all((0..callers).map(call)).await;
        total() - before
    }

    async fn check_counts(&self) {
        let counts = join_all((0..SHARDS).map(async |shard| self.table.ask_shard(shard, Count).await.unwrap())).await;
        assert_eq!(counts, *self.responses.borrow());
    }

    /// Moves the hot spot every seven minutes for four times, and returns the number of shards that moved meanwhile.
    async fn move_hot_spots(&self) -> u64 {
        let moves = || self.table.status().shards.iter().map(|shard| shard.moves).sum::<u64>();
        let before = moves();
        for _ in 0..4 {
            self.top_tenant.update(|tenant| tenant + 100);
            sleep(7 * MINUTE).await;
        }
        moves() - before
    }
}

#[tokio::test]
#[ignore = "scripts/soak hot-spots"]
async fn an_hour_of_hot_spots_and_restarts_fails_no_call_and_loses_no_state() {
    if let Ok(setup) = std::env::var(SETUP) {
        return run_worker(serde_json::from_str(&setup).unwrap()).await;
    }
    let gateway = Gateway::start(true, Duration::from_secs(10)).await;
    let mut workers = gateway.start_workers().await;
    let changes = async {
        let before = gateway.move_hot_spots().await;
        for (number, worker) in workers.iter_mut().enumerate() {
            worker.signal("TERM");
            assert!(wait_until(2 * MINUTE, async || !worker.is_running()).await);
            assert_eq!(worker.wait_for_exit(MINUTE), Some(0));
            *worker = gateway.setup.spawn_worker(number);
            gateway.settle().await;
        }
        [before, gateway.move_hot_spots().await]
    };
    let (calls, moves) = tokio::join!(gateway.send(6, 60 * MINUTE), changes);
    println!("SOAK hot-spots: {calls} calls; moves for load before and after the restart: {moves:?}");
    gateway.check_counts().await;
    assert!(moves.iter().all(|moves| *moves > 0));
}

/// Returns the requests a second at which the busiest worker is saturated, after eight minutes of that load.
async fn highest_rate(is_balanced: bool) -> f64 {
    // A saturated worker serves its shards in turn, so the requests of the hottest one wait long.
    let gateway = Gateway::start(is_balanced, 2 * MINUTE).await;
    let _workers = gateway.start_workers().await;
    gateway.send(100, 8 * MINUTE).await;
    let began = Instant::now();
    let rate = gateway.send(100, 2 * MINUTE).await as f64 / began.elapsed().as_secs_f64();
    gateway.check_counts().await;
    rate
}

#[tokio::test]
#[ignore = "scripts/soak hot-spots"]
async fn benchmark_the_highest_rate_with_and_without_balancing() {
    let (by_count, by_load) = tokio::join!(highest_rate(false), highest_rate(true));
    let capacity = WORKERS as f64 / SERVICE_TIME.as_secs_f64();
    println!("SOAK hot-spots: {by_count:.0} requests a second by count, {by_load:.0} by load, of {capacity:.0}");
}
