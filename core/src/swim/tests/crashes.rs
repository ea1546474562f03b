//! The quick verdict on a process that has ended, and the faults that must not cause one.

use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use rand::SeedableRng;
use rand::rngs::SmallRng;

use super::harness::Net;
use super::secs;
use crate::swim::{Input, MemberEvent, SwimConfig, Trailer, WatchEnd};
use crate::test_support::seeds::seeds;
use crate::wire::compact::{Compact, CompactMessage, CrashMessage};
use crate::wire::message::{MemberState, Message};
use crate::wire::{ProcessTag, encode_message};

const SEEDS: Range<u64> = 0..10;

/// The time in which a verdict reaches every member, if no packet is lost.
const QUICK: Duration = Duration::from_millis(200);

/// The shortest suspicion.
const SLOW: Duration = secs(4);

/// Adds the node `n{number}` with a new tag.
fn add_annulus(net: &mut Net, seed: u64, number: usize) -> usize {
    let mut rng = SmallRng::seed_from_u64(seed * 1000 + net.nodes.len() as u64);
    let meta = Trailer { tag: Some(ProcessTag::random(&mut rng)), ..Trailer::default() }.around(&Bytes::new());
    net.add_with_meta(&format!("n{number}"), 7000 + number as u16, &SwimConfig::lan(), meta)
}

/// Returns a fleet whose first `annulus` members have tags. The others behave like Go members.
fn fleet(seed: u64, annulus: usize, size: usize) -> Net {
    let mut net = Net::new(seed);
    for number in 0..size {
        match number < annulus {
            true => add_annulus(&mut net, seed, number),
            false => net.add(&format!("n{number}"), 7000 + number as u16, &SwimConfig::lan()),
        };
    }
    net.join_all_to_first();
    net.until(secs(60), "the fleet forms", |net| net.all_alive(size));
    net.run(secs(5));
    net
}

fn is_dead(net: &Net, node: usize) -> bool {
    net.views(net.nodes[node].name.as_str()).iter().all(|view| *view == Some(MemberState::Dead))
}

fn watchers_of(net: &Net, node: usize) -> Vec<usize> {
    net.watches.iter().filter(|(_, watched)| **watched == node).map(|((watcher, _), _)| *watcher).collect()
}

fn reject(net: &mut Net, group: &[usize], others: &[usize]) {
    net.cuts_refuse = true;
    for one in group {
        net.cuts.extend(others.iter().map(|other| (*one.min(other), *one.max(other))));
    }
}

/// Returns the number of times that a member has declared another one dead.
fn deaths(net: &Net) -> usize {
    let events = net.nodes.iter().flat_map(|node| &node.events);
    events.filter(|(_, event)| matches!(event, MemberEvent::Failed(_))).count()
}

#[track_caller]
fn assert_no_death_within(net: &mut Net, time: Duration, seed: u64) {
    net.run(time);
    assert_eq!(deaths(net), 0, "seed {seed}");
}

#[test]
fn every_member_learns_of_a_killed_process_at_once() {
    for seed in seeds(SEEDS) {
        for (annulus, size) in [(3, 3), (10, 10), (30, 30), (3, 10)] {
            let mut net = fleet(seed, annulus, size);
            assert!((0..annulus).all(|node| watchers_of(&net, node).len() == 2));
            assert_eq!(net.watches.len(), 2 * annulus, "a member without a tag is not watched");
            net.kill(1, Duration::ZERO);
            net.until(QUICK, "the verdict", |net| is_dead(net, 1));
            assert!(net.nodes.iter().all(|node| node.swim.stats().messages_refused.is_empty()));
            assert!(net.nodes.iter().all(|node| node.heard.is_empty()), "the store gets no message");
        }
    }
}

#[test]
fn a_listener_that_outlives_the_streams_is_dialed_again() {
    for seed in seeds(SEEDS) {
        let mut net = fleet(seed, 5, 5);
        net.kill(1, Duration::from_millis(100));
        net.until(2 * QUICK, "the verdict", |net| is_dead(net, 1));
    }
}

