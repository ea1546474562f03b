//! Checks that each gate blocks a guided migration for as long as its cause lasts. Runs whole nodes in virtual time.

use std::collections::BTreeSet;
use std::time::Duration;

use annulus::JSON_PREFIX;
use annulus::clock::Now;
use annulus::config::StoreKind;
use annulus::http::types::{GuideOrder, GuideStatus, Preflight};
use annulus::kv::{LwwMap, Value};
use annulus::migration::{Objection, Stage};
use annulus::ring::Desc;
use annulus::testing::{BEGIN, Cluster};
use annulus_core::kv::CasAction;
use annulus_core::ring::Instance;
use annulus_testkit::cluster::fleet::RING_KEY;
use annulus_testkit::cluster::guided::{self, wait_for};

const SECOND: Duration = Duration::from_secs(1);

fn order(cluster: &Cluster, order: GuideOrder) {
    cluster.run(cluster.node(0).guide_strict(order)).unwrap();
}

/// Advances the fleet to the last stage before the flip.
fn before_the_flip(cluster: Cluster) -> Cluster {
    order(&cluster, GuideOrder::to(Stage::Shadow));
    wait_for(&cluster, 0, Stage::Shadow);
    cluster
}

/// Returns a flip order that overrides these gates. This isolates one gate when a fault closes several.
fn flip_despite(gates: &[&str]) -> GuideOrder {
    let overrides = gates.iter().map(|gate| ((*gate).to_owned(), "a test".to_owned())).collect();
    GuideOrder { overrides, ..GuideOrder::to(Stage::Flipped) }
}

/// Checks that no node flips for a minute and that preflight names the same gates as the leader,
/// then returns the node's blocker for this gate.
fn held(cluster: &Cluster, node: &str, gate: &str) -> Objection {
    cluster.advance(60 * SECOND);
    let status = cluster.run(cluster.node(0).guide_status()).unwrap();
    assert!(cluster.nodes().all(|node| node.migration().unwrap().primary == StoreKind::InMemory), "{status:#?}");
    assert!(status.waits.iter().any(|wait| wait.starts_with(&format!("{node}: {gate}: "))), "{status:#?}");
    let own = cluster.nodes().find(|one| one.id() == node).unwrap().preflight().unwrap();
    let overrides: Vec<_> = status.epoch.iter().flat_map(|epoch| epoch.overrides.keys()).map(String::as_str).collect();
    let blockers = Preflight::verdict(&[&own], &overrides).blockers;
    let named: BTreeSet<_> = blockers.iter().filter(|one| one.node.is_some()).map(|one| &*one.gate).collect();
    let awaited = status.waits.iter().filter_map(|wait| wait.strip_prefix(node)?.split(": ").nth(1));
    assert_eq!(named, awaited.filter(|gate| *gate != "skew").collect(), "only the leader measures clocks");
    status.fleet.nodes[node].as_ref().unwrap().closed[gate].clone()
}

#[test]
fn nodes_report_seal_blockers_after_the_flip() {
    let cluster = before_the_flip(guided::fleet(4, 6));
    order(&cluster, flip_despite(&[]));
    wait_for(&cluster, 0, Stage::Flipped);
    let objects = || {
        let ack = cluster.run(cluster.node(0).guide_status()).unwrap().fleet.nodes["node-1"].clone().unwrap();
        (!ack.closed.is_empty(), ack.no_way_back)
    };
    cluster.until("both ways are open", || objects() == (false, false));
    // Cut node-3 off from gossip, so that its heartbeats reach only the old store.
    cluster.cut(&[3], &[0, 1, 2]);
    cluster.until("a seal would be held up, and no rollback", || objects() == (true, false));
    cluster.heal();
    cluster.until("both ways are open again", || objects() == (false, false));
}

#[cfg(feature = "slow")]
mod slow {
    use super::*;

