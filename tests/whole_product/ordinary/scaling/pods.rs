//! The nodes of a fleet that scales, with their names and volumes, and the checks on them.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use annulus::config::Config;
use annulus::testing::{Cluster, RING};
use annulus::{Node, Problem, ProblemCode};
use annulus_testkit::faults::device::SimulatedDevice;
use anyhow::{Context as _, Result, ensure};
use futures_util::future::lazy;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use tempfile::TempDir;
use tokio::task::{JoinHandle, spawn_local};

use crate::balancer::Balancer;
use crate::fleet::TOMBSTONE_LIFETIME;
use crate::oracle::{Oracle, SharedOracle};
use crate::ordinary::checks::compare;
use crate::ordinary::clients::Clients;
use crate::ordinary::ledger::SETTLING_TIME;
use crate::ordinary::requests;
use crate::{SECOND, replay, values};

/// The number of slots that are seeds. They come first, and all other nodes get new addresses.
pub(super) const SEEDS: usize = 2;

pub(super) const WINDOW: Duration = Duration::from_secs(300);

const TICK: Duration = Duration::from_millis(100);

/// The time in which a change reaches another node and its disk.
const SPREAD_TIME: Duration = Duration::from_secs(3);

/// The longest time for a leave, or for a problem to clear once the nodes are ready.
const PROMPTLY: Duration = Duration::from_secs(10);

/// The problems that nothing in this test causes, even for a moment.
const NEVER: [ProblemCode; 8] = [
    ProblemCode::CatchUpIncomplete,
    ProblemCode::CatchUpStalled,
    ProblemCode::DiskFailed,
    ProblemCode::DiskOutdated,
    ProblemCode::DiskSetAside,
    ProblemCode::ExportBlocked,
    ProblemCode::ReturnedTooLate,
    ProblemCode::ValuesLost,
];

/// The nodes that have disks. With `Some`, the seeds do.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Disks {
    All,
    Some,
    None,
}

/// The numbers in the id of a slot's node, and in the name of its data directory.
#[derive(Clone, Copy, Debug)]
struct Pod {
    id: usize,
    volume: Option<usize>,
}

pub(super) struct Pods {
    pub(super) name: String,
    pub(super) disks: Disks,
    pub(super) rng: StdRng,
    pub(super) journal: SharedOracle,
    /// The last node of each slot.
    specs: Rc<RefCell<BTreeMap<usize, Pod>>>,
    running: BTreeSet<usize>,
    /// The volumes of the nodes that were scaled away.
    kept_volumes: Vec<usize>,
    last_number: usize,
    balancer: Balancer,
    clients: Rc<Clients>,
    client_tasks: Vec<JoinHandle<()>>,
    pub(super) cluster: Cluster,
    _directory: TempDir,
}

fn configure(config: &mut Config, pod: Pod, disks: Disks, directory: &Path) {
    config.node.id = format!("pod-{}", pod.id);
    if let Some(volume) = pod.volume {
        config.node.data_dir = directory.join(format!("volume-{volume}")).display().to_string();
    }
    let ring = &mut config.rings[0];
    ring.num_tokens = 4;
    ring.replication_factor = 1;
    ring.min_ready_duration = Duration::ZERO;
    let gossip = &mut config.memberlist;
    gossip.join_members = (0..SEEDS).map(|slot| Cluster::gossip_address(slot).to_string()).collect();
    gossip.cluster_label = "pods".to_owned();
    gossip.gossip_verify_incoming = false;
    gossip.durable = disks != Disks::None;
    gossip.removal_window = WINDOW;
    gossip.left_ingesters_timeout = TOMBSTONE_LIFETIME;
    gossip.obsolete_entries_timeout = TOMBSTONE_LIFETIME;
}

impl Pods {
    /// Starts one node with some values, and the clients.
    pub(super) fn start(seed: u64, disks: Disks) -> Self {
        let directory = replay::directory();
        let first = Pod { id: 0, volume: (disks != Disks::None).then_some(0) };
        let specs = Rc::new(RefCell::new(BTreeMap::from([(0, first)])));
        let found = specs.clone();
        let root = directory.path().to_owned();
        let builder = Cluster::builder(1)
            .seed(seed)
            .configure(move |slot, config| configure(config, found.borrow()[&slot], disks, &root));
        let builder = builder.build_with(|_, builder| values::register(builder.like_production()));
        let cluster = builder.devices(|_| SimulatedDevice::new(0)).without_sockets().start();

        let journal = cluster.run(async { Oracle::shared() });
        journal.lock().counts.clear();
        let balancer = Balancer::default();
        let mut pods = Self {
            name: format!("seed {seed} (disks: {disks:?})"),
            disks,
            rng: StdRng::seed_from_u64(!seed),
            clients: Rc::new(Clients::new(balancer.clone(), journal.clone(), seed, 100)),
            journal,
            specs,
            running: [0].into(),
            kept_volumes: Vec::new(),
            last_number: 0,
            balancer,
            client_tasks: Vec::new(),
            cluster,
            _directory: directory,
        };
        // The first node tries the other seed for five minutes.
        pods.cluster.advance(300 * SECOND);
        pods.await_ready().unwrap();
        pods.cluster.run(pods.clients.create_records(20));
        pods.start_clients();
        pods
    }

