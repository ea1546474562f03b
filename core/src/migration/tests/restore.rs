//! A node that starts on gossip: when it restores values from the other store, and which operations wait for that.

use super::super::*;
use super::answers::{Stores, task};
use super::map::Map;
use super::rules::Bench;
use super::world::secs;
use crate::clock::Now;
use crate::kv::{StoreError, StoreKind};

const FLIPPED: RuntimeMulti = RuntimeMulti { primary: Some(StoreKind::Memberlist), mirror_enabled: Some(true) };

/// A node that has started and waits for its runtime file, and a Consul with a key that is written once.
fn started() -> (Bench, Stores) {
    let config = MultiConfig { wait_for_runtime: true, ..MultiConfig::default() };
    let (bench, mut stores) = (Bench::comparing(config, Now::read()), Stores::default());
    stores.put(Side::A, "once", &Map::one("n", 1, Some(1)).value());
    (bench, stores)
}

fn runs(said: &[Output]) -> Option<usize> {
    said.iter().position(|output| matches!(output, Output::RunOp { side: Side::B, .. }))
}

/// Completes tasks while side A is unresponsive.
fn work_without_consul(bench: &mut Bench, stores: &mut Stores) -> Vec<Output> {
    let down = StoreError::Unavailable { store: StoreKind::Consul, reason: "down".into() };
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
fn a_node_with_nothing_in_gossip_takes_what_the_other_store_has_before_its_first_operation() {
    let (mut bench, mut stores) = started();
    bench.op(OpKind::Cas);
    bench.runtime(FLIPPED);
    assert!(bench.view().waiting_for_runtime && bench.core.status(bench.now).restore.is_some_and(|one| one.holds));
    let said = stores.work(&mut bench);
    let restored =
        said.iter().position(|output| matches!(output, Output::Event(MigrationEvent::Restored { keys: 1, .. })));
    assert!(restored.is_some() && restored < runs(&said), "first what there is, then what is new: {said:?}");
    assert!(stores.0[Side::B.index()].contains_key("once"));
    assert!(!bench.view().waiting_for_runtime && bench.core.status(bench.now).restore.is_none());
}

#[test]
fn a_node_that_joins_others_who_have_state_takes_nothing_and_says_what_only_the_other_store_has() {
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
    assert!(!stores.0[Side::B.index()].contains_key("once"), "they may have deleted it");
    let codes: Vec<_> = bench.core.troubles(bench.now).iter().map(|one| one.code).collect();
    assert_eq!(codes, ["only_in_other_store"]);
    assert!(matches!(bench.core.rollback(bench.now), Rollback::Stale { .. }), "a flip would bring it back");
}

#[test]
fn a_node_waits_for_a_store_that_is_away_for_a_while_and_takes_what_it_has_later() {
    let (mut bench, mut stores) = started();
    bench.op(OpKind::Cas);
    bench.runtime(FLIPPED);
    let mut said = work_without_consul(&mut bench, &mut stores);
    bench.wait(secs(9));
    said.extend(work_without_consul(&mut bench, &mut stores));
    assert_eq!(runs(&said), None, "it waits");
    bench.wait(secs(2));
    said.extend(work_without_consul(&mut bench, &mut stores));
    assert!(runs(&said).is_some(), "and not for ever");
    assert_eq!(bench.core.troubles(bench.now)[0].code, "restore_waits");
    // It has written something by now, and its actor dies.
    stores.put(Side::B, "new", &Map::one("n", 2, Some(2)).value());
    let config = bench.core.shared.config.clone();
    bench.core = MultiCore::resume(config, bench.core.durable(), bench.now);
    bench.out.clear();
    bench.collect();
    stores.work(&mut bench);
    bench.wait(secs(60));
    stores.work(&mut bench);
    assert!(stores.0[Side::B.index()].contains_key("once"), "{:?}", bench.core.status(bench.now).restore);
    assert!(bench.core.troubles(bench.now).is_empty());
}

#[test]
fn nothing_is_taken_without_the_mirror_nor_out_of_gossip() {
    for runtime in [
        RuntimeMulti { primary: Some(StoreKind::Memberlist), mirror_enabled: Some(false) },
        RuntimeMulti { primary: Some(StoreKind::Consul), mirror_enabled: Some(true) },
    ] {
        let (mut bench, mut stores) = started();
        stores.put(Side::B, "theirs", &Map::one("n", 1, Some(1)).value());
        bench.runtime(runtime);
        stores.work(&mut bench);
        assert!(bench.core.status(bench.now).restore.is_none());
        assert!(!stores.0[Side::A.index()].contains_key("theirs"));
        assert_eq!(
            stores.0[Side::B.index()].contains_key("once"),
            runtime.mirror_enabled == Some(true),
            "the backfill"
        );
    }
}
