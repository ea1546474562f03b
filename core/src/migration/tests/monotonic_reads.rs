//! Checks that a reader never sees an older value after a newer one.

use std::time::Duration;

use super::super::{MonotonicRead, Read};
use super::map::Map;
use crate::clock::Now;
use crate::kv::Value;
use crate::ring::{Desc, Instance};

fn watch() -> MonotonicRead {
    MonotonicRead::new(Duration::from_secs(300))
}

fn deliver(watch: &mut MonotonicRead, generation: u64, incoming: Option<Map>) -> Option<Map> {
    let incoming = incoming.map(|map| map.value());
    watch.deliver(generation, incoming, Now::read()).into_value().map(|value| Map::of(&value).clone())
}

#[test]
fn a_missing_key_is_delivered_as_missing_the_first_time() {
    assert_eq!(deliver(&mut watch(), 0, None), None);
}

#[test]
fn an_older_value_does_not_replace_a_newer_one() {
    let mut watch = watch();
    deliver(&mut watch, 0, Some(Map::one("a", 5, Some(5))));
    let read = deliver(&mut watch, 0, Some(Map::one("a", 3, Some(3)))).unwrap();
    assert_eq!(read, Map::one("a", 5, Some(5)));
}

#[test]
fn the_first_value_of_a_new_primary_is_joined_with_what_was_seen() {
    let mut watch = watch();
    deliver(&mut watch, 0, Some(Map::one("a", 5, Some(5))));
    let read = deliver(&mut watch, 1, Some(Map::one("b", 1, Some(1)))).unwrap();
    assert_eq!((read.live("a"), read.live("b")), (Some(5), Some(1)));
}

#[test]
fn instance_with_a_future_timestamp_is_not_retained_by_watchers_after_a_flip() {
    let now = Now::read();
    let ring = |entries: &[(&str, i64)]| {
        let entry = |ahead: &i64| Instance { timestamp: now.unix_secs() + ahead, ..Instance::default() };
        let instances = entries.iter().map(|(id, ahead)| ((*id).into(), entry(ahead))).collect();
        Value::new(Desc { instances, ..Desc::default() })
    };
    let shown = |read: Read| {
        let value = read.into_value().unwrap();
        value.downcast_ref::<Desc>().unwrap().instances.keys().map(ToString::to_string).collect::<Vec<_>>()
    };
    let mut watch = watch();
    let before = ring(&[("a", 0), ("b", 0), ("fast", 400 * 86_400)]);
    assert_eq!(shown(watch.deliver(0, Some(before), now)), ["a", "b", "fast"]);
    // The entry is absent from the new primary and is not carried over.
    assert_eq!(shown(watch.deliver(1, Some(ring(&[("a", 1), ("b", 1)])), now)), ["a", "b"]);
    // The owner corrects its timestamp backwards, in the same store.
    watch.deliver(1, Some(ring(&[("fast", 400 * 86_400)])), now);
    let back = watch.deliver(1, Some(ring(&[("fast", 2)])), now).into_value().unwrap();
    assert_eq!(back.downcast_ref::<Desc>().unwrap().instances["fast"].timestamp, now.unix_secs() + 2);
}

#[test]
fn deletion_applies_when_it_comes_from_the_store_that_delivered_the_key() {
    let mut watch = watch();
    deliver(&mut watch, 0, Some(Map::one("a", 5, Some(5))));
    assert_eq!(deliver(&mut watch, 0, None), None);
    // The deleted entry `a` must not be merged into later values.
    let read = deliver(&mut watch, 0, Some(Map::one("b", 1, Some(1)))).unwrap();
    assert_eq!(read.live("a"), None);
}

#[test]
fn a_new_primary_that_does_not_have_the_key_yet_deletes_nothing() {
    let mut watch = watch();
    deliver(&mut watch, 0, Some(Map::one("a", 5, Some(5))));
    assert_eq!(deliver(&mut watch, 1, None), Some(Map::one("a", 5, Some(5))));
    // Once the store has delivered the key, its deletions take effect.
    deliver(&mut watch, 1, Some(Map::one("a", 5, Some(5))));
    assert_eq!(deliver(&mut watch, 1, None), None);
}

#[test]
fn a_late_report_of_the_old_primary_is_joined_but_deletes_nothing() {
    let mut watch = watch();
    deliver(&mut watch, 0, Some(Map::one("a", 5, Some(5))));
    deliver(&mut watch, 1, Some(Map::one("a", 6, Some(6))));
    assert_eq!(deliver(&mut watch, 0, None), Some(Map::one("a", 6, Some(6))));
    assert_eq!(deliver(&mut watch, 0, Some(Map::one("b", 9, Some(9)))).unwrap().live("b"), Some(9));
}

#[test]
fn losing_the_new_primary_after_a_flip_does_not_regress_the_value() {
    let mut watch = watch();
    deliver(&mut watch, 0, Some(Map::one("a", 5, Some(5))));
    // The store was lagging, and delivers an old value or none at all.
    let lost = watch.lost(Some(Map::one("a", 3, Some(3)).value()), Now::read()).unwrap();
    assert_eq!(*Map::of(&lost), Map::one("a", 5, Some(5)));
    let lost = watch.lost(None, Now::read()).unwrap();
    assert_eq!(*Map::of(&lost), Map::one("a", 5, Some(5)));
}

#[test]
fn watch_keeps_a_tombstone_only_until_it_expires() {
    let mut watch = watch();
    let start = Now::read();
    let at = u64::try_from(start.unix.as_micros()).unwrap();
    let mut value = Map::one("gone", at, None);
    value.merge(&Map::one("here", at, Some(1)));
    watch.deliver(0, Some(value.value()), start);
    for (after, kept) in [(100, true), (290, true), (400, false)] {
        let read = watch.deliver(0, Some(Map::one("here", at, Some(1)).value()), start + Duration::from_secs(after));
        let read = read.into_value().unwrap();
        assert_eq!(Map::of(&read).0.contains_key("gone"), kept, "after {after} s");
        assert_eq!(Map::of(&read).live("here"), Some(1));
    }
}
