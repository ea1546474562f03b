//! The requests that a migration sends to its stores, in virtual time.

mod rate_limits;
mod server;

use std::time::Duration;

use annulus::config::{Config, StoreName};
use annulus::kv::LwwMap;
use annulus::stores::backend::{Backend as _, Consistency};
use annulus::testing::Cluster;
use annulus_testkit::cluster::runtime_file::RuntimeFile;
use futures_util::StreamExt as _;

use self::server::{PREFIX, Server};

const SECOND: Duration = Duration::from_secs(1);

/// Nodes whose old store is filled, before they mirror.
struct Fleet {
    cluster: Cluster,
    runtime: RuntimeFile,
    old: Server,
    new: Server,
}

impl Fleet {
    fn start(nodes: usize, keys: usize, to: &'static str, configure: fn(&mut Config)) -> Self {
        let runtime = RuntimeFile::new("multi_kv_config: { mirror_enabled: false }");
        let path = runtime.path();
        let old = Server::default();
        let new = Server::default();
        let cluster = Cluster::builder(nodes)
            .backend("old", old.clone())
            .backend("new", new.clone())
            .configure(move |_, config| {
                config.kv.set_multi("old".parse::<StoreName>().unwrap(), to.parse::<StoreName>().unwrap());
                config.runtime_config.file = vec![path.clone()];
                config.runtime_config.period = SECOND;
                config.rings[0].num_tokens = 4;
                configure(config);
            })
            .build_with(|_, node| node.values::<LwwMap<u32>>(PREFIX))
            .start();

        cluster.run(async {
            let node = cluster.node(0);
            let insert = |map: &mut LwwMap<u32>| {
                map.insert(node.now(), "entry", 1);
                Ok::<(), String>(())
            };
            node.kv(PREFIX).update("0", insert).await.unwrap();
            let first = old.store.get(&format!("{PREFIX}0"), Consistency::Leader).await.unwrap().unwrap();
            for number in 1..keys {
                old.store.write(&format!("{PREFIX}{number}"), first.value.clone(), None).await.unwrap();
            }
        });
        Self { cluster, runtime, old, new }
    }

    fn mirror(&self) {
        self.runtime.write("multi_kv_config: { mirror_enabled: true }");
    }

    fn wait_until_safe(&self) {
        self.cluster.until("the flip is safe", || self.cluster.nodes().all(|node| node.preflight().unwrap().safe));
    }

    fn reason(&self, gate: &str) -> String {
        let status = self.cluster.node(0).migration().unwrap();
        status.gates.iter().find(|one| one.name == gate).map(|gate| gate.reason.clone()).unwrap_or_default()
    }

    fn copied(&self) -> usize {
        self.cluster.run(self.new.store.list(PREFIX, Consistency::Leader)).unwrap().len()
    }
}

#[test]
fn background_requests_stay_within_the_rate() {
    let fleet = Fleet::start(1, 400, "new", |config| config.kv.multi.request_rate = 20);
    fleet.mirror();
    fleet.wait_until_safe();

    assert_eq!(fleet.copied(), 400);
    let requests = fleet.new.state().requests.clone();
    let within_ten_seconds =
        |start: tokio::time::Instant| requests.iter().filter(|at| (start..start + 10 * SECOND).contains(*at)).count();
    let busiest = requests.iter().copied().map(within_ten_seconds).max().unwrap();
    assert!((120..=220).contains(&busiest), "{busiest} requests in ten seconds");
}

#[test]
fn the_backfill_names_the_current_error() {
    let fleet = Fleet::start(1, 100, "memberlist", |_| {});
    fleet.old.state().rejects_every = Some(1);
    fleet.mirror();
    fleet.cluster.advance(3 * SECOND);
    assert!(fleet.reason("backfill").contains("429"), "{}", fleet.reason("backfill"));

    fleet.old.state().is_forbidden = true;
    fleet.cluster.advance(5 * SECOND);
    let reason = fleet.reason("backfill");
    assert!(reason.contains("403") && !reason.contains("429"), "{reason}");
}

#[test]
fn a_watch_is_reported_while_it_fails_beside_a_readable_ring() {
    let fleet = Fleet::start(1, 1, "memberlist", |_| {});
    let node = fleet.cluster.node(0);
    let is_reported = || node.problems().iter().any(|problem| problem.code == "store_lost");
    let _reader = fleet.cluster.spawn(0, node.store().watch_prefix(PREFIX).count());
    fleet.cluster.advance(90 * SECOND);
    assert!(!is_reported());

    fleet.old.state().is_forbidden = true;
    fleet.cluster.until("the watch is reported", is_reported);
    fleet.old.state().is_forbidden = false;
    fleet.cluster.until("the problem ends", || !is_reported());
}

#[test]
fn a_key_that_is_deleted_during_its_copy_does_not_return() {
    let fleet = Fleet::start(1, 10, "new", |_| {});
    fleet.new.state().time_per_write = SECOND;
    fleet.mirror();
    fleet.cluster.until("the copies are being written", || fleet.new.state().writes > 0);
    fleet.cluster.run(fleet.old.store.delete(&format!("{PREFIX}3"))).unwrap();

    fleet.cluster.advance(2 * SECOND);
    assert_eq!(fleet.copied(), 9);
}

