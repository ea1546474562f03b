#![allow(clippy::unwrap_used)]

use std::time::Duration;

use proptest::prelude::*;
use serde_json::json;

use super::*;
use crate::kv::{Codec, Value};

type Map = LwwMap<u8>;

fn at(secs: u64) -> Now {
    Now { unix: Duration::from_secs(secs), ..Now::read() }
}

fn slot_of(value: Option<u8>, stamp: i64) -> Slot<u8> {
    Slot { value: value.map(SlotValue::Plain), stamp }
}

/// Generates maps with few distinct names and timestamps, so that writes often collide and tie.
fn map() -> impl Strategy<Value = Map> {
    let slot = (prop::option::of(0_u8..3), 0_i64..4).prop_map(|(value, stamp)| slot_of(value, stamp));
    let entries = prop::collection::btree_map("[a-d]", slot, 0..5);
    entries.prop_map(|entries| LwwMap { entries: entries.into_iter().map(|(key, slot)| (key.into(), slot)).collect() })
}

fn joined(a: &Map, b: &Map) -> Map {
    let mut both = a.clone();
    both.join(b, at(10));
    both
}

proptest! {
    #[test]
    fn digests_are_equal_exactly_when_maps_are_equal(a in map(), b in map(), stamp in 0_i64..4) {
        prop_assert_eq!(a.digest() == b.digest(), a == b);
        // Also check a digest that is computed once and then updated incrementally.
        let mut kept = a.clone();
        let _ = kept.digest();
        kept.join(&b, at(10));
        kept.remove_tombstones(Some(0));
        kept.remove(at(20), "a");
        let same = LwwMap { entries: kept.entries.iter().map(|(key, slot)| (key.clone(), slot.clone())).collect() };
        prop_assert_eq!(kept.digest(), same.digest());
        for slot in [slot_of(Some(1), stamp), slot_of(Some(2), stamp), slot_of(None, stamp)] {
            let mut other = a.clone();
            other.entries.insert("a".into(), slot);
            prop_assert_eq!(other.digest() == a.digest(), other == a);
        }
    }

    #[test]
    fn join_is_commutative(a in map(), b in map()) {
        let ab = joined(&a, &b);
        let ba = joined(&b, &a);
        prop_assert_eq!(&ab, &ba);
        let codec = Map::codec();
        prop_assert_eq!(codec.encode(&Value::new(ab)), codec.encode(&Value::new(ba)));
    }

    #[test]
    fn join_is_associative(a in map(), b in map(), c in map()) {
        prop_assert_eq!(joined(&joined(&a, &b), &c), joined(&a, &joined(&b, &c)));
    }

    #[test]
    fn join_is_idempotent_and_reports_no_change_the_second_time(a in map(), b in map()) {
        let mut both = joined(&a, &b);
        prop_assert_eq!(both.join(&b, at(10)), None);
        prop_assert_eq!(both.join(&a, at(10)), None);
    }

    #[test]
    fn join_reports_the_minimal_change(a in map(), b in map()) {
        let mut both = a.clone();
        let change = both.join(&b, at(10));
        let replayed = change.as_ref().map_or_else(|| a.clone(), |change| joined(&a, change));
        prop_assert_eq!(&replayed, &both);
        for (key, slot) in change.iter().flat_map(|change| &change.entries) {
            prop_assert_ne!(a.entries.get(key), Some(slot), "the change is minimal");
        }
    }

    #[test]
    fn changes_may_arrive_in_any_order_and_more_than_once(
        changes in prop::collection::vec(map(), 1..6), order in prop::collection::vec(any::<prop::sample::Index>(), 0..12),
    ) {
        let expected = changes.iter().fold(Map::new(), |all, change| joined(&all, change));
        let shuffled = order.iter().fold(Map::new(), |all, index| joined(&all, index.get(&changes)));
        let completed = changes.iter().rev().fold(shuffled, |all, change| joined(&all, change));
        prop_assert_eq!(completed, expected);
    }

    #[test]
    fn joining_the_delta_applies_all_writes_and_removals(base in map(), new in map()) {
        let now = at(10);
        let result = match new.delta(Some(&base), now) {
            Some(delta) => joined(&base, &delta),
            None => base.clone(),
        };
        prop_assert_eq!(&joined(&result, &new), &result, "the result includes the new value");
        for key in base.iter().map(|(key, _)| key).filter(|key| !new.entries.contains_key(key)) {
            prop_assert_eq!(result.get(key), None, "{} was left out and must be gone", key);
        }
        prop_assert_eq!(new.delta(Some(&new), now), None);
    }

    #[test]
    fn map_round_trips_through_its_codec(a in map()) {
        let codec = Map::codec();
        let value = Value::new(a.clone());
        let decoded = codec.decode(&codec.encode(&value).unwrap()).unwrap();
        prop_assert_eq!(decoded.downcast_ref::<Map>(), Some(&a));
        let parsed = codec.parse_json(codec.to_json(&value).unwrap()).unwrap();
        prop_assert_eq!(parsed.downcast_ref::<Map>(), Some(&a));
    }

    #[test]
    fn no_bytes_make_the_codec_panic(noise in prop::collection::vec(any::<u8>(), 0..120)) {
        let _ = Map::codec().decode(&noise);
    }
}

