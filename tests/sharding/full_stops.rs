//! Stops three real processes of a usage meter together, and compares the units that they counted and saved.

#![cfg(unix)]

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::io::{BufRead as _, BufReader};
use std::net::{IpAddr, Ipv4Addr};
use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

use actix::{Actor, AsyncContext as _, AtomicResponse, Context, Handler, Message, fut};
use annulus::sharding::{OwnedShard, ShardMessage, ShardRouter, Sharding, StopReason, StopShard};
use annulus::{Config, Node};
use annulus_core::test_support::seeds::{repetitions, seeds};
use annulus_testkit::child_process::{ChildGuard, clean_command};
use annulus_testkit::limits::limited;
use annulus_testkit::{PortLease, wait_until};
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use serde::{Deserialize, Serialize};
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::sleep;

use super::counters::SECOND;

const TEST: &str = "sharding::full_stops::processes_that_stop_together_save_each_unit_once";
const NODES: usize = 3;
const SHARDS: u32 = 32;
const DEADLINE: Duration = Duration::from_secs(90);

/// The variable that holds the [`Setup`] of a child process.
const SETUP: &str = "METER_SETUP";
const READY: &str = "the meter is counting";

#[derive(Serialize, Deserialize)]
struct Setup {
    number: usize,
    ports: Vec<u16>,
    /// The file for the [`Totals`].
    output: PathBuf,
}

#[derive(Serialize, Deserialize)]
struct Totals {
    counted: u64,
    saved: u64,
}

static TOTALS: Mutex<Totals> = Mutex::new(Totals { counted: 0, saved: 0 });

struct Meter {
    shard: OwnedShard,
    unsaved: u64,
}

impl Meter {
    async fn load(shard: OwnedShard) -> Result<Self, Infallible> {
        Ok(Self { unsaved: shard.take_state().unwrap_or(0), shard })
    }

    fn save(&mut self) {
        TOTALS.lock().saved += std::mem::take(&mut self.unsaved);
    }
}

impl Actor for Meter {
    type Context = Context<Self>;

    fn started(&mut self, context: &mut Context<Self>) {
        context.run_interval(SECOND + SECOND / 10 * self.shard.id(), |meter, _| meter.save());
    }
}

#[derive(Serialize, Deserialize)]
struct Count;

impl Message for Count {
    type Result = ();
}

impl ShardMessage for Count {
    const NAME: &'static str = "count";
}

impl Handler<Count> for Meter {
    type Result = ();

    fn handle(&mut self, _: Count, _: &mut Context<Self>) {
        TOTALS.lock().counted += 1;
        self.unsaved += 1;
    }
}

impl Handler<StopShard> for Meter {
    type Result = AtomicResponse<Self, ()>;

    fn handle(&mut self, stop: StopShard, _: &mut Context<Self>) -> Self::Result {
        match stop.reason {
            StopReason::Handoff(_) => self.shard.hand_over(&self.unsaved).unwrap(),
            _ => self.save(),
        }
        AtomicResponse::new(Box::pin(fut::wrap_future(sleep(SECOND / 10))))
    }
}

async fn keep_counting(table: ShardRouter, shard: u32) {
    while table.ask_shard(shard, Count).await.is_ok() {
        sleep(SECOND / 5).await;
    }
}

async fn run_meter(setup: Setup) {
    let mut sigterm = signal(SignalKind::terminate()).unwrap();
    let seeds: Vec<_> = setup.ports.iter().map(|port| format!("127.0.0.1:{port}")).collect();
    let port = setup.ports[setup.number];
    let config = Config::builder(format!("n{}", setup.number)).bind(IpAddr::from(Ipv4Addr::LOCALHOST), port);
    let config = config.join_members(&seeds).address(&seeds[setup.number]).ring("meters").build().unwrap();
    let node = Node::builder(limited(config)).start().await.unwrap();
    let table = Sharding::builder(&node.ring("meters").unwrap(), "usage", SHARDS);
    let table = table.actors(Meter::load).handle::<Count>().start().await.unwrap().router();

    let is_settled = async || {
        let shards = table.status().shards;
        let owners: BTreeSet<_> = shards.iter().map(|shard| &shard.owner).collect();
        owners.len() == NODES && shards.iter().all(|shard| shard.owner == shard.target)
    };
    assert!(wait_until(DEADLINE, is_settled).await);
    for shard in 0..SHARDS {
        table.ask_shard(shard, Count).await.unwrap();
        actix::spawn(keep_counting(table.clone(), shard));
    }
    println!("{READY}");

    sigterm.recv().await;
    let report = node.leave().await.unfinished.concat();
    assert!(!report.contains("shard table"), "{report}");
    std::fs::write(setup.output, serde_json::to_vec(&*TOTALS.lock()).unwrap()).unwrap();
}

fn start_meter(setup: &Setup) -> ChildGuard {
    let mut command = clean_command(std::env::current_exe().unwrap().to_str().unwrap());
    command.args([TEST, "--exact", "--nocapture"]).env(SETUP, serde_json::to_string(setup).unwrap());
    command.stdout(Stdio::piped()).spawn().unwrap().into()
}

fn stop_together(seed: u64) {
    let folder = tempfile::tempdir().unwrap();
    let ports = PortLease::new(NODES).release();
    let setup = |number: usize| Setup { number, ports: ports.clone(), output: folder.path().join(number.to_string()) };
    let mut meters: Vec<_> = (0..NODES).map(|number| start_meter(&setup(number))).collect();
    for meter in &mut meters {
        assert!(BufReader::new(meter.stdout.as_mut().unwrap()).lines().any(|line| line.unwrap().contains(READY)));
    }

    let mut rng = StdRng::seed_from_u64(seed);
    let longest_gap = SECOND / [2, 5, 1][seed as usize % 3];
    for meter in &meters {
        std::thread::sleep(rng.random_range(Duration::ZERO..longest_gap));
        meter.signal("TERM");
    }

    let mut sum = Totals { counted: 0, saved: 0 };
    for (number, meter) in meters.iter_mut().enumerate() {
        assert_eq!(meter.wait_for_exit(DEADLINE), Some(0));
        let totals: Totals = serde_json::from_slice(&std::fs::read(setup(number).output).unwrap()).unwrap();
        sum.counted += totals.counted;
        sum.saved += totals.saved;
    }
    assert_eq!(sum.saved, sum.counted);
    println!("stop {seed}: {} units were counted and saved", sum.saved);
}

#[test]
fn processes_that_stop_together_save_each_unit_once() {
    match std::env::var(SETUP) {
        Ok(setup) => actix::System::new().block_on(run_meter(serde_json::from_str(&setup).unwrap())),
        Err(_) => seeds(0..repetitions(2, 100)).for_each(stop_together),
    }
}
