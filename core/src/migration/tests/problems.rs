//! Problems that do not stop a migration are still reported: a primary that comes back empty, a secondary that rejects
//! all writes, and a fleet that crashed with the mirror off.

use super::super::*;
use super::fixtures::{closed, compare_until_settled, mirroring, task};
use super::map::Map;
use super::rules::Harness;
use super::stores::Stores;
use super::world::{mirror, secs, to};
use crate::clock::Now;
use crate::kv::{StoreError, StoreName, Value};
use crate::migration::MigrationFault;

fn once() -> Value {
    Map::one("n", 1, Some(1)).value()
}

fn problem_codes(bench: &Harness) -> Vec<MigrationFault> {
    bench.core.problems(bench.now).iter().map(|one| one.code).collect()
}

/// Sets up mirroring from Consul to gossip, with a key that was written once and that this node has seen.
fn with_seen_key() -> (Harness, Stores) {
    let (mut bench, mut stores) = mirroring();
    stores.put(Side::A, "once", &once());
    bench.input(Input::Delivered { key: "once".into(), side: Side::A, value: Some(once()) });
    (0..3).for_each(|_| compare_until_settled(&mut bench, &mut stores));
    assert!(stores[Side::B].contains_key("once") && problem_codes(&bench).is_empty() && closed(&bench).is_empty());
    (bench, stores)
}

#[test]
fn known_key_lost_by_the_primary_is_reported_and_restored_on_request() {
    let (mut bench, mut stores) = with_seen_key();
    // Consul comes back empty. Heartbeats recreate the ring, but nothing rewrites this key.
    stores[Side::A].remove("once");
    let mut seconds = 0;
    while problem_codes(&bench).is_empty() {
        bench.wait(secs(5));
        stores.work(&mut bench);
        seconds += 5;
        assert!(seconds <= 60, "no problem reported: {:?}", bench.core.gates(bench.now));
    }
    let trouble = bench.core.problems(bench.now).remove(0);
    assert_eq!((trouble.code, trouble.subject.as_str()), (MigrationFault::OnlyInOtherStore, "memberlist"));
    assert!(trouble.text.contains("\"once\"") && trouble.text.contains("`annulus migrate restore`"), "{trouble:?}");
    assert_eq!(closed(&bench), ["parity"]);
    assert!(!bench.core.status(bench.now).parity.unwrap().equal);
    compare_until_settled(&mut bench, &mut stores);
    assert!(!stores[Side::A].contains_key("once"), "nothing is restored automatically");

    bench.input(Input::RestoreRequested);
    stores.work(&mut bench);
    bench.wait(secs(5));
    stores.work(&mut bench);
    assert!(stores[Side::A].contains_key("once"));
    assert!(
        problem_codes(&bench).is_empty() && closed(&bench).is_empty(),
        "{:?} {:?}",
        problem_codes(&bench),
        closed(&bench)
    );
}

#[test]
fn deleted_key_is_not_reported_as_lost() {
    // Another node deletes the key from the primary, and mirrors the deletion a moment later.
    let (mut bench, mut stores) = with_seen_key();
    stores[Side::A].remove("once");
    for _ in 0..30 {
        bench.wait(secs(5));
        let mut tasks = stores.work(&mut bench).into_iter().filter_map(|output| super::fixtures::task(&output));
        // Once a comparison has read the key, mirror the deletion by writing a tombstone to the secondary.
        if tasks.any(|(.., task)| matches!(task, Task::Get { key } if &*key == "once")) {
            stores.put(Side::B, "once", &Map::one("n", 2, None).value());
        }
        assert_eq!(problem_codes(&bench), []);
    }
    assert!(closed(&bench).is_empty());

    // This node deletes the key, and the secondary rejects the deletion for a while.
    let (mut bench, mut stores) = with_seen_key();
    bench.input(Input::Op { id: OpId(9), key: "once".into(), kind: OpKind::Delete });
    stores[Side::A].remove("once");
    bench.input(Input::OpDone { id: OpId(9), side: Side::A, result: Ok(OpEffect::Deleted) });
    for _ in 0..20 {
        refusing(&mut bench, &mut stores, Side::B);
        assert!(!problem_codes(&bench).contains(&MigrationFault::OnlyInOtherStore), "the delete is still queued");
        bench.wait(secs(5));
    }
    stores.work(&mut bench);
    bench.wait(secs(30));
    stores.work(&mut bench);
    compare_until_settled(&mut bench, &mut stores);
    assert!(!stores[Side::B].contains_key("once") && problem_codes(&bench).is_empty());
}

