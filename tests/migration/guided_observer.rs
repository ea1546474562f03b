//! An observer in a fleet of Annulus nodes follows a guided migration, and neither writes, blocks nor leads. Runs whole
//! nodes in virtual time.

use std::time::Duration;

use annulus::config::{Config, PartitionRingConfig, StoreName};
use annulus::http::types::GuideOrder;
use annulus::kv::{LwwMap, StoreError};
use annulus::migration::{Objection, Stage};
use annulus::node::{Health, Preflight};
use annulus::sharding::Sharding;
use annulus::stores::memory::Memory;
use annulus::testing::{Cluster, MemoryBackend, RING};
use annulus::{JSON_PREFIX, Node};
use annulus_testkit::cluster::fleet::RING_KEY;
use annulus_testkit::cluster::guided::{self, wait_for};

const MINUTE: Duration = Duration::from_secs(60);

/// The observer's number. Its name sorts first, so it would be responsible for cleanup if it took part.
const OBSERVER: usize = 0;

fn observe(config: &mut Config) {
    config.node.observer = true;
    config.rings[0].join = false;
}

/// Starts an observer and three other nodes. `customise` applies to the observer only.
fn fleet(customise: impl Fn(&mut Config) + 'static) -> Cluster {
    let memory = Memory::default();
    let builder = Cluster::builder(4).configure(move |number, config| {
        guided::configure(config);
        if number == OBSERVER {
            observe(config);
            customise(config);
        }
    });
    builder.build_with(move |_, builder| builder.memory_store(memory.clone())).start()
}

fn migrate(cluster: &Cluster, stage: Stage) {
    cluster.run(cluster.node(1).guide_strict(GuideOrder::to(stage))).unwrap();
    wait_for(cluster, 1, stage);
    cluster.advance(MINUTE);
}

/// Sets an entry of the JSON map `settings`.
async fn write(node: &Node) -> Result<(), StoreError> {
    let now = node.now();
    let insert = move |map: Option<LwwMap<serde_json::Value>>| {
        let mut map = map.unwrap_or_default();
        map.insert(now, "colour", "red".into());
        Ok(Some(map))
    };
    node.kv::<LwwMap<serde_json::Value>>(JSON_PREFIX).cas("settings", insert).await.map(drop)
}

/// Checks that the node is healthy and has not even attempted a write.
#[track_caller]
fn assert_passive(cluster: &Cluster) {
    let node = cluster.node(OBSERVER);
    let (metrics, verdict) = cluster.run(async { (node.metrics(), node.verdict()) });
    assert!(metrics.contains("\nannulus_observer 1\n") && metrics.contains("operation=\"GET\""), "{metrics}");
    assert!(!metrics.contains("operation=\"CAS\"") && !metrics.contains("operation=\"Delete\""), "{metrics}");
    assert_eq!(verdict.health, Health::Healthy, "{verdict:?}");
    assert_eq!(verdict.notices[0].code, "observer");
}

#[test]
fn an_observer_of_an_empty_ring_does_not_report_a_safe_flip() {
    let builder = Cluster::builder(1).configure(|_, config| {
        guided::configure(config);
        observe(config);
        config.kv.multi.mirror_enabled = true;
    });
    let cluster = builder.start();
    cluster.advance(MINUTE);
    let gates = cluster.node(OBSERVER).preflight().unwrap().gates;
    let objections: Vec<_> = gates.into_iter().filter_map(|gate| gate.objection).collect();
    assert_eq!(objections, [Objection::NoLiveInstances { store: StoreName::IN_MEMORY }]);
}

#[test]
fn writes_through_an_observer_fail_in_every_kind_of_store() {
    for store in ["memberlist", "inmemory", "custom", "multi"] {
        let memory = Memory::default();
        let builder =
            Cluster::builder(2).backend("custom", MemoryBackend::default()).configure(move |number, config| {
                config.kv.set_store(store.parse::<StoreName>().unwrap());
                if store == "multi" {
                    guided::configure(config);
                    config.kv.multi.mirror_enabled = true;
                }
                if number == OBSERVER {
                    observe(config);
                }
            });
        let cluster = builder.build_with(move |_, builder| builder.memory_store(memory.clone())).start();
        let node = cluster.node(OBSERVER);
        let ring = cluster.node(OBSERVER).ring(RING).unwrap();
        let value = cluster.run(node.store().get(RING_KEY)).unwrap().unwrap().value;
        for error in [
            cluster.run(write(node)).unwrap_err(),
            cluster.run(ring.forget("node-1")).unwrap_err(),
            cluster.run(node.store().join(RING_KEY, value)).unwrap_err(),
            cluster.run(node.store().delete(RING_KEY)).unwrap_err(),
        ] {
            assert!(matches!(error, StoreError::ReadOnly { .. }), "{store}: {error}");
        }
        let shards = cluster.run(Sharding::builder(&ring, "jobs", 4).start(|_| async {}));
        assert!(shards.is_err_and(|error| error.to_string().contains("node.observer")), "{store}");
        cluster.advance(MINUTE);
        let mut keys = cluster.run(cluster.node(1).store().list("")).unwrap();
        keys.retain(|key| !key.ends_with("/record"));
        assert_eq!(keys, [RING_KEY], "{store}");
    }
}

