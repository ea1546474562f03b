//! A cluster whose instances keep rows on disks in memory.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fmt::{Debug, Display};
use std::rc::Rc;
use std::time::Duration;

use annulus::config::Secret;
use annulus::instances::InstanceActorError;
use annulus::ring::InstanceState;
use annulus::rows::{Replicated, Row as _, RowKey, RowsError, RowsErrorKind, RowsHealth, RowsStatus};
use annulus::testing::{Cluster, ClusterBuilder, MemoryBackend, RING};
use annulus::{NodeBuilder, RingHandle};
use annulus_testkit::rows::{MemoryDisk, TestRow};
use futures_util::StreamExt as _;

pub(crate) const NAME: &str = "profiles";
pub(crate) const TENANT: &str = "shop";
pub(crate) const SECOND: Duration = Duration::from_secs(1);
pub(crate) const CLEAN: [&str; 0] = [];

type Start = Result<Replicated<TestRow>, InstanceActorError>;

pub(crate) struct Fleet {
    pub(crate) cluster: Cluster,
    slots: Rc<RefCell<BTreeMap<usize, Slot>>>,
}

#[derive(Default)]
struct Slot {
    disk: MemoryDisk,
    is_instance: bool,
    /// The result of the running process's start.
    start: Option<Start>,
}

/// Returns a cluster in gossip, and one in a central store.
pub(crate) fn both_stores(nodes: usize) -> [ClusterBuilder; 2] {
    [Cluster::builder(nodes), central(nodes)]
}

pub(crate) fn central(nodes: usize) -> ClusterBuilder {
    Cluster::builder(nodes).backend("central", MemoryBackend::default())
}

/// Takes a cluster out of development mode.
pub(crate) fn in_production(builder: ClusterBuilder) -> ClusterBuilder {
    let builder = builder.build_with(|_, node| node.like_production());
    builder.configure(|_, config| config.memberlist.encryption_keys = vec![Secret::new("AAECAwQFBgcICQoLDA0ODw==")])
}

/// Puts the nodes into three zones in turn.
pub(crate) fn in_zones(builder: ClusterBuilder) -> ClusterBuilder {
    builder.configure(|number, config| {
        config.node.zone = format!("zone-{}", number % 3);
        config.rings[0].zone_awareness_enabled = true;
    })
}

pub(crate) fn with_gateway(builder: ClusterBuilder, gateway: usize) -> ClusterBuilder {
    builder.configure(move |number, config| config.rings[0].join = number != gateway)
}

#[track_caller]
pub(crate) fn assert_contains(text: impl Display, part: &str) {
    assert!(text.to_string().contains(part), "{part:?} is not in: {text}");
}

#[track_caller]
pub(crate) fn assert_fails<T: Debug>(result: Result<T, RowsError>, kind: RowsErrorKind, part: &str) {
    let error = result.unwrap_err();
    assert_eq!(error.kind(), kind, "{error}");
    assert_contains(error, part);
}

/// Returns disks with the included store.
pub(crate) fn included(count: usize) -> impl Iterator<Item = MemoryDisk> {
    std::iter::repeat_with(MemoryDisk::included).take(count)
}

pub(crate) fn sorted(mut rows: Vec<TestRow>) -> Vec<TestRow> {
    rows.sort_by_key(TestRow::key);
    rows
}

impl Fleet {
    /// Starts the nodes. Those that join the ring have a disk, and the others are gateways.
    pub(crate) fn start(builder: ClusterBuilder) -> Self {
        Self::on_disks(builder, [])
    }

    /// Like [`Fleet::start`], and gives the first nodes these disks.
    pub(crate) fn on_disks(builder: ClusterBuilder, disks: impl IntoIterator<Item = MemoryDisk>) -> Self {
        let slots = disks.into_iter().map(|disk| Slot { disk, ..Slot::default() });
        let slots = Rc::new(RefCell::new(BTreeMap::from_iter(slots.enumerate())));
        let configured = slots.clone();
        let built = slots.clone();
        let served = slots.clone();
        let builder = builder.without_sockets().configure(move |number, config| {
            config.rings[0].min_ready_duration = Duration::ZERO;
            config.rings[0].num_tokens = 16;
            let mut slots = configured.borrow_mut();
            let slot = slots.entry(number).or_default();
            slot.is_instance = config.rings[0].join;
            slot.start = None;
        });
        let declare = move |number: usize, node: NodeBuilder| match built.borrow()[&number].is_instance {
            true => node.replicated_rows(RING, NAME),
            false => node,
        };
        let builder = builder.build_with(declare).service(move |node, host| {
            let slots = served.clone();
            async move {
                let number = host.number();
                let disk = slots.borrow().get(&number).filter(|slot| slot.is_instance).map(|slot| slot.disk.clone());
                let builder = Replicated::builder(&node.ring(RING).unwrap(), NAME);
                let start = match disk {
                    Some(disk) => disk.start(builder).await,
                    None => builder.start_gateway(),
                };
                slots.borrow_mut().entry(number).or_default().start = Some(start);
            }
        });
        Self { cluster: builder.start(), slots }
    }

