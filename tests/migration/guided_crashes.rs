//! Checks that a guided migration completes even if nodes die during it. Runs in virtual time.

use std::collections::BTreeSet;
use std::time::Duration;

use annulus::clock::Now;
use annulus::config::{StoreKind, StoreName};
use annulus::http::types::GuideOrder;
use annulus::migration::{Rollback, Stage};
use annulus::stores::memory::Memory;
use annulus::testing::Cluster;
use annulus::{Config, JSON_PREFIX, Node, Severity};
use annulus_testkit::cluster::guided::{self, wait_for};

const NODES: usize = 4;
const SECOND: Duration = Duration::from_secs(1);

fn order(goal: Stage) -> GuideOrder {
    GuideOrder { reason: "a test".to_owned(), ..GuideOrder::to(goal) }
}

fn primary(node: &Node) -> StoreName {
    node.migration().unwrap().primary
}

/// Returns a fleet in which node 0 leads a flip, and these canaries have flipped.
fn soaking(canaries: &[usize]) -> Cluster {
    let cluster = guided::fleet(NODES, 1);
    let canary = canaries.iter().map(|number| cluster.node(*number).id().to_owned()).collect();
    cluster.run(cluster.node(0).guide_strict(GuideOrder { canary, ..order(Stage::Flipped) })).unwrap();
    let has_flipped = |number: &usize| primary(cluster.node(*number)) == StoreKind::Memberlist;
    cluster.until("the canaries read gossip", || canaries.iter().all(has_flipped));
    cluster
}

#[test]
fn a_flip_continues_without_a_canary_that_has_left() {
    let mut cluster = soaking(&[2, 3]);
    cluster.leave(3);
    wait_for(&cluster, 0, Stage::Flipped);
}

#[test]
fn a_flip_ends_at_once_when_its_last_canary_has_left() {
    let mut cluster = soaking(&[3]);
    cluster.leave(3);
    cluster.advance(5 * SECOND);
    let last = cluster.run(cluster.node(0).guide_status()).unwrap().epoch.unwrap();
    assert_eq!(last.goal, Stage::Shadow);
    assert!(last.reason.contains("every canary has left the fleet (node-3)"), "{}", last.reason);
    wait_for(&cluster, 0, Stage::Shadow);
}

#[test]
fn guided_migration_flips_the_canary_first_and_rolls_back() {
    let cluster = guided::fleet(NODES, 1);
    cluster.run(cluster.node(0).guide_strict(order(Stage::Shadow))).unwrap();
    wait_for(&cluster, 0, Stage::Shadow);
    assert!(
        cluster.nodes().all(|node| primary(node) == StoreKind::InMemory && node.migration().unwrap().mirror_enabled)
    );

    let canary = BTreeSet::from(["node-2".to_owned()]);
    cluster.run(cluster.node(3).guide_strict(GuideOrder { canary, ..order(Stage::Flipped) })).unwrap();
    cluster.until("the canary reads gossip", || primary(cluster.node(2)) == StoreKind::Memberlist);
    cluster.advance(20 * SECOND);
    let flipped = || cluster.nodes().filter(|node| primary(node) == StoreKind::Memberlist).count();
    assert_eq!(flipped(), 1, "only the canary has flipped");
    wait_for(&cluster, 3, Stage::Flipped);
    assert_eq!(flipped(), NODES);

    cluster.run(cluster.node(1).guide_strict(order(Stage::Wired))).unwrap();
    wait_for(&cluster, 1, Stage::Wired);
    assert!(
        cluster.nodes().all(|node| primary(node) == StoreKind::InMemory && !node.migration().unwrap().mirror_enabled)
    );

    let refused = |order| cluster.run(cluster.node(1).guide_strict(order)).unwrap_err().to_string();
    let canary = BTreeSet::from(["node-7".to_owned()]);
    assert!(refused(GuideOrder { canary, ..order(Stage::Dual) }).contains("no live node is named node-7"));
    let overrides = [("sise".to_owned(), "why".to_owned())].into();
    assert!(refused(GuideOrder { overrides, ..order(Stage::Dual) }).contains("there is no gate sise"));
    assert!(refused(GuideOrder { back: true, ..order(Stage::Shadow) }).contains("shadow is a later stage"));

    let log = cluster.node(2).guide_log().unwrap();
    assert!(log.breaks.is_empty() && log.epochs.len() > 10, "{log:?}");
    let ring = cluster.node(0).ring(annulus::testing::RING).unwrap();
    assert_eq!(ring.snapshot().instances().len(), NODES);
    assert!(cluster.nodes().all(|node| node.problems().iter().all(|problem| problem.severity != Severity::NotReady)));
}

