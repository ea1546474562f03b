#![allow(clippy::unwrap_used)]

use std::time::Duration;

use super::*;
use crate::clock::Now;
use crate::kv::admission::Known;
use crate::kv::{Codec, Mergeable, Value};
use crate::ring::merge::future_timestamps::{delta, merge};
use crate::ring::partition::PartitionState::{self, Active, Deleted, Inactive, Pending};
use crate::ring::partition::{
    CorrectedPartitionCodec, Partition, PartitionConfig, PartitionLifecycler, PartitionOwner, PartitionRingCodec,
};
use crate::ring::{ClockOffset, MergeStrategy};

const NOW: i64 = 1_700_000_000;
const YEAR: i64 = 365 * 86_400;

fn at(unix: i64) -> Now {
    Now { unix: Duration::from_secs(unix as u64), ..Now::read() }
}

/// Returns a ring whose partition 0, its lock and its owner `a` were all written at `timestamp`.
fn ring(state: PartitionState, timestamp: i64) -> PartitionRingDesc {
    let partition = Partition {
        state,
        state_timestamp: timestamp,
        state_change_locked_timestamp: timestamp,
        ..Partition::default()
    };
    let mut ring = PartitionRingDesc::default();
    ring.partitions.insert(0, partition);
    ring.owners.insert("a".into(), PartitionOwner { updated_timestamp: timestamp, ..PartitionOwner::default() });
    ring
}

fn value(ring: &PartitionRingDesc) -> Value {
    Value::new(ring.clone())
}

fn desc(value: &Value) -> PartitionRingDesc {
    value.downcast_ref::<PartitionRingDesc>().unwrap().clone()
}

fn joined(codec: &dyn Codec, stored: &PartitionRingDesc, update: &PartitionRingDesc) -> PartitionRingDesc {
    desc(&codec.join(&value(stored), &value(update), at(NOW)).unwrap().value)
}

/// Returns the stored ring after a compare-and-swap has written `new`.
fn written(codec: &dyn Codec, stored: &PartitionRingDesc, new: &PartitionRingDesc) -> PartitionRingDesc {
    let delta = codec.delta(&value(new), Some(&value(stored)), at(NOW)).unwrap().unwrap();
    joined(codec, stored, &desc(&delta))
}

fn codecs() -> [PartitionRingCodec; 2] {
    [MergeStrategy::Lattice, MergeStrategy::Dskit].map(|merge| PartitionRingCodec { merge })
}

#[test]
fn a_valid_write_wins_against_a_future_one_in_either_order() {
    let future = ring(Active, NOW + YEAR);
    let mut valid = ring(Inactive, NOW - YEAR);
    valid.partitions.get_mut(&0).unwrap().state_change_locked_timestamp = 0;
    for codec in codecs() {
        assert_eq!(joined(&codec, &valid, &future), valid);
        assert_eq!(joined(&codec, &future, &valid), valid);
        let within_skew = ring(Active, NOW + 1800);
        assert_eq!(joined(&codec, &valid, &within_skew), within_skew);
    }
}

#[test]
fn a_node_whose_clock_is_behind_follows_entries_that_have_only_future_writes() {
    let first = ring(Active, NOW + YEAR);
    let second = ring(Inactive, NOW + YEAR + 1);
    let placeholder = ring(Pending, PLACEHOLDER_TIMESTAMP);
    for codec in codecs() {
        assert_eq!(joined(&codec, &PartitionRingDesc::default(), &first), first);
        assert_eq!(joined(&codec, &first, &second), second);
        assert_eq!(joined(&codec, &second, &first), second);
        assert_eq!(joined(&codec, &first, &placeholder).partitions[&0].state, Active);
    }
}

