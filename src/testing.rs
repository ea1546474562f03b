//! Test clusters that run in virtual time.
//!
//! Requires the feature `testing`. Enable it in `[dev-dependencies]`.
//!
//! A [`Cluster`] consists of real nodes with their actors, stores and rings. They run on the test's thread and
//! communicate over an in-memory network. Time advances whenever all nodes are idle, so readiness delays, suspicion and
//! heartbeat timeouts cost only the nodes' processor time.
//!
//! The same program with the same [seed](ClusterBuilder::seed) gives the same run, provided that your own code leaves
//! nothing to chance. The seed does not control these:
//!
//! - `tokio::select!` without `biased;`, and the order in which a `tokio::sync::watch` wakes several receivers;
//! - the order of a `HashMap`, also in the connection pools of the routing layers;
//! - real sockets, threads and clocks.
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
//! Run the test's asynchronous code in [`Cluster::run`]. It may sleep and spawn local tasks there. Start your service
//! on each node with [`ClusterBuilder::service`], so that it is paused, killed and restarted with the node. Services
//! reach each other through their [`Host`], and the routing layers do so automatically. They use real sockets only if
//! the cluster has no service and their node's `node.address` is a loopback address.
//!
//! Take the time for last-writer-wins values from [`Node::now`]. `Now::read` returns the real time, which has no
//! relation to the cluster's clock.
//!
//! To test values on disk, give each node a temporary `node.data_dir`. `Cluster::kill` loses the changes that were not
//! synced, and `Cluster::leave` saves them. To simulate an old, empty or damaged disk, replace the file while its node
//! is stopped.
//!
// The example needs crates that the library does not depend on, so `tests/manual.rs` compiles it.
#![cfg_attr(not(doctest), doc = include_str!("testing/actix_web.md"))]

mod conformance;
mod host;
mod process;
mod running;

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use futures_util::future::LocalBoxFuture;
use tokio::runtime::Runtime;
use tokio::task::{JoinHandle, LocalSet};
use tokio::time::Instant;

use self::host::Directory;
pub use self::host::{Connection, Host, Listener};
use self::process::Process;
use self::running::Running;
use crate::config::{Config, RingConfig};
use crate::env::Env;
use crate::node::{Node, NodeBuilder};
use crate::stores::backend::{Backend, SharedBackend};
use crate::task::gate::RunState;
use crate::transport::MemoryNetwork;
use annulus_core::ring::Operation;
use annulus_core::wire::message::MemberState;

#[cfg(feature = "messages")]
pub use self::conformance::rows::check_row_store;
pub use self::conformance::{ConformanceError, Violation, check_backend};
#[cfg(feature = "durable")]
use crate::env::device::Device;
#[cfg(feature = "messages")]
pub use crate::rows::store::volume::Volume;
pub use crate::stores::memory::backend::MemoryBackend;

/// The name of the ring that every node joins by default.
pub const RING: &str = "ring";

/// The wall-clock time at which a cluster starts, in Unix seconds (15 January 2027).
pub const BEGIN: u64 = 1_800_000_000;

/// The default number of seeds.
const SEEDS: usize = 3;

const GOSSIP_PORT: u16 = 7946;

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
    directory: Directory,
    begun: Instant,
    /// Counts node starts, so that each start gets its own random seed.
    starts: u64,
    local: Option<LocalSet>,
    runtime: Runtime,
}

/// A slot for a node. It is empty while the node is stopped.
#[derive(Default)]
struct Slot {
    running: Option<Running>,
    /// How far the node's clock is ahead, in milliseconds.
    skew: Arc<AtomicI64>,
    /// How often the node has been given a new IP address.
    relocations: u8,
}

type Configure = Box<dyn Fn(usize, &mut Config)>;
type Build = Box<dyn Fn(usize, NodeBuilder) -> NodeBuilder>;
type PrepareEnv = Box<dyn Fn(usize, &Env)>;
type Service = Box<dyn Fn(Node, Host) -> LocalBoxFuture<'static, ()>>;

/// A builder for a [`Cluster`], created by [`Cluster::builder`].
#[must_use]
pub struct ClusterBuilder {
    backends: Vec<(String, SharedBackend)>,
    nodes: usize,
    seed: u64,
    configure: Configure,
    build: Build,
    prepare_env: Option<PrepareEnv>,
    services: Vec<Service>,
    has_sockets: bool,
}

impl ClusterBuilder {
    /// Sets the seed for the randomness of the nodes and the network. Default: 1.
    pub fn seed(self, seed: u64) -> Self {
        Self { seed, ..self }
    }

