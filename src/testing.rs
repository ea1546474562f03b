//! Test clusters that run in virtual time.
//!
//! Requires the feature `testing`. Enable it in `[dev-dependencies]`.
//!
//! A [`Cluster`] consists of real nodes with their actors, stores and rings. They run on the test's thread and
//! communicate over an in-memory network. Time advances whenever all nodes are idle, so readiness delays, suspicion and
//! heartbeat timeouts take almost no real time. The same seed gives the same run.
//!
//! ```
//! use std::time::Duration;
//!
//! use annulus::testing::{Cluster, RING};
//! use annulus::{Operation, key_hash};
//!
//! let mut cluster = Cluster::new(3);
//! let ring = cluster.node(0).ring(RING).expect("every node has it");
//! let key = key_hash("tenant-7");
//! let owners = |ring: &annulus::RingHandle| ring.get(key, Operation::Write).map(|set| set.len());
//! assert_eq!(owners(&ring), Ok(3));
//!
//! cluster.kill(2);
//! cluster.advance(Duration::from_secs(60) * 2);
//! assert_eq!(owners(&ring), Ok(2), "one of three may be gone");
//!
//! cluster.restart(2);
//! cluster.complete();
//! assert_eq!(owners(&ring), Ok(3));
//! ```
//!
//! Run your service's asynchronous code in [`Cluster::run`]. It may sleep and spawn local tasks there.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use tokio::runtime::Runtime;
use tokio::task::LocalSet;
use tokio::time::Instant;

use crate::config::{Config, RingConfig};
use crate::env::Env;
use crate::node::{Node, NodeBuilder};
use crate::transport::MemoryNetwork;
use annulus_core::ring::Operation;
use annulus_core::wire::message::MemberState;

/// The name of the ring that every node joins by default.
pub const RING: &str = "ring";

/// The wall-clock time at which a cluster starts, in Unix seconds (15 January 2027).
pub const BEGIN: u64 = 1_800_000_000;

/// The timeout of [`Cluster::until`], in virtual time.
const WAIT_TIMEOUT: Duration = Duration::from_secs(600);

/// The polling interval of [`Cluster::until`].
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A cluster of nodes that run on one thread in virtual time. Nodes are numbered from 0.
///
/// Call its methods from a plain `#[test]` function. Asynchronous code goes into [`Cluster::run`].
pub struct Cluster {
    slots: Vec<Slot>,
    setup: ClusterBuilder,
    network: MemoryNetwork,
    begun: Instant,
    /// Counts node starts, so that each start gets its own random seed.
    starts: u64,
    local: Option<LocalSet>,
    runtime: Runtime,
}

/// A slot for a node. It is empty while the node is stopped.
struct Slot {
    node: Option<Node>,
    /// How far the node's clock is ahead, in milliseconds.
    skew: Arc<AtomicI64>,
}

type Configure = Box<dyn Fn(usize, &mut Config)>;
type Build = Box<dyn Fn(usize, NodeBuilder) -> NodeBuilder>;

/// A builder for a [`Cluster`], created by [`Cluster::builder`].
#[must_use]
pub struct ClusterBuilder {
    nodes: usize,
    seed: u64,
    configure: Configure,
    build: Build,
}

impl ClusterBuilder {
    /// Sets the seed for all randomness. Default: 1.
    pub fn seed(self, seed: u64) -> Self {
        Self { seed, ..self }
    }

    /// Sets a function that adjusts each node's configuration, given the node's number. The initial configuration uses
    /// gossip and one ring, [`RING`], with default settings.
    pub fn configure(self, configure: impl Fn(usize, &mut Config) + 'static) -> Self {
        Self { configure: Box::new(configure), ..self }
    }

    /// Sets a function that adjusts each node's builder, for example to register values, codecs or hand-overs.
    pub fn build_with(self, build: impl Fn(usize, NodeBuilder) -> NodeBuilder + 'static) -> Self {
        Self { build: Box::new(build), ..self }
    }

