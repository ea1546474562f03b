//! Validates an operator's order and turns it into a decision.

use std::collections::{BTreeMap, BTreeSet};

use super::{Coordinator, Proposal};
use crate::guide::ack::{Ack, Fleet};
use crate::guide::advance::retarget;
use crate::guide::epoch::{Epoch, EpochId, Stage, Step, starts_another};
use crate::guide::gates::reached;
use crate::guide::summary::summarize;
use crate::migration::MigrationStatus;

/// An operator's request to move the fleet to a stage.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Order {
    /// The target stage.
    pub goal: Stage,
    /// Whether this is a rollback. The order is rejected if `goal` lies in the other direction.
    pub back: bool,
    /// Free text for the migration log.
    pub reason: String,
    /// The nodes that flip before all others.
    pub canary: BTreeSet<String>,
    /// How long the canaries are observed, in milliseconds.
    pub soak_ms: u64,
    /// The gates to treat as open, each with the operator's reason.
    pub overrides: BTreeMap<String, String>,
    /// Whether control returns to the runtime file once the goal is reached.
    pub releases: bool,
    /// The stage at which the operator saw the fleet. The order is rejected at any other.
    pub if_stage: Option<Stage>,
    /// The goal that the operator saw. The order is rejected if the fleet has another.
    pub if_goal: Option<Stage>,
}

/// The reason why a migration cannot start.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NotStarted {
    /// This node sees too few of the fleet.
    Minority(String),
    /// Some nodes are at another stage or have not reported. They may do so shortly.
    Waiting(String),
}

/// Checks that an order for `goal` does not skip the flip or the seal of a fleet that is at `stage`.
///
/// # Errors
/// Returns a message that names the command to run first. Sealing is irreversible, so the operator should first
/// monitor the earlier steps, which can still be undone.
pub fn check_sequence(stage: Stage, goal: Stage) -> Result<(), String> {
    if goal >= Stage::Sealed && stage < Stage::Flipped {
        return Err(format!(
            "the fleet is at {stage} and still reads the old store. Run `annulus migrate flip` first, which can be \
             rolled back"
        ));
    }
    if goal == Stage::Clean && stage < Stage::Sealed {
        return Err(format!(
            "the fleet is at {stage} and still uses the old store. Run `annulus migrate seal` first, which cannot be \
             undone"
        ));
    }
    Ok(())
}

/// Checks that an order for `goal` does not seal a fleet that is leaving the stage `flipped` for the old store.
///
/// # Errors
/// Returns a message that names the command to run first.
pub fn check_not_rolling_back(latest: &Epoch, goal: Stage) -> Result<(), String> {
    if goal >= Stage::Sealed && latest.stage >= Stage::Flipped && latest.goal < Stage::Flipped {
        return Err("the fleet is rolling back to the old store. Run `annulus migrate flip` first".to_owned());
    }
    Ok(())
}

