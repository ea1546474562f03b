//! Nodes that are suspended, and then find both expired timers and unread packets.

use std::time::Duration;

use super::harness::Net;
use super::rules::{One, alive};
use super::secs;
use crate::swim::{MemberEvent, SwimConfig};
use crate::test_support::seeds::seeds;
use crate::wire::message::{MemberState, Message, Suspect};

#[test]
fn a_repeatedly_stalled_node_accuses_no_healthy_member() {
    for seed in seeds(0..5) {
        let mut net = Net::cluster(seed, 8, &SwimConfig::lan());
        for stall in [3, 12, 48].repeat(4) {
            net.nodes[0].stalled_until = net.now.mono + secs(stall);
            // The node runs for long enough to send a ping, but not to receive the ack.
            net.run(secs(stall) + Duration::from_micros(500));
        }
        net.until(secs(60), "the stalled node rejoins", |net| net.all_alive(8));
        for (at, event) in net.nodes.iter().flat_map(|node| &node.events) {
            if let MemberEvent::Suspected(member) | MemberEvent::Failed(member) = event {
                assert_eq!(member.name, net.nodes[0].name, "{:?} at {at:?}", member.state);
            }
        }
    }
}

#[test]
fn a_suspicion_that_expires_during_a_stall_waits_briefly_for_a_queued_refutation() {
    let mut one = One::new();
    for (name, host) in [("healthy", 2), ("crashed", 3)] {
        one.packet(Message::Alive(alive(name, host, 1)));
        one.packet(Message::Suspect(Suspect { incarnation: 1, node: name.into(), from: "x".into() }));
    }
    one.tick(secs(60));
    assert_eq!(one.state("healthy"), Some((MemberState::Suspect, 1)));
    one.packet(Message::Alive(alive("healthy", 2, 2)));
    one.tick(Duration::from_millis(500));
    assert_eq!(one.state("healthy"), Some((MemberState::Alive, 2)));
    assert_eq!(one.state("crashed"), Some((MemberState::Dead, 1)));
}
