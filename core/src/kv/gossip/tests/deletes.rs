//! Key deletion, including under clock skew.

use super::*;

#[test]
fn a_deleted_key_is_gone_and_stays_gone_when_old_messages_arrive() {
    let mut here = store();
    let mut there = store();
    let now = start();
    insert(&mut here, now, KEY, "a", 1);
    let old = broadcasts(&mut here);
    deliver(&mut there, now, &old);
    outputs(&mut there);
    here.delete(now, KEY).unwrap();
    assert!(here.get(KEY).is_none());
    assert!(here.list("").is_empty());
    let (delete, changed) = outputs(&mut here);
    assert_eq!(changed, [(KEY.to_owned(), None)]);
    assert!(delete[0].local, "a leaving node must wait until the delete is sent");
    assert!(pair_of(&delete[0]).deleted);

    deliver(&mut there, now, &delete);
    let (forwarded, changed) = outputs(&mut there);
    assert_eq!((forwarded.len(), changed), (1, vec![(KEY.to_owned(), None)]));
    deliver(&mut there, now, &old);
    assert!(there.get(KEY).is_none());
    here.delete(now, KEY).unwrap();
    assert!(here.poll_output().is_none());
    assert_eq!((there.stats().keys, there.stats().deleted_keys), (0, 1));
}

#[test]
fn delete_on_a_node_that_never_saw_the_key_still_applies() {
    let mut here = store();
    let mut there = store();
    let now = start();
    insert(&mut here, now, KEY, "a", 1);
    let created = broadcasts(&mut here);
    there.delete(now, KEY).unwrap();
    let (deleted, changed) = outputs(&mut there);
    assert!(changed.is_empty(), "watchers never saw the key");
    deliver(&mut there, now, &created);
    assert!(there.get(KEY).is_none(), "the value comes after the delete");
    deliver(&mut here, now, &deleted);
    assert!(here.get(KEY).is_none());
    insert(&mut there, now, KEY, "b", 2);
    let again = broadcasts(&mut there);
    deliver(&mut here, now, &again);
    assert_eq!(entries(&here, KEY), Some(vec![("b".to_owned(), 2)]));
}

#[test]
fn key_recreated_within_the_tombstone_window_converges_without_its_old_content() {
    let mut here = store();
    let mut there = store();
    let now = start();
    insert(&mut here, now, KEY, "old", 1);
    let written = broadcasts(&mut here);
    here.delete(now, KEY).unwrap();
    let deleted = broadcasts(&mut here);
    let outcome = insert(&mut here, now, KEY, "new", 2);
    assert!(matches!(outcome, CasOutcome::Written { version: 3, .. }));
    let created = broadcasts(&mut here);
    let expected = Some(vec![("new".to_owned(), 2)]);
    assert_eq!(entries(&here, KEY), expected);
    for order in [[0, 1, 2], [0, 2, 1], [2, 1, 0], [1, 2, 0], [2, 0, 1], [1, 0, 2]] {
        let mut there = store();
        for index in order {
            deliver(&mut there, now, [&written, &deleted, &created][index]);
        }
        assert_eq!(entries(&there, KEY), expected, "order {order:?}");
        assert_eq!(there.local_state(), here.local_state());
    }
    there.handle(now, Input::RemoteState { bytes: here.local_state(), join: false });
    assert_eq!(entries(&there, KEY), expected);
}

#[test]
fn a_pair_without_a_time_does_not_revive_a_deleted_key_and_a_later_one_does() {
    let mut store = store();
    let now = start();
    insert(&mut store, now, KEY, "a", 1);
    let later = now + MINUTE;
    store.delete(later, KEY).unwrap();
    outputs(&mut store);
    let millis = later.unix_millis();
    let value = map(later, &["b"]);
    store.handle(later, Input::UserMessage(remote_pair(&value, false, 0)));
    assert!(store.get(KEY).is_none(), "heartbeat from a node that missed the delete");
    let (forwarded, changed) = outputs(&mut store);
    assert!(pair_of(&forwarded[0]).deleted, "the forwarded pair carries the delete");
    assert!(changed.is_empty());
    store.handle(later, Input::UserMessage(remote_pair(&value, false, millis)));
    assert!(store.get(KEY).is_none(), "a delete wins a tie");
    store.handle(later, Input::UserMessage(remote_pair(&value, false, millis + 1)));
    assert!(store.get(KEY).is_some());
}

#[test]
fn key_recreated_by_a_node_that_missed_the_delete_survives_it() {
    let mut here = store();
    let mut there = store();
    let now = start();
    insert(&mut here, now, KEY, "old", 1);
    here.delete(now, KEY).unwrap();
    let deleted = broadcasts(&mut here);
    let later = now + MINUTE;
    insert(&mut there, later, KEY, "new", 2);
    let created = broadcasts(&mut there);
    deliver(&mut there, later, &deleted);
    deliver(&mut here, later, &created);
    assert!(entries(&there, KEY).unwrap().contains(&("new".to_owned(), 2)));
    assert!(entries(&here, KEY).unwrap().contains(&("new".to_owned(), 2)));
}

