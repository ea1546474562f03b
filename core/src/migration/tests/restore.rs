//! Tests when a node that starts on gossip restores values from the other store, and which operations wait for the
//! restore.

use super::super::*;
use super::fixtures::{ring, task};
use super::map::Map;
use super::rules::Harness;
use super::stores::Stores;
use super::world::secs;
use crate::clock::Now;
use crate::kv::{StoreError, StoreName, Value};
use crate::migration::MigrationFault;
use crate::ring::{Desc, RingOptions};

const FLIPPED: RuntimeMulti = RuntimeMulti { primary: Some(StoreName::MEMBERLIST), mirror_enabled: Some(true) };

/// Returns a node that is still waiting for its runtime file, and stores in which only Consul holds the key `once`.
fn started() -> (Harness, Stores) {
    let config = MultiConfig { wait_for_runtime: true, ..MultiConfig::default() };
    let bench = Harness::comparing(config, Now::read());
    let mut stores = Stores::default();
    stores.put(Side::A, "once", &Map::one("n", 1, Some(1)).value());
    (bench, stores)
}

fn runs(said: &[Output]) -> Option<usize> {
    said.iter().position(|output| matches!(output, Output::RunOp { side: Side::B, .. }))
}

/// Completes tasks while side A is unresponsive.
fn work_without_consul(bench: &mut Harness, stores: &mut Stores) -> Vec<Output> {
    let down = StoreError::Unavailable { store: StoreName::CONSUL, reason: "down".into() };
    let mut said = std::mem::take(&mut bench.out);
    let mut tasks: Vec<_> = said.iter().filter_map(task).collect();
    while let Some((id, side, asked)) = tasks.pop() {
        let result = if side == Side::A { Err(down.clone()) } else { Ok(stores.answer(side, &asked, bench.now)) };
        bench.task_done(id, result);
        tasks.extend(bench.out.iter().filter_map(task));
        said.append(&mut bench.out);
    }
    said
}

#[test]
fn node_with_empty_gossip_state_restores_from_the_secondary_before_its_first_operation() {
    let (mut bench, mut stores) = started();
    bench.op(OpKind::Cas);
    bench.runtime(FLIPPED);
    assert!(bench.view().waiting_for_runtime && bench.core.status(bench.now).restore.is_some_and(|one| one.holds));
    let said = stores.work(&mut bench);
    let restored =
        said.iter().position(|output| matches!(output, Output::Event(MigrationEvent::Restored { keys: 1, .. })));
    assert!(restored.is_some() && restored < runs(&said), "the restore precedes the operation: {said:?}");
    assert!(stores[Side::B].contains_key("once"));
    assert!(!bench.view().waiting_for_runtime && bench.core.status(bench.now).restore.is_none());
}

#[test]
fn node_joining_a_cluster_with_state_skips_restore_and_reports_secondary_only_keys() {
    let (mut bench, mut stores) = started();
    stores.put(Side::B, "theirs", &Map::one("n", 1, Some(1)).value());
    bench.op(OpKind::Cas);
    bench.runtime(FLIPPED);
    let said = stores.work(&mut bench);
    assert!(runs(&said).is_some());
    for _ in 0..12 {
        bench.wait(secs(5));
        stores.work(&mut bench);
    }
    assert!(!stores[Side::B].contains_key("once"), "the cluster may have deleted the key");
    let codes: Vec<_> = bench.core.problems(bench.now).iter().map(|one| one.code).collect();
    assert_eq!(codes, [MigrationFault::OnlyInOtherStore]);
    assert!(matches!(bench.core.rollback(bench.now), Rollback::Stale { .. }), "a rollback would resurrect the key");
}