    /// Adds a function that adjusts each node's configuration, given the node's number. The initial configuration uses
    /// gossip and one ring, [`RING`], with default settings. The functions run in the order in which they were added.
    pub fn configure(self, configure: impl Fn(usize, &mut Config) + 'static) -> Self {
        let earlier = self.configure;
        let both = move |number: usize, config: &mut Config| {
            earlier(number, config);
            configure(number, config);
        };
        Self { configure: Box::new(both), ..self }
    }

    /// Adds a function that adjusts each node's builder, for example to register values, codecs or hand-overs. The
    /// functions run in the order in which they were added.
    pub fn build_with(self, build: impl Fn(usize, NodeBuilder) -> NodeBuilder + 'static) -> Self {
        let earlier = self.build;
        Self { build: Box::new(move |number, builder| build(number, earlier(number, builder))), ..self }
    }

    /// Adds a service that starts whenever a node starts, as a task like those of [`Cluster::spawn`].
    ///
    /// If the service panics, the panic is raised in the test when its node is stopped or the cluster is dropped.
    pub fn service<F: Future<Output = ()> + 'static>(mut self, service: impl Fn(Node, Host) -> F + 'static) -> Self {
        self.services.push(Box::new(move |node, host| Box::pin(service(node, host))));
        self
    }

    /// Registers a custom store on every node, like [`NodeBuilder::backend`].
    ///
    /// The first store that is registered holds the rings, unless [`ClusterBuilder::configure`] selects other stores
    /// with [`KvConfig::set_store`](crate::config::KvConfig::set_store) or
    /// [`KvConfig::set_multi`](crate::config::KvConfig::set_multi). The backend runs in virtual time, so it must not
    /// wait for real I/O.
    pub fn backend(mut self, name: impl Into<String>, backend: impl Backend) -> Self {
        self.backends.push((name.into(), Arc::new(backend)));
        self
    }

    /// Sets the device under each node's file of values. This is for Annulus's own tests, and may change.
    #[cfg(feature = "durable")]
    #[doc(hidden)]
    pub fn devices(self, device: impl Fn(usize) -> Arc<dyn Device> + 'static) -> Self {
        let prepare = move |number: usize, env: &Env| _ = env.simulated_device().map(|slot| slot.set(device(number)));
        Self { prepare_env: Some(Box::new(prepare)), ..self }
    }

    /// Disables real sockets, which saves a system call at each step of the clock. This is for Annulus's own tests, and
    /// may change.
    #[doc(hidden)]
    pub fn without_sockets(self) -> Self {
        Self { has_sockets: false, ..self }
    }

    /// Starts all nodes and waits until the cluster has [converged](Cluster::complete).
    ///
    /// # Panics
    /// Panics if a node fails to start or the cluster does not converge.
    #[must_use]
    pub fn start(self) -> Cluster {
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        if self.has_sockets {
            runtime.enable_all();
        }
        let runtime = runtime.enable_time().start_paused(true).build().expect("a runtime for this thread");
        let begun = runtime.block_on(async { Instant::now() });
        let slots = (0..self.nodes).map(|_| Slot::default()).collect();
        let network = MemoryNetwork::new();
        let local = Some(LocalSet::new());
        let mut cluster =
            Cluster { slots, setup: self, network, directory: Directory::default(), begun, starts: 0, local, runtime };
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
        let configure: Configure = Box::new(|_, _| ());
        let build: Build = Box::new(|_, builder| builder);
        ClusterBuilder {
            backends: Vec::new(),
            nodes,
            seed: 1,
            configure,
            build,
            prepare_env: None,
            services: Vec::new(),
            has_sockets: true,
        }
    }

    /// Returns the node with this number.
    ///
    /// # Panics
    /// Panics if the node is not running.
    #[must_use]
    pub fn node(&self, number: usize) -> &Node {
        &self.running(number).node
    }

    /// Returns all running nodes, including paused ones.
    pub fn nodes(&self) -> impl Iterator<Item = &Node> {
        self.slots.iter().filter_map(|slot| Some(&slot.running.as_ref()?.node))
    }

    /// Runs a future to completion on the nodes' thread. Virtual time advances whenever all tasks are idle, so sleeping
    /// takes no real time.
    ///
    /// # Panics
    /// Panics if called from asynchronous code.
    pub fn run<T>(&self, work: impl Future<Output = T>) -> T {
        self.local().block_on(&self.runtime, work)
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
    /// exactly the running instances, ACTIVE and healthy. Resume paused nodes first.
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
                let joined = self.nodes().filter(|node| joins(node)).count();
                let ring = ring.snapshot();
                (ring.instances().len(), ring.healthy_count(Operation::WriteNoExtend)) == (joined, joined)
            };
            (members.list.is_empty() || live == running) && node.rings().into_iter().all(is_whole)
        };
        self.until("all nodes know each other", || self.nodes().all(knows_all));
    }

    /// Stops a node and its service as if their process had crashed, without notifying other nodes.
    ///
    /// The node's connections close and its ports refuse new ones, so its peers can notice the crash within a second.
    /// To simulate a host that falls silent instead, [`cut`](Self::cut) the node off first.
    ///
    /// # Panics
    /// Panics if the node is not running.
    pub fn kill(&mut self, number: usize) {
        let running = self.slots[number].running.take().expect("the node should be running");
        self.run(running.kill());
    }

    /// Kills a node whose address then stays silent until a node starts there. This is for Annulus's own tests, and may
    /// change.
    ///
    /// # Panics
    /// Panics if the node is not running.
    #[doc(hidden)]
    pub fn kill_host(&mut self, number: usize) {
        self.network.set_down(self.gossip(number), true);
        self.kill(number);
    }

    /// Shuts a node down gracefully, and returns the steps that it could not finish.
    ///
    /// The [service](ClusterBuilder::service) keeps running while the node leaves. It then has 30 virtual seconds to
    /// return before it is killed.
    ///
    /// # Panics
    /// Panics if the node is not running or is paused.
    pub fn leave(&mut self, number: usize) -> Vec<String> {
        assert!(!self.running(number).is_paused(), "node {number} is paused; resume it before it leaves");
        let running = self.slots[number].running.take().expect("the node should be running");
        self.run(running.leave())
    }

    /// Begins a graceful shutdown and returns at once, like SIGTERM. The leave can then overlap with other leaves and
    /// with faults. Call [`leave`](Self::leave) later, to wait for its end and to stop the service.
    ///
    /// # Panics
    /// Panics if the node is not running.
    pub fn begin_leave(&self, number: usize) {
        let node = self.node(number).clone();
        self.spawn(number, async move { node.leave().await });
    }

    /// Suspends a node and its service, like SIGSTOP. Their clocks keep running, and incoming packets and connections
    /// queue up until [`resume`](Self::resume) is called.
    ///
    /// Tasks that the service started with `tokio::spawn` keep running, but their [connections](Connection) stall. Use
    /// `tokio::task::spawn_local` for tasks that must stop too.
    ///
    /// # Panics
    /// Panics if the node is not running.
    pub fn pause(&self, number: usize) {
        self.running(number).set_state(RunState::Paused);
    }

    /// Resumes a paused node and its service, like SIGCONT.
    ///
    /// # Panics
    /// Panics if the node is not running.
    pub fn resume(&self, number: usize) {
        self.running(number).set_state(RunState::Running);
    }

    /// Starts an additional node and returns its number. Call [`complete`](Self::complete) to wait until it has joined.
    ///
    /// # Panics
    /// Panics if the node fails to start.
    pub fn add(&mut self) -> usize {
        let number = self.slots.len();
        self.slots.push(Slot::default());
        self.restart(number);
        number
    }

    /// Starts a stopped node again.
    ///
    /// Each start builds a new configuration, and runs the functions of [`ClusterBuilder::configure`] and
    /// [`ClusterBuilder::build_with`] again. To restart a node with other settings, as in a deploy, let those functions
    /// read state that the test changes.
    ///
    /// # Panics
    /// Panics if the node is already running or fails to start.
    pub fn restart(&mut self, number: usize) {
        assert!(self.slots[number].running.is_none(), "node {number} is already running");
        let _inside = self.runtime.enter();
        let mut config = Config::default();
        config.node.id = format!("node-{number}");
        config.node.address = address(number, self.slots[number].relocations, 80).to_string();
        let seeds = self.gossip_of(&self.seeds(number));
        config.memberlist.join_members = seeds.iter().map(SocketAddr::to_string).collect();
        config.rings = vec![RingConfig::named(RING)];
        // An invalid name is reported when the node starts.
        if let Some(Ok(name)) = self.setup.backends.first().map(|(name, _)| name.parse::<crate::config::StoreName>()) {
            config.kv.set_store(name);
        }
        (self.setup.configure)(number, &mut config);
        self.starts += 1;
        let begun = self.begun.into_std();
        let skew = self.slots[number].skew.clone();
        let env = Env::simulated(self.setup.seed.wrapping_mul(1_000_003).wrapping_add(self.starts), move |now| {
            let right = Duration::from_secs(BEGIN) + now.saturating_duration_since(begun);
            let ahead = skew.load(Ordering::Relaxed);
            let by = Duration::from_millis(ahead.unsigned_abs());
            if ahead < 0 { right.saturating_sub(by) } else { right + by }
        });
        self.setup.prepare_env.iter().for_each(|prepare| prepare(number, &env));
        let process = Process::start(self.local());
        let service = Process::start(self.local());
        let network = self.network.clone();
        let directory = self.directory.clone();
        let link = self.gossip(number);
        network.set_down(link, false);
        let host = Host::new(number, config.node.address.clone(), link, network, directory, service.gate.clone());
        #[cfg(feature = "routing")]
        if !self.setup.services.is_empty() || !is_loopback(host.address()) {
            env.set_service_network(dial_from(host.clone()));
        }
        let transport = Arc::new(self.network.endpoint(link));
        let builder = Node::builder(config).env(env).transport(transport.clone());
        let backends = self.setup.backends.iter().cloned();
        let builder = backends.fold(builder, |builder, (name, backend)| builder.backend(name, backend));
        let builder = (self.setup.build)(number, builder);
        let node = process.enter(|| builder.start_local());
        let node = node.unwrap_or_else(|error| panic!("node {number} failed to start: {error}"));
        #[cfg(feature = "messages")]
        node.sharding().sockets.simulated.get_or_init(|| Box::new(host.clone()));
        let start = |start: &Service| service.spawn(service.enter(|| start(node.clone(), host.clone())));
        let mains = self.setup.services.iter().map(start).collect();
        self.slots[number].running = Some(Running { node, transport, host, process, service, mains });
    }

    /// Gives a stopped node a new IP address for its next start, like a pod that is created again. This is for
    /// Annulus's own tests, and may change.
    ///
    /// Partitions, delays and other faults of the network stay with the old address, and so does
    /// [`gossip_address`](Self::gossip_address). Only nodes that start later have the new address as a default seed.
    ///
    /// # Panics
    /// Panics if the node is running, or has had 255 new addresses.
    #[doc(hidden)]
    pub fn relocate(&mut self, number: usize) {
        let slot = &mut self.slots[number];
        assert!(slot.running.is_none(), "node {number} is running; stop it before it gets a new address");
        slot.relocations = slot.relocations.checked_add(1).expect("a node has at most 255 new addresses");
    }

    /// Returns the current gossip address of a node, which need not have been added yet.
    fn gossip(&self, number: usize) -> SocketAddr {
        let relocations = self.slots.get(number).map_or(0, |slot| slot.relocations);
        address(number, relocations, GOSSIP_PORT)
    }

    fn gossip_of(&self, numbers: &[usize]) -> Vec<SocketAddr> {
        numbers.iter().map(|number| self.gossip(*number)).collect()
    }

    /// Returns the default seeds of a node that is about to start.
    fn seeds(&self, starting: usize) -> Vec<usize> {
        let numbers = 0..self.slots.len();
        let is_running = |number: &usize| self.slots[*number].running.is_some();
        let mut seeds: Vec<_> = numbers.clone().take(SEEDS).collect();
        if starting >= SEEDS && !seeds.iter().any(is_running) {
            seeds.extend(numbers.filter(is_running).take(SEEDS));
        }
        seeds
    }

    /// Returns a node's gossip address. To make the node a seed, list the address in `memberlist.join_members` with
    /// [`ClusterBuilder::configure`].
    ///
    /// The default seeds are nodes 0 to 2. While those are stopped, other nodes start with running nodes as seeds too.
    #[must_use]
    pub fn gossip_address(number: usize) -> SocketAddr {
        address(number, 0, GOSSIP_PORT)
    }

    /// Returns a node's access to the simulated network, for the calls of your service.
    ///
    /// # Panics
    /// Panics if the node is not running.
    #[must_use]
    pub fn host(&self, number: usize) -> Host {
        self.running(number).host.clone()
    }

    /// Starts a task of a node's service. The task is paused and killed with the node, and so are the actix actors and
    /// the `spawn_local` tasks that it starts. Pass the handle to [`run`](Self::run) to wait for the result.
    ///
    /// # Panics
    /// Panics if the node is not running.
    pub fn spawn<T: 'static>(&self, number: usize, work: impl Future<Output = T> + 'static) -> JoinHandle<T> {
        self.running(number).service.spawn(work)
    }

    fn running(&self, number: usize) -> &Running {
        self.slots[number].running.as_ref().expect("the node should be running")
    }

    fn local(&self) -> &LocalSet {
        self.local.as_ref().expect("it exists until the cluster is dropped")
    }

    /// Blocks traffic between two groups of nodes, in both directions. Existing network partitions stay in place.
    pub fn cut(&self, some: &[usize], others: &[usize]) {
        self.network.partition(&self.gossip_of(some), &self.gossip_of(others));
    }

    /// Blocks traffic from one group of nodes to another until [`heal`](Self::heal). Gossip packets still travel the
    /// other way. Connections stall in both directions, as TCP does without acknowledgements.
    pub fn cut_one_way(&self, from: &[usize], to: &[usize]) {
        self.network.cut_one_way(&self.gossip_of(from), &self.gossip_of(to));
    }

    /// Like [`cut`](Self::cut), with a firewall that refuses and resets gossip's connections. This is for Annulus's own
    /// tests, and may change.
    #[doc(hidden)]
    pub fn reject(&self, some: &[usize], others: &[usize]) {
        self.network.reject(&self.gossip_of(some), &self.gossip_of(others));
    }

    /// Puts a proxy that closes idle connections in front of a node's gossip port. This is for Annulus's own tests, and
    /// may change.
    #[doc(hidden)]
    pub fn add_proxy(&self, number: usize, idle_timeout: Duration) {
        self.network.set_proxy(self.gossip(number), Some(idle_timeout));
    }

    /// Removes all network partitions.
    pub fn heal(&self) {
        self.network.heal();
    }

    /// Delays gossip and service traffic between two groups of nodes by `one_way` in each direction. A delay of zero
    /// restores the links.
    pub fn delay(&self, some: &[usize], others: &[usize], one_way: Duration) {
        self.network.set_delay(&self.gossip_of(some), &self.gossip_of(others), one_way);
    }

    /// Limits the total rate at which a node sends on its connections. 0 removes the limit. Gossip packets are not
    /// affected.
    pub fn limit_bandwidth(&self, number: usize, bytes_per_second: u64) {
        self.network.limit_bandwidth(self.gossip(number), bytes_per_second);
    }

    /// Returns the bytes sent on all connections so far. This is for Annulus's own benchmarks, and may change.
    #[doc(hidden)]
    #[must_use]
    pub fn stream_bytes(&self) -> u64 {
        self.network.stream_bytes()
    }

    /// Sets the fraction of packets that the network drops, from 0 (none) to 1 (all).
    pub fn lose(&self, part: f64) {
        self.network.set_loss(part, self.setup.seed);
    }

    /// Sets whether all gossip packets to a node are dropped, as by a firewall that allows TCP but not UDP.
    pub fn block_packets(&self, number: usize, blocked: bool) {
        self.network.block_packets(self.gossip(number), blocked);
    }

    /// Sets whether new connections to a node's message ports hang, as behind a firewall. The node
    /// need not have been added yet, and stays blocked if it restarts.
    pub fn block_message_ports(&self, number: usize, blocked: bool) {
        let mut hosts = self.directory.lock();
        if blocked {
            hosts.firewalled.insert(number);
        } else {
            hosts.firewalled.remove(&number);
        }
    }

    /// Sets a node's wall-clock offset in milliseconds. A positive offset puts the clock ahead.
    pub fn skew(&self, number: usize, milliseconds: i64) {
        self.slots[number].skew.store(milliseconds, Ordering::Relaxed);
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        // Skip the orderly stop if the test is already panicking.
        if !std::thread::panicking() {
            for number in 0..self.slots.len() {
                if self.slots[number].running.is_some() {
                    self.kill(number);
                }
            }
        }
        let _inside = self.runtime.enter();
        self.slots.clear();
        drop(self.local.take());
    }
}

impl std::fmt::Debug for Cluster {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_set().entries(self.nodes().map(Node::id)).finish()
    }
}

#[cfg(feature = "routing")]
fn is_loopback(address: &str) -> bool {
    address.starts_with("localhost:") || address.parse::<SocketAddr>().is_ok_and(|address| address.ip().is_loopback())
}

#[cfg(feature = "routing")]
fn dial_from(host: Host) -> crate::env::service_network::Dial {
    Arc::new(move |address| {
        let host = host.clone();
        Box::pin(async move {
            let connection = host.connect(&address).await?;
            Ok(Box::new(connection) as Box<dyn crate::env::service_network::Socket>)
        })
    })
}

fn address(number: usize, relocations: u8, port: u16) -> SocketAddr {
    let host = number + 1;
    SocketAddr::from(([10, relocations, (host >> 8) as u8, host as u8], port))
}