#[test]
fn an_observer_that_would_join_a_ring_is_rejected() {
    let partitions = PartitionRingConfig::named("ingest").with(|ring| ring.partitions = vec![1]);
    let builder = Config::builder("a").ring("ingester").partition_ring_with(partitions);
    let error = builder.with(|config| config.node.observer = true).build().unwrap_err().to_string();
    for part in ["node.observer", "rings[0].join", "partition_rings[0].join", "partition_rings[0].partitions"] {
        assert!(error.contains(part), "{part}: {error}");
    }
}

#[cfg(feature = "slow")]
mod slow {
    use super::*;

    #[test]
    fn an_observer_follows_a_guided_migration_and_takes_no_part_in_it() {
        let mut cluster = fleet(|_| {});
        cluster.run(write(cluster.node(1))).unwrap();
        let refused = cluster.run(cluster.node(OBSERVER).guide_strict(GuideOrder::to(Stage::Dual))).unwrap_err();
        assert!(refused.to_string().contains("node.observer"), "{refused}");

        migrate(&cluster, Stage::Shadow);
        let own = cluster.node(OBSERVER).preflight().unwrap();
        assert!(own.safe, "{own:#?}");
        assert_eq!(own.members, ["node-1", "node-2", "node-3"]);
        assert_passive(&cluster);

        migrate(&cluster, Stage::Flipped);
        assert_eq!(cluster.node(OBSERVER).primary_store(), StoreName::MEMBERLIST);
        assert_passive(&cluster);
        // With gossip as its primary and mirroring on, any other node would check whether it must restore.
        cluster.kill(OBSERVER);
        cluster.restart(OBSERVER);
        cluster.advance(MINUTE);

        migrate(&cluster, Stage::Sealed);
        migrate(&cluster, Stage::Clean);
        assert_eq!(cluster.node(OBSERVER).stage(), Some(Stage::Clean));
        assert_passive(&cluster);
        for node in cluster.nodes() {
            let fleet = cluster.run(node.guide_status()).unwrap().fleet;
            assert!(fleet.nodes.keys().eq(["node-1", "node-2", "node-3"]), "{fleet:?}");
            assert!(fleet.others.is_empty() && fleet.gone.is_empty(), "{fleet:?}");
            let acknowledgements = cluster.run(node.store().list("collectors/annulus-migration/answers/")).unwrap();
            assert_eq!(acknowledgements.len(), 3, "{acknowledgements:?}");
        }
        assert!(cluster.leave(OBSERVER).is_empty());
    }

    #[test]
    fn a_misconfigured_or_dead_observer_does_not_block_the_fleet() {
        let mut cluster = fleet(|config| config.migration.enabled = false);
        migrate(&cluster, Stage::Shadow);
        let preflights: Vec<_> = cluster.nodes().map(|node| node.preflight().unwrap()).collect();
        assert!(!Preflight::verdict(&[&preflights[OBSERVER]], &["others"]).is_safe());
        for nodes in [&preflights[..], &preflights[1..]] {
            let verdict = Preflight::verdict(&nodes.iter().collect::<Vec<_>>(), &[]);
            assert!(verdict.is_safe(), "{verdict:?}");
        }
        cluster.kill(OBSERVER);
        migrate(&cluster, Stage::Flipped);
    }

    #[test]
    fn an_observer_reports_what_the_fleet_has_not_mirrored_and_copies_nothing() {
        let cluster = fleet(|config| {
            config.migration.enabled = false;
            config.kv.multi.mirror_enabled = true;
        });
        cluster.run(write(cluster.node(1))).unwrap();
        cluster.advance(3 * MINUTE);
        let gates = cluster.node(OBSERVER).preflight().unwrap().gates;
        let objection = |name: &str| gates.iter().find(|gate| gate.name == name).unwrap().objection.clone();
        // The observer does not watch the JSON key, but counts it.
        assert!(matches!(objection("parity"), Some(Objection::Missing { keys: 2, .. })), "{gates:#?}");
        assert!(
            matches!(objection("heartbeats"), Some(Objection::HeartbeatsStalled { instances: 3, .. })),
            "{gates:#?}"
        );
        assert!(matches!(objection("mirroring"), Some(Objection::NotMirroring { instances: 3, .. })), "{gates:#?}");
        assert!(!cluster.run(cluster.node(OBSERVER).restore()));
        assert_passive(&cluster);
    }
}