#[test]
fn restore_waits_briefly_for_an_unavailable_store_and_completes_later() {
    let (mut bench, mut stores) = started();
    bench.op(OpKind::Cas);
    bench.runtime(FLIPPED);
    let mut said = work_without_consul(&mut bench, &mut stores);
    bench.wait(secs(9));
    said.extend(work_without_consul(&mut bench, &mut stores));
    assert_eq!(runs(&said), None, "the operation is held");
    bench.wait(secs(2));
    said.extend(work_without_consul(&mut bench, &mut stores));
    assert!(runs(&said).is_some(), "the wait is bounded");
    assert_eq!(bench.core.problems(bench.now)[0].code, MigrationFault::RestoreWaits);
    // The node writes a new key, and then its actor crashes.
    stores.put(Side::B, "new", &Map::one("n", 2, Some(2)).value());
    bench.restart_actor();
    stores.work(&mut bench);
    bench.wait(secs(60));
    stores.work(&mut bench);
    assert!(stores[Side::B].contains_key("once"), "{:?}", bench.core.status(bench.now).restore);
    assert!(bench.core.problems(bench.now).is_empty());
}

#[test]
fn no_restore_without_mirroring_or_from_gossip() {
    for runtime in [
        RuntimeMulti { primary: Some(StoreName::MEMBERLIST), mirror_enabled: Some(false) },
        RuntimeMulti { primary: Some(StoreName::CONSUL), mirror_enabled: Some(true) },
    ] {
        let (mut bench, mut stores) = started();
        stores.put(Side::B, "theirs", &Map::one("n", 1, Some(1)).value());
        bench.runtime(runtime);
        stores.work(&mut bench);
        assert!(bench.core.status(bench.now).restore.is_none());
        assert!(!stores[Side::A].contains_key("theirs"));
        assert_eq!(
            stores[Side::B].contains_key("once"),
            runtime.mirror_enabled == Some(true),
            "copied only by the backfill"
        );
    }
}

/// Starts a flipped node whose instance `own` belongs to two rings, and submits one operation that must wait for the
/// restore. Consul has both rings and two other keys.
fn with_rings(own: &str) -> (Harness, Stores) {
    let keys = ["ring", "ring2"].map(str::to_owned);
    let config = MultiConfig {
        wait_for_runtime: true,
        rings: keys.clone().map(|key| (key, RingOptions::default())).into(),
        joins: keys.clone().into(),
        own: own.to_owned(),
        ..MultiConfig::default()
    };
    let mut bench = Harness::comparing(config, Now::read());
    let mut stores = Stores::default();
    for key in keys {
        stores.put(Side::A, &key, &ring(&["a", "b", "c"], bench.now));
    }
    for key in ["once", "zone"] {
        stores.put(Side::A, key, &Map::one("n", 1, Some(1)).value());
    }
    bench.op(OpKind::Cas);
    bench.runtime(FLIPPED);
    (bench, stores)
}

/// Returns the keys and values that were restored before the waiting operation ran, in order.
fn restored(outputs: &[Output]) -> Vec<(String, Value)> {
    let tasks = outputs[..runs(outputs).unwrap()].iter().filter_map(task);
    let write =
        |(_, _, task)| if let Task::Restore { key, value } = task { Some((key.to_string(), value)) } else { None };
    tasks.filter_map(write).collect()
}

fn instances(stores: &Stores, key: &str) -> Vec<String> {
    stores[Side::B][key].downcast_ref::<Desc>().unwrap().live().map(|(id, _)| id.to_string()).collect()
}

#[test]
fn a_restore_interrupted_after_any_write_is_completed_by_the_next_node() {
    let (mut first, mut stores) = with_rings("a");
    let writes = restored(&stores.work(&mut first));
    assert_eq!(writes.len(), 4);
    for done in 0..=writes.len() {
        let (mut second, mut stores) = with_rings("b");
        for (key, value) in &writes[..done] {
            stores.put(Side::B, key, value);
        }
        assert_eq!(restored(&stores.work(&mut second)).is_empty(), done == writes.len());
        assert_eq!(stores[Side::B].len(), 4, "after {done} writes");
        assert_eq!([instances(&stores, "ring"), instances(&stores, "ring2")], [["a", "b", "c"]; 2]);
    }
}

