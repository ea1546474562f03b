//! Whether the fleet that stays has a leave.

use std::time::Duration;

use super::harness::Net;
use super::secs;
use crate::swim::{Input, LeaveTerms, SwimConfig, UnconfirmedLeave};
use crate::wire::message::{MemberState, NodeName};

const TIMEOUT: Duration = secs(20);

fn cluster(seed: u64, size: usize) -> Net {
    Net::cluster(seed, size, &SwimConfig::lan())
}

fn begin(net: &mut Net, node: usize, registered: &[&str], removed: &[&str]) {
    let names = |ids: &[&str]| ids.iter().copied().map(NodeName::from).collect();
    let terms = LeaveTerms {
        deadline: net.now.mono + TIMEOUT,
        heartbeat_timeout: secs(60),
        registered: names(registered),
        removed: names(removed),
    };
    net.input(node, Input::Leave);
    net.input(node, Input::CheckLeave(Box::new(terms)));
}

/// Waits for the result of a node's check, and stops the node.
fn finish(net: &mut Net, node: usize, limit: Duration) -> Result<(), UnconfirmedLeave> {
    net.until(limit, "the check ends", |net| net.nodes[node].leave_check.is_some());
    // The network would drop the packets in flight from a stopped node.
    net.run(Duration::from_millis(10));
    net.nodes[node].up = false;
    net.nodes[node].leave_check.take().unwrap()
}

fn reached(result: Result<(), UnconfirmedLeave>) -> Option<usize> {
    match result {
        Err(UnconfirmedLeave::TooFewReached { reached, .. }) => Some(reached),
        _ => None,
    }
}

#[test]
fn a_leave_needs_half_of_the_other_members_however_long_they_have_been_unreachable() {
    for (near, is_confirmed) in [(0, false), (1, false), (2, true), (4, true)] {
        for cut_for in [0, 20, 55, 600] {
            let mut net = cluster(3, 5);
            net.nodes.iter_mut().skip(1 + near).for_each(|node| node.group = 1);
            net.run(secs(cut_for));
            let registered: &[&str] = if cut_for > 60 { &["n1", "n2", "n3", "n4"] } else { &[] };
            begin(&mut net, 0, registered, &[]);
            if is_confirmed {
                assert_eq!(finish(&mut net, 0, Duration::from_millis(100)), Ok(()), "{near} near, {cut_for} s");
            } else {
                assert_eq!(reached(finish(&mut net, 0, TIMEOUT)), Some(near), "{cut_for} s");
            }
        }
    }
}

#[test]
fn two_nodes_that_leave_behind_the_same_cut_both_fail() {
    for size in 3..=5 {
        let mut net = cluster(4, size);
        net.nodes.iter_mut().skip(2).for_each(|node| node.group = 1);
        (0..2).for_each(|node| begin(&mut net, node, &[], &[]));
        assert_eq!([0, 1].map(|node| reached(finish(&mut net, node, TIMEOUT))), [Some(0); 2], "{size} nodes");
    }
}

#[test]
fn all_nodes_may_stop_at_once_or_in_turn() {
    for (size, pause) in [(1, 0), (2, 0), (30, 0), (30, 1), (30, 8), (5, 1000)] {
        let mut net = cluster(5, size);
        for node in 0..size {
            begin(&mut net, node, &[], &[]);
            net.run(Duration::from_millis(pause));
        }
        for node in 0..size {
            assert_eq!(finish(&mut net, node, secs(1)), Ok(()), "n{node} of {size}, {pause} ms apart");
        }
    }
}

#[test]
fn a_peer_has_the_state_after_a_cut_that_heals_during_the_leave() {
    let mut net = cluster(6, 3);
    net.nodes[0].group = 1;
    net.run(secs(50));
    net.nodes[0].user_state = "last".into();
    begin(&mut net, 0, &[], &[]);
    net.run(secs(10));
    net.nodes[0].group = 0;
    assert_eq!(finish(&mut net, 0, secs(1)), Ok(()));
    assert!(net.nodes.iter().flat_map(|node| &node.states).any(|(state, _)| state == "last"));
}

#[test]
fn streams_alone_confirm_a_leave_but_pings_alone_do_not() {
    let mut net = cluster(7, 4);
    net.nodes[0].no_packets = true;
    begin(&mut net, 0, &[], &[]);
    assert_eq!(finish(&mut net, 0, secs(1)), Ok(()));
    net.run(secs(2));
    assert_eq!(net.views("n0"), [Some(MemberState::Left); 3]);

    net.nodes[1].largest_stream = 0;
    begin(&mut net, 1, &[], &[]);
    assert_eq!(finish(&mut net, 1, TIMEOUT), Err(UnconfirmedLeave::NotDelivered));
}

#[test]
fn the_last_node_disregards_a_dead_member_that_was_forgotten_or_died_long_ago() {
    for (dead_for, removed, is_confirmed) in [(20, &[][..], false), (20, &["n1"], true), (90, &[], true)] {
        let mut net = cluster(8, 2);
        net.nodes[1].up = false;
        net.run(secs(dead_for));
        begin(&mut net, 0, &[], removed);
        assert_eq!(finish(&mut net, 0, TIMEOUT).is_ok(), is_confirmed, "{dead_for} s, {removed:?}");
    }
}

#[test]
fn an_instance_without_a_member_keeps_the_last_node_from_confirming() {
    let mut net = cluster(9, 1);
    begin(&mut net, 0, &["other"], &[]);
    assert_eq!(finish(&mut net, 0, Duration::ZERO), Err(UnconfirmedLeave::InstancesRemain(vec!["other".into()])));

    // The instance may be that of a member with another name.
    let mut net = cluster(9, 2);
    (0..2).for_each(|node| begin(&mut net, node, &["other"], &[]));
    assert_eq!(finish(&mut net, 0, secs(1)), Ok(()));
}
