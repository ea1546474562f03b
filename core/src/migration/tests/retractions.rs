//! Tests when a core retracts entries, and how retractions meet flips, restarts and failed stores.

use super::super::order::{Removes, rewritten, time_of};
use super::super::*;
use super::rules::{Harness, key};
use super::world::{millis, secs, to};
use crate::kv::{Counter, LwwSet, StoreError, StoreName, Value, Writer};

/// Returns a mirroring node whose backfill has nothing to do.
fn node(primary: StoreName, secondary: StoreName) -> Harness {
    Harness::with(MultiConfig {
        primary,
        secondary,
        mirror_enabled: true,
        prefixes: Vec::new(),
        ..MultiConfig::default()
    })
}

fn counter() -> Value {
    let mut counter = Counter::default();
    counter.increment(&Writer::new("w"), 1);
    Value::new(counter)
}

fn set(node: &Harness) -> Value {
    let mut set = LwwSet::new();
    set.insert(node.now, "member");
    Value::new(set)
}

fn discard(node: &mut Harness, change: Value) {
    node.wait(millis(1));
    node.input(Input::Discarded { key: key(), change, removed_at: time_of(node.now), is_delete: true });
}

/// Returns the retraction that the last input has started.
fn started(node: &Harness) -> Option<TaskId> {
    node.tasks().into_iter().find(|(.., task)| matches!(task, Task::Retract { .. })).map(|(id, ..)| id)
}

#[test]
fn a_discarded_write_is_retracted_twice_while_all_nodes_read_gossip_even_after_an_actor_restart() {
    let mut node = node(StoreName::MEMBERLIST, StoreName::CONSUL);
    discard(&mut node, counter());
    node.restart_actor();
    assert_eq!(started(&node), None);
    for pause in [secs(4), secs(7)] {
        node.wait(pause);
        node.task_done(started(&node).unwrap(), Ok(TaskResult::Done));
    }
    node.wait(secs(100));
    assert_eq!(started(&node), None);
}

#[test]
fn a_flip_and_a_shutdown_run_the_waiting_retractions_first() {
    for input in [Input::RuntimeLoaded(to(StoreName::CONSUL)), Input::Shutdown { drain: secs(5) }] {
        let mut node = node(StoreName::MEMBERLIST, StoreName::CONSUL);
        let has_ended = |node: &Harness| {
            node.view().primary == Side::B || node.out.iter().any(|one| matches!(one, Output::Drained))
        };
        discard(&mut node, counter());
        node.core.set_guided(true);
        node.input(input);
        assert!(!has_ended(&node));
        node.task_done(started(&node).unwrap(), Ok(TaskResult::Done));
        assert!(has_ended(&node));
        node.wait(secs(100));
        assert_eq!(started(&node), None);
    }
}

#[test]
fn a_retraction_does_not_block_a_flip_from_a_failed_store() {
    let mut node = node(StoreName::CONSUL, StoreName::MEMBERLIST);
    node.op(OpKind::Delete);
    node.done(Side::A, Ok(OpEffect::Removed { seen: Some(counter()), at: time_of(node.now) }));
    node.task_done(node.tasks()[0].0, Ok(TaskResult::Value(None)));
    assert!(node.core.gates(node.now + secs(3)).iter().any(|gate| gate.name == "outbox" && gate.open));

    node.commit_flip(StoreName::MEMBERLIST);
    node.task_done(started(&node).unwrap(), Err(StoreError::Aborted("Consul is down".into())));
    assert_eq!(node.view().primary, Side::B);
}

#[test]
fn a_write_is_not_checked_against_a_central_store_that_has_failed_since() {
    let mut node = node(StoreName::CONSUL, StoreName::ETCD);
    node.op(OpKind::Cas);
    node.done(Side::A, Ok(OpEffect::Written(set(&node))));
    node.task_done(node.tasks()[0].0, Ok(TaskResult::Created));
    node.task_done(started(&node).unwrap(), Err(StoreError::Aborted("Consul is down".into())));
    node.wait(secs(100));
    assert_eq!(started(&node), None);
}

