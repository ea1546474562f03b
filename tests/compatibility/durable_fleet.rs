//! Durable nodes in virtual time, which write the files of a baseline or start from them.

use std::cell::Cell;
use std::convert::Infallible;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use annulus::Config;
use annulus::kv::{LwwMap, Mergeable};
use annulus::testing::{Cluster, ClusterBuilder};
use annulus_testkit::api_request;
use annulus_testkit::faults::device::SimulatedDevice;
use flate2::Compression;
use flate2::read::{GzDecoder, GzEncoder};
use reqwest::Method;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tempfile::TempDir;

use super::data::with_value_types;

pub(super) const VALUES: &str = "values.redb";
pub(super) const PACKED_VALUES: &str = "values.redb.gz";
pub(super) const HELD_PREFIXES: &str = "held-prefixes.json";
pub(super) const DOUBTS: &str = "doubts.json";
const ELAPSED: &str = "elapsed-ms.txt";

pub(super) const MINUTE: Duration = Duration::from_secs(60);
pub(super) const WINDOW: Duration = Duration::from_secs(1800);

type Configure = fn(&mut Config);

pub(super) struct Fleet {
    pub(super) cluster: Cluster,
    /// Applies to every later start.
    pub(super) configure: Rc<Cell<Configure>>,
    directory: TempDir,
}

impl Fleet {
    pub(super) fn for_recording(nodes: usize) -> Self {
        Self::for_recording_on(SimulatedDevice::new(0), nodes)
    }

    /// Returns a fleet whose node 0 writes to `device`. Its paths are relative, because a doubt stores its file's path.
    pub(super) fn for_recording_on(device: Arc<SimulatedDevice>, nodes: usize) -> Self {
        let directory = TempDir::with_prefix_in("data-", ".").unwrap();
        let root = PathBuf::from(directory.path().file_name().unwrap());
        let builder = Cluster::builder(nodes);
        let builder = builder.devices(move |number| if number == 0 { device.clone() } else { SimulatedDevice::new(0) });
        Self::new(builder, directory, root)
    }

    /// Returns a fleet whose nodes are stopped and have no files. Its clocks show the time at which `fixture` ended.
    pub(super) fn after(fixture: &Path, nodes: usize) -> Self {
        let directory = TempDir::new().unwrap();
        let root = directory.path().to_owned();
        let mut fleet = Self::new(Cluster::builder(nodes), directory, root);
        let elapsed = fs::read_to_string(fixture.join(ELAPSED)).unwrap();
        for number in 0..nodes {
            fleet.cluster.kill(number);
            fleet.cluster.skew(number, elapsed.trim().parse().unwrap());
            fs::remove_dir_all(fleet.data_dir(number)).unwrap();
            fs::create_dir(fleet.data_dir(number)).unwrap();
        }
        fleet
    }

    /// `root` is the path by which the nodes know `directory`.
    fn new(builder: ClusterBuilder, directory: TempDir, root: PathBuf) -> Self {
        let configure = Rc::new(Cell::<Configure>::new(|_| ()));
        let current = configure.clone();
        let builder = builder.configure(move |number, config| {
            config.rings[0].num_tokens = 4;
            config.node.data_dir = root.join(number.to_string()).display().to_string();
            config.memberlist.durable = true;
            config.memberlist.left_ingesters_timeout = MINUTE;
            config.memberlist.obsolete_entries_timeout = MINUTE;
            config.memberlist.removal_window = WINDOW;
            config.memberlist.max_join_retries = 1;
            current.get()(config);
        });
        let cluster = builder.build_with(|_, builder| with_value_types(builder)).start();
        Self { cluster, configure, directory }
    }

    /// Creates `fixture`, and saves the time for [`Fleet::after`].
    pub(super) fn save_time(&self, fixture: &Path) {
        fs::create_dir_all(fixture).unwrap();
        fs::write(fixture.join(ELAPSED), format!("{}\n", self.cluster.elapsed().as_millis())).unwrap();
    }