#[test]
fn deleted_keys_are_purged_after_the_timeout_and_versions_keep_increasing() {
    let mut store = store();
    let now = start();
    insert(&mut store, now, KEY, "a", 1);
    store.delete(now, KEY).unwrap();
    let mut tick = now;
    while store.stats().keys_purged == 0 {
        let at = store.next_deadline().expect("a purge is scheduled");
        tick = tick + at.saturating_duration_since(tick.mono);
        store.handle(tick, Input::Tick);
        assert!(tick.mono < now.mono + 7 * MINUTE, "purged too late");
    }
    assert!(tick.mono >= now.mono + 5 * MINUTE, "purged too early");
    assert_eq!(store.next_deadline(), None);
    assert!(store.local_state().is_empty());
    let outcome = insert(&mut store, tick, KEY, "b", 1);
    assert!(matches!(outcome, CasOutcome::Written { version: 3, .. }), "{outcome:?}");
}

#[test]
fn stale_deletes_and_deletes_with_invalid_timestamps_are_rejected() {
    let mut store = store();
    let now = start() + 60 * MINUTE;
    insert(&mut store, now, KEY, "a", 1);
    outputs(&mut store);
    let value = map(now, &["b"]);
    let six_minutes_ago = now.unix_millis() - 6 * 60_000;
    for millis in [six_minutes_ago, i64::MAX, i64::MIN, 0] {
        store.handle(now, Input::UserMessage(remote_pair(&value, true, millis)));
        assert_eq!(entries(&store, KEY), Some(vec![("a".into(), 1)]), "{millis}");
    }
    assert_eq!(store.stats().invalid_time, 3, "one far-future and two missing timestamps");
}

/// A node's store, and the offset of its clock in minutes.
struct Off(GossipStore, i64);

impl Off {
    fn at(&self, now: Now) -> Now {
        let off = MINUTE * u32::try_from(self.1.unsigned_abs()).unwrap();
        Now { unix: if self.1 < 0 { now.unix - off } else { now.unix + off }, ..now }
    }

    fn take(&mut self, now: Now, from: &Self) {
        let now = self.at(now);
        self.0.handle(now, Input::RemoteState { bytes: from.0.local_state(), join: false });
    }
}

#[test]
fn keys_with_future_timestamps_stay_writable_and_deletable_after_clock_correction() {
    let now = start();
    let mut here = Off(store(), 60);
    let mut there = Off(store(), 60);
    let hour_ahead = here.at(now);
    insert(&mut here.0, hour_ahead, KEY, "a", 1);
    there.take(now, &here);
    // The clocks are set right, and a third node starts.
    here.1 = 0;
    there.1 = 0;
    let now = now + MINUTE;
    let mut new = Off(store(), 0);
    new.take(now, &here);
    assert_eq!(entries(&new.0, KEY), Some(vec![("a".into(), 1)]));
    assert_eq!(new.0.stats().dated_ahead, 1);
    let mut outputs = std::iter::from_fn(|| new.0.poll_output());
    assert!(outputs.any(|output| matches!(output, Output::DatedAhead { ahead, .. } if ahead == MINUTE * 59)));
    insert(&mut new.0, now, KEY, "b", 2);
    here.take(now, &new);
    assert_eq!(entries(&here.0, KEY), entries(&new.0, KEY));
    here.0.delete(now, KEY).unwrap();
    for node in [&mut new, &mut there] {
        node.take(now, &here);
        assert_eq!(entries(&node.0, KEY), None);
    }
    // A node that has forgotten the deletion, or never saw it, can recreate the key. No node treats it as deleted.
    let later = now + 8 * MINUTE;
    let mut tick = now;
    while tick.mono < later.mono {
        tick = tick + MINUTE / 4;
        new.0.handle(tick, Input::Tick);
    }
    assert!(new.0.local_state().is_empty(), "the tombstone expires on time despite the earlier clock skew");
    new.take(later, &here);
    assert!(new.0.local_state().is_empty());
    insert(&mut new.0, later, KEY, "c", 3);
    here.take(later, &new);
    new.take(later, &here);
    for node in [&here, &new] {
        assert!(entries(&node.0, KEY).is_some_and(|entries| entries.contains(&("c".into(), 3))));
    }
}

#[test]
fn deletes_hold_in_both_directions_despite_clock_skew() {
    for minutes in [-120, 120, 400 * 24 * 60] {
        let mut now = start() + 60 * 24 * MINUTE;
        let mut right = Off(store(), 0);
        let mut other = Off(store(), 0);
        let mut off = Off(store(), minutes);
        let mut keys = |by_off: bool, now: Now| {
            insert(&mut right.0, now, KEY, "a", 1);
            off.take(now, &right);
            other.take(now, &right);
            if by_off {
                let at = off.at(now);
                off.0.delete(at, KEY).unwrap();
                right.take(now, &off);
            } else {
                right.0.delete(now, KEY).unwrap();
                off.take(now, &right);
            }
            for node in [&mut right, &mut off] {
                let mut tick = now;
                while tick.mono < (now + 4 * MINUTE).mono {
                    tick = tick + MINUTE / 4;
                    let at = node.at(tick);
                    node.0.handle(at, Input::Tick);
                }
            }
            // A node that missed the deletion for four minutes learns of it and does not bring the key back.
            let late = now + 4 * MINUTE;
            right.take(late, &other);
            off.take(late, &other);
            other.take(late, &off);
            other.take(late, &right);
            [&right, &off, &other].map(|node| entries(&node.0, KEY))
        };
        assert_eq!(keys(true, now), [None, None, None], "deleted on the skewed node, {minutes}");
        now = now + 10 * MINUTE;
        assert_eq!(keys(false, now), [None, None, None], "deleted on a correct node, {minutes}");
    }
}
