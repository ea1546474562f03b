//! Tests the broadcast queues, and how they share the space in a packet.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::fixture;
use crate::clock::Now;
use crate::swim::gossip::audience::{Audience, Recipients};
use crate::swim::gossip::broadcasts::{Broadcasts, StreamRound, Streamed};
use crate::swim::gossip::gossip;
use crate::swim::gossip::transmit_queue::Transmission;
use crate::swim::gossip::writes::gossip_writes;
use crate::swim::{MAX_USER_QUEUE, UserBroadcast, push_pull_interval, retransmit_limit};
use crate::wire::COMPOUND_PART;
use crate::wire::compact::Beat;
use crate::wire::message::{Removal, Removed};

/// An audience of non-Annulus members only.
fn others() -> Audience {
    Audience { others: true, ..Audience::default() }
}

pub(super) fn user(key: &str, content: &[&str], version: u64, len: usize) -> UserBroadcast {
    let content = content.iter().map(|part| (*part).to_owned()).collect();
    let payload = Bytes::from(vec![b'u'; len]);
    UserBroadcast {
        key: Arc::from(key),
        content,
        version,
        local: true,
        annulus_only: false,
        payload,
        beats: Vec::new(),
        retires: Vec::new(),
        removes: None,
    }
}

fn lens(transmissions: Vec<Transmission>) -> Vec<usize> {
    transmissions.iter().map(|transmission| transmission.message.len()).collect()
}

fn member(broadcasts: &mut Broadcasts, i: usize, len: usize) {
    broadcasts.push_member(format!("n{i}").into(), Bytes::from(vec![b'm'; len]));
}

#[test]
fn the_retransmit_limit_follows_memberlist_but_is_higher_in_small_clusters() {
    for (members, limit) in [(1, 9), (9, 9), (10, 8), (99, 8), (100, 12), (999, 12), (1000, 16)] {
        assert_eq!(retransmit_limit(4, members, 3), limit, "{members} members");
    }
    assert_eq!(retransmit_limit(4, 5, 1), 4, "never below memberlist's");
}

#[test]
fn push_pull_slows_down_above_thirty_two_members() {
    let base = Duration::from_secs(30);
    for (members, seconds) in [(0, 30), (32, 30), (33, 60), (64, 60), (65, 90), (128, 90), (129, 120), (1000, 180)] {
        assert_eq!(push_pull_interval(base, members).as_secs(), seconds, "{members} members");
    }
}

#[test]
fn member_broadcast_replaces_an_older_one_for_the_same_member() {
    let mut broadcasts = Broadcasts::new();
    member(&mut broadcasts, 1, 10);
    member(&mut broadcasts, 2, 10);
    member(&mut broadcasts, 1, 20);
    assert_eq!(broadcasts.len(), 2);
    assert_eq!(lens(broadcasts.fetch(1000, [3; 2], false)), [20, 10]);
}

#[test]
fn a_user_broadcast_replaces_those_that_it_makes_superfluous() {
    // (queued, new, replaced)
    let rows: [(UserBroadcast, UserBroadcast, bool); 6] = [
        (user("k", &["a"], 1, 9), user("k", &["a"], 1, 9), true),
        (user("k", &["a"], 1, 9), user("k", &["a", "b"], 2, 9), true),
        (user("k", &["a", "b"], 1, 9), user("k", &["a"], 2, 9), false),
        (user("k", &["a"], 2, 9), user("k", &["a"], 1, 9), false),
        (user("k", &["a"], 1, 9), user("other", &["a"], 2, 9), false),
        (user("k", &["a"], 1, 9), UserBroadcast { local: false, ..user("k", &["a"], 2, 9) }, false),
    ];
    for (queued, new, replaced) in rows {
        let mut broadcasts = Broadcasts::new();
        broadcasts.push_user_without_compact(queued.clone());
        broadcasts.push_user_without_compact(new.clone());
        assert_eq!(broadcasts.len(), if replaced { 1 } else { 2 }, "{queued:?} {new:?}");
    }
}

/// Takes ten bytes from a payload.
#[derive(Debug)]
pub(super) struct Shortens;

impl Removal for Shortens {
    fn take_from(&self, payload: Bytes, others: &[Arc<dyn Removal>]) -> Option<Bytes> {
        let taken = 10 * (1 + others.len());
        (taken < payload.len()).then(|| payload.slice(taken..))
    }
}

/// Returns a relayed removal with a message of two bytes.
fn removal(content: &[&str], version: u64, removed: Removed) -> UserBroadcast {
    UserBroadcast { local: false, removes: Some(removed), ..user("k", content, version, 1) }
}