#[test]
fn lost_packets_only_delay_the_verdict() {
    for seed in seeds(SEEDS) {
        let mut net = fleet(seed, 10, 10);
        net.loss = 0.2;
        net.kill(1, Duration::ZERO);
        net.until(secs(2), "the verdict", |net| is_dead(net, 1));
    }
}

#[test]
fn a_confirmation_after_the_last_round_still_counts() {
    for seed in seeds(SEEDS) {
        let mut net = fleet(seed, 3, 3);
        // The only helper is busy, and starts no check of its own.
        net.watches.retain(|(watcher, _), _| *watcher != 2);
        net.nodes[2].stalled_until = net.now.mono + Duration::from_millis(700);
        net.kill(1, Duration::ZERO);
        // A probe of the helper can lengthen the last round to three times that pause.
        net.until(secs(3), "the verdict", |net| is_dead(net, 1));
    }
}

#[test]
fn a_member_that_crashes_with_its_watchers_is_found_by_a_suspicion() {
    for seed in seeds(SEEDS) {
        let mut net = fleet(seed, 10, 10);
        let victims = [watchers_of(&net, 1), vec![1]].concat();
        victims.iter().for_each(|victim| net.kill(*victim, Duration::ZERO));
        net.until(secs(40), "the verdicts", |net| victims.iter().all(|victim| is_dead(net, *victim)));
    }
}

#[test]
fn a_member_without_a_tag_survives_reloads_of_its_firewall() {
    for seed in seeds(SEEDS) {
        let mut net = fleet(seed, 4, 5);
        for _ in 0..4 {
            reject(&mut net, &[4], &[0, 1, 2, 3]);
            net.run(Duration::from_millis(1500));
            net.cuts.clear();
            assert_no_death_within(&mut net, secs(10), seed);
        }
    }
}

#[test]
fn silence_is_no_evidence_even_after_a_close() {
    for seed in seeds(SEEDS) {
        let mut net = fleet(seed, 8, 10);
        net.end_watches_on(1, WatchEnd::Closed);
        net.nodes[1].up = false;
        net.nodes[9].up = false;
        net.end_watches_on(2, WatchEnd::Closed);
        net.nodes[2].stalled_until = net.now.mono + secs(60);
        assert_no_death_within(&mut net, SLOW, seed);
    }
}

#[test]
fn a_refusal_that_no_member_confirms_is_no_evidence() {
    for seed in seeds(SEEDS) {
        let mut net = fleet(seed, 2, 2);
        net.kill(1, Duration::ZERO);
        assert_no_death_within(&mut net, SLOW, seed);

        // The member is also paused, so only its open port speaks for it.
        let mut net = fleet(seed, 5, 5);
        let watchers = watchers_of(&net, 1);
        net.end_watches_on(1, WatchEnd::Closed);
        reject(&mut net, &[1], &watchers[..1]);
        net.nodes[1].stalled_until = net.now.mono + secs(3);
        assert_no_death_within(&mut net, secs(30), seed);
    }
}

#[test]
fn a_member_that_a_helper_reaches_survives_the_refusals_of_others() {
    for seed in seeds(SEEDS) {
        let mut net = fleet(seed, 4, 4);
        let watchers = watchers_of(&net, 1);
        net.end_watches_on(1, WatchEnd::Closed);
        reject(&mut net, &[1], &watchers);
        assert_no_death_within(&mut net, secs(30), seed);
    }
}

