//! Tests the conditions that close each gate of a guided migration, and the steps that each gate blocks.
//! `migration::tests` covers the multi store's own gates, and `tests/migration/guided_gates.rs` covers gates on whole nodes.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::super::gates::closed;
use super::*;
use crate::clock::Now;
use crate::migration::gates::Transition;
use crate::migration::tests::world::secs;
use crate::migration::{Gate, MigrationStatus, Rollback};
use crate::ring::{Desc, Instance, RingOptions, Snapshot};
use crate::swim::{Member, Trailer};
use crate::test_support::members::alive;

/// The ring gates of node `a`, in a ring of four instances that has not changed for a long time.
struct Fixture {
    gates: RingGates,
    now: Now,
    /// Instances, with the age of their heartbeats in seconds.
    ages: BTreeMap<&'static str, i64>,
    members: Vec<&'static str>,
    mismatches: u64,
    window: Duration,
    is_canary: bool,
}

const OPEN: [&str; 0] = [];

impl Fixture {
    fn new() -> Self {
        let members = vec!["a", "b", "c", "d"];
        let gates = RingGates::new("ring", secs(15), secs(120));
        let ages = members.iter().map(|id| (*id, 0)).collect();
        let mut scene =
            Self { gates, now: Now::read(), ages, members, mismatches: 0, window: secs(1), is_canary: false };
        assert_eq!(scene.after(0), ["steady"], "the node has just started");
        assert_eq!(scene.after(120), OPEN);
        scene
    }

    /// Returns the gates that are closed `seconds` later.
    fn after(&mut self, seconds: u64) -> Vec<&'static str> {
        self.now = self.now + secs(seconds);
        let mut desc = Desc::default();
        for (token, (id, age)) in (1..).zip(&self.ages) {
            let addr = format!("10.0.0.{token}:1").into();
            let instance =
                Instance { addr, timestamp: self.now.unix_secs() - age, tokens: [token].into(), ..Instance::default() };
            desc.instances.insert((*id).into(), instance);
        }
        let options = RingOptions { heartbeat_timeout: secs(60), ..RingOptions::default() };
        let ring = &Snapshot::build(&desc, &options, self.now.unix);
        let members: Vec<_> = self.members.iter().map(|name| self.member(name)).collect();
        let Self { mismatches, window, is_canary, .. } = *self;
        let sight = RingObservation { own: "a", ring, members: &members, mismatches, window, is_canary };
        self.gates.evaluate(&sight, self.now).into_iter().map(|(gate, _)| gate).collect()
    }

    fn member(&self, name: &str) -> Arc<Member> {
        let trailer = Trailer { own_types: !name.starts_with("mimir"), ..Trailer::default() };
        Arc::new(Member { announced: trailer.around(&Bytes::new()), ..alive(name, self.now.mono) })
    }
}

#[test]
fn live_instance_without_a_gossip_member_closes_the_islands_gate() {
    let mut scene = Fixture::new();
    scene.members = vec!["a", "b", "c", "querier"];
    assert_eq!(scene.after(1), ["islands"]);
    scene.members = vec!["a", "b", "c", "d-5f3a09bc"];
    assert_eq!(scene.after(1), OPEN, "the member's name has dskit's random suffix");
    scene.members.pop();
    scene.ages.insert("d", 32);
    assert_eq!(scene.after(1), OPEN, "dead instances are ignored");
}

#[test]
fn steady_gate_opens_two_minutes_after_the_last_ring_change() {
    let mut scene = Fixture::new();
    scene.ages.remove("d");
    assert_eq!([scene.after(1), scene.after(119)], [["steady"]; 2]);
    assert_eq!(scene.after(1), OPEN);
}

#[test]
fn lookup_mismatch_closes_the_gate_for_two_heartbeats() {
    let mut scene = Fixture::new();
    scene.mismatches = 1;
    assert_eq!([scene.after(1), scene.after(31)], [["lookups"]; 2]);
    assert_eq!(scene.after(1), OPEN);
}

#[test]
fn a_flip_must_fit_four_times_into_the_heartbeat_timeout() {
    let mut scene = Fixture::new();
    scene.window = secs(15);
    assert_eq!(scene.after(1), OPEN);
    scene.window = secs(16);
    assert_eq!(scene.after(1), ["window"]);
}

#[test]
fn canary_health_is_compared_with_its_pre_flip_baseline() {
    let mut scene = Fixture::new();
    scene.ages.insert("d", 100);
    assert_eq!(scene.after(1), OPEN);
    scene.is_canary = true;
    scene.ages.insert("c", 100);
    assert_eq!(scene.after(1), OPEN, "one more unhealthy instance is tolerated");
    scene.ages.insert("b", 40);
    assert_eq!(scene.after(1), ["watch"]);
    scene.ages.insert("b", 100);
    assert_eq!(scene.after(1), ["health", "watch"]);
}

