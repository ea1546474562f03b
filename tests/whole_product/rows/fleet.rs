//! The cluster of two gateways and the instances, and the loop that runs episodes on it.
//!
//! An episode is a future that is polled between the cluster's runs, so it may start and kill nodes.

use std::cell::{Cell, Ref, RefCell, RefMut};
use std::future::poll_fn;
use std::ops::Range;
use std::rc::Rc;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use annulus::Node;
use annulus::config::{Config, StoreKind, StoreName};
use annulus::rows::Replicated;
use annulus::testing::{Cluster, RING};
use annulus_testkit::cluster::runtime_file::{MIRROR, RuntimeFile};
use annulus_testkit::rows::{MemoryDisk, TestRow};
use futures_util::FutureExt as _;
use futures_util::future::LocalBoxFuture;
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::availability::Monitor;
use super::clients::{Client, misplace_rows};
use super::recovery;
use super::setup::{Setup, Stores};
use super::world::{Machine, Service, World};
use crate::server::{Link, Server};
use crate::{SECOND, replay};

pub(super) const GATEWAYS: [usize; 2] = [0, 1];
pub(super) const CENTRAL: &str = "central";
pub(super) const NAME: &str = "profiles";
const GOSSIP_KEY: &str = "MDEyMzQ1Njc4OWFiY2RlZg==";

/// The interval at which the episodes act.
const TICK: Duration = Duration::from_millis(100);

/// A partition of the network.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Cut {
    pub(super) some: Vec<usize>,
    pub(super) others: Vec<usize>,
}

impl Cut {
    pub(super) fn separates(&self, one: usize, other: usize) -> bool {
        let leads = |from, to| self.some.contains(&from) && self.others.contains(&to);
        leads(one, other) || leads(other, one)
    }
}

pub(super) struct Fleet {
    pub(super) setup: Setup,
    pub(super) world: Rc<World>,
    pub(super) monitor: RefCell<Monitor>,
    pub(super) server: Arc<Mutex<Server>>,
    pub(super) runtime_file: RuntimeFile,
    /// Whether an episode has the sole right to lose disks.
    pub(super) is_losing_disks: Cell<bool>,
    cluster: RefCell<Cluster>,
    cuts: RefCell<Vec<Cut>>,
    rng: RefCell<StdRng>,
}

impl Fleet {
    /// Starts a fleet that has no layout yet.
    pub(super) fn start(setup: Setup) -> Self {
        let mut rng = StdRng::seed_from_u64(!setup.seed);
        let world = Rc::<World>::default();
        let zones = setup.zones.iter().cycle().take(setup.instances).map(|zone| Some(*zone));
        let machine = |zone| Machine { zone, disk: setup.new_disk(&mut rng), ..Machine::default() };
        let machines = GATEWAYS.map(|_| None).into_iter().chain(zones).map(machine);
        world.machines.borrow_mut().extend(machines);
        if setup.has_old_rows {
            misplace_rows(&world, &setup, &mut rng);
        }
        let server = Server::shared(setup.seed);
        let runtime_file = RuntimeFile::missing_in(replay::directory());
        runtime_file.write(MIRROR);

        let nodes = GATEWAYS.len() + setup.instances;
        let builder = Cluster::builder(nodes).seed(setup.seed).without_sockets().configure({
            let world = world.clone();
            let runtime_file = runtime_file.path();
            move |number, config| configure(&setup, world.machine(number).zone, &runtime_file, config)
        });
        let builder = builder.build_with({
            let server = server.clone();
            move |number, node| {
                let node = node.like_production().backend(CENTRAL, Link { server: server.clone(), node: number });
                if GATEWAYS.contains(&number) { node } else { node.replicated_rows(RING, NAME) }
            }
        });
        let builder = builder.service({
            let world = world.clone();
            let seeds = RefCell::new(StdRng::from_rng(&mut rng));
            move |node, host| {
                serve(setup, world.clone(), node, host.number(), StdRng::from_rng(&mut *seeds.borrow_mut()))
            }
        });

        let fleet = Self {
            setup,
            world,
            monitor: RefCell::default(),
            server,
            runtime_file,
            is_losing_disks: Cell::new(false),
            cluster: RefCell::new(builder.start()),
            cuts: RefCell::default(),
            rng: RefCell::new(rng),
        };
        for number in 0..nodes {
            fleet.connect(number);
            fleet.set_disk_latency(number, setup.max_disk_latency);
        }
        fleet.advance(TICK);
        fleet
    }

