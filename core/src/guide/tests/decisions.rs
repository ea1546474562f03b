//! Individual decisions and the decision log.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use super::super::*;
use super::{ack, blocker, rest, status_at};
use crate::clock::Now;
use crate::kv::{Mergeable, laws};
use crate::migration::{Objection, Phase};

/// A fleet in which every node applies each decision immediately.
struct InstantFleet {
    followers: BTreeMap<String, Follower>,
    chain: Chain,
    closed: BTreeMap<String, Objection>,
}

impl InstantFleet {
    fn new(first: Epoch) -> Self {
        let mut chain = Chain::default();
        chain.push(first);
        let followers = ["a", "b", "c"].map(|node| (node.to_owned(), Follower::default())).into();
        Self { followers, chain, closed: BTreeMap::new() }
    }

    /// Takes the next step and returns it with the resulting stage of each node.
    fn step(&mut self, late: bool, soaked: bool) -> (Next, Vec<Stage>) {
        let latest = self.chain.latest().unwrap();
        let mut fleet = Fleet::default();
        for (node, follower) in &mut self.followers {
            follower.adopt(latest.0, latest.1);
            let said = Ack { closed: self.closed.clone(), ..ack(follower, follower.target(node).unwrap()) };
            fleet.nodes.insert(node.clone(), Some(said));
        }
        let next = advance(latest, &fleet, late, soaked);
        if let Next::Issue(epoch) = &next {
            self.chain.push((**epoch).clone());
        }
        (next, fleet.nodes.values().flatten().map(|ack| ack.stage).collect())
    }

    /// Steps until nothing is left to do, and returns the stages passed through.
    fn go(&mut self) -> Vec<Stage> {
        let mut stages = Vec::new();
        for _ in 0..50 {
            let (next, _) = self.step(false, true);
            stages.push(self.chain.latest().unwrap().1.stage);
            if next == Next::Done {
                stages.dedup();
                return stages;
            }
        }
        panic!("migration did not finish: {:?}", self.chain.latest());
    }
}

#[test]
fn fleet_advances_and_rolls_back_but_cannot_roll_back_once_finished() {
    let mut fleet = InstantFleet::new(rest(Stage::Wired, Stage::Flipped));
    assert_eq!(fleet.go(), [Stage::Wired, Stage::Dual, Stage::Shadow, Stage::Flipped]);
    let back = retarget(fleet.chain.latest().unwrap(), Stage::Dual).unwrap();
    fleet.chain.push(back);
    assert_eq!(fleet.go(), [Stage::Flipped, Stage::Shadow, Stage::Dual]);
    let on = retarget(fleet.chain.latest().unwrap(), Stage::Clean).unwrap();
    fleet.chain.push(on);
    assert_eq!(fleet.go().last(), Some(&Stage::Clean));
    let refused = retarget(fleet.chain.latest().unwrap(), Stage::Flipped).unwrap_err();
    assert!(refused.contains("cannot roll back"), "{refused}");
    assert_eq!(fleet.chain.breaks(), []);
}

#[test]
fn closed_gate_blocks_the_fleet_until_overridden() {
    let mut fleet = InstantFleet::new(rest(Stage::Wired, Stage::Dual));
    fleet.closed.insert("size".to_owned(), blocker("too large"));
    fleet.step(false, true);
    let (next, _) = fleet.step(false, true);
    assert!(matches!(&next, Next::Wait(waits) if waits.len() == 3 && waits[0] == "a: size: too large"), "{next:?}");
    assert!(
        matches!(fleet.step(true, true), (Next::Issue(epoch), _) if epoch.step == Step::Rest && epoch.goal == Stage::Wired)
    );
    let overrides = BTreeMap::from([("size".to_owned(), "one value, which nobody needs".to_owned())]);
    let again = Epoch { overrides, ..retarget(fleet.chain.latest().unwrap(), Stage::Dual).unwrap() };
    fleet.chain.push(again);
    assert_eq!(fleet.go().last(), Some(&Stage::Dual));
}

