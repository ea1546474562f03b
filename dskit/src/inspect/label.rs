//! The rounds of restarts that give a gossip cluster its label.

mod obstacles;

use self::obstacles::Proposal;
use super::advice::PLACEHOLDER_LABEL;
use super::check::{Check, RELABEL, group, most_common};
use super::fleet::{Fleet, Node};
use super::gates::has_merged;
use super::matching::gossiping;
use super::report::{GateReport, LabelReport, LabelRound, Safety};
use super::stage::Stage;
use annulus_core::cold::ColdSort as _;
use annulus_core::migration::GateState::Closed;
use annulus_core::migration::gate_table::LABEL;

/// The evaluation of the fleet's label settings.
#[derive(Default)]
pub(super) struct Labels {
    pub(super) report: Option<LabelReport>,
    /// The gate `label`, from the stage `wired` on.
    pub(super) gate: Option<GateReport>,
    /// The round that every process should be given next, if that is known to be safe.
    pub(super) target: Option<LabelRound>,
}

/// A gossiping process whose version has labels.
struct Participant<'a> {
    node: Node<'a>,
    round: LabelRound,
    label: &'a str,
}

impl LabelRound {
    const fn of(label: &str, verification_disabled: bool) -> Self {
        match (label.is_empty(), verification_disabled) {
            (true, false) => Self::None,
            (true, true) => Self::Accept,
            (false, true) => Self::Send,
            (false, false) => Self::Verify,
        }
    }

    const fn next(self) -> Option<Self> {
        match self {
            Self::None => Some(Self::Accept),
            Self::Accept => Some(Self::Send),
            Self::Send => Some(Self::Verify),
            Self::Verify => None,
        }
    }

    /// Returns `true` if the rounds are equal or adjacent.
    fn communicates_with(self, other: Self) -> bool {
        self == other || self.next() == Some(other) || other.next() == Some(self)
    }

    const fn meaning(self) -> &'static str {
        match self {
            Self::None => "no cluster label is set",
            Self::Accept => "no cluster label is set and any label is accepted",
            Self::Send => "the cluster label is not verified",
            Self::Verify => "the cluster label is verified",
        }
    }
}

impl Labels {
    /// Evaluates the labels, given the other gates. A fleet that [has merged](has_merged) gets no common label.
    pub(super) fn of(fleet: &Fleet<'_>, overrides: &[&str], gates: &[GateReport]) -> Self {
        let mut check = Check::of_fleet(LABEL);
        let mut processes = Vec::new();
        let mut unsupported = Vec::new();
        for node in gossiping(fleet) {
            let gossip = &node.process.gossip;
            match gossip.label.as_deref() {
                Some(label) => {
                    let round = LabelRound::of(label, gossip.verification_disabled);
                    processes.push(Participant { node, round, label });
                }
                None => unsupported.push(node.name()),
            }
        }
        let has_unsupported = !unsupported.is_empty();
        check.blame(Closed, unsupported, |_, list| {
            format!("the version of {list} has no cluster label. Upgrade it, or use --override label=REASON")
        });
        processes.cold_sort_by_key(|one| one.round);
        let applies = fleet.has_reached(Stage::Wired);
        let (Some(&Participant { round: low, .. }), Some(&Participant { round: high, .. })) =
            (processes.first(), processes.last())
        else {
            let accepted = fleet.members.filter(|members| members.latest.is_ok()).map(|members| members.label.as_str());
            if accepted == Some("") {
                check.fail(Closed, "the gossip cluster accepts traffic without a label".to_owned());
            }
            let gate = accepted
                .filter(|_| applies)
                .map(|label| check.finish(format!("the cluster accepts the label {label:?}")));
            return Self { gate, ..Self::default() };
        };

        let labels =
            group(processes.iter().filter(|one| !one.label.is_empty()).map(|one| (one.label, one.node.name())));
        let label = most_common(&labels).copied();
        if labels.len() > 1 {
            check.blame_labels("the cluster labels differ", &labels);
        }
        if labels.contains_key(PLACEHOLDER_LABEL) {
            check.note(format!(
                "the label is still the placeholder {PLACEHOLDER_LABEL}, which another cluster may have too"
            ));
            check.note(format!("to change it, {RELABEL}"));
        }

        // Processes that are two rounds apart are already cut off from each other, so the minority joins the majority.
        let is_split = !low.communicates_with(high);
        let current = if is_split { processes[processes.len() / 2].round } else { high };
        let is_uniform = low == high;
        for (round, names) in group(processes.iter().map(|one| (one.round, one.node.name()))) {
            let meaning = round.meaning();
            if round != current {
                check.blame(Closed, names, |_, list| {
                    let effect = if round.communicates_with(current) { "" } else { ", so they cannot communicate" };
                    format!("{meaning} on {list} (round {round}), while others are in round {current}{effect}")
                });
            } else if is_uniform && round != LabelRound::Verify {
                check.blame(Closed, names, |_, _| {
                    format!(
                        "{meaning} (round {round}), so another cluster that reuses an address can merge with this one"
                    )
                });
            }
        }
        let mut target = if is_uniform { current.next() } else { Some(current) };
        let mut next_round = target.map(|_| if is_uniform { Safety::Safe } else { Safety::Unsafe });
        if has_merged(gates) || labels.len() > 1 {
            target = None;
            next_round = Some(Safety::Unsafe);
        }
        let proposal = target.map(|round| Proposal {
            round,
            label: label.unwrap_or_default(),
            processes: &processes,
            has_unsupported,
        });
        if let Some(obstacle) = proposal.and_then(|proposal| proposal.obstacle(fleet, overrides)) {
            check.note(obstacle.reason);
            target = None;
            next_round = Some(if is_uniform { obstacle.safety } else { Safety::Unsafe });
        }
        let gate = check.finish(format!("every queried process verifies the label {:?}", label.unwrap_or_default()));
        let report = LabelReport {
            round: low,
            moving_to: (!is_uniform).then_some(high),
            label: label.map(str::to_owned),
            next_round,
        };
        Self { report: Some(report), gate: applies.then_some(gate), target }
    }
}