#[test]
fn only_the_local_instance_is_restored_into_an_existing_ring() {
    let (mut bench, mut stores) = with_rings("b");
    stores.put(Side::B, "ring", &ring(&["a"], bench.now));
    stores.put(Side::B, "ring2", &ring(&["a", "b"], bench.now));
    assert_eq!(restored(&stores.work(&mut bench)).len(), 1);
    assert_eq!(instances(&stores, "ring"), ["a", "b"], "c may have left");
    assert_eq!(stores[Side::B].len(), 2, "the other keys may have been deleted");
}

#[test]
fn abandoned_rings_are_not_restored_into_a_running_cluster() {
    let (mut bench, mut stores) = with_rings("new");
    stores.put(Side::B, "theirs", &Map::one("n", 1, Some(1)).value());
    bench.now = bench.now + secs(3600);
    assert!(restored(&stores.work(&mut bench)).is_empty());
}

#[test]
fn a_ring_that_was_just_created_does_not_bring_back_other_keys() {
    let (mut bench, mut stores) = with_rings("b");
    let mut young = ring(&["a"], bench.now).downcast_ref::<Desc>().unwrap().clone();
    let mut instance = young.instances.get("a").unwrap().clone();
    instance.registered_timestamp = bench.now.unix_secs();
    young.instances.insert("a".into(), instance);
    stores.put(Side::A, "ring", &Value::new(young));
    stores[Side::A].remove("ring2");
    stores.put(Side::B, "theirs", &Map::one("n", 1, Some(1)).value());
    let keys: Vec<_> = restored(&stores.work(&mut bench)).into_iter().map(|(key, _)| key).collect();
    assert_eq!(keys, ["ring"]);
}

#[test]
fn a_new_instance_does_not_wait_for_an_unreachable_secondary() {
    let (mut bench, mut stores) = with_rings("new");
    for key in ["ring", "ring2"] {
        stores.put(Side::B, key, &ring(&["a"], bench.now));
    }
    let mut outputs = work_without_consul(&mut bench, &mut stores);
    assert!(runs(&outputs).is_some());
    bench.wait(secs(20));
    outputs = work_without_consul(&mut bench, &mut stores);
    assert!(bench.core.status(bench.now).restore.is_none(), "{outputs:?}");
}

#[test]
fn a_slow_key_does_not_keep_the_rings_from_being_restored_in_time() {
    let (mut bench, mut stores) = with_rings("a");
    let mut outputs = Vec::new();
    for _ in 0..11 {
        let mut tasks: Vec<_> = bench.out.iter().filter_map(task).collect();
        outputs.append(&mut bench.out);
        while let Some((id, side, request)) = tasks.pop() {
            if !matches!(&request, Task::Get { key } if &**key == "once") {
                bench.task_done(id, Ok(stores.answer(side, &request, bench.now)));
                tasks.extend(bench.out.iter().filter_map(task));
                outputs.append(&mut bench.out);
            }
        }
        bench.wait(secs(1));
    }
    let keys: Vec<_> = restored(&outputs).into_iter().map(|(key, _)| key).collect();
    assert_eq!(keys, ["zone", "ring", "ring2"]);
}

/// Beside members that announce nothing, a ring in gossip is the sign that the restore is complete.
#[test]
fn rings_are_written_last_in_a_restore_that_outlasts_the_timeout() {
    let (mut bench, mut stores) = with_rings("a");
    for number in 0..10 {
        stores.put(Side::A, &format!("key{number}"), &Map::one("n", 1, Some(1)).value());
    }

    let mut outputs = Vec::new();
    let mut tasks = std::collections::VecDeque::new();
    for _ in 0..100 {
        bench.now = bench.now + secs(1);
        tasks.extend(bench.out.iter().filter_map(task));
        outputs.append(&mut bench.out);
        match tasks.pop_front() {
            Some((id, side, request)) => bench.task_done(id, Ok(stores.answer(side, &request, bench.now))),
            None => bench.wait(secs(0)),
        }
    }
    let keys: Vec<_> = restored(&outputs).into_iter().map(|(key, _)| key).collect();
    assert_eq!(keys[12..], ["ring", "ring2"]);
}