    pub(super) fn slots(&self) -> Vec<usize> {
        self.running.iter().copied().collect()
    }

    /// Returns the running nodes that count for an export.
    pub(super) fn counted_slots(&self) -> Vec<usize> {
        let counts = |slot: &usize| self.disks == Disks::None || self.specs.borrow()[slot].volume.is_some();
        self.slots().into_iter().filter(counts).collect()
    }

    fn new_number(&mut self) -> usize {
        self.last_number += 1;
        self.last_number
    }

    /// Starts a node with a new name, on a kept or a new volume. It gets a new address, unless a seed is missing.
    pub(super) fn add(&mut self) {
        let unused = self.specs.borrow().len();
        let slot = (0..SEEDS).find(|slot| !self.running.contains(slot)).unwrap_or(unused);
        let is_durable = self.disks == Disks::All || (self.disks == Disks::Some && (slot < SEEDS || self.rng.random()));
        let id = self.new_number();
        let volume = is_durable.then(|| self.take_kept_volume().unwrap_or(id));
        self.specs.borrow_mut().insert(slot, Pod { id, volume });
        if slot == unused {
            self.cluster.add();
            let delay = Duration::from_millis(self.rng.random_range(0..30));
            self.cluster.delay(&[slot], &Vec::from_iter(0..slot), delay);
        } else {
            self.cluster.restart(slot);
        }
        self.started(slot);
    }

    fn take_kept_volume(&mut self) -> Option<usize> {
        let index = self.rng.random_range(0..=self.kept_volumes.len());
        (index < self.kept_volumes.len()).then(|| self.kept_volumes.remove(index))
    }

    /// Starts a stopped node again, with its address and its volume.
    pub(super) fn restart(&mut self, slot: usize, renames: bool) {
        if renames {
            let id = self.new_number();
            self.specs.borrow_mut().get_mut(&slot).unwrap().id = id;
        }
        self.cluster.restart(slot);
        self.started(slot);
    }

    fn started(&mut self, slot: usize) {
        self.running.insert(slot);
        self.note(format!("{:?} starts in slot {slot}", self.specs.borrow()[&slot]));
    }

    pub(super) fn empty_volume(&mut self, slot: usize) {
        let volume = self.new_number();
        let mut specs = self.specs.borrow_mut();
        let pod = specs.get_mut(&slot).unwrap();
        pod.volume = pod.volume.and(Some(volume));
    }

    /// Stops these nodes at once, and keeps their volumes for later ones.
    pub(super) fn retire(&mut self, slots: &[usize]) -> Result<()> {
        self.kept_volumes.extend(slots.iter().filter_map(|slot| self.specs.borrow()[slot].volume));
        self.leave(slots)
    }

    pub(super) fn leave(&mut self, slots: &[usize]) -> Result<()> {
        self.drain(slots);
        let began = self.cluster.elapsed();
        for slot in slots {
            self.note(format!("{} leaves", self.cluster.node(*slot).id()));
            self.cluster.begin_leave(*slot);
        }
        for slot in slots {
            self.running.remove(slot);
            let unfinished = self.cluster.leave(*slot);
            ensure!(unfinished.is_empty(), "the node in slot {slot} could not finish {unfinished:?}");
            self.count("leaves");
        }
        let time = self.cluster.elapsed() - began;
        ensure!(time < PROMPTLY, "the leave took {time:?}");
        Ok(())
    }

    /// Kills a node once its last changes have reached another. Returns its id.
    pub(super) fn kill(&mut self, slot: usize) -> Result<String> {
        self.drain(&[slot]);
        self.pass(SPREAD_TIME)?;
        let id = self.cluster.node(slot).id().to_owned();
        self.note(format!("{id} is killed"));
        self.running.remove(&slot);
        self.cluster.kill(slot);
        Ok(id)
    }

    /// Kills all nodes, once their disks have the last changes.
    pub(super) fn cut_power(&mut self) -> Result<()> {
        self.drain(&self.slots());
        self.pass(SPREAD_TIME)?;
        self.note("the power fails".to_owned());
        std::mem::take(&mut self.running).into_iter().for_each(|slot| self.cluster.kill(slot));
        Ok(())
    }

    fn drain(&self, slots: &[usize]) {
        slots.iter().for_each(|slot| self.cluster.run(self.balancer.drain(*slot)));
    }