#[test]
fn one_of_two_concurrent_leaders_is_rejected() {
    let mut cluster = guided::fleet(NODES, 5);
    // Restart node-3 to delay both leaders. Each sees that there is no decision yet, then waits for node-3's first
    // acknowledgement.
    cluster.leave(3);
    cluster.advance(10 * SECOND);
    cluster.restart(3);
    let awaits =
        |node| cluster.run(cluster.node(node).guide_status()).unwrap().fleet.nodes.get("node-3") == Some(&None);
    cluster.until("node-3 is seen, and has not answered", || awaits(0) && awaits(1));
    let lead = |node: usize, goal| cluster.node(node).guide_strict(order(goal));
    let both = cluster.run(async { tokio::join!(lead(0, Stage::Dual), lead(1, Stage::Shadow)) });
    let (goal, refused) = match both {
        (Ok(()), Err(refused)) => (Stage::Dual, refused),
        (Err(refused), Ok(())) => (Stage::Shadow, refused),
        both => panic!("{both:?}"),
    };
    assert!(refused.to_string().contains("another node recorded a decision in the meantime"), "{refused}");
    wait_for(&cluster, 2, goal);
    assert_eq!(cluster.node(2).guide_log().unwrap().breaks, []);
}

#[test]
fn guided_migration_is_rejected_when_disabled() {
    let cluster = Cluster::new(1);
    let refused = cluster.run(cluster.node(0).guide_strict(order(Stage::Dual))).unwrap_err().to_string();
    assert!(refused.contains("migration.enabled"), "{refused}");
    assert!(cluster.run(cluster.node(0).guide_status()).is_none());
}

#[cfg(feature = "slow")]
mod slow {
    use super::*;

    #[test]
    fn sealed_and_clean_stages_are_reported_with_next_steps_on_every_node() {
        let cluster = guided::fleet(NODES, 2);
        assert!(cluster.nodes().all(|node| node.guided_move().is_none() && node.stage() == Some(Stage::Wired)));
        cluster.run(cluster.node(0).guide_strict(order(Stage::Shadow))).unwrap();
        wait_for(&cluster, 0, Stage::Shadow);
        // The stage must come from the guided decision. The store configuration alone would give `dual`.
        assert!(cluster.nodes().all(|node| node.stage() == Some(Stage::Shadow) && !node.guided_move().unwrap().over));
        cluster.run(cluster.node(0).guide_strict(order(Stage::Flipped))).unwrap();
        wait_for(&cluster, 0, Stage::Flipped);
        for (stage, left) in [(Stage::Sealed, "annulus migrate finish"), (Stage::Clean, "kv.store: memberlist")] {
            cluster.run(cluster.node(0).guide_strict(order(stage))).unwrap();
            wait_for(&cluster, 0, stage);
            let since = cluster.node(0).guided_move().unwrap().since_unix_ms;
            cluster.advance(120 * SECOND);
            for node in cluster.nodes() {
                let over = node.guided_move().unwrap();
                assert_eq!(
                    (node.stage(), over.stage, over.over, over.since_unix_ms),
                    (Some(stage), stage, true, since)
                );
                assert!(over.next_steps[0].contains(left), "{over:?}");
                // At these stages the old store is expected to go stale. A rollback is impossible, but no problem is
                // reported.
                assert_eq!(node.migration().unwrap().rollback, Rollback::Impossible);
                let blamed = ["mirror_behind", "fleet_on_other_store", "only_in_other_store", "primary_refuses_writes"];
                assert!(
                    node.problems().iter().all(|problem| !blamed.contains(&&*problem.code)),
                    "{:?}",
                    node.problems()
                );
            }
        }
    }

    #[test]
    fn another_node_resumes_the_migration_without_data_loss_when_the_leader_dies() {
        for seed in 0..6 {
            let mut cluster = guided::fleet(NODES, seed);
            let write = async |node: &Node, number: u64| {
                let flags = node.kv::<annulus::kv::LwwMap<serde_json::Value>>(JSON_PREFIX);
                let set = |flags: &mut annulus::kv::LwwMap<serde_json::Value>| {
                    flags.insert(Now::read(), number.to_string(), number.into());
                    Ok::<_, std::convert::Infallible>(())
                };
                flags.update("flags", set).await.unwrap();
            };
            cluster.run(cluster.node(0).guide_strict(order(Stage::Flipped))).unwrap();
            // Kill the node at a point that depends on the seed.
            for number in 0..=seed * 3 {
                cluster.run(write(cluster.node(1), number));
                cluster.advance(SECOND);
            }
            cluster.kill(0);
            cluster.advance(5 * SECOND);
            cluster.run(cluster.node(2).guide_strict(order(Stage::Flipped))).unwrap();
            cluster.advance(seed as u32 * SECOND);
            cluster.restart(0);
            wait_for(&cluster, 2, Stage::Flipped);
            cluster.until("all read gossip", || cluster.nodes().all(|node| primary(node) == StoreKind::Memberlist));
            for node in cluster.nodes() {
                let flags = node.kv::<annulus::kv::LwwMap<serde_json::Value>>(JSON_PREFIX);
                let found = cluster.run(flags.get("flags")).unwrap().unwrap();
                assert_eq!(found.iter().count() as u64, seed * 3 + 1, "seed {seed}, {}", node.id());
            }
        }
    }