    #[test]
    fn clock_skew_blocks_the_flip_until_corrected() {
        let cluster = before_the_flip(guided::fleet(4, 1));
        cluster.skew(2, -1500);
        order(&cluster, flip_despite(&[]));
        assert_eq!(held(&cluster, "node-2", "skew"), Objection::ClockOff { ahead_ms: -1500, limit_ms: 1000 });
        cluster.skew(2, 400);
        wait_for(&cluster, 0, Stage::Flipped);
    }

    #[test]
    fn the_leader_counts_down_until_the_ring_is_steady_and_rejects_an_early_strict_seal() {
        let cluster = before_the_flip(guided::fleet_with(2, 1, |config| config.migration.steady_for = 120 * SECOND));
        let refused = cluster.run(cluster.node(0).guide_strict(GuideOrder::to(Stage::Sealed))).unwrap_err();
        assert!(refused.to_string().contains("still reads the old store"), "{refused}");
        let countdown = |number| cluster.run(cluster.node(number).guide_status()).unwrap().countdown;
        assert_eq!(countdown(0), None);
        order(&cluster, flip_despite(&[]));
        let [earlier, later] = [(); 2].map(|()| {
            cluster.advance(10 * SECOND);
            countdown(0).unwrap()
        });
        assert_eq!(earlier.timeout_ms - later.timeout_ms, 10_000);
        assert_eq!(earlier.steady_ms.unwrap() - later.steady_ms.unwrap(), 10_000);
        assert_eq!(countdown(1), None);
        cluster.advance(Duration::from_millis(later.steady_ms.unwrap()) + 10 * SECOND);
        assert!(cluster.nodes().all(|node| node.stage() == Some(Stage::Flipped)));
    }

    #[test]
    fn unready_node_blocks_the_flip() {
        let cluster = before_the_flip(guided::fleet(4, 8));
        // Another process has held the same id for longer and writes the same entry.
        let rival = || {
            let timestamp = (BEGIN + cluster.elapsed().as_secs() + 1) as i64;
            let write = move |stored: Option<&Value>| {
                let mut ring = stored.unwrap().downcast_ref::<Desc>().unwrap().clone();
                let own = ring.instances["node-2"].clone();
                let theirs = Instance { addr: "10.9.9.9:80".into(), registered_timestamp: 1, timestamp, ..own };
                ring.instances.insert("node-2".into(), theirs);
                CasAction::Write(Value::new(ring))
            };
            cluster.run(cluster.node(0).store().cas(RING_KEY, Box::new(write))).unwrap();
            cluster.advance(5 * SECOND);
            cluster.node(2).problems().iter().any(|problem| problem.code == "id_taken")
        };
        cluster.until("node-2 knows of it", rival);
        order(&cluster, flip_despite(&[]));
        cluster.until("the fleet waits for node-2", || {
            let waits = rival().then(|| cluster.run(cluster.node(0).guide_status()).unwrap().waits);
            waits.into_iter().flatten().any(|wait| wait.starts_with("node-2: ") && wait.contains("ready: "))
        });
        assert!(cluster.nodes().all(|node| node.migration().unwrap().primary == StoreKind::InMemory));
        wait_for(&cluster, 0, Stage::Flipped);
    }

    #[test]
    fn ring_size_change_blocks_the_flip_until_the_ring_is_steady() {
        let mut cluster =
            before_the_flip(guided::fleet_with(4, 2, |config| config.migration.steady_for = 120 * SECOND));
        cluster.advance(120 * SECOND);
        cluster.leave(3);
        let says_so =
            |status: GuideStatus| status.fleet.nodes["node-1"].iter().any(|ack| ack.closed.contains_key("steady"));
        cluster.until("a dry run would show it", || cluster.run(cluster.node(0).guide_status()).is_some_and(says_so));
        order(&cluster, flip_despite(&[]));
        assert!(matches!(held(&cluster, "node-1", "steady"), Objection::RingChanges { limit_ms: 120_000, .. }));
        wait_for(&cluster, 0, Stage::Flipped);
    }

