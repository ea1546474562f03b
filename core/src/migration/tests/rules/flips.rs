//! Flips: carry-over of values, and operations in flight.

use super::*;

#[test]
fn flip_carries_over_known_values_before_swapping_the_primary() {
    let mut bench = Harness::ungated();
    bench.deliver(Side::A, delta("a"));
    bench.runtime(to(StoreName::MEMBERLIST));
    let (id, side, sent) = bench.join();
    assert_eq!((side, sent, bench.view().primary), (Side::B, map("a"), Side::A));
    assert_eq!(bench.view().phase, Phase::Flipping);
    bench.op(OpKind::Get);
    assert_eq!(bench.runs_on(), Some(Side::A), "operations are not blocked");
    bench.task_done(id, Ok(TaskResult::Done));
    let view = bench.view();
    assert_eq!((view.primary, view.generation, view.phase), (Side::B, 1, Phase::Flipped));
    assert!(matches!(bench.out[0], Output::View(first) if first == view));
}

#[test]
fn writes_during_the_carry_over_are_carried_over_too() {
    let mut bench = Harness::ungated();
    bench.deliver(Side::A, delta("a"));
    bench.runtime(to(StoreName::MEMBERLIST));
    let id = bench.join().0;
    bench.op(OpKind::Cas);
    bench.done(Side::A, Ok(OpEffect::Written(delta("b"))));
    assert_eq!(bench.reply(), Some(true));
    bench.task_done(id, Ok(TaskResult::Done));
    assert_eq!(bench.view().primary, Side::A);
    let (id, _, sent) = bench.join();
    assert_eq!(sent, map("b"));
    bench.task_done(id, Ok(TaskResult::Done));
    assert_eq!(bench.view().primary, Side::B);
}

#[test]
fn key_first_read_during_the_flip_stays_visible() {
    let mut bench = Harness::ungated();
    bench.runtime(to(StoreName::MEMBERLIST));
    assert_eq!(bench.view().primary, Side::B, "there was nothing to carry over");
    let late = bench.core.read(bench.now, &key(), Side::A, Some(delta("a"))).unwrap();
    assert_eq!(Map::of(&late), &map("a"));
    assert_eq!(Map::of(&bench.read(None).unwrap()), &map("a"), "the carry-over is still pending");
    bench.out.clear();
    bench.collect();
    let id = bench.join().0;
    bench.task_done(id, Ok(TaskResult::Done));
    assert!(bench.read(None).is_none(), "absence counts after the carry-over");
}

/// Returns a mirroring core that has a value for the key and has started a flip, with its listings of both stores.
fn listing() -> (Harness, [TaskId; 2]) {
    let mut bench = Harness::dual();
    bench.deliver(Side::A, delta("a"));
    bench.commit_flip(StoreName::MEMBERLIST);
    let [(old, Side::A, Task::List { .. }), (new, Side::B, Task::List { .. })] = bench.tasks()[..] else {
        panic!("{:?}", bench.tasks())
    };
    assert_eq!(bench.view().phase, Phase::Flipping);
    (bench, [old, new])
}

/// Like `listing`, after the new primary has turned out to lack the key. Returns the listing of the old primary.
fn surveying() -> (Harness, TaskId) {
    let (mut bench, [old, new]) = listing();
    bench.task_done(new, Ok(TaskResult::Keys(Vec::new())));
    (bench, old)
}

#[test]
fn the_old_primary_is_not_awaited_if_the_new_one_has_all_known_keys() {
    let (mut bench, [_, new]) = listing();
    bench.task_done(new, Ok(TaskResult::Keys(vec![key().to_string()])));
    let joined = bench.join().0;
    bench.task_done(joined, Ok(TaskResult::Done));
    assert_eq!(bench.view().primary, Side::B);
}

#[test]
fn keys_deleted_by_other_nodes_are_not_carried_over() {
    let (mut bench, id) = surveying();
    bench.task_done(id, Ok(TaskResult::Keys(vec!["other".to_owned()])));
    assert_eq!(bench.view().primary, Side::B);
    assert!(!bench.tasks().iter().any(|(_, _, task)| matches!(task, Task::Merge { .. })), "{:?}", bench.tasks());
    assert_eq!(Map::of(&bench.read(Some(delta("b"))).unwrap()), &map("b"));
}

