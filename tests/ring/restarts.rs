//! Checks how peers see an instance that stops and starts again, in virtual time.

use std::time::Duration;

use annulus::Operation;
use annulus::ring::InstanceState;
use annulus::testing::{Cluster, MemoryBackend, RING};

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
                assert_eq!(cluster.node(0).verdict().rings[0].unreachable, [""; 0]);
            }
            cluster.complete();

            let killed = cluster.elapsed();
            cluster.kill(successor);
            cluster.until("no lookup uses the dead successor", || users_of_pod(&cluster) == 0);
            assert!(cluster.elapsed() - killed < 30 * SECOND, "the heartbeat had to expire");
        }
    }
}