#[test]
fn stage_parses_from_its_display_name_and_its_json_name() {
    for stage in Stage::ALL {
        assert_eq!(stage.as_str().parse::<Stage>(), Ok(stage));
        let json = serde_json::to_string(&stage).unwrap();
        assert_eq!(json.trim_matches('"').parse::<Stage>(), Ok(stage));
        assert_eq!(serde_json::from_str::<Stage>(&format!("\"{stage}\"")).unwrap(), stage);
    }
    assert_eq!(
        (Stage::Clean.to_string(), serde_json::to_string(&Stage::Clean).unwrap()),
        ("finished".to_owned(), "\"clean\"".to_owned())
    );
    // Where a metrics phase corresponds to a stage, both have the same name.
    for (phase, stage) in [(Phase::Wired, Stage::Wired), (Phase::Dual, Stage::Dual), (Phase::Flipped, Stage::Flipped)] {
        assert_eq!(phase.as_str(), stage.as_str());
    }
}

#[test]
fn decision_log_reports_when_the_current_stage_was_reached() {
    let mut chain = Chain::default();
    assert_eq!(chain.since(), None);
    let first = Epoch { unix_ms: 5, ..rest(Stage::Flipped, Stage::Sealed) };
    let there = Epoch { unix_ms: 70, ..first.successor(&first.id(), Stage::Sealed, Step::Rest, Stage::Sealed) };
    let on = Epoch { unix_ms: 90, ..retarget((&there.id(), &there), Stage::Clean).unwrap() };
    [first, there, on].into_iter().for_each(|epoch| chain.push(epoch));
    assert_eq!(chain.since(), Some(70));
}

#[test]
fn canary_flips_first_and_the_rest_follow_after_a_healthy_soak() {
    let canary = Some(BTreeSet::from(["b".to_owned()]));
    let mut fleet = InstantFleet::new(Epoch { canary, ..rest(Stage::Shadow, Stage::Flipped) });
    let shadow = Stage::Shadow;
    let flipped = Stage::Flipped;
    fleet.step(false, false);
    fleet.step(false, false);
    let (next, stages) = fleet.step(false, false);
    assert_eq!(next, Next::Soak);
    assert_eq!(stages, [shadow, flipped, shadow]);
    fleet.step(false, true);
    assert_eq!(fleet.step(false, false).1, [flipped; 3]);
}

#[test]
fn unresponsive_node_triggers_a_fleet_rollback() {
    let mut fleet = InstantFleet::new(rest(Stage::Shadow, Stage::Flipped));
    fleet.step(false, true);
    fleet.step(false, true);
    // This node receives no further decisions.
    let deaf = fleet.followers.remove("c").unwrap();
    let latest = fleet.chain.latest().unwrap();
    let mut all = Fleet::default();
    for (node, follower) in &mut fleet.followers {
        follower.adopt(latest.0, latest.1);
        all.nodes.insert(node.clone(), Some(ack(follower, follower.target(node).unwrap())));
    }
    all.nodes.insert("c".to_owned(), Some(ack(&deaf, Stage::Shadow)));
    let Next::Wait(waits) = advance(latest, &all, false, true) else { panic!() };
    assert_eq!(waits, ["c has not answered"]);
    let Next::Issue(back) = advance(latest, &all, true, true) else { panic!() };
    assert_eq!((back.step.clone(), back.stage, back.goal), (Step::Return, Stage::Shadow, Stage::Shadow));
    // The migration is not finished until that node has rolled back too.
    let Next::Wait(waits) = advance((&back.id(), &back), &all, false, true) else { panic!() };
    assert_eq!(waits.len(), 3);
}

