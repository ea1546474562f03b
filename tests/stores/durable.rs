//! Values in gossip survive a stop of all nodes, whatever state their disks are in.

mod confirming;
mod defaults;
mod devices;
mod doubts;
mod files;
mod leaving;
#[cfg(feature = "slow")]
mod old_disks;
mod roster;
mod starts;

use std::cell::RefCell;
use std::convert::Infallible;
use std::ops::Deref;
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use annulus::config::Config;
use annulus::kv::{Kv, LwwMap};
use annulus::node::{Concern, NotOnDisks};
use annulus::testing::Cluster;
use annulus_testkit::cluster::disk_fleet::keys_in;
use annulus_testkit::faults::device::{FileSystem, SimulatedDevice};
use tempfile::TempDir;

type Map = LwwMap<u32>;
type Configure = fn(usize, &mut Config);

const PREFIX: &str = "app/";
const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_secs(60);
const WINDOW: Duration = Duration::from_secs(300);

/// Durable nodes with a short removal window.
struct Fleet {
    cluster: Cluster,
    directory: TempDir,
    /// The device of node 0.
    device: Arc<SimulatedDevice>,
    /// Applies to every later start.
    configure: Rc<RefCell<Configure>>,
}

impl Deref for Fleet {
    type Target = Cluster;

    fn deref(&self) -> &Cluster {
        &self.cluster
    }
}

impl Fleet {
    fn new(nodes: usize) -> Self {
        Self::with(nodes, |_, _| ())
    }

    /// Returns a fleet whose node 0 has this file system.
    fn on_file_system(file_system: FileSystem, nodes: usize) -> Self {
        Self::on(SimulatedDevice::with(file_system, 0), nodes, |_, _| ())
    }

    fn with(nodes: usize, configure: Configure) -> Self {
        Self::on(SimulatedDevice::new(0), nodes, configure)
    }

    fn on(device: Arc<SimulatedDevice>, nodes: usize, configure: Configure) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let configure = Rc::new(RefCell::new(configure));
        let root = directory.path().to_owned();
        let current = configure.clone();
        // Fleets of different sizes get different disk ids.
        let builder = Cluster::builder(nodes).seed(nodes as u64).configure(move |number, config| {
            config.rings[0].num_tokens = 4;
            config.node.data_dir = root.join(number.to_string()).display().to_string();
            config.memberlist.left_ingesters_timeout = MINUTE;
            config.memberlist.obsolete_entries_timeout = MINUTE;
            config.memberlist.removal_window = WINDOW;
            config.memberlist.max_join_retries = 1;
            current.borrow()(number, config);
        });
        let first = device.clone();
        let builder = builder.devices(move |node| if node == 0 { first.clone() } else { SimulatedDevice::new(0) });
        let cluster = builder.build_with(|_, builder| builder.values::<Map>(PREFIX)).start();
        Self { cluster, directory, device, configure }
    }

    fn file(&self, node: usize) -> PathBuf {
        self.directory.path().join(format!("{node}/values.redb"))
    }

    fn files_set_aside(&self, node: usize) -> Vec<PathBuf> {
        let files = std::fs::read_dir(self.file(node).parent().unwrap()).unwrap().map(Result::unwrap);
        files.filter(|file| file.file_name().to_string_lossy().starts_with("values-")).map(|file| file.path()).collect()
    }

    fn kill(&mut self, nodes: &[usize]) {
        nodes.iter().for_each(|node| self.cluster.kill(*node));
    }

    /// Starts nodes, and gives them time to find each other.
    fn start(&mut self, nodes: &[usize]) {
        nodes.iter().for_each(|node| self.cluster.restart(*node));
        self.advance(MINUTE);
    }

    fn kv(&self, node: usize) -> Kv<Map> {
        self.node(node).kv(PREFIX)
    }

    fn update(&self, node: usize, key: &str, change: impl Fn(&mut Map) + Sync) {
        let change = |map: &mut Map| {
            change(map);
            Ok::<_, Infallible>(())
        };
        self.run(self.kv(node).update(key, change)).unwrap();
    }

    fn add(&self, node: usize, key: &str, entry: &str) {
        let now = self.node(node).now();
        self.update(node, key, |map| map.insert(now, entry, 1));
    }

    fn confirm(&self, node: usize, key: &str, disks: usize) -> Result<Vec<String>, NotOnDisks> {
        self.run(self.node(node).confirm_on_disks(&format!("{PREFIX}{key}"), Concern::Nodes(disks), 2 * SECOND))
    }

    /// Writes the entries of [`FILLED`], and lets the nodes compare their copies.
    fn fill(&self) {
        self.add(0, "one", "kept");
        self.add(0, "one", "removed");
        self.add(0, "two", "deleted");
        self.advance(MINUTE);
    }

    /// Removes all of them except `kept`.
    fn remove(&self) {
        let now = self.node(0).now();
        self.update(0, "one", |map| _ = map.remove(now, "removed"));
        self.run(self.kv(0).delete("two")).unwrap();
    }

    #[track_caller]
    fn assert_entries(&self, expected: &[&str]) {
        for node in self.nodes() {
            let kv = node.kv::<Map>(PREFIX);
            let mut entries = Vec::new();
            for key in self.run(kv.list()).unwrap() {
                let map = self.run(kv.get(&key)).unwrap().unwrap();
                entries.extend(map.iter().map(|(name, _)| name.to_owned()));
            }
            assert_eq!(entries, expected, "{}", node.id());
        }
    }

    /// Returns the problems and notices of all nodes whose codes start with `code`, one per line.
    fn findings(&self, code: &str) -> String {
        let mut lines = Vec::new();
        for node in self.nodes() {
            let problems = self.run(async { node.problems() });
            let notices = self.run(async { node.verdict() }).notices;
            lines.extend(problems.iter().map(|problem| format!("{}: {}\n", problem.code, problem.text)));
            lines.extend(notices.iter().map(|notice| format!("{}: {}\n", notice.code, notice.text)));
        }
        lines.into_iter().filter(|line| line.starts_with(code)).collect()
    }

    #[track_caller]
    fn assert_finding(&self, code: &str, text: &str) {
        assert!(self.findings(code).contains(text), "{}", self.findings(""));
    }
}