#[test]
fn a_delete_in_gossip_does_not_overrule_a_write_that_a_central_primary_has_accepted() {
    let mut node = node(StoreName::CONSUL, StoreName::MEMBERLIST);
    let written = set(&node);
    discard(&mut node, written);
    assert_eq!(started(&node), None);
    node.wait(secs(100));
    assert_eq!(started(&node), None);
}

/// Returns the tombstone of a removal that has found nothing.
fn removal(node: &Harness) -> Value {
    let mut set = LwwSet::new();
    set.remove(node.now, "member");
    Value::new(set)
}

fn write(node: &mut Harness, written: &Value) {
    node.op(OpKind::Cas);
    node.done(Side::A, Ok(OpEffect::Written(written.clone())));
}

fn remove_absent(node: &mut Harness, delta: &Value) {
    node.input(Input::Amended { key: key(), side: Side::A, delta: delta.clone() });
}

#[test]
fn a_write_that_loses_against_an_overlapping_removal_is_checked_wherever_they_meet() {
    let meetings: [fn(&mut Harness, &Value, &Value); 6] = [
        |node, written, removal| {
            write(node, written);
            node.task_done(node.tasks()[0].0, Ok(TaskResult::Value(Some(removal.clone()))));
        },
        |node, written, removal| {
            remove_absent(node, removal);
            node.task_done(node.tasks()[0].0, Ok(TaskResult::Value(Some(written.clone()))));
        },
        |node, written, _| {
            write(node, written);
            node.task_done(node.tasks()[0].0, Err(StoreError::Absent { key: key().to_string() }));
        },
        |node, written, _| {
            let removed_at = time_of(node.now);
            node.input(Input::Discarded { key: key(), change: written.clone(), removed_at, is_delete: false });
        },
        |node, written, removal| {
            write(node, written);
            remove_absent(node, removal);
        },
        |node, written, removal| {
            remove_absent(node, removal);
            write(node, written);
        },
    ];
    for (number, meet) in meetings.into_iter().enumerate() {
        let mut node = node(StoreName::CONSUL, StoreName::MEMBERLIST);
        let written = set(&node);
        node.wait(millis(1));
        let removal = removal(&node);
        meet(&mut node, &written, &removal);
        let is_check =
            |task: &Task| matches!(task, Task::Retract { retraction, .. } if retraction.removes == Removes::IfSplit);
        assert!(node.tasks().iter().any(|(_, side, task)| *side == Side::A && is_check(task)), "meeting {number}");
    }
}

#[test]
fn a_write_that_the_primary_keeps_is_mirrored_again_with_a_later_stamp() {
    let mut node = node(StoreName::CONSUL, StoreName::MEMBERLIST);
    let written = set(&node);
    node.wait(millis(1));
    let removal = removal(&node);
    assert!(rewritten(&written, Some(&removal), Some(&removal), node.now).is_none());
    let again = rewritten(&written, Some(&written), Some(&removal), node.now).unwrap();

    write(&mut node, &written);
    node.task_done(node.tasks()[0].0, Ok(TaskResult::Value(Some(removal.clone()))));
    node.task_done(started(&node).unwrap(), Ok(TaskResult::Kept(again)));
    let [(_, Side::B, Task::Merge { delta, .. })] = &node.tasks()[..] else { panic!("{:?}", node.out) };
    assert!(removal.join(delta, node.now).unwrap().value.downcast_ref::<LwwSet>().unwrap().contains("member"));
}

#[test]
fn an_undecided_write_is_kept_later_and_reaches_gossip_although_the_node_has_flipped() {
    let mut node = node(StoreName::CONSUL, StoreName::MEMBERLIST);
    let written = set(&node);
    node.wait(millis(1));
    let removal = removal(&node);
    write(&mut node, &written);
    node.task_done(node.tasks()[0].0, Ok(TaskResult::Value(Some(removal.clone()))));
    node.task_done(started(&node).unwrap(), Ok(TaskResult::Undecided));
    node.commit_flip(StoreName::MEMBERLIST);
    assert_eq!(node.view().primary, Side::B);
    node.wait(secs(9));
    assert_eq!(started(&node), None);

    node.wait(secs(1));
    let keeps = |task: &Task| matches!(task, Task::Retract { retraction, .. } if retraction.removes == Removes::Never);
    assert!(node.tasks().iter().any(|(.., task)| keeps(task)));
    let again = rewritten(&written, Some(&written), Some(&removal), node.now).unwrap();
    node.task_done(started(&node).unwrap(), Ok(TaskResult::Kept(again)));
    assert!(matches!(&node.tasks()[..], [(_, Side::B, Task::Merge { .. })]), "{:?}", node.out);
}

