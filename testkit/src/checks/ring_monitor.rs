//! Polls the nodes' rings continuously and records violations.

#![allow(dead_code, unreachable_pub, clippy::unwrap_used, reason = "every test uses its own part of this")]

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use annulus::Node;
use annulus::ring::{InstanceState, Snapshot};
use tokio_util::task::AbortOnDropHandle;

use crate::cluster::fleet::RING;

/// The interval between checks of each node's ring.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// The state that every watched node must show at all times.
#[derive(Clone)]
struct Expected {
    /// Living instances.
    ids: BTreeSet<String>,
    /// The expected owners.
    owners: Arc<Snapshot>,
}

#[derive(Default)]
struct Shared {
    nodes: Mutex<Vec<Node>>,
    phase: Mutex<String>,
    /// Violations: a live instance was LEFT or missing, owners changed, or a heartbeat went backwards.
    broken: Mutex<BTreeSet<String>>,
    looks: Mutex<BTreeMap<String, u64>>,
}

/// A background task that checks the nodes' rings for violations. It stops when this is dropped.
pub struct RingMonitor {
    begin: Instant,
    shared: Arc<Shared>,
    _task: AbortOnDropHandle<()>,
}

impl RingMonitor {
    /// Starts monitoring `nodes`, which must already see the complete ring. From now on, a missing instance or a change
    /// of owners is a violation.
    pub fn start(nodes: &[Node]) -> Self {
        let owners = nodes[0].ring(RING).unwrap().snapshot();
        let ids = owners.instances().iter().map(|instance| instance.id.to_string()).collect();
        let shared = Arc::<Shared>::default();
        shared.nodes.lock().unwrap().extend_from_slice(nodes);
        let task = tokio::spawn(watch(shared.clone(), Expected { ids, owners }));
        Self { begin: Instant::now(), shared, _task: AbortOnDropHandle::new(task) }
    }

    /// Adds a node to the monitor. The node must already see the complete ring.
    pub fn add(&self, node: &Node) {
        self.shared.nodes.lock().unwrap().push(node.clone());
    }

    /// Stops watching a node.
    pub fn unwatch(&self, node: &Node) {
        self.shared.nodes.lock().unwrap().retain(|other| other.id() != node.id());
    }

    /// Sets the name of the current test phase, for failure messages. Also prints the name and the elapsed time, to
    /// show which phases are slow.
    pub fn phase(&self, phase: &str) {
        println!("{:6.1} s: {phase}", self.begin.elapsed().as_secs_f32());
        phase.clone_into(&mut self.shared.phase.lock().unwrap());
    }

    /// Asserts that no violation was recorded.
    ///
    /// # Panics
    /// If one was.
    pub fn assert_no_failures(&self) {
        let broken = self.shared.broken.lock().unwrap();
        assert!(broken.is_empty(), "{} invariants were violated: {:#?}", broken.len(), broken.iter().take(10));
        let looks = self.shared.looks.lock().unwrap();
        assert!(!looks.is_empty() && looks.values().all(|count| *count > 100), "too few observations: {looks:?}");
    }
}

/// A node's last observed state.
#[derive(Default)]
struct Observed {
    ring: Option<Arc<Snapshot>>,
    heartbeats: BTreeMap<String, i64>,
}

async fn watch(shared: Arc<Shared>, promise: Expected) {
    let mut seen = BTreeMap::<String, Observed>::new();
    loop {
        let nodes = shared.nodes.lock().unwrap().clone();
        seen.retain(|id, _| nodes.iter().any(|node| node.id() == id));
        for node in &nodes {
            let broken = look(node, &promise, seen.entry(node.id().to_owned()).or_default());
            let phase = shared.phase.lock().unwrap().clone();
            shared
                .broken
                .lock()
                .unwrap()
                .extend(broken.into_iter().map(|what| format!("{phase}: {}: {what}", node.id())));
            *shared.looks.lock().unwrap().entry(node.id().to_owned()).or_default() += 1;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn look(node: &Node, promise: &Expected, seen: &mut Observed) -> Vec<String> {
    let snapshot = node.ring(RING).unwrap().snapshot();
    // Comparing owners is expensive, so skip it if the snapshot is unchanged.
    if seen.ring.as_ref().is_some_and(|last| Arc::ptr_eq(last, &snapshot)) {
        return Vec::new();
    }
    let mut broken = Vec::new();
    for id in &promise.ids {
        match snapshot.desc().instances.get(id.as_str()) {
            None => broken.push(format!("{id} is missing")),
            Some(instance) if instance.state == InstanceState::Left => broken.push(format!("{id} is LEFT")),
            Some(instance) => {
                let before = seen.heartbeats.insert(id.clone(), instance.timestamp);
                if before > Some(instance.timestamp) {
                    broken.push(format!("an older ring: the heartbeat of {id} went back"));
                }
            }
        }
    }
    if snapshot.owners_changed(&promise.owners) != 0 {
        broken.push("owners moved".to_owned());
    }
    seen.ring = Some(snapshot);
    broken
}
