//! Checks that problems end with their cause, in virtual time.

use std::time::Duration;

use annulus::testing::{Cluster, ClusterBuilder, MemoryBackend};
use annulus::{Fault, Node, Problem};
use annulus_core::wire::Label;
use annulus_testkit::checks::problems::problem;

const SECOND: Duration = Duration::from_secs(1);

/// Two default heartbeat timeouts.
const RECOVERY: Duration = Duration::from_secs(120);

fn in_gossip(nodes: usize) -> ClusterBuilder {
    Cluster::builder(nodes).configure(|_, config| config.rings[0].num_tokens = 4)
}

fn in_central_store(nodes: usize) -> ClusterBuilder {
    in_gossip(nodes).backend("central", MemoryBackend::default())
}

fn has(cluster: &Cluster, number: usize, code: &str) -> bool {
    cluster.run(async { problem(cluster.node(number), code).is_some() })
}

#[track_caller]
fn assert_no_problems(cluster: &Cluster) {
    let problems: Vec<Problem> = cluster.run(async { cluster.nodes().flat_map(Node::problems).collect() });
    assert!(problems.is_empty(), "{problems:#?}");
}

#[test]
fn a_label_plan_raises_no_problem_and_changes_no_members_label() {
    // Only node 0 has taken the first step.
    let builder = in_gossip(3).configure(|number, config| {
        config.memberlist.cluster_label_verification_disabled = number == 0;
    });
    let cluster = builder.start();
    let plan = |number| cluster.run(cluster.node(number).plan_label(Some(Label::new("prod").unwrap()))).unwrap();
    assert!(plan(1).safe);
    assert!(cluster.node(2).labels().unwrap().refused.is_empty(), "the first step needs no pings");
    assert_eq!(plan(0).in_the_way.len(), 2);
    assert!(!cluster.node(2).labels().unwrap().sent.contains_key("prod"));
    assert_no_problems(&cluster);
}

#[test]
fn a_member_that_sends_a_rejected_label_is_reported_although_it_is_alive() {
    let starts = std::cell::Cell::new(0);
    let builder = in_gossip(3).configure(move |number, config| {
        config.memberlist.cluster_label_verification_disabled = number != 0;
        if number == 2 && starts.replace(starts.get() + 1) > 0 {
            config.memberlist.cluster_label = "prod".to_owned();
        }
    });
    let mut cluster = builder.start();
    cluster.kill(2);
    cluster.restart(2);
    cluster.advance(RECOVERY);
    assert!(has(&cluster, 0, "foreign_label"));
}

#[cfg(feature = "slow")]
mod slow {
    use super::*;

    #[test]
    fn clocks_that_are_set_back_together_are_not_blamed_but_a_single_one_is() {
        for ahead_s in [600, 7200] {
            for builder in [in_gossip(3), in_central_store(3)] {
                let cluster = builder.start();
                (0..3).for_each(|number| cluster.skew(number, ahead_s * 1000));
                cluster.advance(RECOVERY);
                cluster.skew(2, 0);
                cluster.advance(RECOVERY);
                assert!(has(&cluster, 2, "clock_off"), "{ahead_s} s");

                cluster.skew(0, 0);
                cluster.skew(1, 0);
                cluster.advance(RECOVERY);
                for _ in 0..60 {
                    assert_no_problems(&cluster);
                    cluster.advance(10 * SECOND);
                }
            }
        }
    }

    #[test]
    fn the_clock_of_a_dead_instance_is_no_evidence() {
        let mut cluster = in_central_store(2).start();
        cluster.skew(1, 600_000);
        cluster.advance(RECOVERY);
        assert!(has(&cluster, 0, "clock_off"));
        cluster.kill(1);
        cluster.advance(RECOVERY);
        assert!(!has(&cluster, 0, "clock_off"));
    }

    #[test]
    fn a_future_heartbeat_that_ends_while_the_watcher_restarts_is_cleared() {
        let mut cluster = in_central_store(3).start();
        cluster.skew(2, 7_200_000);
        cluster.advance(RECOVERY);
        assert!(has(&cluster, 0, "future_heartbeat"));
        cluster.kill(2);
        cluster.node(0).drill("ring-watcher/ring", Fault::Stop).unwrap();
        cluster.run(cluster.node(1).ring("ring").unwrap().forget("node-2")).unwrap();
        cluster.advance(10 * SECOND);
        assert!(!has(&cluster, 0, "future_heartbeat"));
    }

    #[test]
    fn blocked_udp_that_ends_while_the_membership_actor_restarts_is_cleared() {
        let cluster = in_gossip(4).start();
        cluster.block_packets(3, true);
        cluster.advance(60 * SECOND);
        assert!(has(&cluster, 0, "udp_blocked"));
        cluster.block_packets(3, false);
        cluster.node(0).drill("membership", Fault::Stop).unwrap();
        cluster.advance(RECOVERY);
        assert!(!has(&cluster, 0, "udp_blocked"));
    }
}
