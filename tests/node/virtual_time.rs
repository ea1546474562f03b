//! Runs whole nodes in virtual time. Sockets, actors, stores and rings share one thread, and the clock advances when
//! all of them are idle.

use std::time::Duration;

use annulus::swim::NodeRole;
use annulus::testing::{BEGIN, Cluster, RING};
use annulus::{Node, Operation, WaitError};

const SECOND: Duration = Duration::from_secs(1);

fn healthy(node: &Node) -> usize {
    node.ring(RING).unwrap().snapshot().healthy_count(Operation::Write)
}

#[test]
fn partition_heals_and_clock_skew_is_reported() {
    let cluster = Cluster::new(4);
    cluster.cut(&[0, 1], &[2, 3]);
    cluster.until("each side sees itself alone", || cluster.nodes().all(|node| healthy(node) == 2));
    cluster.heal();
    cluster.complete();
    cluster.skew(3, 2 * 3_600_000);
    let is_told = || cluster.node(3).problems().iter().any(|problem| problem.code == "clock_off");
    cluster.until("the node says that its clock is off", is_told);
}

#[test]
fn the_same_seed_gives_the_same_run() {
    let run = |seed| {
        let cluster = Cluster::builder(3).seed(seed).start();
        cluster.advance(60 * SECOND);
        let ring = cluster.node(1).ring(RING).unwrap().status_with_tokens();
        (
            cluster.elapsed(),
            ring.instances.iter().map(|one| (one.timestamp, one.token_list.clone())).collect::<Vec<_>>(),
        )
    };
    let first = run(5);
    assert_eq!(run(5), first);
    assert_ne!(run(6).1, first.1);
}

#[test]
fn plain_threads_wait_without_an_executor() {
    let config = annulus::Config::builder("n")
        .address("10.0.0.1:80")
        .store(annulus::kv::StoreKind::InMemory)
        .ring(RING)
        .build()
        .unwrap();
    let node = Node::builder(config).start_blocking().unwrap();
    let ring = node.ring(RING).unwrap();
    ring.wait_for_instances_blocking(1, 20 * SECOND).unwrap();
    let late = ring.wait_for_instances_blocking(2, SECOND / 10).unwrap_err();
    assert!(matches!(late, WaitError::Late { .. }), "{late}");
    assert_eq!(node.leave_blocking(20 * SECOND).unwrap().unfinished, Vec::<String>::new());
    let ended = ring.wait_for_instances_blocking(2, 20 * SECOND).unwrap_err();
    assert!(matches!(ended, WaitError::Ended { .. }), "{ended}");
}

#[cfg(feature = "slow")]
mod slow {
    use super::*;

    #[test]
    fn cluster_stays_healthy_and_detects_a_killed_node() {
        let mut cluster = Cluster::new(3);
        cluster.advance(900 * SECOND);
        assert!(cluster.nodes().all(|node| healthy(node) == 3));
        let ring = cluster.node(0).ring(RING).unwrap().status();
        assert!(ring.instances.iter().all(|one| one.timestamp > BEGIN as i64 + 900 - 60), "{ring:?}");

        cluster.kill(2);
        cluster.advance(120 * SECOND);
        assert_eq!(cluster.nodes().map(healthy).collect::<Vec<_>>(), [2, 2]);
        assert_eq!(cluster.leave(0), Vec::<String>::new());
        cluster.restart(0);
        cluster.restart(2);
        cluster.complete();
    }

    #[test]
    fn loss_of_the_only_zone_bridge_is_reported_and_other_instances_stay_healthy() {
        let in_zones = |number: usize, config: &mut annulus::Config| {
            config.node.zone = format!("zone-{}", number / 3);
            config.memberlist.zone_aware_routing.enabled = true;
            if number.is_multiple_of(3) {
                config.memberlist.zone_aware_routing.role = NodeRole::Bridge;
            }
        };
        let mut cluster = Cluster::builder(9).configure(in_zones).start();
        cluster.advance(300 * SECOND);
        assert!(cluster.nodes().all(|node| healthy(node) == 9 && node.problems().is_empty()));
        let zones = |node: &Node| node.members().zones().iter().map(|zone| zone.bridges).collect::<Vec<_>>();
        assert_eq!(zones(cluster.node(8)), [1, 1, 1]);
        // This counter grew during startup, while some zones had no bridge yet. Check that it no longer grows.
        let skipped = || {
            let page = cluster.node(8).metrics();
            let name = "memberlist_client_zone_aware_routing_select_nodes_skipped_total ";
            page.lines().find_map(|line| line.strip_prefix(name).map(str::to_owned)).unwrap()
        };
        let before = skipped();
        cluster.advance(60 * SECOND);
        assert_eq!(skipped(), before);

        cluster.kill(3);
        let told = |node: &Node| {
            node.problems().iter().any(|one| one.code == "zone_without_bridge" && one.subject == "zone-1")
        };
        cluster.until("all say so", || cluster.nodes().all(told));
        for _ in 0..30 {
            cluster.advance(10 * SECOND);
            assert!(cluster.nodes().all(|node| healthy(node) == 8 || node.members().zones()[1].members == 3));
        }
        cluster.restart(3);
        cluster.complete();
        cluster.until("it is over", || !cluster.nodes().any(told));
    }
}
