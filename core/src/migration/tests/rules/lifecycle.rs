//! Runtime configuration, restarts, shutdown, and reports to readers and operators.

use super::*;

#[test]
fn empty_runtime_config_changes_nothing() {
    let mut bench = Harness::dual();
    let before = bench.view();
    bench.runtime(RuntimeMulti::default());
    assert!(bench.out.is_empty());
    assert_eq!(bench.view(), before);
}

#[test]
fn runtime_config_with_an_unknown_store_or_invalid_content_is_rejected_with_an_event() {
    let mut bench = Harness::new();
    bench.runtime(RuntimeMulti { primary: Some(StoreName::ETCD), mirror_enabled: Some(true) });
    assert!(bench.emitted(|event| matches!(event, MigrationEvent::RuntimeRefused { .. })));
    assert_eq!((bench.out.len(), bench.view().mirror_enabled), (1, false));
    bench.input(Input::RuntimeInvalid("half a file".into()));
    assert!(bench.emitted(|event| matches!(event, MigrationEvent::RuntimeRefused { .. })));
    assert_eq!(bench.out.len(), 1);
}

#[test]
fn a_node_that_waits_for_its_runtime_configuration_holds_operations_and_starts_on_the_right_primary() {
    let config = MultiConfig { wait_for_runtime: true, ..MultiConfig::default() };
    let mut bench = Harness::with(config.clone());
    bench.op(OpKind::Cas);
    assert!(bench.out.is_empty() && bench.view().waiting_for_runtime);
    bench.input(Input::RuntimeInvalid("half a file".into()));
    assert_eq!(bench.runs_on(), None, "an invalid file does not select a primary");
    bench.runtime(to(StoreName::MEMBERLIST));
    assert_eq!(bench.runs_on(), Some(Side::B));

    let mut bench = Harness::with(config);
    bench.op(OpKind::Cas);
    bench.runtime(RuntimeMulti::default());
    assert_eq!(bench.runs_on(), Some(Side::A), "an empty config ends the wait");
}

#[test]
fn shutdown_drains_the_outbox_or_reports_the_remainder() {
    for answers in [true, false] {
        let mut bench = Harness::dual();
        bench.op(OpKind::Cas);
        bench.done(Side::A, Ok(OpEffect::Written(delta("a"))));
        let id = bench.join().0;
        bench.input(Input::Shutdown { drain: secs(3) });
        assert!(bench.out.is_empty());
        if answers {
            bench.task_done(id, Ok(TaskResult::Done));
        } else {
            assert_eq!(bench.core.next_deadline(), Some(bench.now.mono + secs(3)));
            bench.wait(secs(3));
        }
        let left = usize::from(!answers);
        assert!(bench.emitted(|event| *event == MigrationEvent::ShutdownDrained { left }));
        assert!(matches!(bench.out.last(), Some(Output::Drained)));
        bench.op(OpKind::Get);
        assert_eq!(bench.reply(), Some(false), "operations fail after shutdown");
    }
}

#[test]
fn intent_of_unknown_outcome_is_in_the_outbox_after_an_actor_restart() {
    let mut bench = Harness::dual();
    bench.op(OpKind::Cas);
    bench.input(Input::Intent { id: ID, delta: delta("a") });
    bench.restart_actor();
    let tasks = bench.tasks();
    assert!(tasks.iter().any(|(_, side, task)| *side == Side::B && matches!(task, Task::Merge { .. })), "{tasks:?}");
    assert!(tasks.iter().any(|(_, _, task)| matches!(task, Task::List { .. })), "the backfill restarts");
    assert!(bench.view().mirror_enabled);
}

#[test]
fn a_dropped_write_of_unknown_outcome_is_mirrored() {
    let mut bench = Harness::dual();
    bench.op(OpKind::Cas);
    bench.input(Input::Intent { id: ID, delta: delta("a") });
    bench.input(Input::OpDropped { id: ID });
    assert_eq!((bench.join().2, bench.core.status(bench.now).in_flight), (map("a"), 0));
}

#[test]
fn a_read_is_never_older_than_what_this_node_acknowledged() {
    let mut bench = Harness::new();
    bench.op(OpKind::Cas);
    bench.done(Side::A, Ok(OpEffect::Written(delta("mine"))));
    let read = bench.read(Some(delta("theirs"))).unwrap();
    assert_eq!(Map::of(&read).0.len(), 2);
    assert!(bench.read(None).is_none());
}

#[test]
fn the_status_is_plain_json() {
    let mut bench = Harness::ungated();
    bench.deliver(Side::A, delta("a"));
    bench.runtime(to(StoreName::MEMBERLIST));
    let json = serde_json::to_value(bench.core.status(bench.now + secs(4))).unwrap();
    assert_eq!(json["phase"], "flipping");
    assert_eq!(json["primary"], "consul");
    assert_eq!(json["secondary"], "memberlist");
    assert_eq!(json["pending_flip"]["to"], "memberlist");
    assert_eq!(json["pending_flip"]["since_ms"], 4000);
    assert_eq!(json["outbox_len"], 1);
    assert_eq!(json["oldest_outbox_age_ms"], 4000);
}

#[test]
fn cached_value_drops_expired_tombstones() {
    let mut bench = Harness::new();
    let at = u64::try_from(bench.now.unix.as_micros()).unwrap();
    bench.deliver(Side::A, Map::one("gone", at, None).value());
    for (after, kept) in [(120, true), (400, false)] {
        bench.wait(secs(after));
        let read = bench.read(Some(delta("here"))).unwrap();
        assert_eq!(Map::of(&read).0.contains_key("gone"), kept, "after {after} s");
    }
}
