//! Comparing the stores, and the gates that depend on it.

use std::time::Duration;

use super::super::*;
use super::fixtures::{closed, compare_until_settled, mirroring, report, ring, task};
use super::map::Map;
use super::rules::Harness;
use super::stores::Stores;
use super::world::{mirror, secs, to};
use crate::kv::{StoreError, StoreName, Value};
use crate::migration::MigrationFault;
use crate::ring::{Desc, Instance};

#[test]
fn the_stores_are_read_primary_secondary_primary_and_compared() {
    let mut bench = Harness::new();
    let mut stores = Stores::default();
    stores.put(Side::A, "ring", &ring(&["a", "k", "x"], bench.now));
    stores.put(Side::B, "ring", &ring(&["a", "k"], bench.now));
    stores.put(Side::A, "only-here", &Map::one("n", 1, Some(1)).value());
    stores.put(Side::B, "only-there", &Map::one("n", 1, Some(1)).value());
    stores.put(Side::A, "map", &Map::one("n", 2, Some(2)).value());
    stores.put(Side::B, "map", &Map::one("n", 1, Some(1)).value());
    bench.input(Input::ParityRequested { id: 7 });
    let said = stores.work(&mut bench);
    let report = report(&said);
    assert!(said.iter().any(|output| matches!(output, Output::Parity { ids, .. } if *ids == [7])));
    assert!(report.thorough && !report.equal && !report.secondary_has_all);
    assert_eq!((report.keys.primary, report.keys.secondary), (3, 3));
    assert_eq!(
        (&report.only_primary.ids[..], &report.only_secondary.ids[..]),
        (&["only-here".into()][..], &["only-there".into()][..])
    );
    assert_eq!(report.rings["ring"].only_primary.ids, ["x"]);
    assert!(report.ownership_delta > 0.01, "{}", report.ownership_delta);
    assert_eq!((report.values["map"].missing_in_secondary, report.values["map"].missing_in_primary), (1, 0));
    let reads = said.iter().filter_map(task).filter(|(_, _, task)| matches!(task, Task::Get { .. }));
    let sides: Vec<Side> = reads
        .filter(|(_, _, task)| matches!(task, Task::Get { key } if &**key == "ring"))
        .map(|(_, side, _)| side)
        .collect();
    assert_eq!(sides[2..], [Side::A, Side::B, Side::A], "after the two reads that show the key to be a ring");
    assert!(serde_json::to_value(&*report).unwrap()["rings"]["ring"]["digest"]["primary"].is_string());
}

#[test]
fn instance_with_a_future_timestamp_is_reported_closes_the_gate_and_is_not_copied() {
    let (mut bench, mut stores) = mirroring();
    assert!(!closed(&bench).contains(&"parity".into()));
    let mut with = ring(&["a", "k", "x"], bench.now).downcast_ref::<Desc>().unwrap().clone();
    let ahead = bench.now.unix_secs() + 400 * 86_400;
    with.instances.insert("fast".into(), Instance { timestamp: ahead, tokens: [7].into(), ..Instance::default() });
    let with = Value::new(with);
    stores.put(Side::A, "ring", &with);
    bench.input(Input::Delivered { key: "ring".into(), side: Side::A, value: Some(with) });
    bench.input(Input::ParityRequested { id: 3 });
    let report = report(&stores.work(&mut bench));
    assert_eq!(report.rings["ring"].dated_ahead.ids, ["fast"]);
    assert!(!report.equal && !report.secondary_has_all);
    let gates = bench.core.gates(bench.now);
    let parity = gates.iter().find(|gate| gate.name == "parity").unwrap();
    assert!(
        !parity.open && parity.reason.contains("future timestamps") && parity.reason.contains("fast"),
        "{parity:?}"
    );
    let there = stores[Side::B]["ring"].downcast_ref::<Desc>().unwrap();
    assert!(!there.instances.contains_key("fast"));
}

#[test]
fn undecodable_value_is_reported_and_other_keys_are_still_compared() {
    let mut bench = Harness::new();
    let mut stores = Stores::default();
    for key in ["bad", "good"] {
        stores.put(Side::A, key, &Map::one("n", 1, Some(1)).value());
    }
    bench.input(Input::ParityRequested { id: 1 });
    let mut said = Vec::new();
    let mut tasks = bench.tasks();
    while let Some((id, side, task)) = tasks.pop() {
        let result = match &task {
            Task::Get { key } if &**key == "bad" => {
                Err(StoreError::Decode { key: key.to_string(), reason: "nonsense".into() })
            }
            task => Ok(stores.answer(side, task, bench.now)),
        };
        bench.task_done(id, result);
        tasks.extend(bench.tasks());
        said.append(&mut bench.out);
    }
    let report = report(&said);
    assert_eq!((&report.unreadable.ids[..], &report.only_primary.ids[..]), (&["bad".into()][..], &["good".into()][..]));
    assert!(!report.equal && !report.secondary_has_all);
}

