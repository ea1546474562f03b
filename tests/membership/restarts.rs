//! A restarted node has a new process tag, and drops its predecessor's traffic. It must still return at once.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use annulus::config::{Config, TransportKind};
use annulus::swim::MemberState;
use annulus::testing::Cluster;

const SECOND: Duration = Duration::from_secs(1);
const TRANSPORTS: [TransportKind; 2] = [TransportKind::Udp, TransportKind::Tcp];

fn without_tag(config: &mut Config) {
    config.memberlist.compact_gossip = false;
    config.memberlist.own_types_to_all = true;
}

/// Returns whether every running node has the current metadata of node `number`, and sees it as alive.
fn is_known(cluster: &Cluster, number: usize) -> bool {
    let name = cluster.node(number).id();
    let own = cluster.node(number).members().list.iter().find(|one| one.name.as_str() == name).unwrap().clone();
    cluster.nodes().all(|node| {
        let members = node.members();
        members.list.iter().any(|one| one.name == own.name && one.tag() == own.tag() && one.state == MemberState::Alive)
    })
}

#[test]
fn every_member_has_the_new_tag_before_the_first_gossip_round() {
    for transport in TRANSPORTS {
        let builder = Cluster::builder(12).configure(move |_, config| config.memberlist.transport = transport);
        let mut cluster = builder.start();
        cluster.kill(7);
        cluster.restart(7);
        cluster.advance(SECOND / 50);
        assert!(is_known(&cluster, 7), "{transport:?}");
    }
}

#[test]
fn members_that_missed_the_new_tag_learn_it_without_the_periodic_push_pull() {
    let builder = Cluster::builder(3).configure(|number, config| {
        config.memberlist.pull_push_interval = Some(3600 * SECOND);
        config.memberlist.join_members.truncate(usize::from(number > 0));
    });
    let mut cluster = builder.start();
    cluster.kill(2);
    cluster.block_packets(1, true);
    cluster.restart(2);
    cluster.advance(5 * SECOND);
    assert!(is_known(&cluster, 2));
}

/// Starts three nodes, stops their only seed, and crashes node 2. Node 2 then gets `id` after `downtime`.
fn restart_without_seeds(configure: impl Fn(&mut Config) + 'static, downtime: Duration, id: &'static str) -> Cluster {
    let has_crashed = Rc::new(Cell::new(false));
    let is_successor = has_crashed.clone();
    let builder = Cluster::builder(3).configure(move |_, config| {
        configure(config);
        config.memberlist.join_members.truncate(1);
        if is_successor.get() {
            id.clone_into(&mut config.node.id);
        }
    });
    let mut cluster = builder.start();
    cluster.leave(0);
    cluster.kill(2);
    has_crashed.set(true);
    cluster.advance(downtime);
    cluster.restart(2);
    cluster
}

#[test]
fn a_failed_member_without_a_tag_must_respond_to_its_name() {
    for (id, is_found) in [("node-2", true), ("stranger", false)] {
        let cluster = restart_without_seeds(without_tag, 300 * SECOND, id);
        cluster.advance(120 * SECOND);
        assert_eq!(is_known(&cluster, 2), is_found, "{id}");
    }
}

#[test]
fn a_member_can_return_without_a_tag() {
    for is_crash in [false, true] {
        let has_tag = Rc::new(Cell::new(true));
        let starts_with_tag = has_tag.clone();
        let builder = Cluster::builder(4).configure(move |_, config| {
            "shop".clone_into(&mut config.memberlist.cluster_label);
            if !starts_with_tag.get() {
                without_tag(config);
            }
        });
        let mut cluster = builder.start();
        if is_crash {
            cluster.kill(3);
        } else {
            cluster.leave(3);
        }
        has_tag.set(false);
        cluster.restart(3);
        cluster.advance(SECOND);
        assert!(is_known(&cluster, 3));
        cluster.complete();
        assert!(cluster.nodes().all(|node| node.labels().unwrap().refused.is_empty()));
    }
}

#[cfg(feature = "slow")]
mod slow {
    use super::*;

    #[test]
    fn a_node_whose_seeds_are_gone_is_found_by_its_name() {
        for transport in TRANSPORTS {
            for (downtime, limit) in [(Duration::ZERO, 6 * SECOND), (300 * SECOND, 45 * SECOND)] {
                for (id, is_found) in [("node-2", true), ("stranger", false)] {
                    let cluster =
                        restart_without_seeds(move |config| config.memberlist.transport = transport, downtime, id);
                    cluster.advance(limit);
                    assert_eq!(is_known(&cluster, 2), is_found, "{id} after {downtime:?} with {transport:?}");
                }
            }
        }
    }
}