#[test]
fn write_supersedes_an_entry_with_a_future_timestamp() {
    let mut map = Map::new();
    map.insert(at(100), "a", 1);
    let earlier = at(40);
    map.insert(earlier, "a", 2);
    assert_eq!(map.stamp("a"), Some(100_000_001));
    map.remove(earlier, "a");
    assert_eq!((map.get("a"), map.stamp("a")), (None, Some(100_000_002)));
}

#[test]
fn omitted_entry_is_removed_even_with_a_future_timestamp() {
    let mut base = Map::new();
    base.insert(at(100), "a", 1);
    let delta = Map::new().delta(Some(&base), at(40)).unwrap();
    assert_eq!(joined(&base, &delta).get("a"), None);
}

#[test]
fn on_equal_stamps_a_removal_wins_and_then_the_greater_value() {
    let slot = |value| LwwMap { entries: [("a".into(), slot_of(value, 5))].into() };
    assert_eq!(joined(&slot(Some(1)), &slot(Some(2))).get("a"), Some(&2));
    assert_eq!(joined(&slot(Some(2)), &slot(Some(1))).get("a"), Some(&2));
    assert_eq!(joined(&slot(None), &slot(Some(2))).get("a"), None);
    assert_eq!(joined(&slot(Some(2)), &slot(None)).get("a"), None);
}

#[test]
fn future_entry_is_accepted_unless_its_timestamp_is_impossible() {
    let now = at(1_000_000);
    let stamped = |stamp| LwwMap { entries: [("a".into(), slot_of(Some(1), stamp))].into() };
    assert!(Map::new().join(&stamped(i64::MAX), now).is_none());
    assert!(stamped(i64::MAX).delta(None, now).is_none());
    assert!(Map::new().join(&stamped(LATEST_MICROS), now).is_none());
    // A write timestamped 400 days ahead by a wrong clock was acknowledged, so it must be accepted. Later writes get
    // timestamps after it.
    let mut map = Map::new();
    assert!(map.join(&stamped(1_000_000_000_000 + 400 * 24 * 3600 * 1_000_000), now).is_some());
    map.insert(now, "a", 2);
    let mut other = stamped(1_000_000_000_000 + 400 * 24 * 3600 * 1_000_000);
    assert!(other.join(&map, now).is_some());
    assert_eq!(other.get("a"), Some(&2));
}

#[test]
fn tombstones_are_purged_by_timestamp() {
    let mut map = Map::new();
    for (name, removed) in [("old", 100), ("new", 200)] {
        map.insert(at(50), name, 1);
        map.remove(at(removed), name);
    }
    map.insert(at(50), "alive", 1);
    assert_eq!((map.len(), LwwMap::is_empty(&map)), (1, false));
    assert_eq!(map.remove_tombstones(Some(150)), 1);
    assert_eq!(map.stamp("old"), None);
    assert_eq!(map.stamp("new"), Some(200_000_000));
    assert_eq!(map.remove_tombstones(None), 1);
    assert_eq!(map.iter().collect::<Vec<_>>(), [("alive", &1)]);
}