#[test]
fn a_removal_shortens_every_earlier_broadcast_of_its_entries_and_keeps_their_counts() {
    let mut broadcasts = Broadcasts::new();
    broadcasts.push_user_without_compact(user("k", &["a", "b"], 1, 100));
    broadcasts.push_user_without_compact(user("k", &["a"], 2, 20));
    broadcasts.push_user_without_compact(user("k", &["c"], 3, 50));
    broadcasts.fetch(1000, [2; 2], false);

    for version in [4, 5] {
        broadcasts.push_user_without_compact(removal(&["a", "b"], version, Removed::Entries(Arc::new(Shortens))));
    }
    assert_eq!(lens(broadcasts.fetch(1000, [2; 2], false)), [81, 51, 2]);
    assert_eq!(broadcasts.queued_updates().bytes, 2);
}

#[test]
fn a_delete_drops_the_earlier_broadcasts_of_only_its_key() {
    let mut broadcasts = Broadcasts::new();
    broadcasts.push_user_without_compact(user("k", &["a", "b"], 1, 100));
    broadcasts.push_user_without_compact(user("k", &["a"], 2, 5000));
    broadcasts.push_user_without_compact(user("key", &["a"], 3, 50));
    broadcasts.push_user_without_compact(removal(&[], 4, Removed::Key));
    assert_eq!(lens(broadcasts.fetch(9000, [2; 2], false)), [51, 2]);
}

#[test]
fn each_broadcast_is_sent_as_often_as_the_limit_says() {
    let mut broadcasts = Broadcasts::new();
    for i in 0..5 {
        member(&mut broadcasts, i, 100 + i);
    }
    let mut times = BTreeMap::new();
    for _ in 0..100 {
        for len in lens(broadcasts.fetch(250, [4; 2], false)) {
            *times.entry(len).or_insert(0) += 1;
        }
    }
    assert_eq!(times, (100..105).map(|len| (len, 4)).collect());
    assert_eq!(broadcasts.len(), 0);
}

#[test]
fn the_least_sent_goes_first_then_the_largest_that_fits() {
    let mut broadcasts = Broadcasts::new();
    for (i, len) in [300, 100, 200].into_iter().enumerate() {
        member(&mut broadcasts, i, len);
    }
    assert_eq!(lens(broadcasts.fetch(410, [9; 2], false)), [300, 100]);
    assert_eq!(lens(broadcasts.fetch(410, [9; 2], false)), [200, 100]);
    assert_eq!(lens(broadcasts.fetch(99, [9; 2], false)), [0; 0]);
}

#[test]
fn neither_members_nor_the_application_starve_while_both_wait() {
    let budget = 1400;
    for user_len in [20, 400, 1000] {
        let mut broadcasts = Broadcasts::new();
        let mut members = 0;
        let mut users = 0;
        for round in 0..50 {
            for i in 0..30 {
                member(&mut broadcasts, i, 90);
                broadcasts.push_user_without_compact(user(&format!("k{i}"), &["a"], round, user_len));
            }
            let parts: Vec<_> = broadcasts.fetch(budget, [4; 2], false).into_iter().map(|part| part.message).collect();
            assert!(parts.iter().map(|part| part.len() + COMPOUND_PART).sum::<usize>() <= budget);
            for part in parts {
                if part[0] == b'm' { members += part.len() } else { users += part.len() }
            }
        }
        let all = 50 * budget;
        assert!(users >= all / 3, "messages of {user_len} bytes: {users} of {all}");
        assert!(members >= all / 4, "members beside messages of {user_len} bytes: {members} of {all}");
    }
}

#[test]
fn local_broadcasts_are_sent_before_relayed_ones() {
    let mut broadcasts = Broadcasts::new();
    broadcasts.push_user_without_compact(UserBroadcast { local: false, ..user("relayed", &["a"], 1, 300) });
    broadcasts.push_user_without_compact(user("own", &["a"], 1, 200));
    assert_eq!(lens(broadcasts.fetch(400, [4; 2], false))[0], 201, "the payload and its type byte");
}

/// Returns the lengths of the broadcasts above 500 bytes that a round streams to one of four peers, with a limit of two
/// transmissions.
fn streamed(broadcasts: &mut Broadcasts, to: &str, own_types: bool) -> Vec<usize> {
    let shared = fixture::with_annulus(Now::read(), 5, if own_types { 5 } else { 0 });
    let round = StreamRound {
        up_to: Streamed::Relayed,
        fits: 500,
        limit: 2,
        targets: &[shared.members.get(&to.into()).unwrap().clone()],
        members: &shared.members,
        local: &shared.local.name,
    };
    broadcasts.fetch_oversized(&round).iter().map(|oversized| oversized.transmission.message.len()).collect()
}

