//! Tests how a node reports that the rest of the fleet uses the other store.

use std::sync::Arc;
use std::time::Duration;

use super::super::*;
use super::rules::Harness;
use super::stores::Stores;
use super::world::{mirror, secs};
use crate::clock::Now;
use crate::kv::Value;
use crate::migration::MigrationFault;
use crate::ring::{Desc, Instance, InstanceState, RingOptions};

const RING: &str = "ring";

/// Returns a node whose instance `own` has joined a ring. The node has not read a runtime file with a multi store
/// section.
fn joiner() -> (Harness, Stores) {
    let config = MultiConfig {
        own: "own".into(),
        rings: [(RING.to_owned(), RingOptions::default())].into(),
        ..MultiConfig::default()
    };
    let mut node = (Harness::comparing(config, Now::read()), Stores::default());
    node.1.work(&mut node.0);
    node
}

/// Gives the node a runtime file that has the multi store's section.
fn mirrors((bench, stores): &mut (Harness, Stores)) {
    bench.runtime(mirror(true));
    stores.work(bench);
}

/// Returns a ring of instances whose heartbeats are `age` seconds old.
fn ring(now: Now, ids: &[&str], age: i64) -> Value {
    let one = |id: &&str| {
        let one = Instance { timestamp: now.unix_secs() - age, state: InstanceState::Active, ..Instance::default() };
        (Arc::from(*id), one)
    };
    Value::new(Desc { instances: ids.iter().map(one).collect(), ..Desc::default() })
}

/// Runs for two minutes, with the ring `here` in the primary and `there` in the secondary. Returns the second since
/// which the problem has been reported, or `None` if it is not reported at the end.
fn goes_on(
    (bench, stores): &mut (Harness, Stores),
    here: impl Fn(Now) -> Value,
    there: impl Fn(Now) -> Value,
) -> Option<u64> {
    let mut told = None;
    for second in 0..120 {
        let here = here(bench.now);
        let there = there(bench.now);
        stores.put(Side::A, RING, &here);
        stores.put(Side::B, RING, &there);
        bench.input(Input::Delivered { key: RING.into(), side: Side::A, value: Some(here) });
        stores.work(bench);
        bench.wait(secs(1));
        stores.work(bench);
        let away = bench.core.problems(bench.now).iter().any(|one| one.code == MigrationFault::FleetOnOtherStore);
        told = if away { told.or(Some(second)) } else { None };
    }
    told
}

#[test]
fn non_mirroring_node_reports_live_instances_in_its_secondary() {
    let mut node = joiner();
    // The other nodes mirror their writes, so this node sees them. They do not see this node.
    let told = goes_on(&mut node, |now| ring(now, &["a", "b", "own"], 3), |now| ring(now, &["a", "b"], 2));
    assert!((60..90).contains(&told.unwrap()), "after a heartbeat timeout: {told:?}");
    let trouble = node.0.core.problems(node.0.now).pop().unwrap();
    assert!(trouble.text.contains("2 instances (a, b)") && trouble.text.contains("cannot see it"), "{trouble:?}");
    mirrors(&mut node);
    let told = goes_on(&mut node, |now| ring(now, &["a", "b", "own"], 3), |now| ring(now, &["a", "b", "own"], 2));
    assert_eq!(told, None);
}

#[test]
fn mirroring_node_reports_heartbeats_stale_in_its_primary_but_fresh_in_its_secondary() {
    let mut node = joiner();
    mirrors(&mut node);
    let told = goes_on(&mut node, |now| ring(now, &["a", "b", "c"], 500), |now| ring(now, &["a", "b", "own"], 2));
    assert!(told.is_some());
    let trouble = node.0.core.problems(node.0.now).pop().unwrap();
    assert!(trouble.text.contains("treats live instances as dead"), "{trouble:?}");
}

#[test]
fn stale_own_or_transient_entries_in_the_secondary_raise_no_problem() {
    let wired = |now| ring(now, &["a", "b", "own"], 3);
    assert_eq!(goes_on(&mut joiner(), wired, |_| Value::new(Desc::default())), None, "the mirror was never enabled");
    assert_eq!(
        goes_on(&mut joiner(), wired, |now| ring(now, &["a", "b"], 500)),
        None,
        "stale entries from earlier mirroring"
    );
    assert_eq!(goes_on(&mut joiner(), wired, |now| ring(now, &["own"], 2)), None, "own entry from before a restart");
    let mut dual = joiner();
    mirrors(&mut dual);
    assert_eq!(goes_on(&mut dual, wired, |now| ring(now, &["a", "b", "own"], 4)), None, "both stores are current");
    let passing = std::cell::Cell::new(0);
    let for_a_moment = |now| {
        passing.set(passing.get() + 1);
        ring(now, &["a"], if passing.get() < 40 { 2 } else { 500 })
    };
    let mut node = joiner();
    assert_eq!(goes_on(&mut node, wired, for_a_moment), None, "nodes reload their config at different times");
    assert!(Duration::from_secs(40) < node.0.core.shared.config.heartbeat_timeout);
}

#[test]
fn the_last_heartbeats_before_a_seal_raise_no_problem_while_they_stay_fresh() {
    // The peers stop mirroring later than this node, or their clocks are ahead.
    for (lag, ahead) in [(0, 0), (20, 0), (0, 20), (30, 40)] {
        let (mut bench, mut stores) = joiner();
        for second in 0..180 {
            let age = (second - lag).max(0) - ahead;
            stores.put(Side::B, RING, &ring(bench.now, &["a", "b"], age));
            stores.work(&mut bench);
            bench.wait(secs(1));
            stores.work(&mut bench);
            let problems = bench.core.problems(bench.now);
            let alarm = problems.iter().find(|one| one.code == MigrationFault::FleetOnOtherStore);
            assert!(alarm.is_none(), "after {second} s, with a lag of {lag} s and clocks {ahead} s ahead: {alarm:?}");
        }
    }
}

#[test]
fn a_secondary_that_is_switched_off_ends_the_problem() {
    let mut node = joiner();
    let fleet = |now| ring(now, &["a", "b"], 2);
    assert!(goes_on(&mut node, fleet, fleet).is_some());
    node.0.wait(secs(60));
    assert!(node.0.core.problems(node.0.now).iter().all(|one| one.code != MigrationFault::FleetOnOtherStore));
}
