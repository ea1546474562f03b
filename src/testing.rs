//! Whole clusters in virtual time, for the tests of whoever embeds a node (feature `testing`, for `dev-dependencies`).
//!
//! The nodes of a [`Cluster`] are real ones, with their actors, stores and rings. They run on the thread of the test,
//! talk through memory, and their time moves when all of them wait: an hour is over in a moment, and readiness,
//! suspicion and heartbeat timeouts with it. The same seed gives the same run.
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
//! What a service of yours does with its node goes into [`Cluster::run`]: it may sleep, and spawn tasks on the thread.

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

/// The ring that every node joins, unless it is configured otherwise.
pub const RING: &str = "ring";

/// What the wall clock shows when a cluster begins, in Unix seconds: 15 January 2027.
pub const BEGIN: u64 = 1_800_000_000;

/// How long all may take to know each other, in virtual time.
const PATIENCE: Duration = Duration::from_secs(600);

/// The step in which time moves while something is waited for.
const LOOK: Duration = Duration::from_millis(100);

/// Nodes on one thread and in virtual time. Numbers of nodes begin with 0.
///
/// Its methods are called from a plain `#[test]`, not from asynchronous code: that goes into [`Cluster::run`].
pub struct Cluster {
    seats: Vec<Seat>,
    setup: ClusterBuilder,
    network: MemoryNetwork,
    begun: Instant,
    /// Each start has chance of its own.
    starts: u64,
    local: Option<LocalSet>,
    runtime: Runtime,
}

/// A place for a node, which may be empty for a while.
struct Seat {
    node: Option<Node>,
    /// How far its clock is ahead, in milliseconds.
    skew: Arc<AtomicI64>,
}

type Configure = Box<dyn Fn(usize, &mut Config)>;
type Build = Box<dyn Fn(usize, NodeBuilder) -> NodeBuilder>;

/// What a [`Cluster`] is made of.
#[must_use]
pub struct ClusterBuilder {
    nodes: usize,
    seed: u64,
    configure: Configure,
    build: Build,
}

impl ClusterBuilder {
    /// What all chance follows from. Default 1.
    pub fn seed(self, seed: u64) -> Self {
        Self { seed, ..self }
    }

    /// Changes the configuration of each node. Before, it has gossip and one ring, [`RING`], with default settings.
    pub fn configure(self, configure: impl Fn(usize, &mut Config) + 'static) -> Self {
        Self { configure: Box::new(configure), ..self }
    }

    /// Adds to the builder of each node: values, codecs, hand-overs.
    pub fn build_with(self, build: impl Fn(usize, NodeBuilder) -> NodeBuilder + 'static) -> Self {
        Self { build: Box::new(build), ..self }
    }

    /// Starts all nodes, and waits until they are [complete](Cluster::complete).
    ///
    /// # Panics
    /// When a node does not start, or they do not find each other.
    #[must_use]
    pub fn start(self) -> Cluster {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().start_paused(true).build();
        let runtime = runtime.expect("a runtime for this thread");
        let begun = runtime.block_on(async { Instant::now() });
        let seats = (0..self.nodes).map(|_| Seat { node: None, skew: Arc::default() }).collect();
        let (network, local) = (MemoryNetwork::new(), Some(LocalSet::new()));
        let mut cluster = Cluster { seats, setup: self, network, begun, starts: 0, local, runtime };
        for number in 0..cluster.seats.len() {
            cluster.restart(number);
        }
        cluster.complete();
        cluster
    }
}

impl Cluster {
    /// So many nodes with default settings, `node-0` and so on, that know each other.
    ///
    /// # Panics
    /// As [`ClusterBuilder::start`].
    #[must_use]
    pub fn new(nodes: usize) -> Self {
        Self::builder(nodes).start()
    }

    /// The same with settings of yours.
    pub fn builder(nodes: usize) -> ClusterBuilder {
        let (configure, build): (Configure, Build) = (Box::new(|_, _| ()), Box::new(|_, builder| builder));
        ClusterBuilder { nodes, seed: 1, configure, build }
    }

    /// A node that runs.
    ///
    /// # Panics
    /// When it was killed.
    #[must_use]
    pub fn node(&self, number: usize) -> &Node {
        self.seats[number].node.as_ref().expect("a node that runs")
    }

    /// All that run.
    pub fn nodes(&self) -> impl Iterator<Item = &Node> {
        self.seats.iter().filter_map(|seat| seat.node.as_ref())
    }