#[test]
fn store_read_error_is_returned_to_the_parity_requester() {
    let mut bench = Harness::new();
    bench.input(Input::ParityRequested { id: 1 });
    for attempt in 0..5 {
        if attempt > 0 {
            bench.wait(secs(2));
        }
        for (id, ..) in bench.tasks() {
            bench.task_done(id, Err(StoreError::unavailable(StoreName::CONSUL, "down")));
        }
    }
    assert!(bench.out.iter().any(|output| matches!(output, Output::Parity { ids, result: Err(_) } if *ids == [1])));
    // Late responses to the same comparison are ignored, and the next request is served.
    bench.input(Input::ParityRequested { id: 2 });
    let said = Stores::default().work(&mut bench);
    assert!(report(&said).equal);
}

#[test]
fn periodic_parity_check_while_mirroring_costs_one_secondary_read() {
    let (mut bench, mut stores) = mirroring();
    let parity = bench.core.status(bench.now).parity.unwrap();
    assert!(parity.equal && parity.secondary_has_all);
    bench.wait(secs(5));
    let tasks = bench.tasks();
    assert!(matches!(&tasks[..], [(_, Side::B, Task::Get { .. })]), "{tasks:?}");
    // An instance is removed from the secondary externally.
    stores.put(Side::B, "ring", &ring(&["a", "k"], bench.now));
    let said = stores.work(&mut bench);
    let lost = |output: &Output| matches!(output, Output::Event(MigrationEvent::ParityLost { ownership_delta, .. }) if *ownership_delta > 0.0);
    assert!(said.iter().any(lost), "{said:?}");
    assert!(!bench.core.status(bench.now).parity.unwrap().secondary_has_all);
    assert_eq!(closed(&bench), ["parity"]);
    stores.put(Side::B, "ring", &ring(&["a", "k", "x"], bench.now));
    bench.wait(secs(5));
    let said = stores.work(&mut bench);
    assert!(said.iter().any(|output| matches!(output, Output::Event(MigrationEvent::ParityRegained { .. }))));
    assert!(closed(&bench).is_empty());
}

#[test]
fn stores_are_not_equal_while_a_write_in_flight_would_change_owners() {
    let (mut bench, mut stores) = mirroring();
    stores.put(Side::A, "ring", &ring(&["a", "k", "n", "x"], bench.now + secs(60)));
    stores.put(Side::B, "ring", &ring(&["a", "k", "x"], bench.now));
    bench.input(Input::ParityRequested { id: 7 });
    let report = report(&stores.work(&mut bench));
    assert_eq!(report.rings["ring"].in_flight, 1);
    assert!(report.ownership_delta > 0.0 && report.secondary_has_all && !report.equal, "{report:?}");
}

/// Sets up mirroring and a pending parity request. Each store's map has an entry that the other lacks.
fn with_parity_request() -> (Harness, Stores) {
    let (mut bench, mut stores) = mirroring();
    stores.put(Side::A, "map", &Map::one("n", 2, Some(2)).value());
    stores.put(Side::B, "map", &Map::one("m", 1, Some(1)).value());
    bench.input(Input::ParityRequested { id: 7 });
    let said = stores.work(&mut bench);
    assert!(!said.iter().any(|output| matches!(output, Output::Parity { .. })), "the writes may still be in flight");
    (bench, stores)
}

#[test]
fn in_flight_writes_do_not_count_as_differences() {
    let (mut bench, mut stores) = with_parity_request();
    // Both entries arrive, and another write happens during the recheck.
    let both = Map::one("n", 2, Some(2)).value().join(&Map::one("m", 1, Some(1)).value(), bench.now).unwrap().value;
    let newer = both.join(&Map::one("o", 3, Some(3)).value(), bench.now).unwrap().value;
    stores.put(Side::A, "map", &newer);
    stores.put(Side::B, "map", &both);
    bench.wait(Duration::from_millis(250));
    let report = report(&stores.work(&mut bench));
    assert!(report.equal && report.secondary_has_all, "{report:?}");
    assert_eq!((report.keys.primary, report.keys.secondary), (2, 2));
}

#[test]
fn values_that_do_not_arrive_are_reported_after_a_while() {
    let (mut bench, mut stores) = with_parity_request();
    let mut said = Vec::new();
    for _ in 0..5 {
        bench.wait(secs(4));
        said = stores.work(&mut bench);
        if said.iter().any(|output| matches!(output, Output::Parity { .. })) {
            break;
        }
    }
    let report = report(&said);
    assert!(!report.equal && !report.secondary_has_all);
    assert_eq!((report.values["map"].missing_in_secondary, report.values["map"].missing_in_primary), (1, 1));
}