#[test]
fn keys_still_in_the_old_primary_are_carried_over() {
    let (mut bench, id) = surveying();
    bench.task_done(id, Ok(TaskResult::Keys(vec![key().to_string()])));
    assert_eq!((bench.join().2, bench.view().primary), (map("a"), Side::A));
}

#[test]
fn an_old_primary_that_does_not_answer_does_not_hold_up_the_flip() {
    let (mut bench, id) = surveying();
    bench.task_done(id, Err(down(StoreName::CONSUL)));
    assert_eq!(bench.join().2, map("a"), "everything is carried over");
}

#[test]
fn keys_delivered_during_the_old_primary_listing_are_carried_over() {
    let (mut bench, _) = surveying();
    bench.deliver(Side::A, delta("b"));
    assert_eq!(bench.join().2.0.len(), 2);
}

#[test]
fn key_listing_continues_when_mirroring_is_disabled_midway() {
    let (mut bench, id) = surveying();
    bench.runtime(RuntimeMulti { primary: Some(StoreName::MEMBERLIST), mirror_enabled: Some(false) });
    bench.task_done(id, Ok(TaskResult::Keys(vec![key().to_string()])));
    let joined = bench.join().0;
    bench.task_done(joined, Ok(TaskResult::Done));
    assert_eq!(bench.view().primary, Side::B);
}

#[test]
fn busy_node_flips_despite_continuous_updates() {
    let mut bench = Harness::ungated();
    bench.deliver(Side::A, delta("0"));
    bench.runtime(to(StoreName::MEMBERLIST));
    for round in 1..10 {
        let id = bench.join().0;
        bench.deliver(Side::A, delta(&round.to_string()));
        bench.task_done(id, Ok(TaskResult::Done));
        if bench.view().primary == Side::B {
            assert_eq!(bench.join().1, Side::B, "the rest is sent after the flip");
            return;
        }
    }
    panic!("it never flipped");
}

/// A core that has flipped while a write was in flight on A.
fn flipped_in_flight() -> Harness {
    let mut bench = Harness::ungated();
    bench.op(OpKind::Cas);
    bench.runtime(to(StoreName::MEMBERLIST));
    assert_eq!(bench.view().primary, Side::B);
    bench
}

#[test]
fn a_write_that_finishes_on_the_old_primary_is_in_the_new_one_before_it_is_acknowledged() {
    let mut bench = flipped_in_flight();
    bench.done(Side::A, Ok(OpEffect::Written(delta("a"))));
    assert_eq!(bench.reply(), None);
    let (id, side, sent) = bench.join();
    assert_eq!((side, sent), (Side::B, map("a")));
    bench.task_done(id, Ok(TaskResult::Done));
    assert_eq!(bench.reply(), Some(true));
}

#[test]
fn write_rejected_by_the_new_primary_fails_and_stays_in_the_outbox() {
    let mut bench = flipped_in_flight();
    bench.done(Side::A, Ok(OpEffect::Written(delta("a"))));
    let id = bench.join().0;
    bench.task_done(id, Err(down(StoreName::MEMBERLIST)));
    assert_eq!((bench.reply(), bench.core.outbox_len()), (Some(false), 1));
}

#[test]
fn a_deletion_that_finishes_on_the_old_primary_is_in_the_new_one_before_it_is_acknowledged() {
    let mut bench = Harness::ungated();
    bench.op(OpKind::Delete);
    bench.runtime(to(StoreName::MEMBERLIST));
    bench.done(Side::A, Ok(OpEffect::Deleted));
    assert_eq!(bench.reply(), None);
    let (id, side, task) = bench.tasks().pop().unwrap();
    assert!(side == Side::B && matches!(task, Task::Delete { .. }));
    bench.task_done(id, Ok(TaskResult::Done));
    assert_eq!(bench.reply(), Some(true));
}