    pub(super) fn cluster(&self) -> Ref<'_, Cluster> {
        self.cluster.borrow()
    }

    pub(super) fn rng(&self) -> RefMut<'_, StdRng> {
        self.rng.borrow_mut()
    }

    /// Runs the cluster, and then finds the nodes that have become ready. Their disks must keep their ids.
    pub(super) fn advance(&self, time: Duration) {
        self.cluster().advance(time);
        self.world.clock.set(self.cluster().elapsed());
        for number in self.world.numbers(|machine| !machine.has_been_ready && !machine.is_paused) {
            if self.world.service(number).is_some_and(|service| service.node.ready().is_ok()) {
                self.world.machine_mut(number).has_been_ready = true;
                self.world.note(format!("node-{number} is ready"));
            }
        }
        for number in self.world.numbers(|machine| machine.has_been_ready) {
            let id = self.world.service(number).and_then(|service| service.rows.disk());
            let earlier = std::mem::replace(&mut self.world.machine_mut(number).disk_id, id);
            if earlier.is_some() && earlier != id {
                self.world.violate(format!("the disk of node-{number} has changed its id"));
            }
        }
    }

    /// Calls `work` inside the cluster's runtime.
    pub(super) fn inside<T>(&self, work: impl FnOnce() -> T) -> T {
        self.cluster().run(async { work() })
    }

    /// Returns the first violation so far.
    pub(super) fn observe(&self) -> Result<(), String> {
        self.monitor.borrow_mut().observe(&self.world, &self.cuts.borrow(), self.setup.is_orderly);
        self.world.verdict().inspect_err(|_| self.world.note(recovery::describe_nodes(self)))
    }

    pub(super) fn run(&self, name: &str, episode: impl Future<Output = ()>) -> Result<(), String> {
        self.run_all(vec![(name, episode.boxed_local())])
    }

    /// Runs named episodes side by side, until all have ended or a guarantee is violated.
    pub(super) fn run_all(&self, mut episodes: Vec<(&str, LocalBoxFuture<'_, ()>)>) -> Result<(), String> {
        let end = self.world.now() + self.setup.time_limit();
        loop {
            episodes.retain_mut(|(_, episode)| episode.now_or_never().is_none());
            if self.world.now() > end {
                let names = Vec::from_iter(episodes.iter().map(|(name, _)| name));
                self.world.violate(format!("these episodes do not end: {names:?}"));
            }
            self.observe()?;
            if episodes.is_empty() {
                return Ok(());
            }
            self.advance(TICK);
        }
    }

    pub(super) async fn until(&self, mut condition: impl FnMut() -> bool) {
        poll_fn(|_| if condition() { Poll::Ready(()) } else { Poll::Pending }).await;
    }

    /// Like [`Fleet::until`], but gives up after `limit`.
    pub(super) async fn until_or(&self, limit: Duration, mut condition: impl FnMut() -> bool) {
        let end = self.world.now() + limit;
        self.until(|| self.world.now() >= end || condition()).await;
    }

    /// Waits for a random time in this range.
    pub(super) async fn pause(&self, range: Range<Duration>) {
        let time = self.rng().random_range(range);
        self.until_or(time, || false).await;
    }

    /// Starts a new instance.
    pub(super) fn add(&self, zone: &'static str) -> usize {
        let number = self.world.machines.borrow().len();
        self.world.note(format!("node-{number} is added to zone {zone}"));
        let disk = self.setup.new_disk(&mut self.rng());
        self.world.machines.borrow_mut().push(Machine { zone: Some(zone), disk, ..Machine::default() });
        self.set_disk_latency(number, self.setup.max_disk_latency);
        self.connect(number);
        self.cluster.borrow_mut().add()
    }

    /// Starts a stopped node. The gateways are the seeds of gossip, so they keep their addresses.
    pub(super) fn restart(&self, number: usize) {
        let relocates = self.setup.relocates && !GATEWAYS.contains(&number) && self.rng().random();
        self.world.note(format!("node-{number} starts{}", if relocates { " at another address" } else { "" }));
        if relocates {
            self.cluster.borrow_mut().relocate(number);
            self.connect(number);
        }
        self.cluster.borrow_mut().restart(number);
    }

    pub(super) fn kill(&self, number: usize) {
        self.world.note(format!("node-{number} is killed"));
        self.end_process(number, |cluster| cluster.kill(number));
    }

    /// Ends the process of a node whose leave has returned.
    pub(super) fn reap(&self, number: usize) {
        self.end_process(number, |cluster| drop(cluster.leave(number)));
    }

    fn end_process(&self, number: usize, end: impl FnOnce(&mut Cluster)) {
        end(&mut self.cluster.borrow_mut());
        let service = {
            let mut machine = self.world.machine_mut(number);
            machine.has_been_ready = false;
            machine.stop = None;
            machine.service.take()
        };
        self.inside(|| drop(service));
    }

    /// Gives a stopped instance an empty disk.
    pub(super) fn empty_disk(&self, number: usize) {
        self.world.note(format!("node-{number} loses its disk"));
        let disk = self.setup.new_disk(&mut self.rng());
        self.attach(number, disk);
    }

    /// Gives a stopped instance another disk.
    pub(super) fn attach(&self, number: usize, disk: MemoryDisk) {
        self.world.machine_mut(number).disk = disk;
        self.world.machine_mut(number).disk_id = None;
        self.set_disk_latency(number, self.setup.max_disk_latency);
    }

    pub(super) fn set_disk_latency(&self, number: usize, longest: Duration) {
        self.world.machine(number).disk.set_latency(self.rng().random(), longest);
    }

    pub(super) fn change_cuts(&self, change: impl FnOnce(&mut Vec<Cut>)) {
        let mut cuts = self.cuts.borrow_mut();
        change(&mut cuts);
        self.cluster().heal();
        cuts.iter().for_each(|cut| self.cluster().cut(&cut.some, &cut.others));
    }

    /// Applies the partitions to a new address, and gives each of its links a delay.
    fn connect(&self, number: usize) {
        for other in self.world.numbers(|_| true) {
            let delay = self.rng().random_range(Duration::ZERO..self.setup.max_link_delay);
            self.cluster().delay(&[number], &[other], delay);
        }
        self.change_cuts(|_| {});
    }
}

