//! Flips by the runtime file that wait for their gates, and restarts during them, in virtual time.

use std::time::Duration;

use annulus::config::StoreName;
use annulus::kv::LwwMap;
use annulus::migration::Stage;
use annulus::node::GuideOrder;
use annulus::stores::backend::{Backend, BackendFuture, Capabilities, Consistency, Versioned};
use annulus::testing::{Cluster, MemoryBackend, check_backend};
use annulus::{Config, Node, NodeBuilder};
use annulus_testkit::cluster::runtime_file::{FLIPPED, MIRROR, RuntimeFile, WIRED};

const PREFIX: &str = "rates/";
const MINUTE: Duration = Duration::from_secs(60);
const WITHOUT_MIRROR: &str = "multi_kv_config: { mirror_enabled: false, primary: memberlist }";
const FLIPPED_BACK: &str = "multi_kv_config: { mirror_enabled: true, primary: old }";

/// Three nodes that migrate one value from the store `old` to gossip.
struct Fleet {
    cluster: Cluster,
    file: RuntimeFile,
}

impl Fleet {
    fn start(old: impl Backend, configure: impl Fn(usize, &mut Config) + 'static) -> Self {
        Self::start_with(old, configure, |node| node)
    }

    fn start_with(
        old: impl Backend,
        configure: impl Fn(usize, &mut Config) + 'static,
        build: fn(NodeBuilder) -> NodeBuilder,
    ) -> Self {
        let file = RuntimeFile::new(WIRED);
        let path = file.path();
        let cluster = Cluster::builder(3)
            .backend("old", old)
            .configure(move |number, config| {
                config.kv.set_multi("old".parse::<StoreName>().unwrap(), StoreName::MEMBERLIST);
                config.runtime_config.file = vec![path.clone()];
                config.runtime_config.period = Duration::from_secs(1);
                configure(number, config);
            })
            .build_with(move |_, node| build(node).values::<LwwMap<u32>>(PREFIX))
            .start();

        let fleet = Self { cluster, file };
        fleet.write(1);
        fleet
    }

    fn write(&self, rate: u32) {
        self.write_through(0, "a", rate);
    }

    fn write_through(&self, number: usize, key: &str, rate: u32) {
        let node = self.cluster.node(number);
        let insert = |map: &mut LwwMap<u32>| {
            map.insert(node.now(), "rate", rate);
            Ok::<(), String>(())
        };
        self.cluster.run(node.kv(PREFIX).update(key, insert)).unwrap();
    }

    fn read(&self, number: usize) -> Option<u32> {
        let map = self.cluster.run(self.cluster.node(number).kv::<LwwMap<u32>>(PREFIX).get("a")).unwrap();
        map.and_then(|map| map.get("rate").copied())
    }

    fn all_read(&self, store: &str) -> bool {
        self.cluster.nodes().all(|node| node.primary_store().as_str() == store)
    }

    fn flip(&self) {
        self.file.write(FLIPPED);
        self.cluster.until("all nodes have flipped", || self.all_read("memberlist"));
    }

    fn stop_mirroring(&self) {
        self.file.write(WITHOUT_MIRROR);
        let has_stopped = |node: &Node| !node.migration().unwrap().mirror_enabled;
        self.cluster.until("no node mirrors", || self.cluster.nodes().all(has_stopped));
    }

    fn restart(&mut self, number: usize) {
        self.cluster.leave(number);
        self.cluster.restart(number);
        self.cluster.advance(MINUTE);
    }

    fn override_gate(&self, number: usize, gate: &str) -> Result<Vec<String>, String> {
        let reasons = [(gate.to_owned(), "a test".to_owned())].into();
        self.cluster.run(self.cluster.node(number).override_gates(reasons)).map_err(|error| error.to_string())
    }

    fn blocked_problem(&self) -> Option<String> {
        let mut problems = self.cluster.node(0).problems().into_iter();
        problems.find(|problem| problem.code == "flip_blocked").map(|problem| problem.text)
    }
}

#[test]
fn values_stay_readable_if_one_change_turns_on_the_mirror_and_flips() {
    let fleet = Fleet::start(MemoryBackend::default(), |_, _| {});
    fleet.flip();
    assert_eq!([0, 1, 2].map(|number| fleet.read(number)), [Some(1); 3]);
    assert_eq!(fleet.blocked_problem(), None);

    let ungated = Fleet::start(MemoryBackend::default(), |_, config| config.migration.require_parity = false);
    ungated.flip();
    assert_eq!(ungated.read(0), None);
}

#[test]
fn a_flip_that_never_happened_is_not_resumed_from_the_disk() {
    let data = tempfile::tempdir().unwrap();
    let root = data.path().to_owned();
    let mut fleet = Fleet::start(MemoryBackend::default(), move |number, config| {
        config.node.data_dir = root.join(number.to_string()).display().to_string();
        config.memberlist.durable = false;
    });
    fleet.file.write(WITHOUT_MIRROR);
    fleet.cluster.advance(MINUTE);

    fleet.file.write("");
    fleet.restart(2);
    assert!(fleet.all_read("old"));
    assert_eq!(fleet.read(2), Some(1));
}