#[test]
fn an_operation_that_fails_on_the_old_primary_after_the_flip_runs_on_the_new_one() {
    for error in [
        down(StoreName::CONSUL),
        StoreError::Timeout { store: StoreName::CONSUL, after: secs(2) },
        StoreError::Closed(StoreName::CONSUL),
    ] {
        let mut bench = flipped_in_flight();
        bench.done(Side::A, Err(error));
        assert_eq!((bench.runs_on(), bench.reply()), (Some(Side::B), None));
    }
    let mut bench = flipped_in_flight();
    bench.done(Side::A, Ok(OpEffect::Unchanged));
    assert_eq!(bench.runs_on(), Some(Side::B), "only the new primary can confirm a no-op");
}

#[test]
fn an_operation_that_hangs_on_the_old_primary_runs_on_the_new_one_after_a_while() {
    let mut bench = flipped_in_flight();
    assert_eq!(bench.core.next_deadline(), Some(bench.now.mono + secs(2)));
    bench.wait(secs(2));
    assert_eq!(bench.runs_on(), Some(Side::B));
    // The result of the first attempt is now ignored.
    bench.done(Side::A, Ok(OpEffect::Written(delta("a"))));
    assert_eq!(bench.reply(), None);
    bench.done(Side::B, Ok(OpEffect::Unchanged));
    assert_eq!(bench.reply(), Some(true));
}

#[test]
fn reverting_a_pending_flip_cancels_it() {
    let mut bench = Harness::ungated();
    bench.deliver(Side::A, delta("a"));
    bench.runtime(to(StoreName::MEMBERLIST));
    let id = bench.join().0;
    bench.task_done(id, Err(down(StoreName::MEMBERLIST)));
    bench.runtime(to(StoreName::CONSUL));
    assert!(bench.emitted(|event| *event == MigrationEvent::FlipCancelled { stays: StoreName::CONSUL }));
    let view = bench.view();
    assert_eq!((view.primary, view.generation, view.phase), (Side::A, 0, Phase::Wired));
    assert_eq!(bench.core.outbox_len(), 0, "a cancelled carry-over is not sent");
    assert_eq!(bench.core.next_deadline(), None);
}

#[test]
fn write_waiting_for_the_new_primary_completes_when_the_flip_is_reverted() {
    let mut bench = flipped_in_flight();
    bench.done(Side::A, Ok(OpEffect::Written(delta("a"))));
    assert_eq!(bench.join().1, Side::B);
    bench.runtime(to(StoreName::CONSUL));
    let id = bench.join().0;
    bench.task_done(id, Ok(TaskResult::Done));
    assert_eq!((bench.view().primary, bench.reply()), (Side::A, Some(true)));
}

#[test]
fn late_value_from_the_old_primary_is_joined_into_the_new_one() {
    let mut bench = Harness::ungated();
    bench.runtime(to(StoreName::MEMBERLIST));
    bench.deliver(Side::A, delta("late"));
    assert_eq!((bench.join().1, bench.join().2), (Side::B, map("late")));
}

/// Returns a core that flipped while waiting for side A to respond to a write whose delta was already recorded.
fn flipped_with_intent() -> Harness {
    let mut bench = Harness::ungated();
    bench.op(OpKind::Cas);
    bench.input(Input::Intent { id: ID, delta: delta("a") });
    bench.runtime(to(StoreName::MEMBERLIST));
    bench
}

#[test]
fn intent_is_joined_into_the_new_primary_when_the_caller_cancels_before_the_retry() {
    let mut hangs = flipped_with_intent();
    hangs.wait(secs(2));
    let mut fails = flipped_with_intent();
    fails.done(Side::A, Err(down(StoreName::CONSUL)));
    for mut bench in [hangs, fails] {
        assert_eq!(bench.runs_on(), Some(Side::B));
        bench.input(Input::OpDropped { id: ID });
        let (_, side, sent) = bench.join();
        assert_eq!((side, sent, bench.core.status(bench.now).in_flight), (Side::B, map("a"), 0));
    }
}

#[test]
fn retry_on_the_new_primary_does_not_reuse_the_first_attempts_intent() {
    let mut bench = flipped_with_intent();
    bench.runtime(mirror(true));
    bench.wait(secs(2));
    assert_eq!(bench.runs_on(), Some(Side::B));
    bench.deliver(Side::B, delta("b"));
    bench.done(Side::B, Err(down(StoreName::MEMBERLIST)));
    assert!(bench.out.iter().any(|output| matches!(output, Output::RunOpOnCached { .. })), "{:?}", bench.out);
}