#[test]
fn data_lost_by_the_secondary_is_recopied_from_the_primary() {
    let (mut bench, mut stores) = mirroring();
    let once = Map::one("n", 2, Some(2)).value();
    stores.put(Side::A, "map", &once);
    bench.input(Input::Delivered { key: "map".into(), side: Side::A, value: Some(once.clone()) });
    // Simulate restoring a snapshot of the secondary: first the keys are gone, then they hold older values, in which an
    // instance is missing.
    for (ring_there, map_there) in [(None, None), (Some(ring(&["a", "k"], bench.now)), Some(Map::default().value()))] {
        stores[Side::B].clear();
        for (key, there) in [("ring", ring_there), ("map", map_there)] {
            if let Some(there) = there {
                stores.put(Side::B, key, &there);
            }
        }
        (0..3).for_each(|_| compare_until_settled(&mut bench, &mut stores));
        let there = &stores[Side::B];
        assert_eq!(there["ring"].downcast_ref::<Desc>().unwrap().live().count(), 3);
        assert_eq!(Map::of(&there["map"]), Map::of(&once));
    }
    // Keys that the primary no longer has are not restored from memory.
    stores.sides.iter_mut().for_each(|store| drop(store.remove("map")));
    compare_until_settled(&mut bench, &mut stores);
    assert!(!stores[Side::B].contains_key("map"));
}

#[test]
fn key_deleted_by_another_node_blocks_neither_gates_nor_the_flip() {
    let (mut bench, mut stores) = mirroring();
    // The key is known because this node wrote it. It has no watchers.
    bench.input(Input::Op { id: OpId(9), key: "map".into(), kind: OpKind::Cas });
    let written = Map::one("n", 1, Some(1)).value();
    stores.put(Side::A, "map", &written);
    bench.input(Input::OpDone { id: OpId(9), side: Side::A, result: Ok(OpEffect::Written(written.clone())) });
    stores.work(&mut bench);
    compare_until_settled(&mut bench, &mut stores);
    assert!(closed(&bench).is_empty());
    stores.sides.iter_mut().for_each(|store| drop(store.remove("map")));
    compare_until_settled(&mut bench, &mut stores);
    assert!(closed(&bench).is_empty(), "{:?}", bench.core.gates(bench.now));
    bench.runtime(to(StoreName::MEMBERLIST));
    stores.work(&mut bench);
    assert_eq!(bench.view().primary, Side::B);
    assert!(!stores[Side::B].contains_key("map"));
}

/// Runs until this key is requested from the primary, and leaves that request pending.
fn run_until_requested(bench: &mut Harness, stores: &mut Stores, wanted: &str) -> TaskId {
    for _ in 0..20 {
        bench.wait(secs(1));
        let mut tasks = bench.tasks();
        while let Some((id, side, asked)) = tasks.pop() {
            if side == Side::A && matches!(&asked, Task::Get { key } if &**key == wanted) {
                return id;
            }
            let answer = stores.answer(side, &asked, bench.now);
            bench.task_done(id, Ok(answer));
            tasks.extend(bench.tasks());
        }
    }
    panic!("the primary was never queried for {wanted}")
}

#[test]
fn key_delivered_during_a_pending_primary_read_stays_known() {
    for again in [false, true] {
        let (mut bench, mut stores) = mirroring();
        let value = ring(&["n"], bench.now);
        let shown = Input::Delivered { key: "map".into(), side: Side::A, value: Some(value.clone()) };
        bench.input(shown.clone());
        let id = run_until_requested(&mut bench, &mut stores, "map");
        if again {
            // Another node has recreated the key with its old value, and this node sees that first.
            bench.input(shown);
        }
        bench.task_done(id, Ok(TaskResult::Value(None)));
        assert_eq!(bench.core.shared.durable.known.contains_key("map"), again);
    }
}

#[test]
fn every_gate_closes_for_its_reason() {
    let (mut bench, mut stores) = mirroring();
    assert!(closed(&bench).is_empty());
    // Make a write that the secondary does not accept.
    bench.op(OpKind::Cas);
    bench.done(Side::A, Ok(OpEffect::Written(ring(&["b"], bench.now))));
    bench.wait(secs(3));
    assert_eq!(closed(&bench), ["outbox"]);
    bench.wait(secs(15));
    assert_eq!(closed(&bench), ["outbox", "lag"]);
    bench.wait(secs(10));
    assert_eq!(closed(&bench), ["outbox", "lag", "parity"], "the parity report is stale too");
    stores.work(&mut bench);
    bench.wait(secs(60));
    stores.work(&mut bench);
    bench.runtime(mirror(false));
    assert!(
        closed(&bench).contains(&"mirror".into()) && closed(&bench).contains(&"backfill".into()),
        "{:?}",
        closed(&bench)
    );
}