#[test]
fn decision_log_merges_keeps_100_entries_and_detects_tampering() {
    let mut epochs = vec![rest(Stage::Wired, Stage::Wired)];
    for number in 0..120 {
        let goal = if number % 2 == 0 { Stage::Dual } else { Stage::Wired };
        let last: &Epoch = epochs.last().unwrap();
        epochs.push(retarget((&last.id(), last), goal).unwrap());
    }
    let whole = Chain::from(epochs.clone());
    assert_eq!((whole.iter().count(), whole.breaks().len()), (100, 0));
    let samples = [&epochs[..3], &epochs[2..6], &epochs[..0], &epochs[4..]].map(|part| Chain::from(part.to_vec()));
    laws::check(&samples, Now::read()).unwrap();

    let mut changed = epochs[30..35].to_vec();
    changed[2].reason = "nobody knows".to_owned();
    let breaks = Chain::from(changed).breaks();
    assert_eq!(breaks.iter().map(|one| one.at.number).collect::<Vec<_>>(), [33]);
    let twice = [epochs[3].clone(), Epoch { issuer: "another".to_owned(), ..epochs[3].clone() }];
    assert_eq!(Chain::from(twice.to_vec()).breaks().len(), 3);
    // The stored representation.
    let text = serde_json::to_string(&whole).unwrap();
    assert_eq!(serde_json::from_str::<Chain>(&text).unwrap(), whole);
    assert!(whole.delta(Some(&whole), Now::read()).is_none());
}

#[test]
fn empty_fleet_and_unguided_nodes_do_not_count_as_acknowledgements() {
    let first = rest(Stage::Flipped, Stage::Sealed);
    let Next::Wait(waits) = advance((&first.id(), &first), &Fleet::default(), true, true) else { panic!() };
    assert_eq!(waits.len(), 1);
    // The operator must first reconfigure unguided members that would otherwise fall two stages behind.
    for (stage, goal, first) in [
        (Stage::Wired, Stage::Dual, None),
        (Stage::Dual, Stage::Shadow, None),
        (Stage::Shadow, Stage::Flipped, Some("mirror_enabled: true, primary: consul")),
        (Stage::Flipped, Stage::Sealed, Some("mirror_enabled: true, primary: memberlist")),
        (Stage::Flipped, Stage::Shadow, None),
        (Stage::Dual, Stage::Wired, Some("mirror_enabled: true, primary: consul")),
    ] {
        let mut fleet = InstantFleet::new(rest(stage, goal));
        fleet.step(false, true);
        let (id, latest) = fleet.chain.latest().unwrap();
        let mut all = Fleet { others: ["mimir-1".to_owned()].into(), ..Fleet::default() };
        for (node, follower) in &mut fleet.followers {
            follower.adopt(id, latest);
            all.nodes.insert(node.clone(), Some(ack(follower, stage)));
        }
        match (advance((id, latest), &all, false, true), first) {
            (Next::Wait(waits), Some(first)) => {
                assert!(waits.len() == 1 && waits[0].starts_with("others: "), "{waits:?}");
                assert!(waits[0].contains(first) && waits[0].ends_with("mimir-1"), "{waits:?}");
            }
            (next, first) => assert!(matches!(next, Next::Issue(_)) && first.is_none(), "{stage} to {goal}: {next:?}"),
        }
        let overrides = BTreeMap::from([("others".to_owned(), "done by hand".to_owned())]);
        let taken = Epoch { overrides, ..latest.clone() };
        assert!(matches!(advance((id, &taken), &all, false, true), Next::Issue(_)));
    }
}