    /// Starts all nodes and waits until the cluster has [converged](Cluster::complete).
    ///
    /// # Panics
    /// Panics if a node fails to start or the cluster does not converge.
    #[must_use]
    pub fn start(self) -> Cluster {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().start_paused(true).build();
        let runtime = runtime.expect("a runtime for this thread");
        let begun = runtime.block_on(async { Instant::now() });
        let slots = (0..self.nodes).map(|_| Slot { node: None, skew: Arc::default() }).collect();
        let (network, local) = (MemoryNetwork::new(), Some(LocalSet::new()));
        let mut cluster = Cluster { slots, setup: self, network, begun, starts: 0, local, runtime };
        for number in 0..cluster.slots.len() {
            cluster.restart(number);
        }
        cluster.complete();
        cluster
    }
}

impl Cluster {
    /// Starts a cluster of nodes with default settings, named `node-0`, `node-1` and so on, and waits until it has
    /// converged.
    ///
    /// # Panics
    /// Panics in the same cases as [`ClusterBuilder::start`].
    #[must_use]
    pub fn new(nodes: usize) -> Self {
        Self::builder(nodes).start()
    }

    /// Returns a builder for a cluster with custom settings.
    pub fn builder(nodes: usize) -> ClusterBuilder {
        let (configure, build): (Configure, Build) = (Box::new(|_, _| ()), Box::new(|_, builder| builder));
        ClusterBuilder { nodes, seed: 1, configure, build }
    }

    /// Returns the node with this number.
    ///
    /// # Panics
    /// Panics if the node is not running.
    #[must_use]
    pub fn node(&self, number: usize) -> &Node {
        self.slots[number].node.as_ref().expect("the node should be running")
    }

    /// Returns all running nodes.
    pub fn nodes(&self) -> impl Iterator<Item = &Node> {
        self.slots.iter().filter_map(|slot| slot.node.as_ref())
    }

    /// Runs a future to completion on the nodes' thread. Virtual time advances whenever all tasks are idle, so sleeping
    /// takes no real time.
    ///
    /// # Panics
    /// Panics if called from asynchronous code.
    pub fn run<T>(&self, work: impl Future<Output = T>) -> T {
        self.local.as_ref().expect("it is there until the end").block_on(&self.runtime, work)
    }

    /// Advances virtual time, running the nodes meanwhile.
    pub fn advance(&self, time: Duration) {
        self.run(async { tokio::time::sleep(time).await });
    }

    /// Returns the virtual time since the cluster started.
    #[must_use]
    pub fn elapsed(&self) -> Duration {
        self.run(async { self.begun.elapsed() })
    }

    /// Advances virtual time until `condition` is true.
    ///
    /// # Panics
    /// Panics after ten virtual minutes. The message includes `what`.
    pub fn until(&self, what: &str, condition: impl Fn() -> bool) {
        let end = self.elapsed() + WAIT_TIMEOUT;
        while !condition() {
            assert!(self.elapsed() < end, "timed out after {WAIT_TIMEOUT:?} of virtual time waiting until {what}");
            self.advance(POLL_INTERVAL);
        }
    }

    /// Waits until the cluster has converged: every running node sees all others as live members, and its rings contain
    /// exactly the running instances, ACTIVE and healthy.
    ///
    /// # Panics
    /// Panics after ten virtual minutes.
    pub fn complete(&self) {
        let running = self.nodes().count();
        let knows_all = |node: &Node| {
            let members = node.members();
            let live = members.list.iter().filter(|member| member.state == MemberState::Alive).count();
            let is_whole = |ring: crate::node::RingHandle| {
                let joins = |node: &Node| {
                    let rings = &node.config().rings;
                    rings.iter().any(|one| one.name == ring.name() && one.join)
                };
                let (joined, ring) = (self.nodes().filter(|node| joins(node)).count(), ring.snapshot());
                (ring.instances().len(), ring.healthy_count(Operation::WriteNoExtend)) == (joined, joined)
            };
            (members.list.is_empty() || live == running) && node.rings().into_iter().all(is_whole)
        };
        self.until("all nodes know each other", || self.nodes().all(knows_all));
    }

