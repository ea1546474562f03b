//! Checks the health verdict and the detection of merged clusters on whole nodes, in virtual time.

use std::sync::Arc;
use std::time::Duration;

use annulus::config::{LookupStrategy, PartitionRingConfig, RingConfig};
use annulus::kv::{StoreKind, Value};
use annulus::node::Health;
use annulus::ring::Desc;
use annulus::testing::{Cluster, RING};
use annulus::{Node, NodeEvent, Operation};
use annulus_core::kv::CasAction;
use annulus_core::ring::Instance;
use futures_util::{FutureExt, StreamExt};

const MINUTE: Duration = Duration::from_secs(60);

fn codes(node: &Node) -> Vec<String> {
    node.problems().into_iter().map(|problem| problem.code.into_owned()).collect()
}

fn wait_for_health(cluster: &Cluster, health: Health, problems: &[&str]) {
    let holds = |node: &Node| node.verdict().health == health && codes(node) == problems;
    cluster.until(&format!("every node is {health} with the problems {problems:?}"), || cluster.nodes().all(holds));
}

fn assert_metrics(node: &Node, samples: &[&str]) {
    let page = node.metrics();
    for sample in samples {
        assert!(page.lines().any(|line| line.trim_end_matches(".0") == *sample), "{sample} is not in {page}");
    }
}