#[test]
fn local_edits_replace_future_writes_at_the_current_time() {
    let stored = ring(Active, NOW + YEAR);
    for codec in codecs() {
        for (state, locked) in [(Inactive, true), (Active, false)] {
            let mut new = PartitionConfig::new("a", 0).leave(Some(&stored), NOW);
            assert_eq!(new.change_state(0, state, NOW), Ok(true));
            assert_eq!(new.lock_state(0, locked, NOW), Ok(true));
            assert_eq!(with_future_timestamps_reset(&new, NOW), None);
            assert_eq!(written(&codec, &stored, &new), new);
        }

        let moved = PartitionLifecycler::new(PartitionConfig::new("a", 1)).reconcile(Some(&stored), NOW).unwrap();
        let owner = written(&codec, &stored, &moved).owners["a"].clone();
        assert_eq!((owner.partition, owner.updated_timestamp), (1, NOW));

        let removed = written(&codec, &stored, &PartitionRingDesc::default());
        assert_eq!((removed.partitions[&0].state, removed.partitions[&0].state_timestamp), (Deleted, NOW));
        assert_eq!((removed.owners["a"].is_deleted(), removed.owners["a"].updated_timestamp), (true, NOW));
    }
}

#[test]
fn future_writes_are_listed_and_reset_without_changing_their_content() {
    let stored = ring(Inactive, NOW + YEAR);
    assert_eq!(future_writes(&stored, NOW), ["the state of partition 0", "the lock of partition 0", "owner a"]);
    let reset = with_future_timestamps_reset(&stored, NOW).unwrap();
    assert_eq!(written(&PartitionRingCodec::default(), &stored, &reset), ring(Inactive, NOW));
    assert!(future_writes(&reset, NOW).is_empty());
}

#[test]
fn a_corrected_clock_decides_which_writes_are_in_the_future_and_dates_removals() {
    let clock = ClockOffset::default();
    let codec = CorrectedPartitionCodec { codec: PartitionRingCodec::default(), clock: clock.clone() };
    clock.set(YEAR);
    let drained = ring(Inactive, NOW + YEAR);
    assert_eq!(joined(&codec, &ring(Active, NOW), &drained), drained);
    clock.set(-YEAR);
    let removed = written(&codec, &ring(Active, NOW - 2 * YEAR), &PartitionRingDesc::default());
    assert_eq!(removed.owners["a"].updated_timestamp, NOW - YEAR);
}

#[test]
fn a_migration_shows_a_future_write_of_its_primary_until_a_valid_one_follows() {
    let future = value(&ring(Active, NOW + YEAR));
    let valid = value(&ring(Inactive, NOW));
    assert_eq!(desc(&merge(&valid, &future, at(NOW)).unwrap().value), desc(&future));
    assert_eq!(desc(&merge(&future, &valid, at(NOW)).unwrap().value), desc(&valid));
    assert_eq!(desc(&delta(&valid, Some(&future), at(NOW)).unwrap().unwrap()), desc(&valid));
}

#[test]
fn admission_names_the_future_writes_that_lose() {
    let stored = value(&ring(Active, NOW));
    let future = value(&ring(Inactive, NOW + YEAR));
    let admit = |value| PartitionRingCodec::default().admit(future.clone(), Known { value, forgotten: None }, at(NOW));
    assert_eq!(admit(Some(&stored)).ahead, ["partition 0", "owner a"]);
    assert_eq!(admit(Some(&stored)).refused.future, 2);
    assert!(admit(None).refused.is_empty());
}

#[test]
fn after_its_tombstone_has_expired_an_entry_returns_only_with_a_newer_valid_write() {
    let codec = PartitionRingCodec::default();
    let removed = written(&codec, &ring(Inactive, NOW - 10), &PartitionRingDesc::default());
    assert_eq!(removed.forgotten(None, Some(NOW)), None);
    let forgotten = value(&removed.forgotten(None, Some(NOW + 1)).unwrap());
    let admit = |ring| codec.admit(Value::new(ring), Known { value: None, forgotten: Some(&forgotten) }, at(NOW + 600));
    for timestamp in [NOW - 10, NOW + YEAR] {
        let admitted = admit(ring(Inactive, timestamp));
        assert!(admitted.value.is_empty());
        assert_eq!(desc(&admitted.reply.unwrap()), removed);
    }
    assert!(admit(ring(Active, NOW + 1)).refused.is_empty());
    assert_eq!(desc(&admit(ring(Pending, PLACEHOLDER_TIMESTAMP)).value).partitions.len(), 1);
}
