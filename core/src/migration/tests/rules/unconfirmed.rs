//! Tests deletes and writes that get no response from the store.

use super::*;
use crate::kv::{Counter, Writer};

fn unanswered() -> StoreError {
    StoreError::Timeout { store: StoreName::CONSUL, after: secs(20) }
}

/// Returns a mirroring core whose primary did not respond to a key deletion, and the core's follow-up request.
fn unconfirmed() -> (Harness, TaskId) {
    let mut bench = Harness::dual();
    bench.deliver(Side::A, delta("a"));
    bench.op(OpKind::Delete);
    bench.done(Side::A, Err(unanswered()));
    assert_eq!((bench.reply(), bench.tasks().len()), (Some(false), 0), "the delete may still be in flight");
    bench.wait(secs(1));
    let id = asked(&bench).unwrap();
    (bench, id)
}

/// Returns the pending request, if any, that checks whether the old primary has the key.
fn asked(bench: &Harness) -> Option<TaskId> {
    bench.tasks().into_iter().find_map(|(id, side, task)| match task {
        Task::Exists { .. } => {
            assert_eq!(side, Side::A);
            Some(id)
        }
        _ => None,
    })
}

fn deletes_in_b(bench: &Harness) -> bool {
    bench.tasks().iter().any(|(_, side, task)| *side == Side::B && matches!(task, Task::Delete { .. }))
}

#[test]
fn unconfirmed_delete_that_took_effect_is_mirrored() {
    let (mut bench, id) = unconfirmed();
    bench.task_done(id, Ok(TaskResult::Exists(false)));
    assert!(deletes_in_b(&bench), "{:?}", bench.tasks());
    let read = bench.read(Some(delta("b"))).unwrap();
    assert_eq!(Map::of(&read), &map("b"), "the cached value is dropped");
}

#[test]
fn existence_check_is_retried_until_the_store_responds() {
    let (mut bench, mut id) = unconfirmed();
    for _ in 0..50 {
        bench.task_done(id, Err(down(StoreName::CONSUL)));
        assert_eq!(asked(&bench), None, "the retry is delayed");
        bench.wait(secs(30));
        id = asked(&bench).unwrap();
    }
    bench.task_done(id, Ok(TaskResult::Exists(false)));
    assert!(deletes_in_b(&bench));
}

#[test]
fn existence_check_of_a_surviving_key_stops_after_a_while() {
    let (mut bench, id) = unconfirmed();
    bench.task_done(id, Ok(TaskResult::Exists(true)));
    let mut times = 0;
    for _ in 0..120 {
        bench.wait(secs(1));
        assert!(!deletes_in_b(&bench));
        if let Some(id) = asked(&bench) {
            times += 1;
            bench.task_done(id, Ok(TaskResult::Exists(true)));
        }
    }
    assert!((2..20).contains(&times), "{times}");
    bench.wait(secs(3600));
    assert_eq!(asked(&bench), None);
}

#[test]
fn later_write_cancels_the_existence_check() {
    let (mut bench, id) = unconfirmed();
    bench.op(OpKind::Cas);
    bench.done(Side::A, Ok(OpEffect::Written(delta("again"))));
    assert_eq!(bench.join().2, map("again"));
    bench.task_done(id, Ok(TaskResult::Exists(false)));
    assert!(bench.out.is_empty(), "the response predates the write: {:?}", bench.out);
    bench.wait(secs(60));
    assert_eq!(asked(&bench), None);

    // A later write also cancels the check if it fails on the primary and is only mirrored to the secondary.
    let (mut bench, id) = unconfirmed();
    bench.op(OpKind::Cas);
    bench.input(Input::Intent { id: ID, delta: delta("again") });
    bench.done(Side::A, Err(down(StoreName::CONSUL)));
    assert_eq!(bench.join().2, map("again"));
    bench.task_done(id, Ok(TaskResult::Exists(false)));
    assert!(bench.out.is_empty(), "{:?}", bench.out);
}

#[test]
fn unconfirmed_delete_is_rechecked_after_an_actor_restart() {
    let (mut bench, before) = unconfirmed();
    bench.restart_actor();
    let id = asked(&bench).unwrap();
    bench.task_done(before, Ok(TaskResult::Exists(false)));
    assert!(!deletes_in_b(&bench), "responses from before the restart are ignored");
    bench.task_done(id, Ok(TaskResult::Exists(false)));
    assert!(deletes_in_b(&bench));
}

