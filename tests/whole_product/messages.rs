//! A shard table that counts messages in memory throughout the migration. One seed in seven balances it by load.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use annulus::Node;
use annulus::sharding::{OwnedShard, ShardMessage, ShardRouter, Sharding};
use annulus::testing::{Cluster, RING};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::SECOND;
use crate::oracle::SharedOracle;

#[derive(Serialize, Deserialize)]
struct Add(u32);

impl actix::Message for Add {
    type Result = u32;
}

impl ShardMessage for Add {
    const NAME: &'static str = "add";
}

#[derive(Clone)]
pub(crate) struct Messages {
    log: Arc<Mutex<Log>>,
    is_balanced: bool,
}

#[derive(Default)]
struct Log {
    last_id: u32,
    /// The messages that were handled, or were reported as not delivered.
    finished: BTreeSet<u32>,
    /// Each shard's latest count, and its time.
    counts: BTreeMap<u32, (u64, Duration)>,
}

pub(crate) fn table_of(node: &Node) -> Option<ShardRouter> {
    node.shard_tables().into_iter().find(|table| table.name() == "table")
}

impl Messages {
    pub(crate) fn new(seed: u64) -> Self {
        Self { log: Arc::default(), is_balanced: seed % 7 == 2 }
    }

    /// Returns a future that starts the table on a node.
    pub(crate) fn serve(&self, node: &Node, oracle: &SharedOracle) -> impl Future<Output = ()> + use<> {
        // Balancing ignores a single burst, so the shards of one node stay busy until the first plan.
        let charges = if self.is_balanced && node.id() == "node-0" { 20 } else { 0 };
        let load = move |shard: OwnedShard| async move {
            let count = Arc::new(AtomicU64::new(shard.take_state().unwrap_or(0)));
            Ok::<_, Infallible>(((shard.clone(), count.clone()), async move {
                for _ in 0..charges {
                    shard.charge(5000);
                    if tokio::time::timeout(10 * SECOND, shard.stopping()).await.is_ok() {
                        break;
                    }
                }
                shard.stopping().await;
                shard.hand_over(&count.load(Ordering::Relaxed)).unwrap();
            }))
        };
        let log = self.log.clone();
        let oracle = oracle.clone();
        let add = move |(shard, count): (OwnedShard, Arc<AtomicU64>), Add(id): Add| {
            shard.charge(10_000 / u64::from(2 + shard.id()));
            let shard = shard.id();
            let mut log = log.lock();
            let mut oracle = oracle.lock();
            let before = count.fetch_add(1, Ordering::Relaxed);
            let now = oracle.now();
            if !log.finished.insert(id) {
                oracle.fail("", &format!("message {id} was handled twice, or after it was reported as not delivered"));
            }
            let (expected, since) = log.counts.insert(shard, (before + 1, now)).unwrap_or_default();
            if before != expected && !oracle.history.has_fault(&(since..now)) {
                oracle
                    .fail("", &format!("without a fault, the count of shard {shard} went from {expected} to {before}"));
            }
            std::future::ready(id)
        };
        let ring = node.ring(RING).unwrap();
        let table = match self.is_balanced {
            true => Sharding::builder(&ring, "table", 18).balance_by_load(),
            false => Sharding::builder(&ring, "table", 6),
        };
        let table = table.tasks(load).handle(add);
        async move { drop(table.start().await) }
    }

    /// Lets a shard move for load, and pauses balancing. The owners then stay the same only if the migration keeps both
    /// the plan and the pause.
    pub(crate) fn balance_and_pause(&self, cluster: &Cluster) {
        if !self.is_balanced {
            return;
        }
        cluster.advance(200 * SECOND);
        let table = table_of(cluster.node(0)).unwrap();
        assert!(table.status().shards.iter().any(|shard| shard.moved_for_load));
        cluster.run(table.set_balancing_paused(true)).unwrap();
    }

    /// Returns a future that sends one message from a node.
    pub(crate) fn send(&self, node: &Node, oracle: &SharedOracle) -> impl Future<Output = ()> + use<> {
        let log = self.log.clone();
        let node = node.clone();
        let oracle = oracle.clone();
        self.log.lock().last_id += 1;
        let id = self.log.lock().last_id;
        async move {
            let table = table_of(&node);
            let (Some(table), began) = (table, oracle.lock().now()) else { return };
            let result = table.ask_within(id.wrapping_mul(0x9e37_79b9), Add(id), 30 * SECOND).await;
            let mut oracle = oracle.lock();
            match result {
                Ok(reply) if reply == id => oracle.count("messages"),
                Err(error) if !error.may_have_been_handled() && !log.lock().finished.insert(id) => {
                    oracle.fail("", &format!("message {id} was handled, but: {error}"));
                }
                Err(_) if oracle.history.has_fault(&(began..oracle.now())) => {
                    oracle.count("messages that failed during a fault");
                }
                wrong => oracle.fail("", &format!("message {id} from {} got {wrong:?}", node.id())),
            }
        }
    }
}