#[test]
fn oversized_broadcast_is_fetched_separately_and_blocks_nothing() {
    let mut broadcasts = Broadcasts::new();
    broadcasts.push_user_without_compact(user("large", &["a"], 1, 5000));
    broadcasts.push_user_without_compact(user("small", &["a"], 1, 50));
    assert_eq!(broadcasts.fetch(1400, [9; 2], false).len(), 1);
    assert_eq!(streamed(&mut broadcasts, "n2", false), [5001]);
    assert_eq!(streamed(&mut broadcasts, "n3", false).len(), 1);
    assert_eq!(streamed(&mut broadcasts, "n4", false).len(), 0, "the retransmit limit is reached");
    assert_eq!(broadcasts.len(), 1);
}

#[test]
fn full_queue_drops_the_most_transmitted_broadcast() {
    let mut broadcasts = Broadcasts::new();
    broadcasts.push_user_without_compact(user("sent", &["a"], 1, 10));
    broadcasts.fetch(1400, [9; 2], false);
    for i in 1..MAX_USER_QUEUE {
        assert_eq!(broadcasts.push_user_without_compact(user(&format!("k{i}"), &["a"], 1, 10)), 0);
    }
    assert_eq!(broadcasts.push_user_without_compact(user("one more", &["a"], 1, 10)), 1);
    assert_eq!(broadcasts.len(), MAX_USER_QUEUE);
    broadcasts.push_user_without_compact(user("sent", &["a"], 2, 10));
    assert_eq!(broadcasts.len(), MAX_USER_QUEUE, "the transmitted one was evicted, so this one is new");
}

#[test]
fn annulus_only_broadcasts_go_only_to_annulus_peers() {
    let own_types = Audience { of_own_types: Recipients { all: 1, accepting: 0 }, ..others() };
    let others = others();
    let mut broadcasts = Broadcasts::new();
    let own_type = |version, len| UserBroadcast { annulus_only: true, ..user("k", &["a"], version, len) };
    broadcasts.push_user(own_type(1, 9), None, others);
    assert_eq!(broadcasts.len(), 0, "not queued without an eligible recipient");

    broadcasts.push_user(own_type(2, 9), None, own_types);
    broadcasts.push_user(own_type(3, 900), None, Audience { compact: true, others: false, ..own_types });
    broadcasts.push_user(UserBroadcast { key: "ring".into(), ..user("", &["b"], 1, 5) }, None, own_types);
    assert_eq!((broadcasts.len(), broadcasts.own_len()), (2, 2), "a newer one replaces an older one");
    assert_eq!(lens(broadcasts.fetch(2000, [9; 2], false)), [6]);
    assert!(streamed(&mut broadcasts, "n2", false).is_empty());
    assert_eq!(lens(broadcasts.fetch(2000, [9; 2], true)), [6, 901]);
    assert_eq!(streamed(&mut broadcasts, "n2", true), [901]);

    broadcasts.clear_without_recipients(others);
    assert_eq!(broadcasts.len(), 1, "dropped when the last Annulus peer is gone");
}

/// Returns a heartbeat of `len` bytes.
fn heartbeat(local: bool, len: usize) -> UserBroadcast {
    UserBroadcast { local, beats: vec![Beat { digest: 1, timestamp: 1 }], ..user("ring", &["a"], 1, len) }
}

#[test]
fn full_heartbeats_are_relayed_as_often_as_in_memberlist_even_when_oversized() {
    for (len, streamed) in [(700, 0), (2800, 8)] {
        let now = Now::read();
        let mut shared = fixture::shared(now, 20);
        shared.broadcasts = Broadcasts::new();
        fixture::outputs(&mut shared);
        shared.broadcast_user(now.mono, heartbeat(false, len));
        (0..10).for_each(|_| gossip(now.mono, &mut shared));
        assert_eq!((fixture::outputs(&mut shared).len(), shared.effects.stats.broadcasts_streamed), (8, streamed));
    }
}

#[test]
fn immediate_gossip_sends_a_local_heartbeat_to_one_member_and_other_updates_to_three() {
    let beat = heartbeat(true, 100);
    let news = user("other", &["a"], 1, 100);
    for (written, members) in [(vec![beat.clone()], 1), (vec![news.clone()], 3), (vec![news, beat], 3)] {
        let now = Now::read();
        let mut shared = fixture::shared(now, 20);
        fixture::outputs(&mut shared);
        written.into_iter().for_each(|broadcast| _ = shared.broadcast_user(now.mono, broadcast));
        gossip_writes(now.mono, 1, &mut shared);
        assert_eq!(fixture::outputs(&mut shared).len(), members);
    }
}