#[test]
fn dead_canary_triggers_rollback_and_a_timed_out_abort_does_not_release_the_fleet() {
    let canary = Some(BTreeSet::from(["b".to_owned()]));
    let mut fleet = InstantFleet::new(Epoch { canary, ..rest(Stage::Shadow, Stage::Flipped) });
    fleet.step(false, false);
    fleet.step(false, false);
    fleet.step(false, false);
    fleet.followers.remove("b");
    assert!(matches!(fleet.step(false, true).0, Next::Wait(_)), "a dead canary never passes the soak");
    assert!(matches!(fleet.step(true, true).0, Next::Issue(epoch) if epoch.step == Step::Return));

    let mut fleet = InstantFleet::new(Epoch { releases: true, ..rest(Stage::Flipped, Stage::Wired) });
    fleet.closed.insert("rollback".to_owned(), blocker("stale"));
    fleet.step(false, true);
    fleet.step(true, true);
    let (_, latest) = fleet.chain.latest().unwrap();
    assert_eq!((latest.stage, latest.goal, latest.is_released()), (Stage::Flipped, Stage::Flipped, false));
    fleet.closed.clear();
    let back = Epoch { releases: true, ..retarget(fleet.chain.latest().unwrap(), Stage::Wired).unwrap() };
    fleet.chain.push(back);
    for _ in 0..20 {
        if fleet.chain.latest().unwrap().1.is_released() {
            return;
        }
        fleet.step(false, true);
    }
    panic!("the fleet was never released");
}

/// A fleet in which canary `b` has flipped and is in its one-minute soak.
struct SoakingFleet {
    fleet: InstantFleet,
    answers: Fleet,
    leader: Leader,
    begun: Instant,
}

impl SoakingFleet {
    fn new() -> Self {
        let canary = Some(BTreeSet::from(["b".to_owned()]));
        let mut fleet = InstantFleet::new(Epoch { canary, soak_ms: 60_000, ..rest(Stage::Shadow, Stage::Flipped) });
        fleet.step(false, false);
        fleet.step(false, false);
        let mut answers = Fleet::default();
        let (id, latest) = fleet.chain.latest().unwrap();
        for (node, follower) in &mut fleet.followers {
            follower.adopt(id, latest);
            answers.nodes.insert(node.clone(), Some(ack(follower, follower.target(node).unwrap())));
        }
        Self { fleet, answers, leader: Leader::default(), begun: Now::read().mono }
    }

    /// Makes a node report one closed gate, or all gates open. The node's clock is arbitrary.
    fn report(&mut self, node: &str, closed: Option<&str>) {
        let ack = self.answers.nodes.get_mut(node).unwrap().as_mut().unwrap();
        ack.closed = closed.map(|gate| (gate.to_owned(), blocker("it is so"))).into_iter().collect();
        ack.unix_ms = 7_200_000 - ack.unix_ms - 1;
    }

    /// Returns the decision made `seconds` after the start.
    fn at(&mut self, seconds: u64) -> Next {
        let now = self.begun + Duration::from_secs(seconds);
        self.leader.decide(self.fleet.chain.latest().unwrap(), &self.answers, Patience::default(), now)
    }

    fn assert_rolls_back(&mut self, seconds: u64, why: &str) {
        let next = self.at(seconds);
        let is_back = |epoch: &Epoch| epoch.step == Step::Return && epoch.reason.contains(why);
        assert!(matches!(&next, Next::Issue(epoch) if is_back(epoch)), "{next:?}");
    }

    fn assert_proceeds(&mut self, seconds: u64) {
        let next = self.at(seconds);
        let all = Step::Commit { next: Stage::Flipped, only: None };
        assert!(matches!(&next, Next::Issue(epoch) if epoch.step == all), "{next:?}");
    }
}

#[test]
fn canary_soak_uses_the_leader_clock_and_restarts_after_a_closed_gate() {
    let mut watched = SoakingFleet::new();
    assert_eq!(watched.at(0), Next::Soak);
    watched.report("b", Some("ready"));
    assert!(matches!(watched.at(50), Next::Wait(waits) if waits == ["b: ready: it is so"]));
    watched.report("b", None);
    assert_eq!(watched.at(62), Next::Soak);
    assert_eq!(watched.at(121), Next::Soak);
    watched.assert_proceeds(123);
}