/// The cluster's functions keep the world alive, and a service must not outlive its runtime.
impl Drop for Fleet {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            let services = Vec::from_iter(self.world.machines.borrow_mut().iter_mut().map(|one| one.service.take()));
            self.world.has_load.set(false);
            self.inside(|| drop(services));
        }
    }
}

fn configure(setup: &Setup, zone: Option<&str>, runtime_file: &str, config: &mut Config) {
    config.node.zone = zone.filter(|_| setup.is_zone_aware).unwrap_or_default().to_owned();
    let ring = &mut config.rings[0];
    ring.join = zone.is_some();
    ring.zone_awareness_enabled = setup.is_zone_aware;
    ring.num_tokens = 8;
    ring.min_ready_duration = SECOND / 2;
    ring.hand_over_timeout = setup.hand_over_timeout();

    let gossip = &mut config.memberlist;
    gossip.encryption_keys = vec![GOSSIP_KEY.into()];
    gossip.cluster_label = NAME.to_owned();
    gossip.durable = false;
    gossip.join_members = GATEWAYS.map(|number| Cluster::gossip_address(number).to_string()).into();
    // Rarer gossip and probes save processor time.
    gossip.gossip_interval = Some(SECOND / 2);
    gossip.probe_interval = Some(5 * SECOND);

    let central: StoreName = CENTRAL.parse().unwrap();
    match setup.stores {
        Stores::Gossip => config.kv.set_store(StoreKind::Memberlist),
        Stores::Central => config.kv.set_store(central),
        Stores::Migrating => {
            config.kv.set_multi(central, StoreKind::Memberlist);
            config.runtime_config.file = vec![runtime_file.to_owned()];
            config.runtime_config.period = 5 * SECOND;
        }
    }
}

async fn serve(setup: Setup, world: Rc<World>, node: Node, number: usize, mut rng: StdRng) {
    let ring = node.ring(RING).unwrap();
    let mut builder = Replicated::<TestRow>::builder(&ring, NAME);
    if let Some(rule) = setup.omitted {
        builder = builder.omit_rule(rule);
    }
    if !setup.compares_in_background {
        builder = builder.omit_background_comparison();
    }
    let is_gateway = GATEWAYS.contains(&number);
    let disk = world.machine(number).disk.clone();
    let handle = if is_gateway { builder.start_gateway().unwrap() } else { disk.start(builder).await.unwrap() };
    let service = Service { rows: node.rows().remove(0), node, ring, handle };
    world.machine_mut(number).service = Some(service.clone());

    let pauses: &[Duration] = if is_gateway { &[SECOND, SECOND] } else { &[Duration::from_secs(6)] };
    for pause in pauses {
        let client = Client { world: world.clone(), number, service: service.clone(), rng: StdRng::from_rng(&mut rng) };
        tokio::task::spawn_local(client.run(*pause));
    }
}