    #[test]
    fn node_partitioned_from_gossip_blocks_the_flip_until_it_reconnects() {
        let cluster = before_the_flip(guided::fleet(4, 3));
        cluster.cut(&[3], &[0, 1, 2]);
        order(&cluster, flip_despite(&["members", "parity", "heartbeats", "mirroring"]));
        let objection = held(&cluster, "node-1", "islands");
        assert!(matches!(&objection, Objection::Islands { instances: 1, such_as, .. } if such_as == "node-3"));
        cluster.heal();
        wait_for(&cluster, 0, Stage::Flipped);
    }

    #[test]
    fn beacons_run_automatically_during_migration_and_slow_ones_block_the_flip() {
        let cluster = before_the_flip(guided::fleet(4, 4));
        // With its clock 6 s ahead, node-1 measures every beacon as arriving 6 s late.
        cluster.skew(1, 6000);
        cluster.advance(30 * SECOND);
        order(&cluster, flip_despite(&["skew"]));
        assert!(matches!(
            held(&cluster, "node-1", "propagation"),
            Objection::SlowBeacons { worst_ms: 6000.., limit_ms: 5000 }
        ));
        cluster.skew(1, 0);
        wait_for(&cluster, 0, Stage::Flipped);
    }

    #[test]
    fn canary_that_sees_unhealthy_instances_triggers_a_lasting_rollback() {
        let mut cluster = before_the_flip(guided::fleet(5, 5));
        let canary = BTreeSet::from(["node-1".to_owned()]);
        order(&cluster, GuideOrder { canary, soak_ms: Some(300_000), ..flip_despite(&["members"]) });
        let reads = |cluster: &Cluster| cluster.node(1).migration().unwrap().primary;
        cluster.until("the canary reads gossip", || reads(&cluster) == StoreKind::Memberlist);
        cluster.kill(3);
        cluster.kill(4);
        wait_for(&cluster, 0, Stage::Shadow);
        let log = format!("{:?}", cluster.node(0).guide_log().unwrap());
        assert!(log.contains("node-1: health: 2 instances"), "{log}");
        cluster.restart(3);
        cluster.restart(4);
        cluster.advance(60 * SECOND);
        assert_eq!(reads(&cluster), StoreKind::InMemory);
    }

    #[test]
    fn write_only_in_the_old_store_blocks_the_seal_until_restored_or_overridden() {
        for restores in [true, false] {
            let mut cluster = before_the_flip(guided::fleet(4, 7));
            order(&cluster, flip_despite(&[]));
            wait_for(&cluster, 0, Stage::Flipped);
            let kv = |cluster: &Cluster, node| cluster.node(node).kv::<LwwMap<serde_json::Value>>(JSON_PREFIX);
            let write = |entry: &'static str| {
                let insert = |map: Option<LwwMap<serde_json::Value>>| {
                    let mut map = map.unwrap_or_default();
                    map.insert(Now { unix: Duration::from_secs(BEGIN), ..Now::read() }, entry, true.into());
                    Ok(Some(map))
                };
                cluster.run(kv(&cluster, 3).cas("flags", insert)).unwrap();
                cluster.advance(SECOND);
            };
            write("heard");
            cluster.cut(&[3], &[0, 1, 2]);
            write("unheard");
            cluster.kill(3);
            cluster.heal();
            cluster.restart(3);

            order(&cluster, GuideOrder::to(Stage::Sealed));
            let reason = || cluster.run(cluster.node(0).guide_status()).unwrap().epoch.unwrap().reason;
            cluster.until("the seal is given up", || reason().contains("leftovers") && reason().contains("flags"));
            wait_for(&cluster, 0, Stage::Flipped);
            assert!(!restores || cluster.run(cluster.node(0).restore()));
            let despite = flip_despite(if restores { &[] } else { &["leftovers"] });
            order(&cluster, GuideOrder { goal: Stage::Sealed, ..despite });
            wait_for(&cluster, 0, Stage::Sealed);
            let flags = cluster.run(kv(&cluster, 1).get("flags")).unwrap().unwrap();
            assert_eq!(flags.get("unheard").is_some(), restores);
        }
    }
}