#[test]
fn a_value_that_is_null_is_not_a_tombstone() {
    let mut map = LwwMap::<serde_json::Value>::new();
    map.insert(at(1), "null", json!(null));
    map.insert(at(1), "gone", json!(1));
    map.remove(at(1), "gone");
    let codec = LwwMap::<serde_json::Value>::codec();
    let decoded = codec.decode(&codec.encode(&Value::new(map.clone())).unwrap()).unwrap();
    assert_eq!(decoded.downcast_ref(), Some(&map));
    let expected = json!({"null": {"value": null, "stamp": 1_000_000}, "gone": {"stamp": 1_000_001}});
    let shown = codec.to_json(&Value::new(map.clone())).unwrap();
    assert_eq!(shown, expected);
    assert_eq!(codec.parse_json(shown).unwrap().downcast_ref(), Some(&map));
}

#[test]
fn plain_json_becomes_a_map_with_the_current_timestamp() {
    let object = |json: serde_json::Value| json.as_object().unwrap().clone();
    let map = Map::from_plain_json(at(7), object(json!({"a": 1, "b": 2}))).unwrap();
    assert_eq!(map.iter().collect::<Vec<_>>(), [("a", &1), ("b", &2)]);
    assert_eq!(map.stamp("a"), Some(7_000_000));
    assert!(Map::from_plain_json(at(7), object(json!({"a": "text"}))).is_err());
}

#[test]
fn the_codec_refuses_other_types_and_deep_nesting() {
    let codec = LwwMap::<serde_json::Value>::codec();
    assert!(codec.encode(&Value::new(Map::new())).is_err());
    let mut deep = vec![0xa1, 0x61, b'a', 0xa2, 0x65];
    deep.extend(b"value");
    deep.extend(std::iter::repeat_n(0x81, 100_000));
    assert!(codec.decode(&deep).is_err());
    assert!(codec.decode(&[]).is_err());
    assert!(codec.decode(&[0xbb, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff]).is_err(), "a map of 2^64 entries");
}

#[test]
fn readers_of_a_large_stored_map_need_not_search_it_for_tombstones() {
    let received = Map { entries: (0..100).map(|key| (key.to_string().into(), slot_of(Some(1), 1))).collect() };
    assert!(!received.entries.has_listed_tombstones());

    let first = received.delta(None, at(1)).unwrap();
    let mut joined = Map::new();
    joined.join(&received, at(1));
    for stored in [first, joined] {
        assert!(stored.entries.clone().has_listed_tombstones());
    }
}

/// Returns an equal map that has none of the derived data.
fn rebuilt(map: &Map) -> Map {
    LwwMap { entries: map.entries.iter().map(|(key, slot)| (key.clone(), slot.clone())).collect() }
}

proptest! {
    #[test]
    fn a_stored_map_is_read_and_written_like_one_without_derived_data(
        steps in prop::collection::vec((0_u8..60, 1_u8..50, 0_u8..4), 1..40),
    ) {
        let mut stored = Map::new();
        for (second, (first, count, kind)) in (1..).zip(steps) {
            let mut written = stored.clone();
            let mut expected = rebuilt(&stored);
            prop_assert_eq!(written.remove_tombstones(None), expected.remove_tombstones(None));
            prop_assert_eq!(&written, &expected);

            // Writes through the HTTP API keep the tombstones.
            if first % 3 == 0 {
                written = stored.clone();
            }
            for key in (first..first + count).map(|key| key.to_string()) {
                match kind {
                    0 => _ = written.remove(at(second), &key),
                    _ => written.insert(at(second), key, kind),
                }
            }
            let delta = written.delta(Some(&stored), at(second));
            prop_assert_eq!(&delta, &rebuilt(&written).delta(Some(&rebuilt(&stored)), at(second)));
            stored.join(&delta.unwrap(), at(second));
            if kind == 1 {
                stored.remove_tombstones(Some(second.cast_signed() - 5));
            }
        }
    }
}
