//! Advances a fleet through time while its clients work and faults strike.

use std::time::Duration;

use annulus::testing::RING;
use annulus::{JSON_PREFIX, Node, Operation, ProblemCode};
use anyhow::{Result, ensure};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use tokio::task::JoinHandle;

use crate::SECOND;
use crate::balancer::Balancer;
use crate::call_offs::CallOffs;
use crate::clients::{Client, Workload};
use crate::faults::{self, Faults};
use crate::fleet::{Fleet, LEASE_STORES, NEIGHBOUR, NODES, Neighbour, Setup, Stores, Subject};
use crate::history::{Change, RECOVERY, TRANSIT};
use crate::messages::{Messages, table_of};
use crate::oracle::{Oracle, SharedOracle};
use crate::power_cut::Image;
use crate::progress::{self, Lookups};
use crate::tables::{Kind, Table};
use crate::values::TYPES;

/// The longest time that any step may take.
pub(crate) const PATIENCE: Duration = Duration::from_secs(600);

pub(crate) struct World {
    pub(crate) setup: Setup,
    pub(crate) fleet: Fleet,
    pub(crate) oracle: SharedOracle,
    pub(crate) rng: StdRng,
    pub(crate) faults: Faults,
    pub(crate) lookups: Lookups,
    /// `None` while the clients rest.
    pub(crate) workload: Option<Workload>,
    /// Routes the requests of ordinary operation. It has no nodes in other tests.
    pub(crate) balancer: Balancer,
    /// The client of the second cluster, which has an oracle of its own.
    neighbour: Option<Client>,
    /// The running requests and watches, by node.
    requests: [Vec<JoinHandle<()>>; NODES],
    watches: [Option<JoinHandle<()>>; NODES],
    /// A table whose leases move during the migration, in every fifth seed.
    pub(crate) leased: Option<Table>,
    /// A disk that went offline just before the flip was rolled back. It returns after the power cut.
    pub(crate) before_rollback: Option<Image>,
    next_lease_move: Duration,
    messages: Messages,
    /// The owners of some keys at the first check.
    ring_owners: Option<Vec<String>>,
    shard_owners: Option<Vec<String>>,
    next_owner_check: Duration,
}

impl World {
    pub(crate) fn start(setup: Setup) -> Self {
        CallOffs::observe();
        let fleet = Fleet::start(setup);
        let new_oracle = || fleet.cluster.run(async { Oracle::shared() });
        let neighbour =
            setup.neighbour.map(|_| Client { node: fleet.cluster.node(NEIGHBOUR).clone(), oracle: new_oracle() });
        let has_everything = setup.subject == Subject::Everything;
        let mut world = Self {
            setup,
            oracle: new_oracle(),
            leased: (has_everything && setup.seed % 5 == 2).then(|| Table::new(&fleet.cluster, Kind::Moving)),
            before_rollback: None,
            next_lease_move: Duration::ZERO,
            fleet,
            rng: StdRng::seed_from_u64(!setup.seed),
            faults: Faults::default(),
            lookups: Lookups::default(),
            workload: has_everything.then(|| Workload::new(setup.seed)),
            balancer: Balancer::default(),
            neighbour,
            requests: Default::default(),
            watches: Default::default(),
            messages: Messages::new(setup.seed),
            ring_owners: None,
            shard_owners: None,
            next_owner_check: Duration::ZERO,
        };
        world.trace_servers();
        (0..NODES).for_each(|number| world.start_service(number));
        if has_everything {
            world.messages.balance_and_pause(&world.fleet.cluster);
        }
        world.fleet.cluster.advance(RECOVERY);
        world
    }

