//! Tests the operations on application values, and the outbox's rules for them.

use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::super::values::{Difference, Edit, Overwrite, still_valid, with_leftovers};
use super::super::*;
use super::rules::Harness;
use super::stores::Stores;
use super::world::{millis, secs};
use crate::clock::Now;
use crate::kv::{Counter, LwwRegister, LwwSet, MergeMap, StoreError, StoreName, Value, Writer};

/// A value with tombstones, generations, and parts that cannot be removed.
type Mixed = (LwwSet, (Counter, MergeMap<Counter>));

fn mixed(steps: &[(u8, u8)], start: Now) -> Value {
    let (mut set, (mut counter, mut map)) = Mixed::default();
    for (at, (verb, name)) in (0..).zip(steps) {
        let now = start + millis(at);
        let name = name.to_string();
        match verb {
            0 => set.insert(now, name),
            1 => _ = set.remove(now, &name),
            2 => counter.increment(&Writer::new(name), 1),
            3 => map.update(&name, |counter| counter.increment(&Writer::new("w"), 1)),
            _ => _ = map.remove(now, &name),
        }
    }
    Value::new((set, (counter, map)))
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn an_overwrite_gives_its_value_and_keeps_later_writes(
        seen in prop::collection::vec((0..5_u8, 0..3_u8), 0..12),
        with in prop::option::of(prop::collection::vec((0..5_u8, 0..3_u8), 0..12)),
        later in prop::collection::vec((0..5_u8, 3..5_u8), 0..3),
    ) {
        let now = Now::read();
        let seen = mixed(&seen, now);
        let with = with.map(|with| mixed(&with, now));
        let later = mixed(&later, now);
        let wanted = with.as_ref().unwrap_or(&later).join(&later, now).unwrap().value;
        let current = seen.join(&later, now).unwrap().value;
        let overwrite = Overwrite { seen, with };
        for overwrite in [overwrite.clone().by_tombstones(now), overwrite] {
            let result = match overwrite.edit(Some(&current), now) {
                Edit::Done | Edit::Outdated => Some(current.clone()),
                Edit::Merge(delta) => Some(current.join(&delta, now).unwrap().value),
                Edit::Replace(value) => value,
            };
            prop_assert!(Difference::between(Some(&wanted), result.as_ref(), now).is_empty(), "{wanted:?} {result:?}");
        }
    }
}

#[test]
fn a_delayed_write_keeps_its_removals_and_only_the_entries_that_its_source_holds() {
    let now = Now::read();
    let delta = mixed(&[(0, 0), (0, 1), (0, 2), (1, 2)], now);
    let source = mixed(&[(0, 0)], now);
    assert_eq!(still_valid(&delta, Some(&source), now).unwrap().content(), ["0/0", "0/2"]);
}

#[test]
fn a_copy_that_only_lags_has_no_lasting_difference() {
    let now = Now::read();
    let count = |times| Some(mixed(&vec![(2, 0); times], now));
    let difference = Difference::between(count(2).as_ref(), count(1).as_ref(), now);
    assert!(difference.lasting(count(9).as_ref(), count(8).as_ref(), now).is_empty());
    assert!(!difference.lasting(count(9).as_ref(), count(1).as_ref(), now).is_empty());
}

fn begin(node: &mut Harness, id: u64) -> bool {
    node.input(Input::Op { id: OpId(id), key: "k".into(), kind: OpKind::Cas });
    runs(node)
}

fn runs(node: &Harness) -> bool {
    node.out.iter().any(|output| matches!(output, Output::RunOp { .. }))
}

fn down() -> StoreError {
    StoreError::unavailable(StoreName::CONSUL, "down")
}

#[test]
fn a_write_as_old_as_a_tombstone_waits_for_its_source_until_a_flip_needs_it() {
    let mut node = Harness::dual();
    begin(&mut node, 1);
    node.done(Side::A, Ok(OpEffect::Written(mixed(&[(0, 0)], node.now))));
    node.task_done(node.tasks()[0].0, Err(down()));
    node.wait(secs(300));
    let [(id, Side::B, Task::Resend { must_check: true, .. })] = node.tasks()[..] else { panic!("{:?}", node.out) };
    node.task_done(id, Err(StoreError::Aborted("down".into())));
    node.commit_flip(StoreName::MEMBERLIST);
    assert!(matches!(node.tasks()[..], [(_, Side::B, Task::Resend { must_check: false, .. })]), "{:?}", node.out);
    assert!(node.emitted(|event| event.name() == "old_write_sent"));
}