    /// Removes a killed node's instance from the ring.
    pub(super) fn forget(&self, id: &str) -> Result<()> {
        let ring = self.cluster.nodes().next().unwrap().ring(RING).unwrap();
        self.cluster.run(ring.forget(id))?;
        Ok(())
    }

    /// Waits until every node is ready and knows exactly the others, and gives the new ones to the balancer.
    pub(super) fn await_ready(&self) -> Result<()> {
        let is_ready = |node: &Node| {
            let members = node.members();
            node.ready().is_ok() && members.list.iter().filter(|member| member.is_live()).count() == self.running.len()
        };
        self.until("the nodes are ready", 60 * SECOND, || self.cluster.nodes().all(is_ready))?;
        self.running.iter().for_each(|slot| self.balancer.add(*slot, self.cluster.node(*slot)));
        Ok(())
    }

    pub(super) fn start_clients(&mut self) {
        self.clients.should_stop.set(false);
        for _ in 0..3 {
            let clients = self.clients.clone();
            let work = async move { clients.work().await };
            self.client_tasks.push(self.cluster.run(lazy(|_| spawn_local(work))));
        }
    }

    pub(super) fn stop_clients(&mut self) -> Result<()> {
        self.clients.should_stop.set(true);
        for task in std::mem::take(&mut self.client_tasks) {
            self.cluster.run(task)?;
        }
        Ok(())
    }

    pub(super) fn pass(&self, time: Duration) -> Result<()> {
        let end = self.cluster.elapsed() + time;
        while let Some(left) = end.checked_sub(self.cluster.elapsed()).filter(|left| !left.is_zero()) {
            self.advance(left.min(5 * SECOND))?;
        }
        Ok(())
    }

    fn until(&self, what: &str, limit: Duration, condition: impl Fn() -> bool) -> Result<()> {
        let end = self.cluster.elapsed() + limit;
        while !self.cluster.run(async { condition() }) {
            ensure!(self.cluster.elapsed() < end, "timed out waiting until {what}: {:?}", self.describe_problems());
            self.advance(TICK)?;
        }
        Ok(())
    }

    fn advance(&self, time: Duration) -> Result<()> {
        self.cluster.advance(time);
        let problems = self.cluster.run(async { self.problems() });
        let has_false_alarm = problems.iter().any(|problem| NEVER.iter().any(|code| problem.code == code.as_str()));
        ensure!(!has_false_alarm, "a false alarm at {:?}: {:?}", self.cluster.elapsed(), self.describe_problems());
        self.journal.lock().verdict()
    }

    fn problems(&self) -> Vec<Problem> {
        self.cluster.nodes().flat_map(Node::problems).collect()
    }

    fn describe_problems(&self) -> Vec<String> {
        let describe = |node: &Node| {
            format!("{}: {:?}", node.id(), Vec::from_iter(node.problems().iter().map(Problem::to_string)))
        };
        self.cluster.run(async { self.cluster.nodes().map(describe).collect() })
    }

    /// Checks that no problem outlasts its cause. A single node is alone, and misses the other seed.
    pub(super) fn check_problems(&self) -> Result<()> {
        let of_single_node = [ProblemCode::Alone, ProblemCode::SeedUnreachable];
        let is_true = |problem: &Problem| {
            self.running.len() == 1 && of_single_node.iter().any(|code| problem.code == code.as_str())
        };
        self.until("the nodes have no problem", PROMPTLY, || self.problems().iter().all(is_true))
    }

    /// Checks that an export through any node has every change that was acknowledged before it began.
    pub(super) fn check_export(&mut self) -> Result<()> {
        let slot = self.slots()[self.rng.random_range(0..self.running.len())];
        let node = self.cluster.node(slot);
        let began = self.tell(|journal| journal.now());
        let reader = format!("the export of {}", node.id());
        let contents =
            self.cluster.run(requests::export(node)).map_err(|error| anyhow::anyhow!("{reader}: {error}"))?;
        self.count("exports");
        self.tell(|journal| compare(journal, &self.clients.ledger.borrow(), &reader, &contents, began + SETTLING_TIME))
    }

    /// Stops the clients, and reads every key through every node.
    pub(super) fn check_nodes(&mut self) -> Result<()> {
        self.stop_clients()?;
        self.pass(SETTLING_TIME)?;
        let ledger = self.clients.ledger.borrow();
        for node in self.cluster.nodes() {
            let contents = self.cluster.run(requests::read(node, ledger.names().to_vec())).context("a read")?;
            self.tell(|journal| compare(journal, &ledger, node.id(), &contents, journal.now()))?;
        }
        self.check_problems()
    }

    fn tell<T>(&self, call: impl FnOnce(&mut Oracle) -> T) -> T {
        self.cluster.run(async { call(&mut self.journal.lock()) })
    }

    pub(super) fn note(&self, text: String) {
        self.tell(|journal| journal.note("", text));
    }

    pub(super) fn count(&self, what: impl Into<String>) {
        self.journal.lock().count(what);
    }
}
