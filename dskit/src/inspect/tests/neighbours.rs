//! The YAML for fleets with any label settings, beside another cluster.

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use super::model::{Member, World, secs};
use super::{STAGES, gates};
use crate::inspect::{Change, LabelRound, Report, Safety, Stage};
use annulus_core::migration::GateState::Closed;
use annulus_core::test_support::seeds::{assert_total, seeds};

const ROUNDS: [LabelRound; 4] = [LabelRound::None, LabelRound::Accept, LabelRound::Send, LabelRound::Verify];

/// The way in which the inspector meets the other cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Layout {
    Alone,
    /// A seed's address has passed to the other cluster.
    StaleSeed,
    /// The clusters have merged. They differ in their seeds and their object stores' endpoints.
    Merged,
    /// A label has just separated the clusters, and the rings still list the other one. Only the seeds differ.
    Separated,
}

/// The settings that decide with which processes a process can gossip.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Gossip {
    is_running: bool,
    label: String,
    verifies: bool,
}

impl Gossip {
    fn of(member: &Member) -> Self {
        Self {
            is_running: member.stages != [Stage::Solo; 2],
            label: member.label.to_owned(),
            verifies: member.verifies,
        }
    }

    /// Returns the settings after an operator has followed a change for this member.
    fn after(member: &Member, change: &Change) -> Self {
        let mut gossip = Self::of(member);
        let excludes = |note: &String| note.starts_with("Do not apply") && note.contains(&member.url());
        if !member.is_given || change.notes.iter().any(excludes) {
            return gossip;
        }
        gossip.is_running |= change.yaml.contains("store: m");
        for (key, value) in change.yaml.lines().filter_map(|line| line.trim().split_once(": ")) {
            match key {
                "cluster_label" if member.has_labels => value.trim_matches('"').clone_into(&mut gossip.label),
                "cluster_label_verification_disabled" if member.has_labels => gossip.verifies = value == "false",
                _ => {}
            }
        }
        gossip
    }

    fn accepts(&self, other: &Self) -> bool {
        self.is_running && other.is_running && (!self.verifies || self.label == other.label)
    }

    fn communicates_with(&self, other: &Self) -> bool {
        self.accepts(other) && other.accepts(self)
    }
}

/// Two clusters. The first `size` members are the operator's own.
struct Neighbours {
    world: World,
    size: usize,
}

fn set_round(member: &mut Member, round: LabelRound, label: &'static str) {
    member.label = if round >= LabelRound::Send { label } else { "" };
    member.verifies = matches!(round, LabelRound::None | LabelRound::Verify);
}

impl Neighbours {
    fn draw(seed: u64, layout: Layout) -> Self {
        let mut rng = SmallRng::seed_from_u64(seed);
        let stage = STAGES[rng.random_range(1..STAGES.len())];
        let mut world = World::new(seed, rng.random_range(3..7), secs(1)).migrated_to(stage);
        let rounds = if layout == Layout::Separated { &ROUNDS[2..] } else { &ROUNDS[..] };
        let common = rounds[rng.random_range(0..rounds.len())];
        let is_mixed: bool = rng.random();
        for member in &mut world.members {
            let own = rounds[rng.random_range(0..rounds.len())];
            set_round(member, if is_mixed && rng.random() { own } else { common }, "prod");
        }
        let first = Gossip::of(&world.members[0]);
        for member in &mut world.members {
            member.is_isolated = !Gossip::of(member).communicates_with(&first);
            member.is_seed = rng.random();
            member.has_labels = !(member.label.is_empty() && member.verifies && rng.random_bool(0.1));
        }
        world.members[1].is_given = world.members[1].is_isolated || rng.random_bool(0.8);
        if rng.random_bool(0.4) {
            let unwired = world.join(Stage::Solo);
            unwired.registers = false;
            unwired.label = ["", "", "prod", "typo"][rng.random_range(0..4)];
        }

        let size = world.members.len();
        let round = if layout == Layout::Separated { LabelRound::None } else { ROUNDS[rng.random_range(0..4)] };
        let label = ["theirs", "prod"][rng.random_range(0..2)];
        let is_found: bool = rng.random();
        let is_over_limit = !is_found && rng.random_bool(0.3);
        for _ in 0..if layout == Layout::Alone { 0 } else { rng.random_range(1..9) } {
            let other = world.join(Stage::Finished);
            set_round(other, round, label);
            other.registers = false;
            other.seed = "theirs:7946";
            other.is_isolated = layout != Layout::Merged;
            other.server = u64::from(layout == Layout::Merged);
            other.is_given = layout != Layout::StaleSeed;
            other.is_seed = layout == Layout::StaleSeed;
            other.is_outsider = is_found;
            other.is_over_limit = is_over_limit;
        }
        world.run(secs(3));
        Self { world, size }
    }