const ALL: &[usize] = &[0, 1, 2];
const FILLED: &[&str] = &["kept", "removed", "deleted"];

#[test]
fn a_kill_loses_what_was_not_synced_and_a_leave_does_not() {
    let mut fleet = Fleet::new(1);
    fleet.add(0, "one", "before the leave");
    assert!(fleet.cluster.leave(0).is_empty());
    fleet.start(&[0]);
    fleet.add(0, "one", "before the kill");
    fleet.kill(&[0]);
    fleet.start(&[0]);
    fleet.assert_entries(&["before the leave"]);
}

#[test]
fn keys_outlast_a_deploy_that_does_not_register_their_type() {
    let mut fleet = Fleet::new(1);
    let late = |fleet: &Fleet| fleet.node(0).kv::<Map>("late/");
    let now = fleet.node(0).now();
    let insert = |map: &mut Map| {
        map.insert(now, "entry", 7);
        Ok::<_, Infallible>(())
    };
    fleet.run(late(&fleet).update("key", insert)).unwrap();

    for _ in 0..2 {
        fleet.fill();
        fleet.kill(&[0]);
        fleet.start(&[0]);
    }
    assert_eq!(fleet.run(late(&fleet).get("key")).unwrap().unwrap().get("entry"), Some(&7));
}

#[test]
fn a_node_whose_limits_are_too_small_for_its_disk_says_so_and_loses_nothing() {
    let mut fleet = Fleet::new(1);
    fleet.fill();
    fleet.kill(&[0]);
    fleet.configure.replace(|_, config| config.memberlist.max_keys = 1);
    fleet.start(&[0]);
    fleet.assert_finding("catch_up_stalled", "memberlist.max_keys");

    fleet.kill(&[0]);
    fleet.configure.replace(|_, _| ());
    fleet.start(&[0]);
    fleet.assert_entries(FILLED);
    assert_eq!(fleet.findings("values_lost"), "");
}

#[test]
fn the_setting_needs_a_data_dir() {
    let loader = Config::loader().set("node.id=a");
    assert!(loader.clone().load().is_ok());
    let error = loader.set("memberlist.durable=true").load().unwrap_err().to_string();
    assert!(error.contains("memberlist.durable") && error.contains("node.data_dir"), "{error}");
}

#[cfg(feature = "slow")]
mod slow {
    use super::*;

    #[test]
    fn values_and_removals_survive_a_power_cut_after_a_second() {
        let mut fleet = Fleet::new(3);
        fleet.fill();
        fleet.remove();
        fleet.advance(SECOND);
        fleet.kill(ALL);

        // The first read waits for the disks.
        ALL.iter().for_each(|node| fleet.cluster.restart(*node));
        fleet.assert_entries(&["kept"]);
        fleet.advance(2 * WINDOW);
        assert_eq!(fleet.findings("disk_"), "");
    }
}