#[test]
fn groups_behind_a_rejecting_firewall_wait_for_their_suspicions() {
    for seed in seeds(SEEDS) {
        for (annulus, split) in [(10, 5), (10, 9), (5, 5), (8, 8), (3, 3)] {
            let mut net = fleet(seed, annulus, 10);
            let nodes = Vec::from_iter(0..10);
            let (group, others) = nodes.split_at(split);
            others.iter().for_each(|node| net.end_watches_on(*node, WatchEnd::Other));
            reject(&mut net, group, others);
            net.run(secs(60));
            for node in &net.nodes {
                assert!(node.swim.crashes.crashed.is_empty(), "seed {seed}, {annulus} with tags, split at {split}");
            }
            assert!(deaths(&net) > 0);
        }
    }
}

#[test]
fn watches_that_keep_closing_are_reopened_with_a_backoff() {
    let streams = |net: &Net| net.nodes.iter().map(|node| node.streams_opened).sum::<usize>();
    for seed in seeds(SEEDS) {
        let mut net = fleet(seed, 5, 5);
        let before = streams(&net);
        for _ in 0..600 {
            net.end_watches_on(1, WatchEnd::Closed);
            assert_no_death_within(&mut net, Duration::from_millis(100), seed);
        }
        // Each of two watchers dials twice for each of six closes. The rest are push/pulls.
        assert!(streams(&net) - before <= 24 + 15, "seed {seed}: {} streams", streams(&net) - before);
        net.run(secs(600));
        assert_eq!(net.watches.len(), 10);
    }
}

#[test]
fn a_member_that_has_left_is_not_declared_dead_by_watchers_that_missed_the_leave() {
    for seed in seeds(SEEDS) {
        let mut net = fleet(seed, 4, 4);
        let watchers = watchers_of(&net, 1);
        watchers.iter().for_each(|watcher| net.nodes[*watcher].no_packets = true);
        net.input(1, Input::Leave);
        net.run(Duration::from_millis(20));
        watchers.iter().for_each(|watcher| net.nodes[*watcher].no_packets = false);
        net.kill(1, Duration::ZERO);
        assert_no_death_within(&mut net, secs(10), seed);
    }
}

#[test]
fn a_late_verdict_does_not_hit_a_successor() {
    for seed in seeds(SEEDS) {
        for downtime in [0, 30, 110, 500] {
            let mut net = fleet(seed, 5, 5);
            let process = net.member(0, "n1").unwrap().process();
            net.kill(1, Duration::ZERO);
            net.run(Duration::from_millis(downtime));
            let successor = add_annulus(&mut net, seed, 1);
            net.input(successor, Input::Join { id: 1, seeds: vec![net.nodes[0].addr] });
            net.run(secs(1));
            assert!(net.all_alive(5), "seed {seed}, down for {downtime} ms");

            net.nodes.iter_mut().for_each(|node| node.events.clear());
            let verdict = Compact { from: "n2".into(), body: CompactMessage::Crash(CrashMessage::Crashed(process)) };
            let bytes = encode_message(&Message::User(verdict.encode()));
            net.input(0, Input::Packet { from: net.nodes[2].addr, bytes });
            assert_no_death_within(&mut net, secs(30), seed);
        }
    }
}

#[test]
fn members_that_have_just_restarted_are_believed() {
    for seed in seeds(SEEDS) {
        let mut net = fleet(seed, 4, 4);
        for number in 0..4 {
            net.kill(number, Duration::ZERO);
            net.until(QUICK, "the verdict", |net| is_dead(net, number));
            let successor = add_annulus(&mut net, seed, number);
            net.input(successor, Input::Join { id: 1, seeds: vec![net.nodes[(number + 1) % 4].addr] });
            net.run(secs(2));
        }
    }
}

#[test]
fn a_successor_without_seeds_is_found_within_seconds() {
    for seed in seeds(SEEDS) {
        let mut net = fleet(seed, 5, 5);
        net.kill(0, Duration::ZERO);
        net.run(secs(3));
        let successor = add_annulus(&mut net, seed, 0);
        net.nodes[successor].swim.set_has_no_seed(true);
        net.until(secs(2), "the fleet is whole", |net| net.all_alive(5));
    }
}