    fn trace_servers(&self) {
        for (server, store) in self.fleet.servers.iter().zip([self.setup.old, self.setup.new]) {
            let Ok(traced) = std::env::var("ANNULUS_KEY") else { return };
            let oracle = self.oracle.clone();
            let codec = self.node(0).codecs().for_key(&traced);
            server.lock().trace = Some(Box::new(move |node, key, bytes| {
                if key == traced {
                    let value = bytes.and_then(|bytes| codec.as_ref()?.decode(bytes).ok());
                    oracle.lock().note(key, format!("    {store} stores {value:?} for node-{node}"));
                }
            }));
        }
    }

    pub(crate) fn node(&self, number: usize) -> &Node {
        self.fleet.cluster.node(number)
    }

    pub(crate) fn client(&self, number: usize) -> Client {
        Client { node: self.node(number).clone(), oracle: self.oracle.clone() }
    }

    /// Calls the oracle on the cluster's clock.
    pub(crate) fn tell<T>(&self, call: impl FnOnce(&mut Oracle) -> T) -> T {
        self.fleet.cluster.run(async { call(&mut self.oracle.lock()) })
    }

    pub(crate) fn now(&self) -> Duration {
        self.tell(|oracle| oracle.now())
    }

    pub(crate) fn note(&self, text: impl Into<String>) {
        self.tell(|oracle| oracle.note("", text.into()));
    }

    /// Returns whether the fleet has had time to recover from every fault.
    pub(crate) fn is_calm(&self) -> bool {
        self.tell(|oracle| !oracle.history.has_fault(&(oracle.now()..oracle.now())))
    }

    /// Starts some requests, and runs for up to four seconds.
    pub(crate) fn tick(&mut self) -> Result<()> {
        self.tick_at_most(Duration::MAX)
    }

    /// Like [`World::tick`], but runs no longer than `limit`.
    pub(crate) fn tick_at_most(&mut self, limit: Duration) -> Result<()> {
        faults::step(self);
        self.move_leases();
        let clients = [0, 1, 2].map(|number| self.client(number));
        if let Some(workload) = &mut self.workload {
            for (number, request) in self.fleet.cluster.run(async { workload.requests(&clients) }) {
                self.requests[number].retain(|request| !request.is_finished());
                self.requests[number].push(self.fleet.cluster.spawn(number, request));
                let message = self.messages.send(&clients[number].node, &self.oracle);
                self.requests[number].push(self.fleet.cluster.spawn(number, message));
            }
        }
        let time = Duration::from_millis(self.rng.random_range(50..4000));
        faults::advance(self, time.min(limit));
        self.oracle.lock().verdict()?;
        progress::check_lookups(self)?;
        self.check_false_alarms()?;
        self.check_owners()
    }

    /// Fails if a node reports a misconfiguration, a stall or a loss, or suspects the store in a run without faults.
    pub(crate) fn check_false_alarms(&self) -> Result<()> {
        let codes = [
            ProblemCode::AddressLost,
            ProblemCode::AdvertisedAddressUnreachable,
            ProblemCode::ClockOff,
            ProblemCode::EtcdClustersDiffer,
            ProblemCode::HeartbeatsLate,
            ProblemCode::PlacementDiffers,
            ProblemCode::SharedAddress,
            ProblemCode::CatchUpStalled,
            ProblemCode::DiskFailed,
            ProblemCode::ValuesLost,
        ];
        for node in self.fleet.cluster.nodes() {
            for problem in self.fleet.cluster.run(async { node.problems() }) {
                let is_false = codes.iter().any(|code| problem.code == code.as_str())
                    || (!self.setup.faults && problem.text.contains("the store may be at fault"));
                ensure!(!is_false, "{} raised a false alarm: {problem}", node.id());
            }
        }
        Ok(())
    }

    /// Orders a move of the leases every half minute, whatever else happens.
    fn move_leases(&mut self) {
        let Some(leased) = self.leased.as_ref().filter(|_| self.now() >= self.next_lease_move) else { return };
        self.next_lease_move = self.now() + 30 * SECOND;
        let turn = self.now().as_secs() as usize / 30;
        let cluster = &self.fleet.cluster;
        let oracle = self.oracle.clone();
        let moved = leased.move_leases(cluster, turn % NODES, LEASE_STORES[turn % 2]);
        cluster.spawn(turn % NODES, async move {
            if matches!(moved.await, Ok(true)) {
                oracle.lock().count("moves of leases");
            }
        });
    }