/// Completes tasks as if the credentials for the store `refuses` were read-only.
fn refusing(bench: &mut Harness, stores: &mut Stores, refuses: Side) {
    let store = bench.core.shared.config.name(refuses);
    let mut tasks = bench.tasks();
    while let Some((id, side, asked)) = tasks.pop() {
        let result = match &asked {
            Task::Merge { key, .. } | Task::Delete { key } if side == refuses => Err(StoreError::Refused {
                store,
                operation: "write",
                key: key.to_string(),
                reason: "Permission denied".into(),
            }),
            asked => Ok(stores.answer(side, asked, bench.now)),
        };
        bench.task_done(id, result);
        tasks.extend(bench.out.iter().filter_map(task));
    }
}

#[test]
fn failing_mirror_is_reported_with_its_error_until_it_catches_up() {
    let (mut bench, mut stores) = mirroring();
    bench.runtime(to(StoreName::MEMBERLIST));
    stores.work(&mut bench);
    bench.wait(secs(40));
    stores.work(&mut bench);
    compare_until_settled(&mut bench, &mut stores);
    assert_eq!(problem_codes(&bench), []);

    bench.input(Input::Op { id: OpId(9), key: "once".into(), kind: OpKind::Cas });
    stores.put(Side::B, "once", &once());
    bench.input(Input::OpDone { id: OpId(9), side: Side::B, result: Ok(OpEffect::Written(once())) });
    refusing(&mut bench, &mut stores, Side::A);
    assert_eq!(problem_codes(&bench), [], "the failure may be transient");
    for _ in 0..4 {
        bench.wait(secs(5));
        refusing(&mut bench, &mut stores, Side::A);
    }
    let trouble = bench.core.problems(bench.now).remove(0);
    assert_eq!((trouble.code, trouble.subject.as_str()), (MigrationFault::MirrorBehind, "consul"));
    for words in
        ["1 key is queued for consul, the oldest for 20 s", "Permission denied", "rollback to consul has been unsafe"]
    {
        assert!(trouble.text.contains(words), "{words}: {trouble:?}");
    }
    bench.wait(secs(40));
    stores.work(&mut bench);
    assert!(stores[Side::A].contains_key("once"));
    assert_eq!(problem_codes(&bench), []);

    // The next write hangs. The earlier rejection must not be reported as the cause.
    bench.input(Input::Op { id: OpId(10), key: "later".into(), kind: OpKind::Cas });
    bench.input(Input::OpDone { id: OpId(10), side: Side::B, result: Ok(OpEffect::Written(once())) });
    let trouble = bench.core.problems(bench.now + secs(20)).remove(0);
    assert!(trouble.text.contains("the oldest for 20 s: no response"), "{trouble:?}");
    // A disabled mirror is not expected to accept writes.
    bench.runtime(mirror(false));
    assert_eq!(problem_codes(&bench), []);
}

/// Starts a node on gossip with the mirror off. Gossip holds `in_gossip`, and Consul still holds one key.
fn started_without_mirror(in_gossip: &[&str]) -> (Harness, Stores) {
    let config = MultiConfig { wait_for_runtime: true, ..MultiConfig::default() };
    let mut bench = Harness::comparing(config, Now::read());
    let mut stores = Stores::default();
    stores.put(Side::A, "once", &once());
    stores.put(Side::A, "deleted", &Map::one("n", 1, None).value());
    for key in in_gossip {
        stores.put(Side::B, key, &once());
    }
    bench.runtime(RuntimeMulti { primary: Some(StoreName::MEMBERLIST), mirror_enabled: Some(false) });
    stores.work(&mut bench);
    (bench, stores)
}

