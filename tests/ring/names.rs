//! Checks that rings with different names do not share the default key by accident, in virtual time.

use std::time::Duration;

use annulus::config::{Config, PartitionRingConfig, RingConfig};
use annulus::testing::{Cluster, MemoryBackend};
use annulus::{Node, Operation};
use annulus_testkit::checks::problems::problem;

const MINUTE: Duration = Duration::from_secs(60);

/// Starts a cluster with one node, whose store is gossip or a central one.
fn start(gossips: bool, configure: impl Fn(usize, &mut Config) + 'static) -> Cluster {
    let builder = Cluster::builder(1).configure(configure);
    if gossips { builder.start() } else { builder.backend("central", MemoryBackend::default()).start() }
}

fn ids(node: &Node) -> Vec<String> {
    node.rings()[0].snapshot().instances().iter().map(|one| one.id.to_string()).collect()
}

fn is_refused(node: &Node) -> bool {
    problem(node, "ring_key_taken").is_some_and(|problem| problem.text.contains("rings[].key")) && node.ready().is_err()
}

#[test]
fn a_partition_ring_with_another_name_is_refused_unless_the_key_is_shared() {
    for (gossips, shares) in [(true, false), (true, true), (false, false), (false, true)] {
        let mut cluster = start(gossips, move |number, config| {
            let name = if number == 0 { "orders" } else { "logs" };
            config.partition_rings = vec![PartitionRingConfig::named(name).with(|ring| ring.join = number < 2)];
            if shares && number > 0 {
                config.share_ring_key(name);
            }
        });
        let others = [cluster.add(), cluster.add()];
        cluster.advance(MINUTE);
        let owners = cluster.node(0).partition_ring("orders").unwrap().owner_health();
        assert_eq!(owners.contains_key("node-1"), shares);
        assert!(cluster.node(0).ready().is_ok());
        for node in others.map(|number| cluster.node(number)) {
            assert_eq!(is_refused(node), !shares, "{:?}", node.problems());
            assert_eq!(node.partition_ring("logs").unwrap().partition_for_key(7).is_some(), shares);
        }
    }
}

#[cfg(feature = "slow")]
mod slow {
    use super::*;

    #[test]
    fn a_node_neither_joins_nor_reads_a_ring_with_another_name_unless_it_shares_the_key() {
        for (gossips, shares) in [(true, false), (true, true), (false, false), (false, true)] {
            let mut cluster = start(gossips, move |number, config| {
                let name = if number == 0 { "orders" } else { "cache" };
                config.rings = vec![RingConfig::named(name).with(|ring| ring.join = number < 2)];
                if shares && number > 0 {
                    config.share_ring_key(name);
                }
            });
            let others = [cluster.add(), cluster.add()];
            cluster.advance(MINUTE);
            // The ring keeps its name while its only instance restarts.
            cluster.leave(0);
            cluster.advance(MINUTE / 6);
            cluster.restart(0);
            cluster.advance(MINUTE);

            assert!(cluster.node(0).ready().is_ok(), "{:?}", cluster.node(0).ready());
            assert_eq!(ids(cluster.node(0)), ["node-0", "node-1"][..=usize::from(shares)]);
            for node in others.map(|number| cluster.node(number)) {
                assert_eq!(is_refused(node), !shares, "{:?}", node.problems());
                assert_eq!(node.rings()[0].owner(7, Operation::Write).is_some(), shares);
            }
        }
    }

    #[test]
    fn of_two_services_that_start_together_one_stays() {
        for gossips in [true, false] {
            let mut cluster = start(gossips, |number, config| {
                let name = ["orders", "cache"][number % 2];
                config.rings = if number == 0 { Vec::new() } else { vec![RingConfig::named(name)] };
            });
            cluster.delay(&[0, 1, 3], &[2, 4], Duration::from_millis(200));
            let numbers = [(); 4].map(|()| cluster.add());
            cluster.advance(2 * MINUTE);
            let stayed: Vec<_> = numbers.into_iter().filter(|number| !is_refused(cluster.node(*number))).collect();
            assert!(stayed == [1, 3] || stayed == [2, 4], "{stayed:?}");
            let expected: Vec<_> = stayed.iter().map(|number| format!("node-{number}")).collect();
            assert!(stayed.iter().all(|number| ids(cluster.node(*number)) == expected));
        }
    }
}
