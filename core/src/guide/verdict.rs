//! The verdict on a guided step. The leader, a dry run and the migration page all use it.

use std::collections::BTreeMap;

use super::ack::{Fleet, stage_mismatch};
use super::epoch::{Epoch, EpochId, Stage, Step};
use super::summary::{NOT_ANSWERED, summarize};
use crate::kv::StoreName;
use crate::migration::gates::{MAJORITY, OTHERS, RESPONSE, ROLLBACK, Transition};
use crate::migration::{Blocker, FlipVerdict, Gate, GateState, Objection, RuntimeMulti, verdict_of};

/// The evidence for the verdict on a step.
#[derive(Clone, Copy, Debug)]
pub struct StepCheck<'a> {
    /// The nodes and their acknowledgements.
    pub fleet: &'a Fleet,
    /// The old store and the new one.
    pub stores: (StoreName, StoreName),
    /// The gates to treat as open, each with the operator's reason.
    pub overrides: &'a BTreeMap<String, String>,
}

impl StepCheck<'_> {
    /// Returns the verdict on passing through the stages in `way`, which starts with the current one. The nodes' own
    /// gates are known only for the first step.
    #[must_use]
    pub fn preview(&self, latest: Option<&Epoch>, way: &[Stage]) -> FlipVerdict {
        let mut fleet = self.fleet.clone();
        // A node at rest reports the gates of the step forward, and only a flag for the step back.
        if matches!(way, [stage, next, ..] if next < stage) {
            for ack in fleet.nodes.values_mut().flatten() {
                ack.closed.retain(|gate, _| gate == ROLLBACK);
                ack.closed.extend(ack.no_way_back.then(|| (ROLLBACK.into(), Objection::NoWayBack { age_ms: None })));
            }
        }
        let is_settled = |epoch: &&Epoch| {
            !epoch.is_released()
                && epoch.stage != Stage::Clean
                && matches!(epoch.step, Step::Rest | Step::Prepare { .. })
        };
        StepCheck { fleet: &fleet, ..*self }.verdict(latest.filter(is_settled).map(Epoch::id).as_ref(), way)
    }

    /// Returns the verdict on `way`. If `decision` is set, every node must follow it and be at the first stage.
    pub(super) fn verdict(&self, decision: Option<&EpochId>, way: &[Stage]) -> FlipVerdict {
        let [stage, _, ..] = *way else { return verdict_of(Vec::new(), &[]) };
        let mut found = Vec::new();
        for (node, ack) in &self.fleet.nodes {
            let mut add = |gate: &str, why| found.push(Blocker::of_node(node, &Gate::new(gate.to_owned(), Err(why))));
            let Some(ack) = ack.as_ref().filter(|ack| decision.is_none_or(|id| ack.epoch == *id)) else {
                add(RESPONSE, Objection::Unchecked { reason: NOT_ANSWERED.to_owned() });
                continue;
            };
            match decision.and(stage_mismatch(ack, stage)) {
                Some(reason) => add(RESPONSE, Objection::Violated { reason }),
                None => ack.closed.iter().for_each(|(gate, why)| add(gate, why.clone())),
            }
        }
        found.extend(self.fleet.majority_objection().map(|why| Blocker::of_fleet(MAJORITY, GateState::Closed, why)));
        found.extend(way.windows(2).find_map(|step| self.others(step[0], step[1])));
        verdict_of(found, &self.overrides.keys().map(String::as_str).collect::<Vec<_>>())
    }

    /// Evaluates the `others` gate. Members that do not follow the leader must not fall two stages behind, or one group
    /// of nodes would write only to a store that the other group does not read.
    fn others(&self, stage: Stage, next: Stage) -> Option<Blocker> {
        Transition::between(stage, next).filter(|step| !self.fleet.others.is_empty() && step.waits_for(OTHERS))?;
        let RuntimeMulti { primary, mirror_enabled } = stage.runtime(self.stores.0, self.stores.1);
        let primary = primary.unwrap_or(self.stores.0);
        let mirror = mirror_enabled.unwrap_or_default();
        let others = summarize(&self.fleet.others.iter().cloned().collect::<Vec<_>>());
        let reason = format!(
            "some members do not follow guided migrations. Set multi_kv_config: {{ mirror_enabled: {mirror}, \
             primary: {primary} }} in their runtime file, then repeat the command with --override {OTHERS}=REASON. \
             Members: {others}"
        );
        Some(Blocker::of_fleet(OTHERS, GateState::Unknown, reason))
    }
}

/// Formats blockers as the conditions that the leader waits for.
pub(super) fn describe(blockers: &[Blocker]) -> Vec<String> {
    let line = |Blocker { node, gate, state, reason }: &Blocker| match (node, gate.as_str(), state) {
        (None, ..) => format!("{gate}: {reason}"),
        (Some(node), RESPONSE, GateState::Unknown) => format!("{node} {reason}"),
        (Some(node), RESPONSE, _) => format!("{node}: {reason}"),
        (Some(node), _, GateState::Unknown) => format!("{node}: {gate}: unknown: {reason}"),
        (Some(node), ..) => format!("{node}: {gate}: {reason}"),
    };
    blockers.iter().map(line).collect()
}
