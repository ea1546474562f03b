//! Checks that a wrong setting or clock causes one steady report that names it, in virtual time.

use std::time::Duration;

use annulus::config::{Config, StoreName};
use annulus::kv::StoreKind;
use annulus::node::Health;
use annulus::testing::{Cluster, ClusterBuilder, MemoryBackend};
use annulus::{Node, Problem};
use annulus_testkit::checks::problems::problem;

const SECOND: Duration = Duration::from_secs(1);

/// The node that the tests add with a wrong setting.
const WRONG: usize = 3;

/// Starts three nodes, and adds one whose configuration is changed by `change`.
fn with_wrong_node(builder: ClusterBuilder, change: impl Fn(&mut Config) + 'static) -> Cluster {
    let builder = builder.configure(move |number, config| {
        config.rings[0].num_tokens = 4;
        if number == WRONG {
            change(config);
        }
    });
    let mut cluster = builder.start();
    cluster.add();
    cluster
}

/// Returns builders for three nodes with their ring in gossip, and in a central store.
fn both_kinds_of_store() -> [ClusterBuilder; 2] {
    [Cluster::builder(3), Cluster::builder(3).backend("central", MemoryBackend::default())]
}

/// Waits for a problem on a node, and checks that it is the node's only one for two minutes. Returns its text.
#[track_caller]
fn steady_problem(cluster: &Cluster, number: usize, code: &str) -> String {
    let node = cluster.node(number);
    let problems = || cluster.run(async { node.problems() });
    cluster.until(&format!("node-{number} reports {code}"), || problems().iter().any(|one| one.code == code));
    cluster.advance(2 * SECOND);
    for _ in 0..120 {
        let found = problems();
        assert!(matches!(&found[..], [one] if one.code == code), "node-{number}: {found:#?}");
        cluster.advance(SECOND);
    }
    problems().remove(0).text
}

fn is_healthy(cluster: &Cluster) -> bool {
    cluster.nodes().all(|node| node.verdict().health == Health::Healthy)
}

fn has_seed_notice(node: &Node) -> bool {
    let notices = node.verdict().notices;
    notices.iter().any(|notice| notice.code == "no_seeds" && notice.text.contains("memberlist.join_members"))
}

#[test]
fn a_clock_offset_that_lets_no_heartbeat_expire_is_not_reported() {
    for builder in both_kinds_of_store() {
        let cluster = with_wrong_node(builder, |_| ());
        cluster.skew(WRONG, -35_000);
        for _ in 0..120 {
            cluster.advance(SECOND);
            let problems: Vec<Problem> = cluster.nodes().flat_map(Node::problems).collect();
            assert!(problems.is_empty(), "{problems:#?}");
        }
    }
}

#[test]
fn a_node_without_seeds_blames_them_instead_of_the_ring_key() {
    let cluster = with_wrong_node(Cluster::builder(3), |config| config.memberlist.join_members.clear());
    let text = steady_problem(&cluster, WRONG, "too_few_instances");
    assert!(text.contains("memberlist.join_members") && !text.contains("ring key"), "{text}");
    assert_eq!(cluster.nodes().map(has_seed_notice).collect::<Vec<_>>(), [false, false, false, true]);
}

#[test]
fn a_first_node_without_seeds_has_no_notice_once_others_have_joined() {
    let builder = Cluster::builder(3).configure(|number, config| config.memberlist.join_members.truncate(number));
    let cluster = builder.start();
    assert!(!cluster.nodes().any(has_seed_notice));
}

#[cfg(feature = "slow")]
mod slow {
    use super::*;