#[test]
fn a_write_that_gossip_discards_before_its_delivery_is_removed_although_a_newer_version_may_cover_it() {
    let mut node = node(StoreName::MEMBERLIST, StoreName::CONSUL);
    let written = set(&node);
    write(&mut node, &written);
    let delivery = node.tasks()[0].0;
    discard(&mut node, written);
    node.task_done(delivery, Ok(TaskResult::Created));
    assert!(node.tasks().iter().any(|task| matches!(task, (_, Side::B, Task::Remove { .. }))), "{:?}", node.out);
}

#[test]
fn a_retracted_write_is_also_retracted_from_the_primary_because_it_may_have_covered_an_older_version() {
    let mut node = node(StoreName::CONSUL, StoreName::ETCD);
    let written = set(&node);
    write(&mut node, &written);
    node.task_done(node.tasks()[0].0, Ok(TaskResult::Created));
    node.task_done(started(&node).unwrap(), Ok(TaskResult::Removed(written)));
    assert!(matches!(node.tasks()[..], [(_, Side::A, Task::Retract { .. })]), "{:?}", node.out);
}

#[test]
fn a_discarded_removal_is_retracted_because_it_may_have_left_an_empty_key() {
    let mut node = node(StoreName::MEMBERLIST, StoreName::CONSUL);
    let removal = removal(&node);
    discard(&mut node, removal);
    assert!(started(&node).is_some());
}

#[test]
fn a_mirrored_delete_spares_imports_and_later_writes() {
    let mut node = node(StoreName::CONSUL, StoreName::ETCD);
    let mut found = LwwSet::new();
    found.insert(node.now, "imported");
    node.wait(secs(60));
    found.insert(node.now, "crossed");
    node.wait(millis(1));
    found.insert(node.now + millis(1), "later");

    node.op(OpKind::Delete);
    node.done(Side::A, Ok(OpEffect::Removed { seen: None, at: time_of(node.now) }));
    let [(_, Side::B, Task::Remove { removal, .. })] = &node.tasks()[..] else { panic!("{:?}", node.out) };
    assert_eq!(removal.missed(Some(&Value::new(found)), node.now).unwrap().content(), ["crossed"]);
}

#[test]
fn a_remover_retracts_older_versions_from_its_primary_but_not_an_import_of_those_that_it_deleted() {
    let mut node = node(StoreName::CONSUL, StoreName::ETCD);
    let older = set(&node);
    node.wait(millis(1));
    let deleted = set(&node);
    node.wait(millis(1));
    node.op(OpKind::Delete);
    node.input(Input::Intent { id: OpId(1), delta: deleted.clone() });
    node.done(Side::A, Ok(OpEffect::Removed { seen: Some(deleted.clone()), at: time_of(node.now) }));
    node.task_done(node.tasks()[0].0, Ok(TaskResult::Done));

    let [(_, Side::A, Task::Retract { retraction, .. })] = &node.tasks()[..] else { panic!("{:?}", node.out) };
    assert_eq!(retraction.removes, Removes::IfSplit);
    assert!(retraction.overwrite(None, &older, node.now).is_some());
    assert!(retraction.overwrite(None, &deleted, node.now).is_none());
}

#[test]
fn a_remover_retracts_from_its_primary_an_entry_that_its_delete_saw_only_in_the_other_store() {
    let mut node = node(StoreName::CONSUL, StoreName::ETCD);
    let elsewhere = set(&node);
    node.wait(millis(1));
    node.op(OpKind::Delete);
    node.done(Side::A, Ok(OpEffect::Removed { seen: Some(elsewhere.clone()), at: time_of(node.now) }));
    node.task_done(node.tasks()[0].0, Ok(TaskResult::Done));

    let [(_, Side::A, Task::Retract { retraction, .. })] = &node.tasks()[..] else { panic!("{:?}", node.out) };
    assert!(retraction.overwrite(None, &elsewhere, node.now).is_some());
}