    /// Starts a fleet that founds itself, and gives it [`Fleet::data`].
    pub(crate) fn filled(builder: ClusterBuilder) -> Self {
        let fleet = Self::start(builder);
        fleet.settle();
        fleet.put(0, &Self::data()).unwrap();
        fleet.wait_for_copies(&Self::data());
        fleet
    }

    /// Returns some rows, in the order of their keys.
    pub(crate) fn data() -> Vec<TestRow> {
        sorted(TestRow::many(40))
    }

    /// Waits for the start of a node's rows.
    pub(crate) fn outcome(&self, number: usize) -> Start {
        let start = || self.slots.borrow()[&number].start.clone();
        self.cluster.until("the rows have started", || start().is_some());
        start().unwrap()
    }

    pub(crate) fn rows(&self, number: usize) -> Replicated<TestRow> {
        self.outcome(number).unwrap()
    }

    pub(crate) fn ring(&self, number: usize) -> RingHandle {
        self.cluster.node(number).ring(RING).unwrap()
    }

    pub(crate) fn disk(&self, number: usize) -> MemoryDisk {
        self.slots.borrow_mut().entry(number).or_default().disk.clone()
    }

    /// Sets the disk of a node's next start.
    pub(crate) fn attach(&self, number: usize, disk: MemoryDisk) {
        self.slots.borrow_mut().entry(number).or_default().disk = disk;
    }

    /// Kills a node, and starts it with another disk.
    pub(crate) fn replace_disk(&mut self, number: usize, disk: MemoryDisk) {
        self.cluster.kill(number);
        self.attach(number, disk);
        self.cluster.restart(number);
    }

    /// Starts another node on this disk.
    pub(crate) fn add(&mut self, disk: MemoryDisk) {
        let number = self.slots.borrow().len();
        self.attach(number, disk);
        self.cluster.add();
    }

    pub(crate) fn put(&self, number: usize, rows: &[TestRow]) -> Result<(), RowsError> {
        self.cluster.run(self.rows(number).tenant(TENANT).put(rows))
    }

    pub(crate) fn get(&self, number: usize, name: &str) -> Result<Option<TestRow>, RowsError> {
        self.cluster.run(self.rows(number).tenant(TENANT).get(RowKey::new(name)))
    }

    pub(crate) fn scan(&self, number: usize) -> Vec<Result<TestRow, RowsError>> {
        self.cluster.run(self.rows(number).tenant(TENANT).scan().collect())
    }

    pub(crate) fn all(&self, number: usize) -> Vec<TestRow> {
        self.scan(number).into_iter().map(Result::unwrap).collect()
    }

    pub(crate) fn status(&self, number: usize) -> RowsStatus {
        self.cluster.run(self.rows(number).status())
    }

    pub(crate) fn members(&self, number: usize) -> Vec<String> {
        self.status(number).members.into_iter().map(|member| member.id).collect()
    }

    pub(crate) fn disk_ids(&self, number: usize) -> Vec<String> {
        self.status(number).members.into_iter().map(|member| member.disk).collect()
    }

    /// Returns the state of an instance in the ring of the node `seen_by`.
    pub(crate) fn state(&self, seen_by: usize, id: &str) -> Option<InstanceState> {
        self.ring(seen_by).snapshot().instance(id).map(|instance| instance.state)
    }

    fn running(&self) -> Vec<usize> {
        self.cluster.nodes().map(|node| node.id().trim_start_matches("node-").parse().unwrap()).collect()
    }

    /// Waits for a status on one node, and returns it.
    #[track_caller]
    pub(crate) fn wait_for(&self, number: usize, condition: impl Fn(&RowsStatus) -> bool) -> RowsStatus {
        let end = self.cluster.elapsed() + 120 * SECOND;
        loop {
            let status = self.status(number);
            if condition(&status) {
                return status;
            }
            assert!(self.cluster.elapsed() < end, "node {number} stays at {status:#?}");
        }
    }

    /// Waits until every running node is ready, and finds the rows healthy and at rest.
    #[track_caller]
    pub(crate) fn settle(&self) {
        for number in self.running() {
            self.wait_for(number, |status| status.not_ready.is_none());
        }
        for number in self.running() {
            self.wait_for(number, |status| status.health == RowsHealth::Healthy && status.change.is_none());
        }
        self.cluster.until("all nodes are ready", || self.cluster.nodes().all(|node| node.ready().is_ok()));
    }

    /// Returns the number of running nodes whose disks have exactly this version.
    pub(crate) fn copies(&self, row: &TestRow) -> usize {
        let has_row = |number: &usize| self.disk(*number).row(TENANT, &row.key()).as_ref() == Some(row);
        self.running().into_iter().filter(has_row).count()
    }

    pub(crate) fn wait_for_copies(&self, rows: &[TestRow]) {
        self.cluster.until("every row has three copies", || rows.iter().all(|row| self.copies(row) == 3));
    }
}