    /// Returns the harm that following a change would do.
    fn harm(&self, change: &Change) -> Option<&'static str> {
        let (ours, theirs) = self.world.members.split_at(self.size);
        if theirs.iter().any(|other| other.is_given) {
            return Some("edits the other cluster");
        }
        let running = || ours.iter().map(Gossip::of).filter(|gossip| gossip.is_running);
        let was_whole = running().all(|one| running().all(|other| one.communicates_with(&other)));
        for member in ours {
            let before = Gossip::of(member);
            let after = Gossip::after(member, change);
            if after == before {
                continue;
            }
            if before.is_running && before.verifies && !before.label.is_empty() {
                return Some("undoes a verified label");
            }
            if theirs.iter().any(|other| Gossip::of(other).accepts(&after)) {
                return Some("joins the other cluster");
            }
            for peer in ours.iter().filter(|peer| Gossip::of(peer).is_running) {
                let must_communicate = if before.is_running {
                    before.communicates_with(&Gossip::of(peer))
                } else {
                    after.is_running && peer.is_given
                };
                if must_communicate && !after.communicates_with(&Gossip::after(peer, change)) {
                    return Some("separates the fleet");
                }
                if must_communicate && was_whole && !after.communicates_with(&Gossip::of(peer)) {
                    return Some("separates the fleet during the restarts");
                }
            }
        }
        None
    }
}

/// Returns the changes that the report offers to the operator.
fn printed(report: &Report) -> impl Iterator<Item = &Change> {
    let is_offered = report.remedy || report.rolling_back || report.verdict == Safety::Safe;
    let rollback = report.rollback.iter().flat_map(|rollback| &rollback.changes);
    report.changes.iter().filter(move |_| is_offered).chain(rollback)
}

#[test]
fn printed_yaml_never_joins_different_clusters_or_separates_the_processes_of_one() {
    let mut label_changes = 0;
    for seed in seeds(0..600) {
        for layout in [Layout::Alone, Layout::StaleSeed, Layout::Merged, Layout::Separated] {
            let mut neighbours = Neighbours::draw(seed, layout);
            let inspection = neighbours.world.inspect_during(|_, _| {});
            for report in [inspection.report(&[]), inspection.rollback_report(&[])] {
                assert!(layout == Layout::Alone || report.verdict != Safety::Safe, "seed {seed}: {report:?}");
                for change in printed(&report) {
                    assert_eq!(neighbours.harm(change), None, "seed {seed}, {layout:?}: {change:?} in {report:?}");
                    label_changes += usize::from(change.yaml.contains("cluster_label"));
                }
            }
        }
    }
    assert_total!(label_changes > 200, "only {label_changes} changes had a label");
}

#[test]
fn larger_cluster_behind_a_stale_seed_is_reported_without_a_vote() {
    let mut world = World::at(Stage::Finished);
    for _ in 0..4 {
        let other = world.join(Stage::Finished);
        other.label = "";
        other.registers = false;
        other.is_isolated = true;
        other.is_seed = true;
        other.is_given = false;
        other.is_outsider = true;
    }
    let report = world.inspect();
    assert_eq!(gates(&report, Closed), ["islands"]);
    assert_eq!(report.blame, Vec::from_iter(world.members[3..].iter().map(Member::url)));
    assert_eq!(report.processes.iter().filter(|process| !process.in_fleet).count(), 4);
    assert!(report.changes.is_empty() && report.label.unwrap().round == LabelRound::Verify);
}