    #[test]
    fn a_wrong_advertised_address_is_named_instead_of_blocked_udp() {
        for (ip, port, expected) in [
            ("10.0.0.3", 0, "10.0.0.3:7946, which is the address of node-2"),
            ("10.0.0.77", 0, "advertised address 10.0.0.77:7946"),
            ("10.0.0.4", 7000, "advertised address 10.0.0.4:7000"),
        ] {
            let cluster = with_wrong_node(Cluster::builder(3), move |config| {
                config.memberlist.advertise_addr = ip.to_owned();
                config.memberlist.advertise_port = port;
            });
            let text = steady_problem(&cluster, WRONG, "advertised_address_unreachable");
            assert!(text.contains(expected) && text.contains("memberlist.advertise_addr"), "{text}");
            assert!(!cluster.node(WRONG).metrics().contains(r#"begun_total{code="udp_blocked"}"#), "reported at first");
            assert!((0..WRONG).all(|peer| problem(cluster.node(peer), "advertised_address_unreachable").is_none()));
        }
    }

    #[test]
    fn blocked_udp_and_partitions_are_not_blamed_on_the_advertised_address() {
        let cluster = with_wrong_node(Cluster::builder(3), |_| ());
        let watch = |seconds: u32| {
            for _ in 0..seconds {
                cluster.advance(SECOND);
                assert!(cluster.nodes().all(|node| problem(node, "advertised_address_unreachable").is_none()));
            }
        };
        cluster.block_packets(WRONG, true);
        watch(60);
        assert!(problem(cluster.node(WRONG), "udp_blocked").is_some());
        for _ in 0..3 {
            cluster.cut(&[WRONG], &[0, 1, 2]);
            watch(45);
            cluster.heal();
            watch(20);
        }
    }

    #[test]
    fn a_heartbeat_period_above_the_peers_timeout_is_named_until_the_instance_dies() {
        for builder in both_kinds_of_store() {
            let mut cluster = with_wrong_node(builder, |config| {
                config.rings[0].heartbeat_period = 80 * SECOND;
                config.rings[0].heartbeat_timeout = 300 * SECOND;
            });
            let text = steady_problem(&cluster, 0, "heartbeats_late");
            assert!(text.contains("node-3") && text.contains("lower its heartbeat_period"), "{text}");
            let summary = || cluster.node(0).verdict().summary;
            cluster
                .until("a heartbeat has expired", || summary().starts_with("The heartbeats of node-3 keep arriving"));

            cluster.kill(WRONG);
            cluster.until("the instance counts as dead", || problem(cluster.node(0), "heartbeats_late").is_none());
            let text = steady_problem(&cluster, 0, "ring_degraded");
            assert!(text.contains("annulus ring forget"), "{text}");
        }
    }

    #[test]
    fn a_clock_that_lets_heartbeats_expire_is_named_until_it_is_corrected() {
        let long_period = |_: usize, config: &mut Config| config.rings[0].heartbeat_period = 20 * SECOND;
        for (skew_s, direction) in [(-50, "behind"), (-200, "behind"), (50, "ahead of")] {
            let builder = Cluster::builder(3).backend("central", MemoryBackend::default());
            let cluster = with_wrong_node(builder.configure(long_period), |_| ());
            cluster.skew(WRONG, skew_s * 1000);
            cluster.advance(120 * SECOND);
            let text = steady_problem(&cluster, WRONG, "clock_off");
            assert!(text.contains(&format!("{direction} the clocks of most")), "{text}");
            if skew_s < 0 {
                let text = steady_problem(&cluster, 1, "heartbeats_late");
                assert!(text.contains("node-3") && text.contains("its clock is probably behind"), "{text}");
            }
            cluster.skew(WRONG, 0);
            cluster.until("the fleet is healthy", || is_healthy(&cluster));
        }
    }

    #[test]
    fn a_migrating_node_without_seeds_is_not_healthy_beside_other_instances() {
        let builder = Cluster::builder(3).backend("central", MemoryBackend::default());
        let cluster = with_wrong_node(builder, |config| {
            config.kv.set_multi("central".parse::<StoreName>().unwrap(), StoreKind::Memberlist);
            config.migration.enabled = true;
            config.memberlist.join_members.clear();
        });
        let text = steady_problem(&cluster, WRONG, "alone");
        assert!(text.contains("node-0, node-1 and node-2") && text.contains("memberlist.join_members"), "{text}");
        assert_eq!(cluster.node(WRONG).verdict().health, Health::Degraded);
        assert!(cluster.node(WRONG).ready().is_ok());
    }
}
