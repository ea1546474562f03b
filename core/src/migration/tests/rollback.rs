//! Flips that wait for gates, and rollback after a flip.

use std::time::Duration;

use super::super::*;
use super::fixtures::{mirroring, ring};
use super::rules::Harness;
use super::world::{mirror, secs, to};
use crate::kv::{StoreError, StoreName};

#[test]
fn gated_flip_is_held_with_a_reason_and_proceeds_when_the_gates_open() {
    let (mut bench, mut stores) = mirroring();
    stores.put(Side::B, "ring", &ring(&["a"], bench.now));
    bench.wait(secs(5));
    stores.work(&mut bench);
    bench.runtime(to(StoreName::MEMBERLIST));
    assert_eq!(bench.view().primary, Side::A);
    assert!(bench.emitted(|event| matches!(event, MigrationEvent::FlipHeld { .. })));
    let reason = bench.core.status(bench.now).pending_flip.unwrap().reason;
    assert!(reason.contains("is missing 0 keys, 2 instances"), "{reason}");
    stores.put(Side::B, "ring", &ring(&["a"], bench.now));
    stores.work(&mut bench);
    // The blocked flip is reported once per set of reasons, not once per comparison.
    bench.wait(secs(5));
    let said = stores.work(&mut bench);
    assert!(!said.iter().any(|output| matches!(output, Output::Event(MigrationEvent::FlipHeld { .. }))));
    // The missing instance arrives.
    stores.put(Side::B, "ring", &ring(&["a", "k", "x"], bench.now));
    bench.wait(secs(5));
    stores.work(&mut bench);
    assert_eq!(bench.view().primary, Side::B);
}

#[test]
fn gated_flip_proceeds_with_the_primary_down_if_the_secondary_has_all_known_data() {
    let (mut bench, mut stores) = mirroring();
    // The primary stops responding. The comparison needs only the secondary.
    bench.wait(secs(5));
    stores.work(&mut bench);
    bench.runtime(to(StoreName::MEMBERLIST));
    let down = StoreError::Unavailable { store: StoreName::CONSUL, reason: "down".into() };
    let mut tasks = bench.tasks();
    while let Some((id, side, task)) = tasks.pop() {
        let result = if side == Side::A { Err(down.clone()) } else { Ok(stores.answer(side, &task, bench.now)) };
        bench.task_done(id, result);
        tasks.extend(bench.tasks());
    }
    assert_eq!(bench.view().primary, Side::B);
}

#[test]
fn rollback_is_safe_while_the_old_store_is_mirrored_and_stale_otherwise() {
    let (mut bench, mut stores) = mirroring();
    assert_eq!(bench.core.rollback(bench.now), Rollback::Safe, "rollback is trivially safe before the flip");
    bench.runtime(to(StoreName::MEMBERLIST));
    stores.work(&mut bench);
    assert_eq!(bench.view().primary, Side::B);
    bench.input(Input::Delivered { key: "ring".into(), side: Side::B, value: Some(ring(&["a", "k", "x"], bench.now)) });
    bench.wait(secs(31));
    stores.work(&mut bench);
    assert_eq!(bench.core.rollback(bench.now), Rollback::Safe);
    // Consul is down, and a write is queued for it.
    bench.op(OpKind::Cas);
    bench.done(Side::B, Ok(OpEffect::Written(ring(&["b"], bench.now))));
    let down = StoreError::Unavailable { store: StoreName::CONSUL, reason: "down".into() };
    for (id, _, _) in bench.tasks() {
        bench.task_done(id, Err(down.clone()));
    }
    bench.wait(secs(40));
    let Rollback::Stale { age_ms } = bench.core.rollback(bench.now) else { panic!("not stale") };
    assert!((35_000..=45_000).contains(&age_ms), "{age_ms}");
    // Consul recovers and receives all queued writes.
    stores.work(&mut bench);
    bench.wait(secs(31));
    stores.work(&mut bench);
    assert_eq!(bench.core.rollback(bench.now), Rollback::Safe);
    // With the mirror off, Consul's copy goes stale.
    bench.runtime(mirror(false));
    bench.wait(Duration::from_secs(9));
    assert!(matches!(bench.core.rollback(bench.now), Rollback::Stale { age_ms: 9_000..=10_000 }));
}

#[test]
fn rollback_is_impossible_once_the_old_store_is_decommissioned() {
    let mut bench = Harness::with(MultiConfig::default());
    assert_eq!(bench.core.rollback(bench.now), Rollback::Safe);
    bench.core.set_retired(true);
    assert_eq!(bench.core.status(bench.now).rollback, Rollback::Impossible);
    bench.core.set_retired(false);
    assert_eq!(bench.core.rollback(bench.now), Rollback::Safe);
}

#[test]
fn rollback_is_impossible_during_teardown() {
    let bench = Harness::with(MultiConfig { teardown: true, ..MultiConfig::default() });
    assert_eq!(bench.core.rollback(bench.now), Rollback::Impossible);
    let other = Harness::with(MultiConfig::default());
    let with = MigrationStatus { rollback: Rollback::Safe, ..bench.core.status(bench.now) };
    assert_eq!(with, other.core.status(other.now), "teardown changes no other status field");
    assert_eq!(
        serde_json::to_value(Rollback::Stale { age_ms: 5 }).unwrap(),
        serde_json::json!({ "state": "stale", "age_ms": 5 })
    );
}
