//! Two gateways, the ingesters in three zones, and the operator's basic steps.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use actix::{Context, Handler, Message};
use annulus::config::{Config, ReadyWithoutSeeds, StoreKind, StoreName};
use annulus::instances::InstanceActors;
use annulus::sharding::ShardMessage;
use annulus::testing::Cluster;
use annulus::{Node, Operation, RingHandle};
use ingester::actor::{ACTOR, Ingester};
use ingester::replication::{Ingesters, RING, prepare, ring_config};
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use serde::{Deserialize, Serialize};
use tempfile::TempDir;

use super::clients::{Client, Record, TENANTS};
use crate::SECOND;
use crate::fleet::Stores;
use crate::server::{Link, Server};

/// The nodes that distribute and query.
pub(super) const GATEWAYS: [usize; 2] = [0, 1];
pub(super) const ZONES: [&str; 3] = ["a", "b", "c"];
const CENTRAL: &str = "central";
const HAND_OVER_TIMEOUT: Duration = Duration::from_secs(100);

/// Makes an ingester's actor panic.
#[derive(Serialize, Deserialize)]
pub(super) struct Crash;

impl Message for Crash {
    type Result = ();
}

impl ShardMessage for Crash {
    const NAME: &'static str = "crash";
}

impl Handler<Crash> for Ingester {
    type Result = ();

    fn handle(&mut self, _: Crash, _: &mut Context<Self>) {
        panic!("on purpose");
    }
}

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Callback {
    Example,
    /// Copies nothing.
    Idle,
}

/// What the nodes find when they start.
pub(super) struct Deployment {
    pub(super) stores: Stores,
    /// The zone of each ingester that has a place in the ring, by node number.
    zones: BTreeMap<usize, &'static str>,
    /// The ingesters that stay LEAVING for a long time after their hand-over.
    pub(super) lingering: BTreeSet<usize>,
    directory: TempDir,
}

impl Deployment {
    fn path(&self, name: &str, number: usize) -> PathBuf {
        self.directory.path().join(format!("{name}-{number}"))
    }

    fn configure(&self, number: usize, config: &mut Config) {
        let zone = self.zones.get(&number);
        config.node.zone = zone.copied().unwrap_or_default().to_owned();
        config.node.data_dir = self.path("data", number).display().to_string();
        config.rings = vec![ring_config(zone.is_some()).with(|ring| {
            ring.num_tokens = 8;
            ring.min_ready_duration = 3 * SECOND;
            ring.hand_over_timeout = HAND_OVER_TIMEOUT;
            if self.lingering.contains(&number) {
                ring.final_sleep = 20 * SECOND;
            }
        })];
        // Rarer gossip and probes save processor time.
        config.memberlist.gossip_interval = Some(SECOND / 2);
        config.memberlist.probe_interval = Some(5 * SECOND);

        let central: StoreName = CENTRAL.parse().unwrap();
        match self.stores {
            Stores::Old => return config.kv.set_store(central),
            Stores::Both => {
                config.kv.set_multi(central, StoreKind::Memberlist);
                config.memberlist.ready_without_seeds = ReadyWithoutSeeds::Always;
                config.migration.enabled = true;
                config.migration.require_parity = true;
                config.migration.steady_for = 5 * SECOND;
            }
            Stores::New => config.kv.set_store(StoreKind::Memberlist),
        }
        config.memberlist.cluster_label = "logs".to_owned();
    }
}

/// The client of each node's latest process, by node number.
type Services = Arc<Mutex<BTreeMap<usize, Ingesters>>>;

pub(super) struct Fleet {
    pub(super) cluster: Cluster,
    pub(super) rng: StdRng,
    pub(super) record: Rc<RefCell<Record>>,
    pub(super) deployment: Rc<RefCell<Deployment>>,
    pub(super) server: Arc<Mutex<Server>>,
    services: Services,
    /// The number of nodes that were ever added.
    added: usize,
    step: String,
}

impl Fleet {
    /// Starts an unlabelled fleet on a central store.
    pub(super) fn start(seed: u64, per_zone: usize, callback: Callback) -> Self {
        let added = GATEWAYS.len() + ZONES.len() * per_zone;
        let zones = (GATEWAYS.len()..added).map(|number| (number, ZONES[number % ZONES.len()])).collect();
        // Every write syncs a file, which costs nothing in memory.
        let directory = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).unwrap();
        let deployment = Deployment { stores: Stores::Old, zones, lingering: BTreeSet::new(), directory };
        let deployment = Rc::new(RefCell::new(deployment));
        let record = Rc::<RefCell<Record>>::default();
        let server = Server::shared(seed);
        let services = Services::default();

        let builder = Cluster::builder(added).seed(seed).without_sockets().configure({
            let deployment = deployment.clone();
            move |number, config| deployment.borrow().configure(number, config)
        });
        let builder = builder.build_with({
            let server = server.clone();
            move |number, node| {
                let node = prepare(node).backend(CENTRAL, Link { server: server.clone(), node: number });
                if callback == Callback::Example || GATEWAYS.contains(&number) {
                    return node;
                }
                node.try_hand_over(RING, |_| async { std::io::Result::Ok(()) })
            }
        });
        let builder = builder.service({
            let deployment = deployment.clone();
            let services = services.clone();
            let record = record.clone();
            move |node, host| {
                let number = host.number();
                let log = deployment.borrow().path("log", number);
                let services = services.clone();
                let record = record.clone();
                async move {
                    let ingesters = start_service(&node, log).await;
                    services.lock().insert(number, ingesters.clone());
                    if GATEWAYS.contains(&number) {
                        actix::spawn(Client { ingesters, record }.run(number, seed * 2 + number as u64));
                    }
                }
            }
        });

