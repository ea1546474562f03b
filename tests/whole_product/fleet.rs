//! The nodes with their configuration, files and stores.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use annulus::config::{ByteSize, Config, StoreKind, StoreName};
use annulus::testing::{Cluster, MemoryBackend, RING};
use annulus::{Node, Operation};
use annulus_testkit::cluster::runtime_file::{RuntimeFile, WIRED};
use annulus_testkit::faults::device::{FileSystem, SimulatedDevice};
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use crate::afterwards::deploys::{self, Version};
use crate::server::{Link, Server};
use crate::{SECOND, replay, values};

pub(crate) const NODES: usize = 3;
/// The number of the second cluster's only node.
pub(crate) const NEIGHBOUR: usize = NODES;
pub(crate) const LEASE_STORES: [&str; 2] = ["gamma", "delta"];
/// Also the heartbeat timeout.
pub(crate) const TOMBSTONE_LIFETIME: Duration = Duration::from_secs(60);
const LATENCY: Duration = Duration::from_millis(10);

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Method {
    Guided,
    /// By runtime file. The operator relies on the nodes' gates.
    File,
    /// By runtime file, after `Preflight::verdict`.
    Preflight,
}

/// Where a second cluster in the new store keeps its values.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Neighbour {
    OwnRoot,
    SharedNamespace,
}

/// The test that a fleet runs.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Subject {
    /// Clients that race, beside shard tables and watches. The operator may resolve keys.
    Everything,
    /// Only the clients of [`crate::ordinary`]. Pages have their default size, and no key may need a decision.
    OrdinaryOperation,
}

/// The timers of gossip.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Timers {
    /// Rare gossip rounds and early expiry of tombstones, which save processor time.
    Cheap,
    Default,
}

/// The place of the steps in [`crate::flips`] in a migration.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum TimedSteps {
    /// The first flip, and a rollback.
    First,
    /// A rollback, and the last flip.
    Last,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Setup {
    pub(crate) seed: u64,
    pub(crate) subject: Subject,
    pub(crate) timers: Timers,
    pub(crate) old: StoreName,
    pub(crate) new: StoreName,
    pub(crate) method: Method,
    pub(crate) neighbour: Option<Neighbour>,
    pub(crate) faults: bool,
    /// Whether the operator sometimes pauses between two actions.
    pub(crate) pauses: bool,
    data_dir: bool,
    unregister: bool,
    /// Whether gossip is durable from the start.
    pub(crate) durable: bool,
    pub(crate) timed_steps: Option<TimedSteps>,
}

impl Setup {
    /// Any 18 consecutive seeds cover each pair of stores with each method, with and without faults.
    pub(crate) fn of(seed: u64) -> Self {
        let mut rng = StdRng::seed_from_u64(seed);
        let stores = [["alpha", "memberlist"], ["alpha", "beta"], ["memberlist", "beta"]][(seed / 2 % 3) as usize];
        let [old, new] = stores.map(|name| name.parse::<StoreName>().unwrap());
        let method = [Method::Preflight, Method::Guided, Method::File][(seed / 6 % 3) as usize];
        let neighbour = match rng.random_range(0..6) {
            _ if new == StoreKind::Memberlist => None,
            0 => Some(Neighbour::OwnRoot),
            // The neighbour's keys close a gate, so the operator must check the stores before overriding it.
            1 if method != Method::File => Some(Neighbour::SharedNamespace),
            _ => None,
        };
        Self {
            seed,
            subject: Subject::Everything,
            timers: Timers::Cheap,
            old,
            new,
            method,
            neighbour,
            faults: seed % 2 == 1,
            pauses: true,
            data_dir: rng.random(),
            unregister: rng.random(),
            durable: rng.random_bool(0.6),
            timed_steps: Some(if rng.random() { TimedSteps::First } else { TimedSteps::Last }),
        }
    }

    /// Like [`Setup::of`], without timed steps.
    pub(crate) fn untimed(seed: u64) -> Self {
        Self { timed_steps: None, ..Self::of(seed) }
    }

    /// Like [`Setup::of`], without faults and without a second cluster.
    pub(crate) fn ordinary(seed: u64) -> Self {
        Self { subject: Subject::OrdinaryOperation, neighbour: None, faults: false, ..Self::of(seed) }
    }
}

/// The stores in a node's configuration.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Stores {
    Old,
    Both,
    New,
}

/// How a node keeps the values in gossip.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Persistence {
    Memory,
    Durable,
    /// The node ignores its disk and has no removal window.
    NoWindow,
}

/// The settings of a node that replaces another after the migration.
#[derive(Clone, Debug)]
pub(crate) struct Identity {
    /// The number in the node's id and in the names of its files.
    pub(crate) id: usize,
    /// The numbers of its seeds in the cluster.
    pub(crate) seeds: Vec<usize>,
}

/// What the nodes find when they start.
pub(crate) struct Deployment {
    pub(crate) stores: [Cell<Stores>; NODES],
    /// The number in each node's id and in the names of its files. It changes when the node is replaced.
    pub(crate) ids: [Cell<usize>; NODES],
    pub(crate) runtime_file: RuntimeFile,
    /// The version of the application that the next node starts with. `None` lacks the type that deploys change.
    pub(crate) version: Cell<Option<Version>>,
    pub(crate) persistence: Cell<Persistence>,
    /// By number in the cluster.
    pub(crate) replacements: RefCell<BTreeMap<usize, Identity>>,
}

pub(crate) struct Fleet {
    pub(crate) cluster: Cluster,
    pub(crate) deployment: Rc<Deployment>,
    /// The old and the new server. Gossip may take the place of either.
    pub(crate) servers: [Arc<Mutex<Server>>; 2],
    pub(crate) lease_stores: [MemoryBackend; 2],
    /// The device under all disks, which share their power supply.
    pub(crate) device: Arc<SimulatedDevice>,
}

