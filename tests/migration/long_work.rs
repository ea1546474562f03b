//! Work on all keys of a store so slow that a comparison takes twenty minutes. Runs whole nodes in virtual time.

use std::sync::Arc;
use std::time::Duration;

use annulus::config::Config;
use annulus::http::types::{GuideOrder, GuideStatus};
use annulus::kv::{LwwMap, Value};
use annulus::migration::Stage;
use annulus::stores::backend::{Backend, BackendFuture, Capabilities, Consistency, Notifications, Versioned};
use annulus::testing::{Cluster, MemoryBackend};
use annulus_testkit::cluster::guided::wait_for;
use parking_lot::Mutex;

use super::custom_stores::{get, name};

const KEYS: usize = 1080;
const SECOND: Duration = Duration::from_secs(1);
const TWENTY_MINUTES: Duration = Duration::from_secs(20 * 60);

/// The latency at which eight concurrent readers need twenty minutes for all keys.
const SLOW: Duration = Duration::from_secs(9);

/// A store without bulk reads, whose reads of values are delayed or fail.
#[derive(Clone, Default)]
struct Slow {
    data: MemoryBackend,
    latency: Arc<Mutex<Duration>>,
    error: Arc<Mutex<Option<&'static str>>>,
}

impl Backend for Slow {
    fn capabilities(&self) -> Capabilities {
        Capabilities::default().linearizable(true)
    }

    fn get<'a>(&'a self, key: &'a str, consistency: Consistency) -> BackendFuture<'a, Option<Versioned>> {
        Box::pin(async move {
            if key.starts_with("map/") {
                let latency = *self.latency.lock();
                tokio::time::sleep(latency).await;
                if let Some(error) = *self.error.lock() {
                    return Err(error.into());
                }
            }
            self.data.get(key, consistency).await
        })
    }

    fn list<'a>(&'a self, prefix: &'a str, consistency: Consistency) -> BackendFuture<'a, Vec<(String, Option<u64>)>> {
        self.data.list(prefix, consistency)
    }

    fn write<'a>(&'a self, key: &'a str, value: Vec<u8>, expected: Option<u64>) -> BackendFuture<'a, Option<u64>> {
        self.data.write(key, value, expected)
    }

    fn delete<'a>(&'a self, key: &'a str) -> BackendFuture<'a, ()> {
        self.data.delete(key)
    }

    fn delete_if<'a>(&'a self, key: &'a str, version: u64) -> BackendFuture<'a, bool> {
        self.data.delete_if(key, version)
    }

    fn watch<'a>(&'a self, prefix: &'a str) -> BackendFuture<'a, Option<Notifications>> {
        self.data.watch(prefix)
    }
}

struct Fleet {
    cluster: Cluster,
    old: Slow,
    value_bytes: usize,
}

impl Fleet {
    /// Starts nodes that are wired for a migration from the slow store to gossip.
    fn start(nodes: usize, customise: fn(&mut Config)) -> Self {
        let old = Slow::default();
        let builder = Cluster::builder(nodes).backend("old", old.clone()).backend("new", MemoryBackend::default());
        let builder = builder.configure(move |_, config| {
            config.kv.set_multi(name("old"), name("memberlist"));
            config.kv.multi.mirror_timeout = 4 * SLOW;
            config.migration.enabled = true;
            config.migration.steady_for = SECOND;
            config.rings[0].heartbeat_timeout = 60 * SECOND;
            config.rings[0].num_tokens = 2;
            customise(config);
        });
        let cluster = builder.build_with(|_, builder| builder.values::<LwwMap<u32>>("map/")).start();

        let mut map = LwwMap::<u32>::default();
        map.insert(cluster.run(async { cluster.node(0).now() }), "x", 1);
        let bytes = cluster.node(0).codecs().for_key("map/0").unwrap().encode(&Value::new(map)).unwrap();
        for number in 0..KEYS {
            cluster.run(old.data.write(&format!("map/{number}"), bytes.clone(), None)).unwrap();
        }
        Self { cluster, old, value_bytes: bytes.len() }
    }

    fn order(&self, order: GuideOrder) {
        self.cluster.run(self.cluster.node(0).guide_strict(order)).unwrap();
    }

    fn status(&self) -> GuideStatus {
        self.cluster.run(self.cluster.node(0).guide_status()).unwrap()
    }

    /// Waits until the leader names a blocker that contains `text`.
    #[track_caller]
    fn until_blocked_by(&self, text: &str, limit: Duration) {
        let end = self.cluster.elapsed() + limit;
        while !self.status().waits.concat().contains(text) {
            assert!(self.cluster.elapsed() < end, "no blocker has {text:?}: {:#?}", self.status());
            self.cluster.advance(SECOND);
        }
    }

    /// Waits until the order has ended at `stage`, and returns how long that took.
    #[track_caller]
    fn until_ended_at(&self, stage: Stage) -> Duration {
        let start = self.cluster.elapsed();
        while self.status().leads {
            assert!(self.cluster.elapsed() < start + 10 * TWENTY_MINUTES, "{:#?}", self.status());
            self.cluster.advance(5 * SECOND);
        }
        assert_eq!(self.status().epoch.unwrap().stage, stage, "{:#?}", self.status());
        self.cluster.elapsed() - start
    }
}