    #[test]
    fn partitioned_leader_waits_for_a_majority_and_reports_it() {
        let cluster = guided::fleet(NODES, 3);
        cluster.run(cluster.node(0).guide_strict(order(Stage::Flipped))).unwrap();
        wait_for(&cluster, 0, Stage::Flipped);
        cluster.cut(&[0], &[1, 2, 3]);
        let sees = || cluster.node(0).members().list.iter().filter(|member| member.is_live()).count();
        cluster.until("node-0 sees nobody else", || sees() == 1);
        // node-0 is cut off from gossip, but can still write its decisions to the shared store.
        cluster.run(cluster.node(0).guide_strict(order(Stage::Wired))).unwrap();
        // Wait until node-0 has dropped the other nodes from its member list.
        cluster.advance(60 * SECOND);
        let status = cluster.run(cluster.node(0).guide_status()).unwrap();
        assert!(status.leads && status.waits[0].starts_with("majority: this node sees 1 of 4 nodes"), "{status:#?}");
        assert_eq!((status.fleet.nodes.len(), status.fleet.gone.len()), (1, 3), "{status:#?}");
        let stores = cluster.nodes().map(primary).collect::<Vec<_>>();
        assert_eq!(stores, [StoreName::MEMBERLIST; NODES], "no node rolled back");
        cluster.heal();
        wait_for(&cluster, 0, Stage::Wired);
    }

    #[test]
    fn isolated_node_restores_its_stage_from_disk_and_reports_a_corrupt_file() {
        let folder = tempfile::tempdir().unwrap();
        let memory = Memory::default();
        let disks = folder.path().to_owned();
        let shared = memory.clone();
        let builder = Cluster::builder(NODES).configure(move |number, config| {
            guided::configure(config);
            config.node.data_dir = disks.join(number.to_string()).display().to_string();
        });
        let mut cluster = builder.build_with(move |_, builder| builder.memory_store(shared.clone())).start();
        cluster.run(cluster.node(0).guide_strict(order(Stage::Flipped))).unwrap();
        wait_for(&cluster, 0, Stage::Flipped);

        memory.set_available(false);
        cluster.cut(&[3], &[0, 1, 2]);
        cluster.kill(3);
        cluster.restart(3);
        cluster.advance(60 * SECOND);
        assert_eq!((cluster.node(3).stage(), primary(cluster.node(3))), (Some(Stage::Flipped), StoreName::MEMBERLIST));

        // Disable guided migration on node-3. Its static configuration alone would select the old store.
        let unguided = Config::clone(cluster.node(3).config()).with(|config| {
            config.migration.enabled = false;
            // This node uses real sockets.
            config.memberlist.bind_addr = vec![[127, 0, 0, 1].into()];
            config.memberlist.bind_port = 0;
            config.memberlist.join_members.clear();
        });
        cluster.kill(3);
        let refused = cluster.run(async { Node::builder(unguided).start_local() }).unwrap_err().to_string();
        assert!(refused.contains("is part of a guided migration that is at flipped"), "{refused}");

        std::fs::write(folder.path().join("3/migration.json"), "{").unwrap();
        cluster.restart(3);
        assert!(cluster.node(3).problems().iter().any(|problem| problem.code == "migration_forgotten"));
        cluster.heal();
        cluster.until("gossip tells it", || primary(cluster.node(3)) == StoreKind::Memberlist);
    }

    #[test]
    fn ack_is_removed_on_leave_and_rewritten_if_deleted_while_the_node_is_live() {
        let mut cluster = guided::fleet(NODES, 4);
        cluster.run(cluster.node(0).guide_strict(order(Stage::Flipped))).unwrap();
        wait_for(&cluster, 0, Stage::Flipped);
        // After the flip all nodes read from gossip, so list their acknowledgements (`answers/`) there.
        let prefix = format!("{}annulus-migration/answers/", cluster.node(0).config().kv.prefix);
        let answers = |cluster: &Cluster| cluster.run(cluster.node(0).store().list(&prefix)).unwrap().len();
        assert_eq!(answers(&cluster), NODES);
        cluster.leave(3);
        cluster.until("the answer of node-3 is gone", || answers(&cluster) == NODES - 1);
        let fleet = cluster.run(cluster.node(0).guide_status()).unwrap().fleet;
        assert!(fleet.gone.is_empty(), "a node that left is not listed as gone: {fleet:#?}");

        cluster.run(cluster.node(0).store().delete(&format!("{prefix}node-1"))).unwrap();
        cluster.until("node-1 has answered again", || answers(&cluster) == NODES - 1);
        cluster.advance(5 * SECOND);
        assert_eq!(answers(&cluster), NODES - 1);
    }
}