impl Fleet {
    pub(crate) fn start(setup: Setup) -> Self {
        let stores = [Stores::Old; NODES].map(Cell::new);
        let runtime_file = RuntimeFile::missing_in(replay::directory());
        runtime_file.write(WIRED);
        let deployment = Rc::new(Deployment {
            stores,
            ids: std::array::from_fn(Cell::new),
            runtime_file,
            version: Cell::new(None),
            persistence: Cell::new(if setup.durable { Persistence::Durable } else { Persistence::Memory }),
            replacements: RefCell::default(),
        });
        let servers = [0, 1].map(|side| Server::shared(setup.seed * 2 + side));
        let found = deployment.clone();
        let linked = servers.clone();
        let builder = Cluster::builder(NODES).seed(setup.seed).configure(move |number, config| {
            match found.replacements.borrow().get(&number) {
                Some(Identity { id, seeds }) => {
                    config.memberlist.join_members =
                        seeds.iter().map(|seed| format!("10.0.0.{}:7946", seed + 1)).collect();
                    configure(config, setup, &found, *id, Stores::New);
                }
                None if number == NEIGHBOUR => configure_neighbour(config, setup),
                None => configure(config, setup, &found, found.ids[number].get(), found.stores[number].get()),
            }
        });
        let lease_stores = <[MemoryBackend; 2]>::default();
        let [gamma, delta] = lease_stores.clone();
        let deployed = deployment.clone();
        let builder = builder.build_with(move |node, builder| {
            let builder = deploys::register(builder, deployed.version.get());
            let [alpha, beta] = linked.clone().map(|server| Link { server, node });
            let builder = builder.backend("gamma", gamma.clone()).backend("delta", delta.clone());
            values::register(builder).backend("alpha", alpha).backend("beta", beta)
        });
        // Each pair of stores recurs every six seeds, and must meet every file system.
        let device = SimulatedDevice::with(FileSystem::of_seed(setup.seed + setup.seed / 6), setup.seed);
        let shared = device.clone();
        let mut cluster = builder.devices(move |_| shared.clone()).without_sockets().start();
        // Quick changes through different nodes miss each other.
        (1..NODES).for_each(|node| cluster.delay(&[node], &Vec::from_iter(0..node), LATENCY));
        if setup.neighbour.is_some() {
            cluster.add();
        }
        Self { cluster, deployment, servers, lease_stores, device }
    }

    pub(crate) fn nodes(&self) -> impl Iterator<Item = &Node> {
        (0..NODES).map(|number| self.cluster.node(number))
    }

    pub(crate) fn is_complete(&self) -> bool {
        let healthy = |node: &Node| node.ring(RING).unwrap().snapshot().healthy_count(Operation::WriteNoExtend);
        self.nodes().all(|node| node.ready().is_ok() && healthy(node) == NODES)
    }
}

fn configure(config: &mut Config, setup: Setup, deployment: &Deployment, number: usize, stores: Stores) {
    let path = |name| deployment.runtime_file.directory().join(format!("{name}-{number}")).display().to_string();
    config.node.id = format!("node-{number}");
    let ring = &mut config.rings[0];
    ring.num_tokens = 4;
    ring.tokens_file_path = path("tokens");
    ring.min_ready_duration = Duration::ZERO;
    ring.unregister_on_shutdown = setup.unregister;
    let gossip = &mut config.memberlist;
    if setup.timers == Timers::Cheap {
        gossip.left_ingesters_timeout = TOMBSTONE_LIFETIME;
        gossip.obsolete_entries_timeout = TOMBSTONE_LIFETIME;
        gossip.gossip_interval = Some(SECOND);
        gossip.probe_interval = Some(5 * SECOND);
        gossip.pull_push_interval = Some(15 * SECOND);
    }
    if setup.subject == Subject::Everything {
        // A page holds one or two keys, and push/pull carries no values.
        gossip.page_size = ByteSize(256);
    }
    config.kv.lease_stores = LEASE_STORES.map(str::to_owned).into();
    match stores {
        Stores::Old => config.kv.set_store(setup.old),
        Stores::New => config.kv.set_store(setup.new),
        Stores::Both => {
            config.kv.set_multi(setup.old, setup.new);
            config.migration.enabled = setup.method == Method::Guided;
            config.migration.steady_for = 5 * SECOND;
            // The operator decides when each node reads the file.
            config.runtime_config.period = 100_000 * SECOND;
            config.runtime_config.file.extend((setup.method != Method::Guided).then(|| deployment.runtime_file.path()));
        }
    }

    let uses_gossip = match stores {
        Stores::Old => setup.old == StoreKind::Memberlist,
        Stores::New => setup.new == StoreKind::Memberlist,
        Stores::Both => setup.old == StoreKind::Memberlist || setup.new == StoreKind::Memberlist,
    };
    let persistence = deployment.persistence.get();
    config.memberlist.durable = uses_gossip && persistence == Persistence::Durable;
    if persistence == Persistence::NoWindow {
        config.memberlist.removal_window = Duration::ZERO;
    }
    if setup.data_dir || config.memberlist.durable {
        config.node.data_dir = path("data");
    }
}

fn configure_neighbour(config: &mut Config, setup: Setup) {
    config.kv.set_store(setup.new);
    match setup.neighbour {
        Some(Neighbour::OwnRoot) => config.kv.root = "neighbour/".into(),
        _ => {
            config.kv.prefix = "neighbour/".into();
            config.set_root("");
        }
    }
    config.rings[0].num_tokens = 4;
}