impl Coordinator {
    /// Returns a proposal for the decision that carries out `order`. The caller may issue it only if
    /// [`Proposal::check_start`] succeeds.
    ///
    /// # Errors
    /// Returns a message if the order names an unknown node or gate, if the fleet is not where the order expects it,
    /// if its goal cannot be reached, or if it skips the pause after the flip or the seal.
    pub fn propose(&self, order: Order, fleet: &Fleet, status: &MigrationStatus) -> Result<Proposal, String> {
        let Order { goal, back, reason, canary, soak_ms, overrides, releases, if_stage, if_goal } = order;
        if let Some(reason) = fleet.misnamed(&canary, &overrides) {
            return Err(reason);
        }
        let follows = self.chain.latest().map(|(id, _)| id.clone()).unwrap_or_default();
        let running = self.running(goal)?;
        let epoch = match running {
            Some(latest) => retarget((&follows, latest), goal)?,
            None => self.first(&follows, goal, status),
        };
        let stage = epoch.stage;
        let heading = running.map_or(stage, |latest| latest.goal);
        if if_stage.is_some_and(|seen| seen != stage) || if_goal.is_some_and(|seen| seen != heading) {
            let way = if heading == stage { String::new() } else { format!(", on its way to {heading}") };
            return Err(format!(
                "nothing was changed: the migration has moved on, and the fleet is now at {stage}{way}. Check that \
                 the step still applies, then repeat it"
            ));
        }
        if (back && goal > stage) || (!back && goal < stage) {
            let direction = if back { "a later" } else { "an earlier" };
            return Err(format!("the fleet is already at {stage}, and {goal} is {direction} stage"));
        }
        if running.is_none() && goal != stage && stage.toward(goal).is_none() {
            return Err(format!("the migration cannot go from {stage} to {goal}"));
        }
        check_sequence(stage, goal)?;
        running.map_or(Ok(()), |latest| check_not_rolling_back(latest, goal))?;
        let canary = Some(canary).filter(|canary| !canary.is_empty());
        let epoch = Epoch { reason, canary, soak_ms, overrides, releases, ..epoch };
        Ok(Proposal { follows, epoch, starts: running.is_none(), check: None })
    }

    /// Returns the latest decision of the migration that an order for `goal` continues, or `None` if the order starts a
    /// new migration.
    fn running(&self, goal: Stage) -> Result<Option<&Epoch>, String> {
        let Some((_, latest)) = self.chain.latest().filter(|(_, latest)| !latest.is_released()) else {
            return Ok(None);
        };
        let has_stores = self.has_stores_of(latest);
        let from = latest.from;
        let to = latest.to;
        match latest.stage {
            _ if starts_another(latest, self.config.stores, goal) => Ok(None),
            _ if has_stores => Ok(Some(latest)),
            stage => Err(format!(
                "the migration from {from} to {to} is still at {stage}, and this node is configured with different \
                 stores. Finish or abort that migration from a node that has both stores"
            )),
        }
    }

    /// Returns the first decision of a migration, which starts at this node's current stage.
    fn first(&self, follows: &EpochId, goal: Stage, status: &MigrationStatus) -> Epoch {
        let (from, to) = self.config.stores;
        Epoch {
            number: follows.number.saturating_add(1),
            previous: follows.hash.clone(),
            from,
            to,
            stage: reached(status, Stage::Wired, (from, to)),
            step: Step::Rest,
            goal,
            canary: None,
            soak_ms: 0,
            overrides: BTreeMap::new(),
            issuer: String::new(),
            reason: String::new(),
            unix_ms: 0,
            releases: false,
        }
    }
}

impl Proposal {
    /// If the proposal starts a migration, checks that all nodes report the stage at which it starts.
    ///
    /// # Errors
    /// Fails if some nodes are at another stage or have not reported, or if this node sees too few of the fleet.
    pub fn check_start(&self, fleet: &Fleet) -> Result<(), NotStarted> {
        if !self.starts {
            return Ok(());
        }
        let Epoch { stage, from, to, overrides, .. } = &self.epoch;
        if let Some(reason) = fleet.minority(overrides) {
            return Err(NotStarted::Minority(reason));
        }
        let here = stage.runtime(*from, *to);
        let is_here = |ack: &Ack| (Some(ack.primary), Some(ack.mirror)) == (here.primary, here.mirror_enabled);
        let away = fleet.nodes.iter().filter(|(_, ack)| !ack.as_ref().is_some_and(is_here));
        let away: Vec<String> = away.map(|(node, _)| node.clone()).collect();
        if away.is_empty() && !fleet.nodes.is_empty() {
            return Ok(());
        }
        let named = if away.is_empty() { "no nodes are visible".to_owned() } else { summarize(&away) };
        Err(NotStarted::Waiting(format!(
            "cannot start the migration until all nodes are at {stage}. These nodes are at another stage or have not \
             reported: {named}"
        )))
    }
}