    pub(super) fn kill(&mut self, numbers: &[usize]) {
        numbers.iter().for_each(|number| self.cluster.kill(*number));
    }

    /// Starts nodes, and gives them time to load their files and find each other.
    pub(super) fn start(&mut self, numbers: &[usize]) {
        numbers.iter().for_each(|number| self.cluster.restart(*number));
        self.cluster.advance(MINUTE);
    }

    pub(super) fn data_dir(&self, number: usize) -> PathBuf {
        self.directory.path().join(number.to_string())
    }

    pub(super) fn start_with(&mut self, number: usize, disk: &Path) {
        unpack(disk, &self.data_dir(number).join(VALUES));
        self.start(&[number]);
    }

    pub(super) fn update<T>(&self, prefix: &str, key: &str, change: impl Fn(&mut T) + Sync)
    where
        T: Mergeable + Default + Serialize + DeserializeOwned,
    {
        self.update_on(0, prefix, key, change);
    }

    pub(super) fn update_on<T>(&self, number: usize, prefix: &str, key: &str, change: impl Fn(&mut T) + Sync)
    where
        T: Mergeable + Default + Serialize + DeserializeOwned,
    {
        let change = |value: &mut T| {
            change(value);
            Ok::<_, Infallible>(())
        };
        self.cluster.run(self.cluster.node(number).kv::<T>(prefix).update(key, change)).unwrap();
    }

    /// Adds an entry to `map/KEY` through node 0.
    pub(super) fn insert(&self, key: &str, entry: &str) {
        self.insert_on(0, key, entry);
    }

    pub(super) fn insert_on(&self, number: usize, key: &str, entry: &str) {
        let now = self.cluster.node(number).now();
        self.update_on(number, "map/", key, |map: &mut LwwMap<u32>| map.insert(now, entry, 7));
    }

    /// Returns a node's keys under `map/`.
    pub(super) fn keys(&self, number: usize) -> Vec<String> {
        self.cluster.run(self.cluster.node(number).store().list("map/")).unwrap()
    }

    /// Returns the names of a node's entries in `map/KEY`.
    pub(super) fn entries(&self, number: usize, key: &str) -> Vec<String> {
        let map = self.cluster.run(self.cluster.node(number).kv::<LwwMap<u32>>("map/").get(key)).unwrap();
        map.unwrap_or_default().iter().map(|(name, _)| name.to_owned()).collect()
    }

    /// Writes `map/a` and `map/b`, and lets every node save them.
    pub(super) fn filled(self) -> Self {
        self.insert("a", "kept");
        self.insert("b", "kept");
        self.cluster.advance(MINUTE);
        self
    }

    /// Fills the device of node 0, and writes a key that does not fit.
    pub(super) fn overflow(&self, device: &SimulatedDevice) {
        device.set_full(true);
        self.insert("large", &"x".repeat(200_000));
        self.cluster.advance(MINUTE / 6);
    }

    /// Sends a request to node 0, and returns the body of its successful response.
    #[track_caller]
    pub(super) fn request(&self, method: Method, path: &str, body: &str) -> String {
        let (status, response) = self.cluster.run(api_request(self.cluster.node(0), method, path, body));
        assert_eq!(status, 200, "{response}");
        response
    }

    /// Returns the text of a problem of node 0.
    pub(super) fn problem(&self, code: &str) -> Option<String> {
        let problems = self.cluster.run(async { self.cluster.node(0).problems() });
        problems.iter().find(|problem| problem.code == code).map(|problem| problem.text.clone())
    }
}

pub(super) fn pack(file: &Path, to: &Path) {
    let mut packed = GzEncoder::new(File::open(file).unwrap(), Compression::best());
    io::copy(&mut packed, &mut File::create(to).unwrap()).unwrap();
}

pub(super) fn unpack(file: &Path, to: &Path) {
    io::copy(&mut GzDecoder::new(File::open(file).unwrap()), &mut File::create(to).unwrap()).unwrap();
}