#[test]
fn minor_version_mismatch_or_clock_skew_blocks_the_flip_but_not_rollback() {
    let waits = |goal, version: &str, ahead| {
        let next = Stage::Shadow.toward(goal).unwrap();
        let chain = Chain::from(vec![Epoch { step: Step::Prepare { next }, ..rest(Stage::Shadow, goal) }]);
        let (id, epoch) = chain.latest().unwrap();
        let mut follower = Follower::default();
        follower.adopt(id, epoch);
        let answer = Ack { version: version.to_owned(), ..ack(&follower, Stage::Shadow) };
        let mut fleet = Fleet { nodes: [("a".to_owned(), Some(answer))].into(), ..Fleet::default() };
        compare_nodes(&mut fleet, Some(epoch), "0.2.0", &[("a".to_owned(), ahead)].into());
        match advance((id, epoch), &fleet, false, false) {
            Next::Wait(waits) => waits.concat(),
            _ => String::new(),
        }
    };
    assert_eq!(waits(Stage::Flipped, "0.2.7", 999), "");
    assert!(waits(Stage::Flipped, "0.20.0", 0).starts_with("a: versions: it runs 0.20.0"));
    assert!(waits(Stage::Flipped, "0.2.0", -1000).starts_with("a: skew: "));
    assert_eq!(waits(Stage::Wired, "0.1.0", 5000), "");
}

#[test]
fn each_gate_blocks_only_its_own_transitions() {
    use Stage::{Dual, Flipped, Sealed, Shadow, Wired};
    let status = super::status_at(Stage::Flipped);
    let steps =
        [(Wired, Dual), (Dual, Shadow), (Shadow, Flipped), (Flipped, Sealed), (Flipped, Shadow), (Shadow, Dual)];
    let transitions = steps.map(|(at, next)| Transition::between(at, next));
    for (gates, expected) in [
        // Each pattern has one column per step above, then one for the soak. An `x` means that the gates block it.
        ("keys size", "xxx.x.x"),
        ("mirror backfill outbox lag parity", ".xx.x.x"),
        ("ready members propagation", "xxxx..x"),
        ("islands versions", "xxxx..."),
        ("steady lookups window heartbeats mirroring prefix", "..x...."),
        ("skew", "..xx..."),
        ("primary health watch", "......x"),
    ] {
        for gate in gates.split(' ') {
            let gates = vec![Gate::new(gate, Err(blocker("")))];
            let status = MigrationStatus { gates, rollback: Rollback::Safe, ..status.clone() };
            let holds =
                |transition: Option<Transition>| transition.is_some_and(|way| !closed(&status, &[], way).is_empty());
            let all = transitions.into_iter().chain([Some(Transition::Soak)]);
            let held: String = all.map(|transition| if holds(transition) { 'x' } else { '.' }).collect();
            assert_eq!(held, expected, "{gate}");
        }
    }
}

#[test]
fn ack_at_the_goal_stage_reports_blockers_for_both_directions() {
    let status = super::status_at(Stage::Flipped);
    let epoch = rest(Stage::Flipped, Stage::Flipped);
    let mut follower = Follower::default();
    follower.adopt(&epoch.id(), &epoch);
    for (gate, expected) in [("members", (true, false)), ("lag", (false, true)), ("steady", (false, false))] {
        let gates = vec![Gate::new(gate, Err(blocker("")))];
        let primary = epoch.to;
        let status =
            MigrationStatus { gates, primary, mirror_enabled: true, rollback: Rollback::Safe, ..status.clone() };
        let ack = Ack::of(&follower, "a", &status, &[], (epoch.from, epoch.to));
        assert_eq!((ack.closed.contains_key(gate), ack.no_way_back), expected, "{gate}");
    }
}

#[test]
fn a_soak_does_not_wait_for_an_old_store_that_has_failed() {
    let store = StoreName::CONSUL;
    let gates = vec![
        Gate::new("outbox", Err(Objection::OutboxWaits { store, keys: 1, oldest_ms: 9000 })),
        Gate::new("parity", Err(Objection::NotCompared { age_ms: None, error: None })),
        Gate::new("propagation", Err(Objection::NoBeacon)),
    ];
    let stale = [("watch", Objection::StaleRing { ring: "ring".to_owned(), age_ms: 32_000 })];
    let blockers = |secondary_fails, transition| {
        let status = MigrationStatus { gates: gates.clone(), secondary_fails, ..super::status_at(Stage::Flipped) };
        closed(&status, &stale, transition).into_keys().collect::<Vec<_>>()
    };
    assert_eq!(blockers(true, Transition::Soak), ["propagation"]);
    assert_eq!(blockers(false, Transition::Soak), ["outbox", "parity", "propagation", "watch"]);
    assert_eq!(blockers(true, Transition::Flip), ["outbox", "parity", "propagation"]);
}