    pub(crate) fn pass(&mut self, time: Duration) -> Result<()> {
        let end = self.now() + time;
        self.until("time has passed", |world| world.now() >= end)
    }

    pub(crate) fn until(&mut self, what: &str, condition: impl Fn(&Self) -> bool) -> Result<()> {
        let end = self.now() + PATIENCE;
        while !condition(self) {
            ensure!(self.now() < end, "timed out waiting until {what}: {:?}", self.node(0).problems());
            self.tick()?;
        }
        Ok(())
    }

    /// Runs a request of the operator while the clients keep working.
    pub(crate) fn ask<T: 'static>(
        &mut self,
        number: usize,
        request: impl Future<Output = T> + 'static,
    ) -> Result<Option<T>> {
        let task = self.fleet.cluster.spawn(number, request);
        self.until("the node answers the operator", |_| task.is_finished())?;
        Ok(self.fleet.cluster.run(task).ok())
    }

    /// Restarts a node gracefully, and waits until the fleet is complete again.
    pub(crate) fn redeploy(&mut self, number: usize, stores: Stores) -> Result<()> {
        self.until("gossip has healed", |world| world.now() >= world.faults.gossip_healed)?;
        self.note(format!("node-{number} restarts with {stores:?}"));
        self.leave(number)?;
        self.fleet.deployment.stores[number].set(stores);
        self.start_node(number);
        self.until("the fleet is complete", |world| world.fleet.is_complete())
    }

    /// Replaces a node by one with a new id and no files. The old node leaves gracefully, unless it `crashes`.
    pub(crate) fn replace(&mut self, number: usize, crashes: bool) -> Result<()> {
        let faults = std::mem::take(&mut self.faults.enabled);
        self.until("the last fault is over", Self::is_calm)?;
        let old = self.node(number).id().to_owned();
        self.note(format!("{old} is replaced"));
        if crashes {
            faults::disaster(self, "a node never returns")?;
            self.kill(number);
        } else {
            self.leave(number)?;
        }

        self.fleet.cluster.advance(TRANSIT);
        let ring = self.node((number + 1) % NODES).ring(RING).unwrap();
        if ring.snapshot().instances().len() == NODES {
            self.fleet.cluster.run(ring.forget(&old))?;
            self.fleet.cluster.advance(TRANSIT);
        }

        let id = &self.fleet.deployment.ids[number];
        id.set(id.get() + 100);
        self.ring_owners = None;
        self.shard_owners = None;
        self.start_node(number);
        self.until("the fleet is complete", |world| world.fleet.is_complete())?;
        self.faults.enabled = faults;
        Ok(())
    }

    /// Stops a node gracefully, once its clients have their responses.
    fn leave(&mut self, number: usize) -> Result<()> {
        self.watches[number].take().inspect(|watch| watch.abort());
        for request in std::mem::take(&mut self.requests[number]) {
            self.fleet.cluster.run(async { tokio::time::timeout(PATIENCE, request).await })??;
        }
        self.fleet.cluster.run(self.balancer.drain(number));
        let node = self.node(number).clone();
        let unfinished = self.fleet.cluster.leave(number);
        if !unfinished.is_empty() {
            self.note(format!("node-{number} could not finish {unfinished:?}"));
            self.tell(|oracle| oracle.process_ended(&node));
        }
        Ok(())
    }

    pub(crate) fn kill(&mut self, number: usize) {
        let node = self.node(number).clone();
        self.fleet.cluster.kill(number);
        self.requests[number].clear();
        self.tell(|oracle| oracle.process_ended(&node));
    }

    pub(crate) fn start_node(&mut self, number: usize) {
        self.fleet.cluster.restart(number);
        self.fleet.cluster.run(self.node(number).joined()).unwrap();
        self.start_service(number);
    }

    /// Starts a node's shard tables and its watch of one value type. In ordinary operation, only registers the node
    /// with the load balancer.
    fn start_service(&mut self, number: usize) {
        if self.setup.subject == Subject::OrdinaryOperation {
            return self.balancer.add(number, self.node(number));
        }
        self.fleet.cluster.spawn(number, self.messages.serve(self.node(number), &self.oracle));
        self.leased.iter().for_each(|table| table.start(&self.fleet.cluster, number));
        let watch = self.client(number).watch(*TYPES.choose(&mut self.rng).unwrap(), 20 * SECOND);
        self.watches[number] = Some(self.fleet.cluster.spawn(number, watch));
        self.next_owner_check = self.now() + RECOVERY;
    }

    /// Checks that the owners in the ring and in the shard table are the same whenever the fleet has settled.
    fn check_owners(&mut self) -> Result<()> {
        // A fault can keep a restarted node from taking a shard back, and the plan then changes in spite of the pause.
        if CallOffs::take() && !self.is_calm() {
            self.oracle.lock().count("exemption: a move for load was called off during a fault");
            self.shard_owners = None;
        }

        let now = self.now();
        if self.setup.subject == Subject::OrdinaryOperation || now < self.next_owner_check || !self.is_calm() {
            return Ok(());
        }
        self.next_owner_check = now + 10 * SECOND;
        self.oracle.lock().count("checks of owners");
        for node in self.fleet.nodes() {
            let ring = node.ring(RING).unwrap();
            let table = table_of(node);
            let in_ring = |key| Some(ring.get(key, Operation::Write).ok()?.ids().collect::<Vec<_>>().join(" "));
            let in_table = |key| Some(format!("shard on {}", table.as_ref()?.owner(key)?.id));
            let keys = || (0..12).map(|step| u32::MAX / 12 * step);
            let cluster = &self.fleet.cluster;
            check_unchanged(&mut self.ring_owners, cluster.run(async { keys().map(in_ring).collect() }))
                .and(check_unchanged(&mut self.shard_owners, cluster.run(async { keys().map(in_table).collect() })))
                .map_err(|error| anyhow::anyhow!("at {now:.1?}, {} {error}", node.id()))?;
        }
        Ok(())
    }

    /// Reads every key through one node. The second cluster checks its keys too, and changes one.
    pub(crate) fn audit(&mut self, number: usize) -> Result<()> {
        let client = self.client(number);
        self.ask(number, async move { client.read_all().await })?;
        let Some(neighbour) = &self.neighbour else { return Ok(()) };
        // Under its own root, the neighbour may use the same names.
        let owner = if self.setup.neighbour == Some(Neighbour::OwnRoot) { "" } else { "neighbour-" };
        let key = format!("{JSON_PREFIX}{owner}{}", self.rng.random_range(0..3) * TYPES.len());
        let change = Change::Put(self.now().as_secs().to_string(), 1);
        self.fleet.cluster.run(async {
            neighbour.read_all().await;
            neighbour.write(&key, change).await;
        });
        neighbour.oracle.lock().verdict().map_err(|error| anyhow::anyhow!("in the second cluster {error}"))
    }
}

/// Compares the owners that a node sees with the `first` ones, or records them as such.
fn check_unchanged(first: &mut Option<Vec<String>>, seen: Option<Vec<String>>) -> Result<()> {
    let Some(seen) = seen else { anyhow::bail!("has a key without an owner") };
    let changed = first.get_or_insert(seen.clone()).iter().zip(&seen).find(|(was, is)| was != is);
    ensure!(changed.is_none(), "sees other owners: {changed:?}");
    Ok(())
}
