//! One client on each node of a simulated cluster. It looks up keys, counts words in shards and writes values, and
//! none of its requests may fail.

use std::cell::{Cell, RefCell};
use std::convert::Infallible;
use std::rc::Rc;
use std::time::Duration;

use annulus::kv::{Kv, LwwMap};
use annulus::migration::Stage;
use annulus::node::Concern;
use annulus::sharding::ShardRouter;
use annulus::testing::{Cluster, RING};
use annulus::{JSON_PREFIX, Node, Operation, key_hash};
use serde_json::Value;
use tokio::task::JoinHandle;
use wordcount::Count;

/// The name of the partition ring.
pub(super) const PARTITIONS: &str = "ingest";

/// The number of keys that all clients share, and of each client's words.
const KEYS: u64 = 8;

const PAUSE: Duration = Duration::from_millis(200);

/// An acknowledged write.
#[derive(Clone, Debug)]
pub(super) struct Write {
    key: String,
    entry: String,
}

#[derive(Default)]
struct Shared {
    is_stopped: Cell<bool>,
    written: RefCell<Vec<Write>>,
}

pub(super) struct Clients {
    shared: Rc<Shared>,
    tasks: Vec<JoinHandle<()>>,
}

impl Clients {
    /// Starts the clients once each node's partition is active. `routers` has the shard table of each node.
    pub(super) fn start(cluster: &Cluster, routers: &[ShardRouter]) -> Self {
        let shared = Rc::<Shared>::default();
        let mut tasks = Vec::new();
        for (number, router) in routers.iter().enumerate() {
            let node = cluster.node(number).clone();
            let partitions = node.partition_ring(PARTITIONS).unwrap();
            cluster.until("a partition is active", || partitions.partition_for_key(0).is_some());
            tasks.push(cluster.spawn(number, run(node, router.clone(), shared.clone())));
        }
        Self { shared, tasks }
    }

    /// Waits for further writes, and fails if a client has.
    pub(super) fn wait_for_progress(&self, cluster: &Cluster) {
        let writes = || self.shared.written.borrow().len();
        let has_failed = || self.tasks.iter().any(JoinHandle::is_finished);
        let goal = writes() + 2 * self.tasks.len();
        cluster.until("the clients make progress", || has_failed() || writes() >= goal);
        assert!(!has_failed(), "a client has failed");
    }

    /// Lets the clients finish their requests, and returns all acknowledged writes.
    pub(super) fn stop(self, cluster: &Cluster) -> Vec<Write> {
        self.shared.is_stopped.set(true);
        for task in self.tasks {
            cluster.run(task).unwrap();
        }
        self.shared.written.take()
    }
}

fn values(node: &Node) -> Kv<LwwMap<Value>> {
    node.kv(JSON_PREFIX)
}

async fn run(node: Node, router: ShardRouter, shared: Rc<Shared>) {
    for number in (0..).take_while(|_| !shared.is_stopped.get()) {
        let word = format!("{}-{}", node.id(), number % KEYS);
        let hash = key_hash(&word);
        look_up(&node, hash);
        // Only this client counts the word, so any lost or repeated message shows.
        let count = router.ask(hash, Count(word.clone())).await.unwrap();
        assert_eq!(count, number / KEYS + 1, "the count of {word}");
        let written = write(&node, number).await;
        shared.written.borrow_mut().push(written);
        tokio::time::sleep(PAUSE).await;
    }
}

fn look_up(node: &Node, hash: u32) {
    let replicas = node.ring(RING).unwrap().get(hash, Operation::Write).unwrap();
    assert_eq!(replicas.ids().count(), 3, "an instance is missing on {}", node.id());
    let partitions = node.partition_ring(PARTITIONS).unwrap();
    let partition = partitions.partition_for_key(hash).expect("an active partition");
    partitions.replicas(partition, Operation::Write).unwrap();
}

/// Adds a new entry. After the seal, the old store no longer gets a copy, so the write waits for a disk.
async fn write(node: &Node, number: u64) -> Write {
    let key = format!("key-{}", number % KEYS);
    let entry = format!("{}-{number}", node.id());
    let add = |map: &mut LwwMap<Value>| {
        map.insert(node.now(), entry.clone(), Value::Bool(true));
        Ok::<_, Infallible>(())
    };
    values(node).update(&key, add).await.unwrap();
    if node.stage() >= Some(Stage::Sealed) {
        values(node).confirm_on_disks(&key, Concern::Nodes(1), Duration::from_secs(30)).await.unwrap();
    }
    Write { key, entry }
}

/// Waits until every node has these writes.
pub(super) fn wait_for_writes(cluster: &Cluster, written: &[Write]) {
    for node in cluster.nodes() {
        for Write { key, entry } in written {
            cluster.until(&format!("{} has {entry} in {key}", node.id()), || {
                let map = cluster.run(values(node).get(key));
                map.is_ok_and(|map| map.is_some_and(|map| map.get(entry).is_some()))
            });
        }
    }
}
