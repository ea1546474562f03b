//! Detection of a network that loses large messages.

use super::harness::Net;
use super::secs;
use crate::swim::SwimConfig;

fn cluster(seed: u64) -> Net {
    let mut net = Net::cluster(seed, 5, &SwimConfig::lan());
    net.nodes.iter_mut().for_each(|node| node.user_state = (0..=u8::MAX).collect());
    net.run(secs(15));
    net
}

#[test]
fn only_the_node_that_loses_large_messages_reports_it_and_only_while_it_does() {
    for seed in 0..4 {
        let mut net = cluster(seed);
        for _ in 0..2 {
            net.nodes[0].largest_stream = 200;
            net.until(secs(55), "it is reported", |net| net.nodes[0].stalls_until.is_some());
            for _ in 0..120 {
                net.run(secs(1));
                assert!(net.nodes[0].stalls_until.is_some_and(|until| net.now.mono < until), "seed {seed}");
                assert!(net.nodes[1..].iter().all(|node| node.stalls_until.is_none()), "seed {seed}");
            }
            net.nodes[0].largest_stream = usize::MAX;
            net.until(secs(16), "the report ends", |net| net.nodes[0].stalls_until.is_none());
        }
    }
}

#[test]
fn repeated_cuts_are_not_taken_for_lost_large_messages() {
    let mut net = cluster(1);
    for cut_for in 1..25 {
        for (group, time) in [(1, cut_for), (0, 7)] {
            net.nodes[0].group = group;
            for _ in 0..time {
                net.run(secs(1));
                assert!(net.nodes.iter().all(|node| node.stalls_until.is_none()), "a cut of {cut_for} s");
            }
        }
    }
}
