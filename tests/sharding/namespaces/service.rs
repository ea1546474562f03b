//! A process that counts in memory, and obeys orders on its standard input. Its table, message and state are those of
//! `examples/sharded_actors.rs`, so that it can run beside that example from an earlier release.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::{Duration, Instant, UNIX_EPOCH};

use actix::{Actor, Context, Handler, Message};
use annulus::sharding::{LeaseStore, OwnedShard, ShardMessage, ShardRouter, Sharding, StopShard};
use annulus::{Config, Node};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

pub(super) const SHARDS: u32 = 64;
pub(super) const MESSAGE_PORT: u16 = 7100;
const CALL_INTERVAL: Duration = Duration::from_millis(200);

/// Precedes each response, because the test harness writes to the same output.
pub(super) const MARK: &str = "response: ";

/// The entry of a state that holds the time of its handover.
const STOPPED_AT: &str = "stopped at";

static PAUSES: Mutex<Vec<Duration>> = Mutex::new(Vec::new());

/// The first line of input.
#[derive(Serialize, Deserialize)]
pub(super) struct Setup {
    pub(super) id: String,
    pub(super) gossip: SocketAddr,
    pub(super) seeds: Vec<String>,
    /// The etcd server for leases.
    pub(super) etcd: Option<SocketAddr>,
    /// Whether the node has the gossip key, which it needs beyond loopback.
    pub(super) has_key: bool,
}

/// Each further line. The response is a [`Report`].
#[derive(Serialize, Deserialize)]
pub(super) enum Order {
    Report,
    /// Call every shard from now on.
    Call,
    /// Add this many bytes in total to the node's own states.
    Pad(usize),
    Drain,
    Resume,
    Leave,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Report {
    /// The shards that run on their target, by instance.
    pub(super) owners: BTreeMap<String, BTreeSet<u32>>,
    pub(super) problems: BTreeMap<String, String>,
    /// The errors of a drain or leave.
    pub(super) unfinished: Vec<String>,
    /// The number of successful calls to each shard.
    pub(super) calls: BTreeMap<u32, u64>,
    pub(super) failed_calls: usize,
    pub(super) last_error: Option<String>,
    pub(super) longest_call: Duration,
    /// The times from the previous owner's stop to each load on this node.
    pub(super) pauses: Vec<Duration>,
    /// The shards whose count has not risen between two calls.
    pub(super) emptied: BTreeSet<u32>,
}

struct Words {
    shard: OwnedShard,
    counts: BTreeMap<String, u64>,
}

impl Words {
    async fn load(shard: OwnedShard) -> Result<Self, Infallible> {
        let mut counts: BTreeMap<String, u64> = shard.take_state().unwrap_or_default();
        if let Some(micros) = counts.remove(STOPPED_AT) {
            PAUSES.lock().push(UNIX_EPOCH.elapsed().unwrap().saturating_sub(Duration::from_micros(micros)));
        }
        Ok(Self { shard, counts })
    }
}

impl Actor for Words {
    type Context = Context<Self>;
}

#[derive(Serialize, Deserialize)]
struct Count(String);

impl Message for Count {
    type Result = String;
}

impl ShardMessage for Count {
    const NAME: &'static str = "count";
}

impl Handler<Count> for Words {
    type Result = String;

    fn handle(&mut self, Count(word): Count, _: &mut Context<Self>) -> String {
        let count = self.counts.entry(word).or_default();
        *count += 1;
        count.to_string()
    }
}

impl Handler<StopShard> for Words {
    type Result = ();

    fn handle(&mut self, _: StopShard, _: &mut Context<Self>) {
        self.counts.insert(STOPPED_AT.to_owned(), UNIX_EPOCH.elapsed().unwrap().as_micros() as u64);
        self.shard.hand_over(&self.counts).unwrap();
    }
}

async fn call(table: ShardRouter, shard: u32, report: Rc<RefCell<Report>>) {
    let mut last = 0;
    loop {
        tokio::time::sleep(CALL_INTERVAL).await;
        let began = Instant::now();
        let reply = table.ask_shard(shard, Count("word".to_owned())).await;

        let mut report = report.borrow_mut();
        report.longest_call = report.longest_call.max(began.elapsed());
        let Ok(reply) = reply.map_err(|error| report.last_error = Some(error.to_string())) else {
            report.failed_calls += 1;
            continue;
        };
        let count: u64 = reply.split(' ').next().unwrap().parse().unwrap();
        if count <= std::mem::replace(&mut last, count) {
            report.emptied.insert(shard);
        }
        *report.calls.entry(shard).or_default() += 1;
    }
}

fn owners(table: &ShardRouter) -> BTreeMap<String, BTreeSet<u32>> {
    let mut owners = BTreeMap::<String, BTreeSet<u32>>::new();
    for shard in table.status().shards {
        if let Some(owner) = shard.owner.filter(|owner| Some(owner) == shard.target.as_ref()) {
            owners.entry(owner).or_default().insert(shard.shard);
        }
    }
    owners
}

/// Sends a report, and returns the next line of input.
async fn respond(report: &Report) -> Option<String> {
    println!("{MARK}{}", serde_json::to_string(report).unwrap());
    tokio::task::spawn_blocking(|| std::io::stdin().lines().next()?.ok()).await.unwrap()
}

async fn start(setup: &Setup) -> (Node, ShardRouter) {
    let ip = setup.gossip.ip();
    let config = Config::builder(&setup.id).bind(ip, setup.gossip.port()).join_members(&setup.seeds);
    let mut config = config.address(format!("{ip}:80")).ring("servers").build().unwrap();
    if setup.has_key {
        config.memberlist.encryption_keys = vec!["AAECAwQFBgcICQoLDA0ODw==".into()];
    }
    if let Some(etcd) = setup.etcd {
        config.kv.etcd.endpoints = vec![etcd.to_string()];
    }
    let node = Node::builder(config).start().await.unwrap();

    let mut table =
        Sharding::builder(&node.ring("servers").unwrap(), "words", SHARDS).listen((ip, MESSAGE_PORT).into());
    if setup.etcd.is_some() {
        table = table.leases(LeaseStore::named(["etcd"]), Duration::from_secs(10));
    }
    let table = table.actors(Words::load).handle::<Count>().start().await.unwrap();
    (node, table.router())
}

pub(super) async fn run() {
    let mut report = Report::default();
    let setup: Setup = serde_json::from_str(&respond(&report).await.unwrap()).unwrap();
    let (node, table) = start(&setup).await;
    let calls = Rc::new(RefCell::new(Report::default()));

    while let Some(order) = respond(&report).await {
        let mut unfinished = Vec::new();
        match serde_json::from_str(&order).unwrap() {
            Order::Report => {}
            Order::Call => {
                for shard in 0..SHARDS {
                    actix::spawn(call(table.clone(), shard, calls.clone()));
                }
            }
            Order::Pad(bytes) => {
                let own = owners(&table).remove(&setup.id).unwrap();
                for shard in &own {
                    // A local ask has no size limit.
                    table.ask_shard(*shard, Count("x".repeat(bytes / own.len()))).await.unwrap();
                }
            }
            Order::Drain => unfinished.extend(table.drain().await.err().map(|error| error.to_string())),
            Order::Resume => table.resume(),
            Order::Leave => unfinished = node.leave().await.unfinished,
        }
        let problems = node.problems().into_iter().map(|problem| (problem.code.to_string(), problem.text)).collect();
        let pauses = PAUSES.lock().clone();
        report = Report { owners: owners(&table), pauses, problems, unfinished, ..calls.borrow().clone() };
    }
}