#[test]
fn a_key_that_is_deleted_before_every_node_mirrors_is_not_reported_as_lost() {
    let fleet = Fleet::start(2, 10, "new", |config| {
        if config.node.id.ends_with('1') {
            config.runtime_config.file.clear();
        }
    });
    let node = fleet.cluster.nodes().find(|node| !node.config().runtime_config.file.is_empty()).unwrap();
    fleet.mirror();
    fleet.cluster.advance(30 * SECOND);
    fleet.cluster.run(fleet.old.store.delete(&format!("{PREFIX}3"))).unwrap();

    fleet.cluster.advance(120 * SECOND);
    assert_eq!(fleet.copied(), 10);
    assert!(node.problems().iter().all(|problem| problem.code != "only_in_other_store"));
    assert!(!node.preflight().unwrap().safe);
}

#[cfg(feature = "slow")]
mod slow {
    use super::*;

    #[test]
    fn nodes_read_in_bulk_and_share_the_writes() {
        let fleet = Fleet::start(3, 2000, "new", |_| {});
        fleet.mirror();
        fleet.wait_until_safe();

        assert_eq!(fleet.copied(), 2000);
        let reads = fleet.old.state().requests.len();
        assert!(reads < 1000, "{reads} requests to the old store");
        let writes = fleet.new.state().requests.len();
        assert!(writes < 4 * 2000, "{writes} requests to the new store");
    }

    #[test]
    fn a_comparison_resumes_after_rejections_and_an_outage() {
        let fleet = Fleet::start(1, 1000, "memberlist", |_| {});
        fleet.old.state().rejects_every = Some(5);
        fleet.mirror();
        fleet.wait_until_safe();
        assert!(fleet.cluster.run(fleet.cluster.node(0).parity()).unwrap().unwrap().equal);

        fleet.old.state().keys_read = 0;
        fleet.old.state().time_per_key = Duration::from_millis(10);
        fleet.cluster.until("the next comparison is half done", || fleet.old.state().keys_read >= 500);
        fleet.old.state().rejects_every = Some(1);
        fleet.old.state().requests.clear();
        fleet.cluster.advance(120 * SECOND);
        // The last result holds while the old store fails.
        let status = fleet.cluster.node(0).migration().unwrap();
        let parity = status.gates.iter().find(|gate| gate.name == "parity").unwrap();
        assert!(parity.open && parity.warning.as_ref().is_some_and(|text| text.contains("429")), "{parity:?}");
        assert!(fleet.old.state().requests.len() < 25, "the node backs off");

        fleet.old.state().rejects_every = None;
        fleet.cluster.until("all keys have been read", || fleet.old.state().keys_read >= 1000);
        fleet.cluster.advance(10 * SECOND);
        assert_eq!(fleet.old.state().keys_read, 1000);
    }

    #[test]
    fn an_idle_fleet_shares_its_visits_to_the_record() {
        let fleet = Fleet::start(10, 10, "memberlist", |_| {});
        fleet.mirror();
        fleet.wait_until_safe();
        fleet.cluster.advance(30 * SECOND);

        fleet.old.state().record_requests = 0;
        fleet.cluster.advance(60 * SECOND);
        let requests = fleet.old.state().record_requests;
        assert!((12..180).contains(&requests), "{requests} requests in a minute");
    }

    #[test]
    fn each_node_compares_the_stores_once_for_a_restart_and_once_for_a_flip() {
        const NODES: usize = 4;
        const KEYS: usize = 700;
        let mut fleet = Fleet::start(NODES, KEYS, "memberlist", |_| {});
        fleet.mirror();
        fleet.wait_until_safe();

        fleet.old.state().keys_read = 0;
        fleet.cluster.leave(2);
        fleet.cluster.advance(2 * SECOND);
        assert!(!fleet.cluster.node(0).preflight().unwrap().safe, "the last comparison is outdated");
        fleet.cluster.restart(2);
        fleet.cluster.advance(35 * SECOND);
        fleet.wait_until_safe();
        let keys_read = std::mem::take(&mut fleet.old.state().keys_read);
        assert_eq!(keys_read / KEYS, NODES + 1, "one backfill, and one comparison on each node");

        fleet.runtime.write("multi_kv_config: { mirror_enabled: true, primary: memberlist }");
        fleet.cluster.advance(35 * SECOND);
        fleet.wait_until_safe();
        let keys_read = fleet.old.state().keys_read;
        assert_eq!(keys_read / KEYS, 2 * NODES, "one backfill and one comparison on each node");
    }

    #[test]
    fn a_store_whose_listings_and_batches_exceed_the_timeout_is_migrated() {
        let fleet = Fleet::start(1, 200, "memberlist", |_| {});
        fleet.old.state().time_per_key = Duration::from_millis(100);
        fleet.old.state().time_per_listing = 5 * SECOND;
        fleet.mirror();
        fleet.wait_until_safe();

        let report = fleet.cluster.run(fleet.cluster.node(0).parity()).unwrap().unwrap();
        assert!(report.equal && report.keys.secondary > 200, "{report:?}");
    }
}