/// A backend with the default `delete_if`.
struct WithoutDeleteIf(MemoryBackend);

impl Backend for WithoutDeleteIf {
    fn capabilities(&self) -> Capabilities {
        self.0.capabilities()
    }

    fn get<'a>(&'a self, key: &'a str, consistency: Consistency) -> BackendFuture<'a, Option<Versioned>> {
        self.0.get(key, consistency)
    }

    fn list<'a>(&'a self, prefix: &'a str, consistency: Consistency) -> BackendFuture<'a, Vec<(String, Option<u64>)>> {
        self.0.list(prefix, consistency)
    }

    fn write<'a>(&'a self, key: &'a str, value: Vec<u8>, expected: Option<u64>) -> BackendFuture<'a, Option<u64>> {
        self.0.write(key, value, expected)
    }

    fn delete<'a>(&'a self, key: &'a str) -> BackendFuture<'a, ()> {
        self.0.delete(key)
    }
}

#[tokio::test(start_paused = true)]
async fn a_backend_without_an_atomic_delete_still_conforms() {
    let store = MemoryBackend::default();
    check_backend(WithoutDeleteIf(store.clone()), WithoutDeleteIf(store)).await.unwrap();
}

#[cfg(feature = "slow")]
mod slow {
    use super::*;

    #[test]
    fn a_restart_does_not_pass_a_gate_although_no_node_has_mirrored() {
        let mut fleet = Fleet::start(MemoryBackend::default(), |_, _| {});
        fleet.file.write(WITHOUT_MIRROR);
        fleet.restart(2);
        assert!(fleet.all_read("old"));
        assert_eq!(fleet.read(2), Some(1));

        for number in 0..3 {
            fleet.cluster.leave(number);
        }
        fleet.cluster.advance(10 * MINUTE);
        for number in 0..3 {
            fleet.cluster.restart(number);
        }
        fleet.cluster.advance(MINUTE);
        assert!(fleet.all_read("old"));

        fleet.flip();
        assert_eq!(fleet.read(2), Some(1));
    }

    #[test]
    fn the_mirror_stays_on_until_the_slowest_node_has_flipped() {
        let slow_reload = |number, config: &mut Config| {
            config.memberlist.durable = false;
            if number == 2 {
                config.runtime_config.period = 60 * MINUTE;
            }
        };
        let fleet = Fleet::start(MemoryBackend::default(), slow_reload);
        fleet.file.write(MIRROR);
        fleet.cluster.node(2).reload();
        fleet.cluster.advance(2 * MINUTE);

        fleet.file.write(WITHOUT_MIRROR);
        fleet.cluster.advance(2 * MINUTE);
        assert_eq!(fleet.cluster.node(0).primary_store(), StoreName::MEMBERLIST);
        fleet.write(2);
        fleet.cluster.advance(MINUTE);
        assert_eq!(fleet.read(2), Some(2));

        fleet.cluster.node(2).reload();
        fleet.stop_mirroring();
        assert!(fleet.all_read("memberlist"));
    }

    #[test]
    fn a_node_that_restarts_mirrors_until_the_flip_that_also_ends_mirroring() {
        let mut fleet = Fleet::start(MemoryBackend::default(), |_, config| {
            config.memberlist.durable = false;
            config.runtime_config.period = 60 * MINUTE;
        });
        fleet.file.write(MIRROR);
        fleet.cluster.nodes().for_each(Node::reload);
        fleet.cluster.advance(2 * MINUTE);

        fleet.file.write(WITHOUT_MIRROR);
        fleet.restart(2);
        assert!(fleet.cluster.node(2).migration().unwrap().mirror_enabled);

        fleet.cluster.nodes().for_each(Node::reload);
        fleet.stop_mirroring();
        assert!(fleet.all_read("memberlist"));
    }

    #[test]
    fn a_flip_back_waits_while_values_differ_until_it_is_overridden() {
        let old = MemoryBackend::default();
        let mut fleet = Fleet::start(old.clone(), |_, _| {});
        fleet.flip();
        fleet.cluster.advance(MINUTE);
        assert!(fleet.override_gate(0, "parity").unwrap_err().contains("no flip"));

        // No comparison has seen the loss when the file changes.
        let keys = fleet.cluster.run(old.list("", Consistency::Leader)).unwrap();
        let (key, _) = keys.iter().find(|(key, _)| key.contains(PREFIX)).unwrap();
        fleet.cluster.run(old.delete(key)).unwrap();
        fleet.file.write(FLIPPED_BACK);
        fleet.cluster.advance(2 * MINUTE);
        fleet.restart(2);
        assert!(fleet.all_read("memberlist"));
        assert_eq!(fleet.read(2), Some(1));
        let problem = fleet.blocked_problem().unwrap();
        assert!(problem.contains("annulus migrate override 'parity=REASON'"), "{problem}");

        assert!(fleet.override_gate(0, "moon").unwrap_err().contains("there is no gate"));
        assert_eq!(fleet.override_gate(0, "lag").unwrap(), ["parity"]);
        for number in 0..3 {
            assert!(fleet.override_gate(number, "parity").unwrap().is_empty());
        }
        fleet.cluster.until("all nodes are back", || fleet.all_read("old") && fleet.blocked_problem().is_none());
    }