    /// Stops a node as if its process had crashed, without notifying other nodes.
    ///
    /// # Panics
    /// Panics if the node is not running.
    pub fn kill(&mut self, number: usize) {
        let node = self.slots[number].node.take().expect("the node should be running");
        self.run(node.stop());
    }

    /// Shuts a node down gracefully, and returns the steps that it could not finish.
    ///
    /// # Panics
    /// Panics if the node is not running.
    pub fn leave(&mut self, number: usize) -> Vec<String> {
        let node = self.slots[number].node.take().expect("the node should be running");
        self.run(node.leave()).unfinished
    }

    /// Starts a stopped node again with the same settings.
    ///
    /// # Panics
    /// Panics if the node is already running or fails to start.
    pub fn restart(&mut self, number: usize) {
        assert!(self.slots[number].node.is_none(), "node {number} is already running");
        let mut config = Config::default();
        config.node.id = format!("node-{number}");
        config.node.address = address(number, 80).to_string();
        config.memberlist.join_members = (0..3.min(self.slots.len())).map(|seed| gossip(seed).to_string()).collect();
        config.rings = vec![RingConfig::named(RING)];
        (self.setup.configure)(number, &mut config);
        self.starts += 1;
        let (begun, skew) = (self.begun.into_std(), self.slots[number].skew.clone());
        let env = Env::simulated(self.setup.seed.wrapping_mul(1_000_003).wrapping_add(self.starts), move |now| {
            let right = Duration::from_secs(BEGIN) + now.saturating_duration_since(begun);
            let ahead = skew.load(Ordering::Relaxed);
            let by = Duration::from_millis(ahead.unsigned_abs());
            if ahead < 0 { right.saturating_sub(by) } else { right + by }
        });
        let transport = Arc::new(self.network.endpoint(gossip(number)));
        let builder = (self.setup.build)(number, Node::builder(config).env(env).transport(transport));
        let node = self.run(async { builder.start_local() });
        self.slots[number].node = Some(node.unwrap_or_else(|error| panic!("node {number} failed to start: {error}")));
    }

    /// Blocks traffic between two groups of nodes, in both directions. Existing network partitions stay in place.
    pub fn cut(&self, some: &[usize], others: &[usize]) {
        let [some, others] = [some, others].map(|side| side.iter().copied().map(gossip).collect::<Vec<_>>());
        self.network.partition(&some, &others);
    }

    /// Removes all network partitions.
    pub fn heal(&self) {
        self.network.heal();
    }

    /// Sets the fraction of packets that the network drops, from 0 (none) to 1 (all).
    pub fn lose(&self, part: f64) {
        self.network.set_loss(part, self.setup.seed);
    }

    /// Sets a node's wall-clock offset in milliseconds. A positive offset puts the clock ahead.
    pub fn skew(&self, number: usize, milliseconds: i64) {
        self.slots[number].skew.store(milliseconds, Ordering::Relaxed);
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        // Skip the orderly stop if the test is already panicking.
        let nodes: Vec<Node> = self.slots.iter_mut().filter_map(|slot| slot.node.take()).collect();
        if !std::thread::panicking() {
            for node in &nodes {
                self.run(node.stop());
            }
        }
        let _inside = self.runtime.enter();
        drop(nodes);
        drop(self.local.take());
    }
}

impl std::fmt::Debug for Cluster {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_set().entries(self.nodes().map(Node::id)).finish()
    }
}

fn address(number: usize, port: u16) -> SocketAddr {
    let host = number as u32 + 1;
    SocketAddr::from(([10, (host >> 16) as u8, (host >> 8) as u8, host as u8], port))
}

fn gossip(number: usize) -> SocketAddr {
    address(number, 7946)
}