#[test]
fn deaths_change_the_verdict_problems_and_metrics_but_not_readiness() {
    // Use only the first node as a seed, because killing a seed would raise an additional problem.
    let mut cluster = Cluster::builder(3).configure(|_, config| config.memberlist.join_members.truncate(1)).start();
    let verdict = cluster.node(0).verdict();
    assert!(verdict.starting && verdict.summary.contains("15s (min_ready_duration)"), "{verdict:?}");
    wait_for_health(&cluster, Health::Healthy, &[]);
    assert_eq!(cluster.node(0).verdict().next_command, None);

    cluster.kill(2);
    cluster.advance(4 * MINUTE);
    wait_for_health(&cluster, Health::Degraded, &["ring_degraded"]);
    let verdict = cluster.node(0).verdict();
    assert_eq!(verdict.summary, "node-2 has been dead for 4 min. Writes work; one more failure stops 100 % of them.");
    assert_eq!(verdict.next_command.as_deref(), Some("annulus ring ring"));
    assert_eq!(verdict.rings, [cluster.node(0).ring(RING).unwrap().verdict()]);
    assert_metrics(
        cluster.node(0),
        &[
            r#"annulus_health{health="degraded"} 1"#,
            r#"annulus_ring_health{name="ring",health="healthy"} 0"#,
            r#"annulus_ring_health{name="ring",health="degraded"} 1"#,
            r#"annulus_ring_at_risk_ratio{name="ring"} 1"#,
            r#"annulus_ring_unwritable_ratio{name="ring"} 0"#,
        ],
    );

    cluster.kill(1);
    let node = cluster.node(0);
    cluster.until("lookups fail", || node.ring(RING).unwrap().get(7, Operation::Write).is_err());
    assert_eq!(node.verdict().health, Health::Failing);
    cluster.until("the problem is raised", || codes(node).contains(&"too_few_instances".to_owned()));
    assert_metrics(node, &[r#"annulus_ring_unreadable_ratio{name="ring"} 1"#]);
    assert!(node.ready().is_ok());

    cluster.restart(1);
    cluster.restart(2);
    wait_for_health(&cluster, Health::Healthy, &[]);
}

#[test]
fn ring_with_one_replica_is_healthy_and_fails_in_part_when_an_instance_dies() {
    let mut cluster = Cluster::builder(4).configure(|_, config| config.rings[0].replication_factor = 1).start();
    wait_for_health(&cluster, Health::Healthy, &[]);
    cluster.kill(3);
    wait_for_health(&cluster, Health::Failing, &["ring_failing"]);
    let ring = cluster.node(0).ring(RING).unwrap();
    assert_eq!(ring.verdict().unwritable, ring.snapshot().ownership()[3].1);
}

#[test]
fn first_node_of_a_fleet_is_starting_until_the_heartbeat_timeout_ends() {
    let cluster = Cluster::builder(1).configure(|_, config| config.memberlist.join_members.clear()).start();
    let node = cluster.node(0);
    cluster.advance(Duration::from_secs(35));
    let verdict = node.verdict();
    assert!(verdict.starting && codes(node).is_empty(), "{verdict:?}");
    assert!(
        verdict.summary.starts_with("Starting: waiting for 2 more instances (1 of 3 ACTIVE), for 3"),
        "{verdict:?}"
    );
    wait_for_health(&cluster, Health::Failing, &["too_few_instances"]);
}

#[test]
fn node_that_stays_unready_stops_counting_as_starting() {
    let configure = |_: usize, config: &mut annulus::Config| {
        config.memberlist.join_members.clear();
        config.rings[0].replication_factor = 1;
        config.rings[0].min_ready_duration = 60 * MINUTE;
    };
    let cluster = Cluster::builder(1).configure(configure).start();
    cluster.advance(14 * MINUTE);
    assert!(cluster.node(0).verdict().starting);
    cluster.advance(MINUTE);
    let verdict = cluster.node(0).verdict();
    assert!(!verdict.starting && verdict.summary.starts_with("This node is not ready: "), "{verdict:?}");
}

#[test]
fn a_single_gossip_node_is_healthy_with_notices_about_its_seeds_and_label() {
    for (store, label, expected) in [
        (StoreKind::Memberlist, "", &["no_seeds", "no_cluster_label"][..]),
        (StoreKind::Memberlist, "prod", &["no_seeds"]),
        (StoreKind::InMemory, "", &[]),
    ] {
        let configure = move |_: usize, config: &mut annulus::Config| {
            config.rings[0].replication_factor = 1;
            config.memberlist.join_members.clear();
            config.kv.store = store;
            config.memberlist.cluster_label = label.to_owned();
        };
        let cluster = Cluster::builder(1).configure(configure).start();
        wait_for_health(&cluster, Health::Healthy, &[]);
        let notices: Vec<String> = cluster.node(0).verdict().notices.into_iter().map(|notice| notice.code).collect();
        assert_eq!(notices, expected, "{store} {label:?}");
    }
}

/// Returns a cluster with `all` node slots, of which `running` are in use. A node that later starts in a free slot is
/// unknown to the running ones.
fn with_unknown_slots(running: usize, all: usize) -> Cluster {
    let starts = std::cell::Cell::new(0);
    let configure = move |number: usize, config: &mut annulus::Config| {
        // When a node restarts in one of the extra slots, give it a new id so that no other node knows it.
        if starts.replace(starts.get() + 1) >= all && number >= running {
            config.node.id = format!("new-{number}");
            config.memberlist.join_members = vec![format!("10.0.0.{running}:7946"), format!("10.0.0.{all}:7946")];
        }
    };
    let mut cluster = Cluster::builder(all).configure(configure).start();
    for number in running..all {
        cluster.leave(number);
    }
    cluster.advance(5 * MINUTE);
    cluster
}

fn suspected_merge(node: &Node) -> Option<String> {
    node.problems().into_iter().find(|problem| problem.code == "suspected_merge").map(|problem| problem.text)
}

#[test]
fn ring_without_tokens_is_healthy_only_if_its_instances_own_partitions() {
    let configure = |_: usize, config: &mut annulus::Config| {
        for name in ["owners", "plain"] {
            config.rings.push(RingConfig::named(name).with(|ring| {
                ring.key = name.to_owned();
                ring.join = false;
            }));
        }
        config.partition_rings = vec![PartitionRingConfig::named("ingest").with(|ring| {
            ring.instance_ring = "owners".to_owned();
            ring.join = false;
        })];
    };
    let cluster = Cluster::builder(1).configure(configure).start();
    let node = cluster.node(0);
    let timestamp = node.ring(RING).unwrap().snapshot().heartbeat("node-0").unwrap().timestamp;
    let instance = |number: u8| {
        let instance = Instance { addr: format!("10.1.0.{number}:9095").into(), timestamp, ..Instance::default() };
        (Arc::<str>::from(format!("consumer-{number}")), instance)
    };
    for name in ["owners", "plain"] {
        let ring = Desc { instances: (0..5).map(instance).collect(), ..Desc::default() };
        let write = Box::new(move |_: Option<&Value>| CasAction::Write(Value::new(ring.clone())));
        cluster.run(node.store().cas(&format!("{}{name}", node.config().kv.prefix), write)).unwrap();
    }
    cluster.advance(Duration::from_secs(5));

    let owners = node.ring("owners").unwrap().verdict();
    assert_eq!((owners.health, owners.instances, owners.unwritable), (Health::Healthy, 5, 0.0), "{owners:?}");
    let plain = node.ring("plain").unwrap().verdict();
    assert!(plain.health != Health::Healthy && plain.unwritable > 0.99, "{plain:?}");
    let idle = node.problems().into_iter().filter(|problem| problem.code == "owns_nothing");
    assert_eq!(idle.map(|problem| problem.subject).collect::<Vec<_>>(), ["plain"]);
}

#[cfg(feature = "slow")]
mod slow {
    use annulus_core::ring::health::verdict::RESTART_GRACE;

    use super::*;

    #[test]
    fn both_sides_of_a_merge_name_the_foreign_instances() {
        let mut cluster = with_unknown_slots(3, 5);
        cluster.cut(&[0, 1, 2], &[3, 4]);
        cluster.restart(4);
        cluster.restart(3);
        cluster.advance(10 * MINUTE);
        cluster.heal();
        cluster.until("all nodes report the merge", || cluster.nodes().all(|node| suspected_merge(node).is_some()));
        assert!(suspected_merge(cluster.node(0)).unwrap().contains(": new-3 and new-4 appeared"));
        assert!(suspected_merge(cluster.node(4)).unwrap().contains(": node-0, node-1 and node-2 appeared"));
        assert_eq!(cluster.node(0).verdict().health, Health::Degraded);

        cluster.leave(3);
        cluster.leave(4);
        wait_for_health(&cluster, Health::Healthy, &[]);
    }

    #[test]
    fn healed_split_with_a_new_instance_is_not_a_merge() {
        let mut cluster = with_unknown_slots(3, 4);
        cluster.cut(&[0, 1], &[2, 3]);
        cluster.restart(3);
        cluster.advance(10 * MINUTE);
        assert!(cluster.node(0).ring(RING).unwrap().snapshot().instance("new-3").is_none());
        cluster.heal();
        cluster.complete();
        cluster.advance(3 * MINUTE);
        assert_eq!(cluster.nodes().filter_map(suspected_merge).next(), None);
    }

    #[test]
    fn ring_never_looks_healthy_between_a_death_in_gossip_and_the_heartbeat_timeout() {
        for (strategy, killed) in [(LookupStrategy::Annulus, 2..5), (LookupStrategy::Dskit, 4..5)] {
            let configure = move |_: usize, config: &mut annulus::Config| {
                config.memberlist.join_members.truncate(1);
                config.rings[0].lookup_strategy = strategy;
            };
            let mut cluster = Cluster::builder(5).configure(configure).start();
            wait_for_health(&cluster, Health::Healthy, &[]);
            killed.clone().for_each(|number| cluster.kill_host(number));
            let node = cluster.node(0);
            let live = || node.members().list.iter().filter(|member| member.is_live()).count();
            cluster.until("gossip has declared the deaths", || live() == 5 - killed.len());
            cluster.advance(Duration::from_secs(2));
            assert!(node.verdict().summary.starts_with("Gossip has declared node-"), "{:?}", node.verdict());
            cluster.advance(RESTART_GRACE);
            for _ in 0..70 {
                let has_problem = codes(node).iter().any(|code| code.starts_with("ring_"));
                assert!(node.verdict().health != Health::Healthy && has_problem, "{strategy:?}: {:?}", node.verdict());
                cluster.advance(Duration::from_secs(1));
            }
            assert_eq!(node.verdict().rings[0].dead_instances, killed.len());
        }
    }

    #[test]
    fn rolling_restart_and_shutdown_raise_no_problem() {
        for unregister in [false, true] {
            let configure = move |_: usize, config: &mut annulus::Config| {
                config.memberlist.join_members.truncate(1);
                config.rings[0].unregister_on_shutdown = unregister;
            };
            let mut cluster = Cluster::builder(3).configure(configure).start();
            wait_for_health(&cluster, Health::Healthy, &[]);
            let mut events = cluster.node(0).events();
            for number in [1, 2] {
                cluster.leave(number);
                cluster.advance(Duration::from_secs(20));
                assert_eq!(cluster.node(0).verdict().health, Health::Degraded);
                cluster.restart(number);
                wait_for_health(&cluster, Health::Healthy, &[]);
            }
            for number in [2, 1, 0] {
                cluster.advance(Duration::from_secs(2));
                cluster.leave(number);
            }
            while let Some(event) = events.next().now_or_never().flatten() {
                // The only expected problem is `alone`, which the last remaining node reports.
                assert!(!matches!(&event, NodeEvent::ProblemBegan { code, .. } if *code != "alone"), "{event:?}");
            }
        }
    }
}
