//! The quick verdict on a killed process, in whole nodes. The core's tests cover the faults of the network.

use std::time::Duration;

use annulus::swim::MemberState;
use annulus::testing::Cluster;
use annulus::{Fault, Node};

const QUICK: Duration = Duration::from_millis(200);

fn start(nodes: usize) -> Cluster {
    let cluster = Cluster::new(nodes);
    cluster.advance(Duration::from_secs(5));
    cluster
}

fn sees(node: &Node, name: &str, state: MemberState) -> bool {
    node.members().list.iter().any(|member| member.name.as_str() == name && member.state == state)
}

fn all_see(cluster: &Cluster, name: &str, state: MemberState) -> bool {
    cluster.nodes().all(|node| sees(node, name, state))
}

/// Advances the time, and runs `check` every 50 ms.
fn watch(cluster: &Cluster, seconds: u32, check: impl Fn()) {
    for _ in 0..20 * seconds {
        cluster.advance(Duration::from_millis(50));
        check();
    }
}

#[test]
fn killed_actors_do_not_look_like_a_crash_and_do_not_hide_a_later_one() {
    let mut cluster = start(4);
    for actor in ["transport", "membership"] {
        for fault in [Fault::Stop, Fault::Panic] {
            cluster.run(async { cluster.nodes().for_each(|node| node.drill(actor, fault).unwrap()) });
            watch(&cluster, 12, || {
                assert!(cluster.nodes().all(|node| all_see(&cluster, node.id(), MemberState::Alive)));
            });
        }
    }
    cluster.kill(3);
    cluster.advance(QUICK);
    assert!(all_see(&cluster, "node-3", MemberState::Dead));
}

#[test]
fn a_restart_within_a_second_raises_no_problem() {
    let mut cluster = start(5);
    for number in 0..5 {
        let name = format!("node-{number}");
        let assert_no_problem = |cluster: &Cluster| {
            for node in cluster.nodes().filter(|node| node.id() != name) {
                let problems = cluster.run(async { node.problems() });
                assert!(problems.is_empty(), "{}: {problems:?}", node.id());
            }
        };
        cluster.kill(number);
        watch(&cluster, 1, || assert_no_problem(&cluster));
        assert!(all_see(&cluster, &name, MemberState::Dead));
        cluster.restart(number);
        watch(&cluster, 1, || assert_no_problem(&cluster));
        watch(&cluster, 10, || {
            assert!(all_see(&cluster, &name, MemberState::Alive));
            assert_no_problem(&cluster);
        });
    }
}

#[test]
fn a_leave_is_no_crash_even_if_its_packets_are_lost() {
    let mut cluster = start(12);
    cluster.lose(1.0);
    cluster.leave(4);
    cluster.lose(0.0);
    let is_dead = |node: &Node| sees(node, "node-4", MemberState::Dead);
    watch(&cluster, 2, || assert!(!cluster.nodes().any(is_dead)));
}