/// Lets the listings that the last input has started find no keys.
fn list_nothing(bench: &mut Harness) {
    for (id, ..) in bench.tasks().into_iter().filter(|(.., task)| matches!(task, Task::List { .. })) {
        bench.task_done(id, Ok(TaskResult::Keys(Vec::new())));
    }
}

#[test]
fn unconfirmed_delete_does_not_block_a_flip_and_is_abandoned_soon_after() {
    for answers in [true, false] {
        let (mut bench, mut id) = unconfirmed();
        bench.commit_flip(StoreName::MEMBERLIST);
        list_nothing(&mut bench);
        assert_eq!(bench.view().primary, Side::B);
        if answers {
            bench.task_done(id, Ok(TaskResult::Exists(false)));
            assert!(deletes_in_b(&bench));
            continue;
        }
        for _ in 0..3 {
            bench.task_done(id, Err(down(StoreName::CONSUL)));
            bench.wait(secs(20));
            match asked(&bench) {
                Some(again) => id = again,
                None => break,
            }
        }
        bench.wait(secs(3600));
        assert_eq!(asked(&bench), None, "the key may since have been written to the new primary");
    }
}

#[test]
fn cancelled_delete_hanging_on_the_old_primary_is_checked_there() {
    let mut bench = Harness::dual();
    bench.op(OpKind::Delete);
    bench.input(Input::Intent { id: ID, delta: delta("a") });
    bench.commit_flip(StoreName::MEMBERLIST);
    bench.wait(secs(2));
    assert_eq!(bench.runs_on(), Some(Side::B));
    bench.input(Input::OpDropped { id: ID });
    bench.wait(secs(1));
    let id = asked(&bench).unwrap();
    bench.task_done(id, Ok(TaskResult::Exists(false)));
    assert!(deletes_in_b(&bench));
}

fn increment() -> Value {
    let mut counter = Counter::default();
    counter.increment(&Writer::new("node"), 1);
    Value::new(counter)
}

/// Returns a core that flipped after an unanswered increment, and its request that checks the old primary. A second
/// update of the key is waiting.
fn update_behind_an_unanswered_increment() -> (Harness, TaskId) {
    let mut bench = Harness::dual();
    bench.op(OpKind::Cas);
    bench.input(Input::Intent { id: ID, delta: increment() });
    bench.done(Side::A, Err(unanswered()));
    bench.commit_flip(StoreName::MEMBERLIST);
    list_nothing(&mut bench);
    assert_eq!(bench.view().primary, Side::B);

    bench.op(OpKind::Cas);
    assert_eq!(bench.runs_on(), None, "the update would not see the first increment");
    bench.wait(secs(1));
    let mut tasks = bench.tasks().into_iter();
    let (check, ..) = tasks.find(|(_, side, task)| *side == Side::A && matches!(task, Task::Get { .. })).unwrap();
    (bench, check)
}

#[test]
fn update_after_a_flip_waits_until_an_unanswered_write_is_mirrored() {
    let (mut bench, check) = update_behind_an_unanswered_increment();
    bench.task_done(check, Ok(TaskResult::Value(Some(increment()))));
    assert_eq!(bench.runs_on(), None);

    let [(mirrored, Side::B, Task::Merge { .. })] = bench.tasks()[..] else { panic!("{:?}", bench.out) };
    bench.task_done(mirrored, Ok(TaskResult::Done));
    assert_eq!(bench.runs_on(), Some(Side::B));
}

#[test]
fn update_after_a_flip_gives_up_an_unanswered_write_if_the_old_store_is_silent() {
    let (mut bench, check) = update_behind_an_unanswered_increment();
    bench.wait(secs(4));
    assert_eq!(bench.runs_on(), None);
    bench.wait(secs(1));
    assert_eq!(bench.runs_on(), Some(Side::B), "a dead old store must not fail the update");

    bench.task_done(check, Ok(TaskResult::Value(Some(increment()))));
    assert!(bench.tasks().is_empty(), "the late copy could replace the update: {:?}", bench.out);
}
