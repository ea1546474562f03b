//! Finds the reasons why a round of the label rollout must not be advised.
//!
//! A round restarts every process with the same settings. That must neither join two clusters, nor cut off a process
//! of the fleet.

use super::Participant;
use crate::inspect::check::list_names;
use crate::inspect::fleet::Fleet;
use crate::inspect::gates::remedy_for_unqueried;
use crate::inspect::report::{LabelRound, Safety};
use crate::inspect::seeds::Seeds;
use annulus_core::migration::gate_table::ISLANDS;

/// A round that could be advised.
pub(super) struct Proposal<'p, 'a> {
    pub(super) round: LabelRound,
    /// The label that the processes have, or an empty string.
    pub(super) label: &'a str,
    pub(super) processes: &'p [Participant<'a>],
    /// Whether a gossiping process runs a version without labels.
    pub(super) has_unsupported: bool,
}

/// A reason to withhold a round.
pub(super) struct Obstacle {
    pub(super) safety: Safety,
    pub(super) reason: String,
}

impl Proposal<'_, '_> {
    /// Returns the first reason to withhold the round.
    pub(super) fn obstacle(&self, fleet: &Fleet<'_>, overrides: &[&str]) -> Option<Obstacle> {
        let danger = self
            .undoes_verification()
            .or_else(|| self.joins_neighbour(fleet).filter(|_| !overrides.contains(&ISLANDS)))
            .or_else(|| self.cuts_off_old_versions());
        if let Some(danger) = danger {
            return Some(Obstacle { safety: Safety::Unsafe, reason: format!("no round is printed, because {danger}") });
        }
        // The first round only widens what a process accepts, so it cuts off no process that was not queried.
        let only_widens = self.round == LabelRound::Accept && self.processes.iter().all(|one| one.label.is_empty());
        let remedy = remedy_for_unqueried(fleet, overrides).filter(|_| !only_widens)?;
        let reason = format!("the next round is safe only if every member has completed this one. {remedy}");
        Some(Obstacle { safety: Safety::Unknown, reason })
    }

    /// A verified label may be all that keeps another cluster out, however many processes lack it.
    fn undoes_verification(&self) -> Option<String> {
        let verifying = self.processes.iter().filter(|one| one.round == LabelRound::Verify);
        let list = list_names(verifying.map(|one| one.node.name()));
        (self.round != LabelRound::Verify && !list.is_empty()).then(|| {
            format!("it would undo the verified label of {list}. If all processes are yours, choose one round for them")
        })
    }

    /// Beside another cluster, only the last round is safe, and only with a label that the other cluster rejects.
    fn joins_neighbour(&self, fleet: &Fleet<'_>) -> Option<String> {
        let seeds = Seeds::of(fleet);
        let is_protected = self.round == LabelRound::Verify && seeds.neighbours_reject(self.label);
        (seeds.may_have_neighbour() && !is_protected)
            .then(|| "a seed may lead to another cluster, which a restart could join. See the gate islands".to_owned())
    }

    fn cuts_off_old_versions(&self) -> Option<String> {
        (self.has_unsupported && self.round >= LabelRound::Send)
            .then(|| "a label would cut off the versions that have none".to_owned())
    }
}