#[test]
fn unhealthy_canary_triggers_a_fleet_rollback() {
    let mut watched = SoakingFleet::new();
    assert_eq!(watched.at(0), Next::Soak);
    watched.report("b", Some("ready"));
    for seconds in [50, 60, 65] {
        assert!(matches!(watched.at(seconds), Next::Wait(_)), "{seconds}");
    }
    watched.assert_rolls_back(66, "b: ready");

    // A canary may take up to a minute to flip. The limit on how long it may be unhealthy counts only from its flip.
    let mut watched = SoakingFleet::new();
    let flipped = watched.answers.nodes.insert("b".to_owned(), None).unwrap();
    for seconds in [0, 20] {
        assert!(matches!(watched.at(seconds), Next::Wait(_)), "{seconds}");
    }
    watched.answers.nodes.insert("b".to_owned(), flipped);
    watched.report("b", Some("ready"));
    for seconds in [21, 36] {
        assert!(matches!(watched.at(seconds), Next::Wait(_)), "{seconds}");
    }
    watched.assert_rolls_back(37, "b: ready");

    // A gate closes repeatedly, but never for long.
    let mut watched = SoakingFleet::new();
    for turn in 0..66 {
        watched.report("b", (turn % 2 == 1).then_some("lag"));
        assert!(matches!(watched.at(10 * turn), Next::Soak | Next::Wait(_)), "{turn}");
    }
    watched.assert_rolls_back(661, "b: lag");
}

#[test]
fn canary_gets_one_minute_for_its_first_parity_check() {
    let mut watched = SoakingFleet::new();
    let why = crate::migration::Objection::NotCompared { age_ms: None, error: None };
    watched.answers.nodes.get_mut("b").unwrap().as_mut().unwrap().closed.insert("parity".to_owned(), why);
    for seconds in [0, 20, 60, 61, 76] {
        assert!(matches!(watched.at(seconds), Next::Wait(_)), "{seconds}");
    }
    watched.assert_rolls_back(77, "b: parity");
}

#[test]
fn node_joining_during_the_canary_soak_gets_time_to_acknowledge() {
    let mut watched = SoakingFleet::new();
    assert_eq!(watched.at(0), Next::Soak);
    assert_eq!(watched.at(59), Next::Soak);
    watched.answers.nodes.insert("d".to_owned(), None);
    for seconds in [61, 600] {
        assert!(matches!(watched.at(seconds), Next::Wait(waits) if waits == ["d has not answered"]), "{seconds}");
    }
    let answer = watched.answers.nodes["a"].clone();
    watched.answers.nodes.insert("d".to_owned(), answer);
    watched.assert_proceeds(601);
}

#[test]
fn non_canary_nodes_flip_only_while_their_gates_are_open() {
    let mut watched = SoakingFleet::new();
    assert_eq!(watched.at(0), Next::Soak);
    watched.report("a", Some("members"));
    assert_eq!(watched.at(60), Next::Soak, "its gates do not matter during the soak");
    assert!(matches!(watched.at(61), Next::Wait(waits) if waits == ["a: members: it is so"]));
    watched.report("a", None);
    watched.assert_proceeds(62);

    let mut watched = SoakingFleet::new();
    assert_eq!(watched.at(0), Next::Soak);
    watched.report("a", Some("members"));
    assert!(matches!(watched.at(61), Next::Wait(_)));
    watched.assert_rolls_back(662, "a: members");
}

#[test]
fn node_that_has_yet_to_flip_stays_at_shadow() {
    let flip = Epoch { step: Step::Commit { next: Stage::Flipped, only: None }, ..rest(Stage::Shadow, Stage::Flipped) };
    let stage = |status| crate::guide::gates::reached_under(&flip, &status_at(status), Stage::Flipped);
    assert_eq!([Stage::Wired, Stage::Shadow, Stage::Flipped].map(stage), [Stage::Wired, Stage::Shadow, Stage::Flipped]);
}