#[test]
fn secondary_only_keys_are_reported_until_restored_after_a_crash_without_mirroring() {
    let (mut bench, mut stores) = started_without_mirror(&[]);
    assert_eq!(problem_codes(&bench), [], "the node may join its cluster a moment later");
    // A new key is written, and then the actor crashes.
    stores.put(Side::B, "new", &once());
    bench.restart_actor();
    stores.work(&mut bench);
    bench.wait(secs(30));
    stores.work(&mut bench);
    let trouble = bench.core.problems(bench.now).remove(0);
    assert_eq!((trouble.code, trouble.subject.as_str()), (MigrationFault::OnlyInOtherStore, "consul"));
    assert!(trouble.text.contains("consul has 1 key that is") && trouble.text.contains("\"once\""), "{trouble:?}");
    assert!(!stores[Side::B].contains_key("once"), "nothing is restored automatically");

    bench.input(Input::RestoreRequested);
    stores.work(&mut bench);
    assert!(stores[Side::B].contains_key("once"));
    assert_eq!(problem_codes(&bench), []);
    assert!(stops_polling(&mut bench, &mut stores));
}

/// Returns whether Consul receives no requests for an hour.
fn stops_polling(bench: &mut Harness, stores: &mut Stores) -> bool {
    (0..120).all(|_| {
        bench.wait(secs(30));
        let asked = bench.tasks().iter().any(|(_, side, _)| *side == Side::A);
        stores.work(bench);
        !asked
    })
}

#[test]
fn node_joining_a_cluster_with_state_checks_once_and_reports_nothing() {
    let (mut bench, mut stores) = started_without_mirror(&["theirs"]);
    assert!(stops_polling(&mut bench, &mut stores));
    assert_eq!(problem_codes(&bench), []);
}

#[test]
fn decommissioned_store_is_not_polled_forever() {
    let config = MultiConfig { wait_for_runtime: true, ..MultiConfig::default() };
    let mut bench = Harness::comparing(config, Now::read());
    bench.runtime(RuntimeMulti { primary: Some(StoreName::MEMBERLIST), mirror_enabled: Some(false) });
    let mut stores = Stores::default();
    let mut last = 0;
    for minute in 0..60 {
        let mut tasks = bench.tasks();
        while let Some((id, side, asked)) = tasks.pop() {
            let down = StoreError::Unavailable { store: StoreName::CONSUL, reason: "down".into() };
            last = if side == Side::A { minute } else { last };
            let result = if side == Side::A { Err(down) } else { Ok(stores.answer(side, &asked, bench.now)) };
            bench.task_done(id, result);
            tasks.extend(bench.tasks());
        }
        bench.wait(secs(60));
    }
    assert!((5..=11).contains(&last), "{last}");
    assert_eq!(problem_codes(&bench), []);
}

#[test]
fn a_key_that_alone_fails_with_status_500_is_named_and_does_not_delay_other_keys() {
    let mut bench = Harness::with(MultiConfig::default());
    let mut stores = Stores::default();
    stores.put(Side::A, "bad", &once());
    bench.runtime(mirror(true));
    let mut failing = true;
    for second in 0..200 {
        let mut tasks = bench.tasks();
        let id = OpId(100 + second);
        let beat = Map::one("n", second + 1, Some(second)).value();
        bench.input(Input::Op { id, key: "good".into(), kind: OpKind::Cas });
        tasks.extend(bench.tasks());
        stores.put(Side::A, "good", &beat);
        bench.input(Input::OpDone { id, side: Side::A, result: Ok(OpEffect::Written(beat)) });
        tasks.extend(bench.tasks());
        while let Some((id, side, asked)) = tasks.pop() {
            let result = match &asked {
                Task::Merge { key, .. } if failing && &**key == "bad" => {
                    Err(StoreError::Unavailable { store: StoreName::CONSUL, reason: "status 500".into() })
                }
                asked => Ok(stores.answer(side, asked, bench.now)),
            };
            bench.task_done(id, result);
            tasks.extend(bench.tasks());
        }
        if (30..100).contains(&second) {
            assert_eq!(bench.core.status(bench.now).outbox_len, 1, "the good key is delayed at {second} s");
            let gate = bench.core.gates(bench.now).into_iter().find(|gate| gate.name == "backfill").unwrap();
            let problem = bench.core.problems(bench.now).remove(0);
            for text in [gate.reason, problem.text] {
                assert!(text.contains("writes of \"bad\" fail") && text.contains("status 500"), "{text}");
            }
        }
        failing = second < 100;
        bench.wait(secs(1));
    }
    assert!(stores[Side::B].contains_key("bad") && problem_codes(&bench).is_empty());
}
