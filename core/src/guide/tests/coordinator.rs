//! Tests of a single coordinator: its mirror settings, its validation of orders and its countdown.

use std::time::Duration;

use super::*;
use crate::migration::{Progress, RuntimeMulti};

/// Returns a coordinator that has read `epoch` from the stores.
fn following(epoch: Epoch) -> Coordinator {
    let mut coordinator = Coordinator::new(config("a"), Follower::default());
    coordinator.set_loaded();
    coordinator.adopt(&vec![epoch].into(), Now::read()).unwrap();
    coordinator
}

/// Returns a fleet of the coordinator's node alone, which has reached `stage`.
fn alone(coordinator: &mut Coordinator, stage: Stage) -> Fleet {
    coordinator.acknowledge(&status_at(stage), &[], Now::read());
    Fleet { nodes: [("a".to_owned(), coordinator.ack().cloned())].into(), ..Fleet::default() }
}

#[test]
fn settings_wait_for_the_stores_and_a_decision_overrules_the_file() {
    let saved = following(rest(Stage::Sealed, Stage::Sealed)).follower().clone();
    let mut restarted = Coordinator::new(CoordinatorConfig { has_file: true, ..config("a") }, saved);
    assert_eq!(restarted.settings(), None);
    assert!(!restarted.acknowledge(&status_at(Stage::Sealed), &[], Now::read()));
    restarted.set_loaded();
    let runtime = Stage::Sealed.runtime(STORES.0, STORES.1);
    assert_eq!(restarted.settings(), Some(MirrorSettings { runtime, guided: true, retired: true }));
    restarted.set_file(RuntimeMulti::default());
    assert!(!restarted.overrules_file());
    restarted.set_file(RuntimeMulti { primary: None, mirror_enabled: Some(true) });
    assert!(restarted.overrules_file());
    assert_eq!(restarted.settings().unwrap().runtime, runtime);
}

#[test]
fn a_node_that_missed_the_rollback_applies_it_when_the_migration_is_cancelled() {
    let mut coordinator = following(rest(Stage::Flipped, Stage::Flipped));
    let cancelled = Epoch { number: 9, releases: true, ..rest(Stage::Wired, Stage::Wired) };
    let adopted = coordinator.adopt(&vec![cancelled].into(), Now::read()).unwrap();
    let runtime = Stage::Wired.runtime(STORES.0, STORES.1);
    assert_eq!(adopted.last_settings, Some(MirrorSettings { runtime, guided: true, retired: false }));
    let from_file = MirrorSettings { runtime: RuntimeMulti::default(), guided: false, retired: false };
    assert_eq!(coordinator.settings(), Some(from_file));
}

#[test]
fn an_order_is_rejected_unless_the_fleet_is_where_the_operator_saw_it() {
    let seen = Order { if_stage: Some(Stage::Dual), if_goal: Some(Stage::Dual), ..order(Stage::Shadow) };
    let propose =
        |stage, goal| following(rest(stage, goal)).propose(seen.clone(), &Fleet::default(), &status_at(stage));
    assert!(propose(Stage::Dual, Stage::Dual).is_ok());
    assert!(propose(Stage::Wired, Stage::Dual).unwrap_err().contains("now at wired"));
    assert!(propose(Stage::Dual, Stage::Flipped).unwrap_err().contains("now at dual, on its way to flipped"));
}

#[test]
fn an_order_must_not_skip_the_flip_or_the_seal() {
    for stage in Stage::ALL {
        for goal in Stage::ALL.into_iter().filter(|goal| *goal >= stage) {
            let proposal = following(rest(stage, stage)).propose(order(goal), &Fleet::default(), &status_at(stage));
            let skips = goal >= Stage::Sealed && goal as usize > stage as usize + 1;
            assert_eq!(proposal.is_err(), skips, "{stage} to {goal}");
        }
    }
    let seal = order(Stage::Sealed);
    let rolling_back = following(rest(Stage::Flipped, Stage::Shadow));
    let refused = rolling_back.propose(seal.clone(), &Fleet::default(), &status_at(Stage::Flipped)).unwrap_err();
    assert!(refused.contains("rolling back"), "{refused}");
    // If there is no decision yet, the order is validated against the node's own stage.
    let undecided = Coordinator::new(config("a"), Follower::default());
    assert!(undecided.propose(seal.clone(), &Fleet::default(), &status_at(Stage::Dual)).is_err());
    assert!(undecided.propose(seal, &Fleet::default(), &status_at(Stage::Flipped)).is_ok());
}

#[test]
fn a_blocked_step_times_out_when_its_countdown_ends() {
    let epoch = Epoch { step: Step::Prepare { next: Stage::Dual }, ..rest(Stage::Wired, Stage::Dual) };
    let mut coordinator = following(epoch.clone());
    let id = epoch.id();
    let start = Now::read().mono;
    let silent = Fleet { nodes: [("a".to_owned(), None)].into(), ..Fleet::default() };
    assert_eq!(coordinator.countdown(start), None);
    coordinator.take_lead();
    for (seconds, timeout_ms) in [(0, 600_000), (599, 1000), (600, 0)] {
        let now = start + Duration::from_secs(seconds);
        assert!(coordinator.step((&id, &epoch), &silent, now).is_none());
        assert_eq!(coordinator.countdown(now), Some(Countdown { timeout_ms, soak_ms: None, steady_ms: None }));
    }
    let retired = coordinator.step((&id, &epoch), &silent, start + Duration::from_secs(601)).unwrap();
    assert_eq!(retired.epoch.goal, Stage::Wired);
}

#[test]
fn the_soak_counts_down_once_the_canaries_have_flipped() {
    let mut coordinator = following(rest(Stage::Shadow, Stage::Flipped));
    let step = Step::Commit { next: Stage::Flipped, only: Some(["a".to_owned()].into()) };
    let epoch = Epoch { number: 1, step, soak_ms: 30_000, ..rest(Stage::Shadow, Stage::Flipped) };
    let id = epoch.id();
    let start = Now::read();
    coordinator.adopt(&vec![epoch.clone()].into(), start).unwrap();
    coordinator.take_lead();
    for (stage, seconds, left) in
        [(Stage::Shadow, 0, None), (Stage::Flipped, 0, Some(30)), (Stage::Flipped, 12, Some(18))]
    {
        let fleet = alone(&mut coordinator, stage);
        let now = start.mono + Duration::from_secs(seconds);
        assert!(coordinator.step((&id, &epoch), &fleet, now).is_none());
        assert_eq!(coordinator.countdown(now).unwrap().soak_ms, left.map(|seconds| seconds * 1000));
    }
}

#[test]
fn work_that_keeps_starting_over_still_times_out() {
    let epoch = Epoch { step: Step::Prepare { next: Stage::Shadow }, ..rest(Stage::Dual, Stage::Shadow) };
    let mut coordinator = following(epoch.clone());
    let mut report = ack(coordinator.follower(), Stage::Dual);
    let start = Now::read().mono;
    coordinator.take_lead();

    let ended = (0..500).find(|minute| {
        let mut objection = Objection::NotCompared { age_ms: None, error: Some("status 503; retrying".to_owned()) };
        progress::annotate(&mut objection, Progress::new(minute % 20, 100));
        report.closed.insert("parity".to_owned(), objection);
        let fleet = Fleet { nodes: [("a".to_owned(), Some(report.clone()))].into(), ..Fleet::default() };
        coordinator.step((&epoch.id(), &epoch), &fleet, start + Duration::from_secs(60 * *minute as u64)).is_some()
    });
    assert_eq!(ended, Some(90), "four runs of twenty minutes, and the timeout");
}