#[test]
fn a_failed_write_is_mirrored_only_if_the_primary_has_it() {
    for is_applied in [false, true] {
        let mut node = Harness::dual();
        let mut stores = Stores::default();
        let delta = mixed(&[(0, 0)], node.now);
        if is_applied {
            stores.put(Side::A, "k", &delta);
        }
        begin(&mut node, 1);
        node.input(Input::Intent { id: OpId(1), delta });
        node.done(Side::A, Err(down()));
        stores.work(&mut node);
        node.wait(secs(1));
        stores.work(&mut node);
        assert_eq!(stores[Side::B].contains_key("k"), is_applied);
    }
}

#[test]
fn a_write_after_a_flip_waits_for_the_earlier_writes_of_its_key() {
    let mut node = Harness::dual();
    assert!(begin(&mut node, 1));
    node.commit_flip(StoreName::MEMBERLIST);
    assert!(!begin(&mut node, 2));
    node.done(Side::A, Ok(OpEffect::Written(mixed(&[(2, 0)], node.now))));
    assert!(!runs(&node));
    assert!(node.core.durable().queued(Side::B, "k").applied_to(None, node.now).is_some());
    node.task_done(node.tasks()[0].0, Ok(TaskResult::Created));
    assert!(runs(&node));
}

#[test]
fn a_delete_that_spares_an_entry_leaves_no_tombstone_that_would_reject_a_new_one() {
    let now = Now::read();
    let mut map = MergeMap::<LwwRegister<u8>>::new();
    map.update("removed", |entry| entry.set(now, 1));
    map.remove(now, "removed");
    let delete = Overwrite { seen: Value::new(map.clone()), with: None };
    map.update("concurrent", |entry| entry.set(now, 2));

    let edit = delete.edit(Some(&Value::new(map)), now);
    assert!(matches!(&edit, Edit::Replace(Some(left)) if left.content() == ["concurrent"]), "{edit:?}");
}

#[test]
fn a_delete_includes_the_old_entries_of_the_other_store_but_not_those_in_flight() {
    let began = Now::read();
    let now = began + secs(2);
    let mut seen = LwwSet::new();
    seen.insert(began, "seen");
    let mut copy = LwwSet::new();
    copy.insert(began, "old");
    copy.insert(now, "in flight");

    let removed = with_leftovers(Value::new(seen), Some(&Value::new(copy)), now);
    assert_eq!(removed.content(), ["old", "seen"]);
}

#[test]
fn a_delete_includes_all_entries_of_the_other_store_if_they_have_no_stamps() {
    let now = Now::read();
    let map = |name: &str| {
        let mut map = MergeMap::<LwwSet>::new();
        map.update(name, |set| set.insert(now, "member"));
        Value::new(map)
    };

    let removed = with_leftovers(map("seen"), Some(&map("left over")), now);
    assert_eq!(removed.content(), ["left over", "seen"]);
}

#[test]
fn two_writes_past_the_same_expired_tombstone_are_both_kept() {
    let removed_at = Now::read();
    let now = removed_at + secs(90);
    let count = |writers: &[&str]| {
        let mut map = MergeMap::<Counter>::new();
        for writer in writers {
            map.update("entry", |counter| counter.increment(&Writer::new(*writer), 1));
        }
        map
    };
    let mut found = count(&["old"]);
    found.remove(removed_at, "entry");
    let found = Value::new(found);

    let mut stored = found.clone();
    for writer in ["first", "second"] {
        let overwrite = Overwrite::past_expired(&found, &Value::new(count(&[writer])), secs(60), now).unwrap();
        stored = match overwrite.edit(Some(&stored), now) {
            Edit::Merge(value) => stored.join(&value, now).unwrap().value,
            Edit::Replace(Some(value)) => value,
            edit => panic!("the write of {writer} became {edit:?}"),
        };
    }
    assert_eq!(stored.downcast_ref(), Some(&count(&["first", "second"])));
}