    #[test]
    fn a_failed_store_can_be_left_with_overrides() {
        let old = MemoryBackend::default();
        let fleet = Fleet::start(old.clone(), |_, _| {});
        old.set_available(false);
        fleet.file.write(FLIPPED);
        fleet.cluster.advance(2 * MINUTE);
        assert!(fleet.all_read("old"));

        for number in 0..3 {
            for gate in fleet.override_gate(number, "parity").unwrap() {
                fleet.override_gate(number, &gate).unwrap();
            }
        }
        fleet.cluster.until("all nodes have flipped", || fleet.all_read("memberlist"));
    }

    #[test]
    fn a_node_without_a_disk_keeps_the_recorded_primary_after_the_section_is_removed() {
        for pause in [MINUTE, 70 * MINUTE] {
            let mut fleet = Fleet::start(MemoryBackend::default(), |_, config| config.memberlist.durable = false);
            fleet.flip();
            fleet.stop_mirroring();
            fleet.write(2);
            fleet.file.write("");
            fleet.cluster.advance(pause);

            fleet.restart(2);
            assert!(fleet.all_read("memberlist"));
            assert_eq!(fleet.read(2), Some(2));
        }
    }

    #[test]
    fn a_flip_waits_if_it_would_make_writes_fail_for_lack_of_a_disk() {
        let start = |durable| {
            let configure = move |_, config: &mut Config| {
                config.memberlist.encryption_keys = vec!["MDEyMzQ1Njc4OWFiY2RlZg==".into()];
                config.memberlist.durable = durable;
            };
            Fleet::start_with(MemoryBackend::default(), configure, NodeBuilder::like_production)
        };
        let fleet = start(true);
        fleet.file.write(FLIPPED);
        fleet.cluster.advance(3 * MINUTE);
        let problem = fleet.blocked_problem().unwrap();
        assert!(problem.contains("node.data_dir") && problem.contains("'disks=REASON'"), "{problem}");
        fleet.write(2);

        let fleet = start(false);
        fleet.flip();
        fleet.write(2);
    }

    #[test]
    fn a_store_without_an_atomic_delete_blocks_the_mirror_and_the_flip() {
        let guided = |_, config: &mut Config| config.migration.enabled = true;
        let stage_after_order = |fleet: Fleet| {
            fleet.cluster.run(fleet.cluster.node(0).guide_strict(GuideOrder::to(Stage::Dual))).unwrap();
            fleet.cluster.advance(3 * MINUTE);
            fleet.cluster.node(0).stage()
        };
        assert_eq!(stage_after_order(Fleet::start(MemoryBackend::default(), guided)), Some(Stage::Dual));
        assert_eq!(
            stage_after_order(Fleet::start(WithoutDeleteIf(MemoryBackend::default()), guided)),
            Some(Stage::Wired)
        );

        let fleet = Fleet::start(WithoutDeleteIf(MemoryBackend::default()), |_, _| {});
        fleet.file.write(FLIPPED);
        fleet.cluster.advance(3 * MINUTE);
        let problem = fleet.blocked_problem().unwrap();
        assert!(problem.contains("Backend::delete_if") && problem.contains("'deletes=REASON'"), "{problem}");
        assert!(fleet.cluster.nodes().all(|node| !node.migration().unwrap().mirror_enabled));

        // The application's own deletes still work.
        fleet.cluster.run(fleet.cluster.node(0).kv::<LwwMap<u32>>(PREFIX).delete("a")).unwrap();
        assert_eq!(fleet.read(1), None);
    }

    #[test]
    fn a_seal_waits_until_the_values_have_a_disk_or_the_gate_is_overridden() {
        let fleet = Fleet::start(MemoryBackend::default(), |_, _| {});
        let mirrors = |number| fleet.cluster.node(number).migration().unwrap().mirror_enabled;
        fleet.flip();
        fleet.file.write(WITHOUT_MIRROR);
        fleet.cluster.advance(MINUTE);
        assert_eq!([0, 1, 2].map(mirrors), [true; 3]);
        let problem = fleet.blocked_problem().unwrap();
        assert!(problem.contains("node.data_dir") && problem.contains("'disks=REASON'"), "{problem}");

        assert!(fleet.override_gate(0, "disks").unwrap().is_empty());
        fleet.cluster.advance(MINUTE);
        assert_eq!([0, 1, 2].map(mirrors), [false, true, true]);
        assert_eq!(fleet.blocked_problem(), None);
    }
}