#[test]
#[ignore = "takes minutes; run by scripts/soak slow"]
fn a_guided_flip_waits_for_slow_work_and_takes_about_the_expected_time() {
    let fleet = Fleet::start(2, |_| {});
    *fleet.old.latency.lock() = SLOW;
    let inventory = fleet.cluster.run(fleet.cluster.node(0).inventory()).unwrap().unwrap();
    assert!(Duration::from_millis(inventory.compare_ms) >= TWENTY_MINUTES);

    let canary = [fleet.cluster.node(1).id().to_owned()].into();
    fleet.order(GuideOrder { canary, ..GuideOrder::to(Stage::Flipped) });
    let took = fleet.until_ended_at(Stage::Flipped);

    // One comparison after the backfill, and the canary's backfill.
    let expected = Duration::from_millis(inventory.copy_ms + 2 * inventory.compare_ms);
    println!("SOAK slow: the flip took {took:.0?}, and the plan expected {expected:.0?}");
    assert!((0.7..1.3).contains(&took.div_duration_f64(expected)), "took {took:?}, expected {expected:?}");
}

#[test]
fn the_inventory_counts_the_data_and_claims_a_fit_only_when_it_is_known() {
    let measure = |fleet: &Fleet| fleet.cluster.run(fleet.cluster.node(0).inventory()).unwrap();
    let fleet = Fleet::start(1, |_| {});
    let inventory = measure(&fleet).unwrap();
    assert_eq!(inventory.keys, KEYS + 1, "the values and the ring");
    assert!((1..200).contains(&(inventory.bytes as usize - KEYS * fleet.value_bytes)), "{inventory:?}");
    assert_eq!(inventory.fits, Some(true));

    fleet.cluster.run(fleet.old.data.write("map/broken", vec![0xff], None)).unwrap();
    assert_eq!(measure(&fleet).unwrap().fits, None);
    *fleet.old.error.lock() = Some("status 503");
    assert!(measure(&fleet).unwrap_err().to_string().contains("status 503"));

    let few_keys = Fleet::start(1, |config| config.memberlist.max_keys = KEYS as u32 + 1);
    assert_eq!(measure(&few_keys).unwrap().fits, Some(false));
    let few_bytes = Fleet::start(1, |config| config.memberlist.max_bytes.0 = 2000);
    assert_eq!(measure(&few_bytes).unwrap().fits, Some(false));

    let server = Fleet::start(1, |config| config.kv.set_multi(name("old"), name("new")));
    let inventory = measure(&server).unwrap();
    assert_eq!(inventory.fits, None);
    assert!(inventory.copy_ms > 20 * KEYS as u64, "two requests a key, at 100 a second: {inventory:?}");
}

#[cfg(feature = "slow")]
mod slow {
    use super::*;

    #[test]
    fn the_parity_route_outlasts_twenty_minutes_and_names_every_key() {
        let Fleet { cluster, old, .. } = Fleet::start(1, |_| {});
        *old.latency.lock() = SLOW;

        let report = get(&cluster, "/api/v1/migration/parity?all_keys=true", "application/json");
        assert!(cluster.elapsed() >= TWENTY_MINUTES, "{:?}", cluster.elapsed());
        assert_eq!(report.matches("\"map/").count(), KEYS);
    }

    #[test]
    fn the_final_comparison_shows_progress_and_gives_way_to_another_order() {
        let fleet = Fleet::start(1, |config| config.memberlist.durable = false);
        fleet.order(GuideOrder::to(Stage::Flipped));
        wait_for(&fleet.cluster, 0, Stage::Flipped);
        fleet.cluster.until("the rollback is safe", || fleet.cluster.node(0).preflight().unwrap().safe);

        *fleet.old.latency.lock() = SLOW;
        fleet.order(GuideOrder::to(Stage::Sealed));
        fleet.until_blocked_by("a final comparison of both stores: 0 of ", 60 * SECOND);
        fleet.until_blocked_by("a final comparison of both stores: 1", 60 * SECOND);
        assert!(get(&fleet.cluster, "/migration", "text/html").contains("Comparing now"));

        fleet.order(GuideOrder { back: true, ..GuideOrder::to(Stage::Shadow) });
        assert!(fleet.until_ended_at(Stage::Shadow) < 60 * SECOND);
    }

    #[test]
    fn a_blocker_names_the_latest_error_and_a_step_without_progress_times_out() {
        let fleet = Fleet::start(2, |_| {});
        *fleet.old.latency.lock() = SECOND;
        fleet.order(GuideOrder::to(Stage::Shadow));
        fleet.until_blocked_by("is running", 20 * SECOND);

        for error in ["status 503", "status 403"] {
            *fleet.old.error.lock() = Some(error);
            fleet.until_blocked_by(error, 15 * SECOND);
        }
        assert!(fleet.until_ended_at(Stage::Dual) < 11 * 60 * SECOND);
    }
}
