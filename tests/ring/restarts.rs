//! Checks how peers see an instance that stops and starts again, in virtual time.

use std::time::Duration;

use annulus::Operation;
use annulus::ring::InstanceState;
use annulus::testing::{Cluster, ClusterBuilder, MemoryBackend, RING};
use annulus_core::ring::owner_map;
use annulus_testkit::checks::problems::problem;

const SECOND: Duration = Duration::from_secs(1);

/// The number of nodes that never stop. All further nodes are processes of the instance `pod`.
const STABLE: usize = 7;

/// Returns the number of stable nodes whose lookups use the instance `pod`.
fn users_of_pod(cluster: &Cluster) -> usize {
    let rings = (0..STABLE).map(|number| cluster.node(number).ring(RING).unwrap());
    rings.filter(|ring| ring.snapshot().is_healthy("pod", Operation::Write)).count()
}

#[test]
fn an_instance_that_stops_at_any_moment_of_its_start_is_kept_as_leaving() {
    for gossips in [true, false] {
        let builder = Cluster::builder(2).configure(|_, config| config.rings[0].unregister_on_shutdown = false);
        let builder = if gossips { builder } else { builder.backend("central", MemoryBackend::default()) };
        let mut cluster = builder.start();
        let entry = |cluster: &Cluster| cluster.node(0).ring(RING).unwrap().desc().instances["node-1"].clone();
        let tokens = entry(&cluster).tokens;
        cluster.delay(&[0], &[1], Duration::from_millis(2));
        cluster.leave(1);
        for milliseconds in 0..16 {
            cluster.restart(1);
            cluster.advance(Duration::from_millis(milliseconds));
            assert_eq!(cluster.leave(1), [""; 0]);
            cluster.advance(3 * SECOND);
            assert_eq!(entry(&cluster).state, InstanceState::Leaving, "after {milliseconds} ms, gossip: {gossips}");
            assert_eq!(entry(&cluster).tokens, tokens);
        }
    }
}

/// Returns a cluster whose store is gossip or a central one.
fn on_store(builder: ClusterBuilder, gossips: bool) -> Cluster {
    if gossips { builder.start() } else { builder.backend("central", MemoryBackend::default()).start() }
}

#[test]
fn keys_keep_their_owners_through_a_rolling_restart_and_a_full_stop() {
    for gossips in [true, false] {
        let mut cluster = on_store(Cluster::builder(3), gossips);
        let owners = |cluster: &Cluster| owner_map(&cluster.node(0).ring(RING).unwrap().desc());
        let before = owners(&cluster);
        for number in 0..3 {
            cluster.leave(number);
            cluster.complete();
            cluster.restart(number);
            cluster.complete();
        }
        assert_eq!(owners(&cluster), before);
        (0..3).for_each(|number| drop(cluster.leave(number)));
        (0..3).rev().for_each(|number| cluster.restart(number));
        cluster.complete();
        assert_eq!(owners(&cluster), before);
    }
}

#[cfg(feature = "slow")]
mod slow {
    use super::*;

    #[test]
    fn a_death_applies_to_the_process_that_died_and_not_to_its_successor() {
        for downtime in [0, 3] {
            let builder = Cluster::builder(STABLE + 1).configure(|number, config| {
                if number >= STABLE {
                    config.node.id = "pod".to_owned();
                    config.node.address = "pod.example:80".to_owned();
                }
            });
            let mut cluster = builder.start();
            cluster.advance(20 * SECOND);
            cluster.kill(STABLE);
            cluster.advance(downtime * SECOND);
            let successor = cluster.add();
            for step in 0..160 {
                cluster.advance(SECOND / 2);
                assert_eq!(users_of_pod(&cluster), STABLE, "at step {step}, after {downtime} s of downtime");
                // The crash is noticed at once, and counts until the successor has contacted the node.
                if step >= 2 * downtime {
                    assert_eq!(cluster.node(0).verdict().rings[0].unreachable, [""; 0], "at step {step}");
                }
            }
            cluster.complete();

            let killed = cluster.elapsed();
            cluster.kill(successor);
            cluster.until("no lookup uses the dead successor", || users_of_pod(&cluster) == 0);
            assert!(cluster.elapsed() - killed < 30 * SECOND, "the heartbeat had to expire");
        }
    }

    #[test]
    fn a_second_process_with_one_id_waits_until_the_first_has_stopped() {
        for (gossips, crashes) in [(true, false), (true, true), (false, false), (false, true)] {
            let builder = Cluster::builder(3).configure(|number, config| {
                config.memberlist.randomize_node_name = true;
                if number >= 2 {
                    config.node.id = "pod".to_owned();
                }
            });
            let mut cluster = on_store(builder, gossips);
            let entry = |cluster: &Cluster| cluster.node(0).ring(RING).unwrap().snapshot().instance("pod").cloned();
            let first = entry(&cluster).unwrap();
            let second = cluster.add();
            cluster.until("the second yields", || problem(cluster.node(second), "id_taken").is_some());
            cluster.advance(20 * SECOND);
            for _ in 0..200 {
                cluster.advance(SECOND);
                assert_eq!(entry(&cluster).unwrap().addr, first.addr);
                assert!(cluster.node(2).ready().is_ok() && cluster.node(second).ready().is_err());
            }

            if crashes {
                cluster.kill(2);
                cluster.advance(120 * SECOND);
            } else {
                assert_eq!(cluster.leave(2), [""; 0]);
            }
            cluster.until("the second takes over", || cluster.node(second).ready().is_ok());
            assert_eq!(&*entry(&cluster).unwrap().addr, cluster.host(second).address());
            assert_eq!(entry(&cluster).unwrap().tokens, first.tokens);
        }
    }
}