    /// Runs a future on the thread of the nodes until it is ready. Time moves whenever everybody waits, so it takes no
    /// longer than the work that is done.
    ///
    /// # Panics
    /// When it is called by asynchronous code.
    pub fn run<T>(&self, work: impl Future<Output = T>) -> T {
        self.local.as_ref().expect("it is there until the end").block_on(&self.runtime, work)
    }

    /// Lets time pass.
    pub fn advance(&self, time: Duration) {
        self.run(async { tokio::time::sleep(time).await });
    }

    /// How long the cluster has existed, in its own time.
    #[must_use]
    pub fn elapsed(&self) -> Duration {
        self.run(async { self.begun.elapsed() })
    }

    /// Lets time pass until a condition holds.
    ///
    /// # Panics
    /// When ten minutes are over before, with `what` was waited for.
    pub fn until(&self, what: &str, condition: impl Fn() -> bool) {
        let end = self.elapsed() + PATIENCE;
        while !condition() {
            assert!(self.elapsed() < end, "not within {PATIENCE:?}: {what}");
            self.advance(LOOK);
        }
    }

    /// Waits until every node that runs knows all others as members, and sees exactly them in its rings, ACTIVE and
    /// healthy.
    ///
    /// # Panics
    /// When that is not so within ten minutes.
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

    /// Ends a node as if its process had died. Nobody is told.
    ///
    /// # Panics
    /// When it does not run.
    pub fn kill(&mut self, number: usize) {
        let node = self.seats[number].node.take().expect("a node that runs");
        self.run(node.stop());
    }

    /// Lets a node leave in good order, and returns what it could not finish.
    ///
    /// # Panics
    /// When it does not run.
    pub fn leave(&mut self, number: usize) -> Vec<String> {
        let node = self.seats[number].node.take().expect("a node that runs");
        self.run(node.leave()).unfinished
    }

    /// Starts a node that does not run, with the settings that it had.
    ///
    /// # Panics
    /// When it runs, or does not start.
    pub fn restart(&mut self, number: usize) {
        assert!(self.seats[number].node.is_none(), "node {number} runs");
        let mut config = Config::default();
        config.node.id = format!("node-{number}");
        config.node.address = address(number, 80).to_string();
        config.memberlist.join_members = (0..3.min(self.seats.len())).map(|seed| gossip(seed).to_string()).collect();
        config.rings = vec![RingConfig::named(RING)];
        (self.setup.configure)(number, &mut config);
        self.starts += 1;
        let (begun, skew) = (self.begun.into_std(), self.seats[number].skew.clone());
        let env = Env::simulated(self.setup.seed.wrapping_mul(1_000_003).wrapping_add(self.starts), move |now| {
            let right = Duration::from_secs(BEGIN) + now.saturating_duration_since(begun);
            let ahead = skew.load(Ordering::Relaxed);
            let by = Duration::from_millis(ahead.unsigned_abs());
            if ahead < 0 { right.saturating_sub(by) } else { right + by }
        });
        let transport = Arc::new(self.network.endpoint(gossip(number)));
        let builder = (self.setup.build)(number, Node::builder(config).env(env).transport(transport));
        let node = self.run(async { builder.start_local() });
        self.seats[number].node = Some(node.unwrap_or_else(|error| panic!("node {number} does not start: {error}")));
    }

    /// Cuts some nodes off from others, both ways, in addition to the cuts that there are.
    pub fn cut(&self, some: &[usize], others: &[usize]) {
        let [some, others] = [some, others].map(|side| side.iter().copied().map(gossip).collect::<Vec<_>>());
        self.network.partition(&some, &others);
    }

    /// Ends all cuts.
    pub fn heal(&self) {
        self.network.heal();
    }

    /// Loses this part of all packets from now on, 0 none and 1 all.
    pub fn lose(&self, part: f64) {
        self.network.set_loss(part, self.setup.seed);
    }

    /// Sets the wall clock of a node: so many milliseconds ahead of the others, or behind them.
    pub fn skew(&self, number: usize, milliseconds: i64) {
        self.seats[number].skew.store(milliseconds, Ordering::Relaxed);
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        // While a test panics, what its nodes do at their end matters to nobody.
        let nodes: Vec<Node> = self.seats.iter_mut().filter_map(|seat| seat.node.take()).collect();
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