        let rng = StdRng::seed_from_u64(seed);
        let step = String::new();
        let mut fleet = Self { cluster: builder.start(), rng, record, deployment, server, services, added, step };
        (0..added).for_each(|number| fleet.delay_links(number));
        fleet.settle();
        fleet.record.borrow_mut().balanced.extend(GATEWAYS);
        fleet
    }

    /// Gives each link to an earlier node a delay of its own, so that nodes see changes at different times.
    fn delay_links(&mut self, number: usize) {
        for other in 0..number {
            self.cluster.delay(&[number], &[other], self.rng.random_range(Duration::ZERO..SECOND / 20));
        }
    }

    /// Checks the requests so far, and names the next step.
    pub(super) fn begin(&mut self, step: impl Into<String>) {
        let failures = self.record.borrow().failures.clone();
        assert!(failures.is_empty(), "{} failures while {}; the first: {}", failures.len(), self.step, failures[0]);
        self.step = format!("{} (from {:.0?})", step.into(), self.cluster.elapsed());
        if crate::batch::is_only_seed() {
            println!("{}", self.step);
        }
    }

    pub(super) fn ring(&self, number: usize) -> RingHandle {
        self.cluster.node(number).ring(RING).unwrap()
    }

    pub(super) fn ingesters(&self) -> Vec<usize> {
        self.deployment.borrow().zones.keys().copied().collect()
    }

    pub(super) fn in_zone(&self, zone: &str) -> Vec<usize> {
        let zones = &self.deployment.borrow().zones;
        zones.keys().copied().filter(|number| zones[number] == zone).collect()
    }

    pub(super) fn client(&self) -> Client {
        Client { ingesters: self.services.lock()[&GATEWAYS[0]].clone(), record: self.record.clone() }
    }

    pub(super) fn write(&self, tenant: &'static str, lines: usize) {
        self.cluster.run(self.client().push(tenant, lines));
    }

    /// Reads every line back. Without a lookback, the hand-overs alone must have put the lines in place.
    pub(super) fn audit(&mut self) {
        let mut client = self.client();
        client.ingesters.lookback = Duration::ZERO;
        TENANTS.into_iter().for_each(|tenant| self.cluster.run(client.query(tenant)));
        self.begin("idle");
    }

    pub(super) fn pause(&mut self, most: Duration) {
        self.cluster.advance(self.rng.random_range(Duration::ZERO..most));
    }

    /// Starts a new ingester.
    pub(super) fn add(&mut self, zone: &'static str) {
        self.deployment.borrow_mut().zones.insert(self.added, zone);
        self.delay_links(self.added);
        self.added = self.cluster.add() + 1;
    }

    /// Stops nodes at once. Each leave must be clean.
    pub(super) fn stop(&mut self, numbers: &[usize]) {
        numbers.iter().for_each(|number| self.cluster.begin_leave(*number));
        for number in numbers {
            assert_eq!(self.cluster.leave(*number), [""; 0], "node-{number}, while {}", self.step);
        }
    }

    /// Removes ingesters at once, and deletes their logs.
    pub(super) fn remove(&mut self, numbers: &[usize]) {
        numbers.iter().for_each(|number| self.ring(*number).set_unregister_on_shutdown(true));
        self.stop(numbers);
        numbers.iter().for_each(|number| self.discard(*number));
    }

    pub(super) fn discard(&self, number: usize) {
        let mut deployment = self.deployment.borrow_mut();
        deployment.zones.remove(&number);
        std::fs::remove_file(deployment.path("log", number)).unwrap();
    }

    /// Waits until all nodes are ready, see the ingesters as ACTIVE, and have no failing hand-over.
    pub(super) fn settle(&self) {
        let ingesters = self.ingesters().len();
        self.until("the fleet has settled", |node| {
            let ring = node.ring(RING).unwrap().snapshot();
            ring.instances().len() == ingesters
                && ring.healthy_count(Operation::WriteNoExtend) == ingesters
                && node.ready().is_ok()
                && !node.problems().iter().any(|problem| problem.code.starts_with("hand_over_"))
        });
    }

    /// Waits until every running node meets a condition.
    pub(super) fn until(&self, what: &str, condition: impl Fn(&Node) -> bool) {
        let end = self.cluster.elapsed() + 300 * SECOND;
        loop {
            self.cluster.advance(SECOND);
            let Some(node) = self.cluster.nodes().find(|node| !condition(node)) else { return };
            let state = || format!("{} {:?} {:?}", node.id(), node.ready(), node.problems());
            assert!(self.cluster.elapsed() < end, "timed out until {what}, while {}: {}", self.step, state());
        }
    }
}

async fn start_service(node: &Node, log: PathBuf) -> Ingesters {
    let ring = node.ring(RING).unwrap();
    let actors = match ring.own() {
        Some(_) => Ingester::builder(node.id(), &ring, log).handle::<Crash>().start().await.unwrap(),
        None => InstanceActors::builder(&ring, ACTOR).start_gateway().unwrap(),
    };
    Ingesters { ring, actors, lookback: 2 * HAND_OVER_TIMEOUT }
}
