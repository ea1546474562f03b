//! Five nodes with disks and a gossip key, and the keys that they must hold.

use std::cell::{RefCell, RefMut};
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use annulus::ProblemCode;
use annulus::config::Config;
use annulus::kv::{CasOutcome, Kv, LwwMap, StoreError};
use annulus::node::Concern;
use annulus::testing::Cluster;
use annulus_testkit::faults::device::SimulatedDevice;
use annulus_testkit::page;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use tempfile::TempDir;

use crate::fleet::TOMBSTONE_LIFETIME;
use crate::{SECOND, replay};

type Map = LwwMap<String>;

pub(super) const ALL: [usize; 5] = [0, 1, 2, 3, 4];

/// The first nodes are the seeds.
pub(super) const SEEDS: usize = 3;

/// The fleet alternates between the first two gossip keys.
pub(super) const KEYS: [&str; 3] = ["MDEyMzQ1Njc4OWFiY2RlZg==", "ZmVkY2JhOTg3NjU0MzIxMA==", "YW5vdGhlciBjbHVzdGVyIQ=="];

pub(super) const WINDOW: Duration = Duration::from_secs(300);

const PREFIX: &str = "app/";

/// The settings with which a node starts next.
#[derive(Clone)]
pub(super) struct Pod {
    pub(super) id: String,
    pub(super) volume: PathBuf,
    pub(super) keys: Vec<&'static str>,
    pub(super) label: &'static str,
    /// Without the compact encoding, a member accepts no watch, like one that runs Go.
    pub(super) is_compact: bool,
}

impl Pod {
    fn configure(&self, config: &mut Config) {
        config.node.id.clone_from(&self.id);
        config.node.data_dir = self.volume.display().to_string();
        config.rings[0].num_tokens = 4;
        config.rings[0].tokens_file_path = self.volume.join("tokens").display().to_string();
        let gossip = &mut config.memberlist;
        gossip.encryption_keys = self.keys.iter().map(|key| (*key).into()).collect();
        self.label.clone_into(&mut gossip.cluster_label);
        gossip.compact_gossip = self.is_compact;
        gossip.own_types_to_all = !self.is_compact;
        gossip.removal_window = WINDOW;
        gossip.left_ingesters_timeout = TOMBSTONE_LIFETIME;
        gossip.obsolete_entries_timeout = TOMBSTONE_LIFETIME;
    }
}

pub(super) struct Fleet {
    pub(super) cluster: Cluster,
    pub(super) rng: StdRng,
    /// The device of all nodes.
    pub(super) device: Arc<SimulatedDevice>,
    pods: Rc<RefCell<[Pod; 5]>>,
    /// The keys that were written and not deleted.
    expected: BTreeSet<String>,
    last_number: usize,
    directory: TempDir,
}

impl Fleet {
    pub(super) fn new(seed: u64, key: &'static str) -> Self {
        let directory = replay::directory();
        let pod = |node: usize| {
            let id = format!("node-{node}");
            Pod { volume: directory.path().join(&id), id, keys: vec![key], label: "", is_compact: true }
        };
        let pods = Rc::new(RefCell::new(ALL.map(pod)));
        let device = SimulatedDevice::new(seed);
        let current = pods.clone();
        let shared = device.clone();
        let builder = Cluster::builder(ALL.len()).seed(seed).without_sockets().devices(move |_| shared.clone());
        let builder = builder.configure(move |node, config| current.borrow()[node].configure(config));
        let cluster = builder.build_with(|_, builder| builder.like_production().values::<Map>(PREFIX)).start();
        let rng = StdRng::seed_from_u64(seed);
        Self { cluster, rng, device, pods, expected: BTreeSet::new(), last_number: 0, directory }
    }

    pub(super) fn any_node(&mut self) -> usize {
        self.rng.random_range(0..ALL.len())
    }

    pub(super) fn pod(&self, node: usize) -> RefMut<'_, Pod> {
        RefMut::map(self.pods.borrow_mut(), |pods| &mut pods[node])
    }

    fn new_name(&mut self) -> String {
        self.last_number += 1;
        self.last_number.to_string()
    }

    pub(super) fn empty_volume(&mut self, node: usize) {
        let name = self.new_name();
        self.pod(node).volume = self.directory.path().join(name);
    }

    pub(super) fn start(&mut self, nodes: &[usize]) {
        nodes.iter().for_each(|node| self.cluster.restart(*node));
    }

    pub(super) fn is_ready(&self, node: usize) -> bool {
        self.cluster.run(async { self.cluster.node(node).ready().is_ok() })
    }

    /// Waits until all nodes know each other, are ready, and have had time to exchange their values.
    pub(super) fn await_ready(&self) {
        self.cluster.complete();
        self.cluster.until("the nodes are ready", || ALL.into_iter().all(|node| self.is_ready(node)));
        self.cluster.advance(30 * SECOND);
    }

    pub(super) fn has_problem(&self, code: ProblemCode) -> bool {
        let mut problems = self.cluster.nodes().flat_map(|node| self.cluster.run(async { node.problems() }));
        problems.any(|problem| problem.code == code.as_str())
    }

    pub(super) fn accept_loss(&self, node: usize) {
        self.cluster.run(self.cluster.node(node).skip_catch_up());
        self.cluster.advance(5 * SECOND);
    }

    fn values(&self, node: usize) -> Kv<Map> {
        self.cluster.node(node).kv(PREFIX)
    }

    pub(super) fn keys(&self, node: usize) -> Result<BTreeSet<String>, StoreError> {
        self.cluster.run(self.values(node).list()).map(BTreeSet::from_iter)
    }

    pub(super) fn put(&mut self, node: usize, key: &str, len: usize) -> Result<CasOutcome, StoreError> {
        let mut map = Map::new();
        map.insert(self.cluster.node(node).now(), "entry", "x".repeat(len));
        let written = self.cluster.run(self.values(node).cas(key, |_| Ok(Some(map.clone()))))?;
        self.expected.insert(key.to_owned());
        Ok(written)
    }

    /// Writes a new key, and returns its name.
    pub(super) fn put_new(&mut self, node: usize) -> String {
        let key = self.new_name();
        self.put(node, &key, 1).unwrap();
        key
    }

    pub(super) fn delete(&mut self, node: usize, key: &str) {
        self.cluster.run(self.values(node).delete(key)).unwrap();
        self.expected.remove(key);
    }

    /// Writes a new key. Returns how many of its two confirmations succeed: in memory, and on disks.
    pub(super) fn confirmations(&mut self, node: usize, concern: Concern) -> usize {
        let key = self.new_name();
        let written = self.put(node, &key, 1).unwrap();
        let key = format!("{PREFIX}{key}");
        let node = self.cluster.node(node);
        let in_memory = self.cluster.run(node.confirm(&key, &written, concern, 2 * SECOND));
        let on_disks = self.cluster.run(node.confirm_on_disks(&key, concern, 2 * SECOND));
        usize::from(in_memory.is_ok()) + usize::from(on_disks.is_ok())
    }

    #[track_caller]
    pub(super) fn assert_values(&self) {
        for node in self.cluster.nodes() {
            let keys = self.cluster.run(node.kv::<Map>(PREFIX).list()).unwrap();
            assert_eq!(BTreeSet::from_iter(keys), self.expected, "{}", node.id());
        }
    }

    /// An export also shows that there is no doubt.
    #[track_caller]
    pub(super) fn assert_exports(&self, node: usize) {
        let (status, body) = self.cluster.run(page(self.cluster.node(node), "/api/v1/export"));
        assert!(status == 200 && body.contains("\"sha256\""), "the export failed: {body:.500}");
    }
}