#[test]
fn instances_only_in_the_secondary_close_the_gate_unless_newly_joined() {
    let (mut bench, mut stores) = mirroring();
    let gate = |bench: &Harness| bench.core.gates(bench.now).into_iter().find(|gate| gate.name == "parity").unwrap();
    assert_eq!(gate(&bench).warning, None);
    // An instance that has just joined through the secondary is still propagating to the primary.
    let mut new = ring(&["a", "c", "k", "x"], bench.now).downcast_ref::<Desc>().unwrap().clone();
    new.instances.get_mut("c").unwrap().timestamp = bench.now.unix_secs() + 4;
    stores.put(Side::B, "ring", &Value::new(new));
    bench.wait(secs(5));
    stores.work(&mut bench);
    assert!(gate(&bench).open);
    let warning = gate(&bench).warning.unwrap();
    assert!(warning.contains("of the ring would move, and the gate closes") && !warning.contains(" 0 %"), "{warning}");
    stores.put(Side::B, "ring", &ring(&["a", "k", "x"], bench.now));
    bench.wait(secs(5));
    stores.work(&mut bench);
    assert!(gate(&bench).open && gate(&bench).warning.is_none());
    // An instance that registered long ago but is only in the secondary either belongs to another cluster, or was lost
    // by the primary.
    stores.put(Side::B, "ring", &ring(&["a", "c", "k", "x"], bench.now));
    bench.wait(secs(5));
    stores.work(&mut bench);
    assert_eq!(closed(&bench), ["parity"]);
    let reason = gate(&bench).reason;
    assert!(
        reason.starts_with("memberlist has 1 instance that consul lacks (\"c\"): a flip would give them "),
        "{reason}"
    );
    assert!(!reason.contains(" 0 %"), "{reason}");
}

#[test]
fn persistent_difference_closes_the_gate_despite_fresh_heartbeats() {
    // A joining instance whose tokens the primary rejected but the secondary holds.
    let (mut bench, mut stores) = mirroring();
    let mut open = Vec::new();
    for _ in 0..4 {
        let joiner = |tokens: &[u32]| {
            let mut ring = ring(&["a", "k", "x"], bench.now).downcast_ref::<Desc>().unwrap().clone();
            let mut one = ring.instances.get_mut("k").unwrap();
            one.timestamp = bench.now.unix_secs();
            one.tokens = tokens.into();
            drop(one);
            Value::new(ring)
        };
        let here = joiner(&[]);
        let there = joiner(&[9]);
        stores.put(Side::A, "ring", &here);
        stores.put(Side::B, "ring", &there);
        bench.input(Input::Delivered { key: "ring".into(), side: Side::A, value: Some(here) });
        stores.work(&mut bench);
        bench.wait(secs(5));
        stores.work(&mut bench);
        open.push(!closed(&bench).contains(&"parity".into()));
    }
    assert_eq!(open[1..], [true, false, false], "in flight for ten seconds, then a difference");
}

#[test]
fn keys_only_in_the_secondary_close_the_gate_and_are_restored_on_request() {
    let (mut bench, mut stores) = mirroring();
    let lost = Map::one("n", 1, Some(1)).value();
    stores.put(Side::B, "lost", &lost);
    // The key `empty` holds only a tombstone, so its absence from the primary does not count as a loss.
    stores.put(Side::B, "empty", &Map::one("n", 1, None).value());
    let mut seconds = 0;
    while !closed(&bench).contains(&"parity".into()) {
        bench.wait(secs(5));
        stores.work(&mut bench);
        seconds += 5;
        assert!(seconds <= 45, "the gate never closed");
    }
    let problems = |bench: &Harness| bench.core.problems(bench.now);
    let reason = |bench: &Harness| bench.core.gates(bench.now).iter().find(|gate| !gate.open).unwrap().reason.clone();
    assert!(reason(&bench).starts_with("memberlist has 1 key that consul lacks (\"lost\")"), "{}", reason(&bench));
    assert_eq!(problems(&bench).iter().map(|one| one.code).collect::<Vec<_>>(), [MigrationFault::OnlyInOtherStore]);
    assert!(!stores[Side::A].contains_key("lost"), "nothing is restored automatically");
    bench.input(Input::RestoreRequested);
    stores.work(&mut bench);
    assert!(stores[Side::A].contains_key("lost") && bench.core.status(bench.now).restore.is_none());
    bench.wait(secs(5));
    stores.work(&mut bench);
    assert!(closed(&bench).is_empty() && problems(&bench).is_empty(), "{:?} {:?}", closed(&bench), problems(&bench));
}
