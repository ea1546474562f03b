//! Acknowledgements: each node's response to a migration decision.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::epoch::{Epoch, EpochId, Stage, Step, starts_another};
use super::follower::Follower;
use super::gates::{closed, reached, reached_under};
use super::summary::{NOT_ANSWERED, summarize};
use crate::kv::StoreName;
use crate::migration::gates::{MAJORITY, SKEW, Transition, VERSIONS, check_override};
use crate::migration::{MigrationStatus, Objection, minor_version};

/// Limit on the offset between a node's clock and the leader's. Merges compare timestamps in whole seconds.
const MAX_SKEW_MS: u64 = 1000;

/// A node's status report, sent after each decision and again whenever the status changes.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Ack {
    /// The decision that the node follows.
    pub epoch: EpochId,
    /// The stage that the node has reached.
    pub stage: Stage,
    /// Whether the node is holding back from applying this commit, because it started without a record of earlier
    /// decisions. See [`Follower`](super::Follower).
    pub fresh: bool,
    /// The closed gates that block the node's next stage, by gate name.
    pub closed: BTreeMap<String, Objection>,
    /// Whether the node would block a rollback. Reported after a flip, while no transition is in progress.
    #[serde(default)]
    pub no_way_back: bool,
    /// Whether the node leads the migration.
    pub leads: bool,
    /// The store that the node reads.
    pub primary: StoreName,
    /// Whether the node mirrors writes to the secondary store.
    pub mirror: bool,
    /// The node's Annulus version.
    pub version: String,
    /// The node's wall-clock time, in milliseconds since the Unix epoch.
    pub unix_ms: i64,
}

/// The participants in a guided migration, as seen from one node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Fleet {
    /// The live Annulus nodes, each with its latest acknowledgement.
    pub nodes: BTreeMap<String, Option<Ack>>,
    /// Live members that do not take part in guided migrations, such as the Grafana databases. An operator must edit
    /// their runtime files manually.
    pub others: BTreeSet<String>,
    /// Annulus nodes that were recently live but are no longer visible. They are either dead or on the other side of a
    /// network partition.
    #[serde(default)]
    pub gone: BTreeSet<String>,
}

impl Fleet {
    /// Lists the nodes that block a decision: those that have not acknowledged it, and those for which `missing`
    /// returns a reason.
    pub(super) fn blockers<'a>(
        &'a self,
        epoch: &'a EpochId,
        missing: impl Fn(&'a str, &'a Ack) -> Option<String> + 'a,
    ) -> Vec<String> {
        let answer = |(node, ack): (&'a String, &'a Option<Ack>)| match ack {
            Some(ack) if ack.epoch == *epoch => missing(node, ack).map(|reason| format!("{node}: {reason}")),
            _ => Some(format!("{node} {NOT_ANSWERED}")),
        };
        self.nodes.iter().filter_map(answer).collect()
    }

    /// Validates a command's canaries and overrides. Returns an error message if they name an unknown node or gate.
    #[must_use]
    pub fn misnamed(&self, canary: &BTreeSet<String>, overrides: &BTreeMap<String, String>) -> Option<String> {
        if let Some(unknown) = canary.iter().find(|id| !self.nodes.contains_key(*id)) {
            return Some(format!("no live node is named {unknown}"));
        }
        overrides.keys().find_map(|gate| check_override(gate).err())
    }

    /// Returns an error message if this node sees at most half of the fleet. It must not make decisions then, because
    /// the missing nodes may be alive behind a partition.
    ///
    /// Returns `None` if it sees a majority or the `majority` gate is overridden.
    #[must_use]
    pub fn minority(&self, overrides: &BTreeMap<String, String>) -> Option<String> {
        self.majority_objection().filter(|_| !overrides.contains_key(MAJORITY)).map(|why| format!("{MAJORITY}: {why}"))
    }

    pub(super) fn majority_objection(&self) -> Option<String> {
        let seen = self.nodes.len();
        let gone = self.gone.len();
        if gone == 0 || seen > gone {
            return None;
        }
        let names = summarize(&self.gone.iter().cloned().collect::<Vec<_>>());
        Some(format!(
            "this node sees {seen} of {} nodes and may be cut off from the rest. Run the command on a node \
             that sees a majority, or add --override {MAJORITY}=REASON if these nodes are dead: {names}",
            seen + gone
        ))
    }
}

/// Adds the `versions` and `skew` gates to the acknowledgements, by comparing each node's version and clock with those
/// of the local node.
///
/// `clocks` holds the measured lower bound of each node's clock offset in milliseconds. Positive means ahead.
pub fn compare_nodes(fleet: &mut Fleet, latest: Option<&Epoch>, version: &str, clocks: &BTreeMap<String, i64>) {
    // If no order is in progress, evaluate the next stage, so that a dry run of the next command can report its
    // blockers.
    let in_progress = latest.filter(|epoch| !epoch.is_at_goal());
    let goal = in_progress.map_or(Stage::Clean, |epoch| epoch.goal);
    for (node, ack) in fleet.nodes.iter_mut().filter_map(|(node, ack)| Some((node, ack.as_mut()?))) {
        let Some(transition) = ack.stage.toward(goal).and_then(|next| Transition::between(ack.stage, next)) else {
            continue;
        };
        if transition.waits_for(VERSIONS) && minor_version(&ack.version) != minor_version(version) {
            let objection = Objection::OtherVersion { version: ack.version.clone(), expected: version.to_owned() };
            ack.closed.insert(VERSIONS.to_owned(), objection);
        }
        let ahead_ms = clocks.get(node).copied().unwrap_or_default();
        if transition.waits_for(SKEW) && ahead_ms.unsigned_abs() >= MAX_SKEW_MS {
            ack.closed.insert(SKEW.to_owned(), Objection::ClockOff { ahead_ms, limit_ms: MAX_SKEW_MS });
        }
    }
}

impl Ack {
    /// Builds the acknowledgement of the node named `own` for a migration between `stores`.
    ///
    /// `extra_blockers` lists closed gates that are not part of `status`. The caller fills in `leads`, `version` and
    /// `unix_ms`.
    #[doc(hidden)]
    #[must_use]
    pub fn of(
        follower: &Follower,
        own: &str,
        status: &MigrationStatus,
        extra_blockers: &[(&str, Objection)],
        stores: (StoreName, StoreName),
    ) -> Self {
        let mut ack = Self {
            epoch: EpochId::default(),
            // Report the stage even before the first decision, because a node needs every node's stage before it can
            // start leading.
            stage: reached(status, Stage::Wired, stores),
            fresh: false,
            closed: BTreeMap::new(),
            no_way_back: false,
            leads: false,
            primary: status.primary,
            mirror: status.mirror_enabled,
            version: String::new(),
            unix_ms: 0,
        };
        let held = |transition: Option<Transition>| {
            transition.map(|way| closed(status, extra_blockers, way)).unwrap_or_default()
        };
        // A comparison that is still due only delays a rollback.
        let no_way_back =
            |stage| stage == Stage::Flipped && held(Some(Transition::Rollback)).values().any(|why| !why.is_unknown());
        // Report blockers before a migration starts, so that the operator can plan it.
        let first_step = ack.stage.toward(Stage::Clean).and_then(|next| Transition::between(ack.stage, next));
        let Some(persisted) = follower.persisted() else {
            ack.closed = held(first_step);
            ack.no_way_back = no_way_back(ack.stage);
            return ack;
        };
        let epoch = &persisted.epoch;
        let is_ours = [stores, (stores.1, stores.0)].contains(&(epoch.from, epoch.to));
        ack.stage = match follower.target(own).filter(|_| is_ours) {
            Some(target) => reached_under(epoch, status, target),
            // The migration was cancelled or concerns other stores. The runtime file applies, whichever stage it
            // selects.
            None => epoch.stage,
        };
        // A node that has finished its step evaluates the following one, so that a dry run can report blockers.
        let following = ack.stage.toward(epoch.goal).or_else(|| ack.stage.toward(Stage::Clean));
        let next = match &epoch.step {
            Step::Commit { next, only: None } if *next == ack.stage => following,
            Step::Prepare { next } | Step::Commit { next, .. } => Some(*next),
            Step::Rest | Step::Return => following,
        };
        ack.closed = held(match follower.is_canary(own) {
            true => Some(Transition::Soak),
            false if starts_another(epoch, stores, Stage::Dual) => first_step,
            false => next.and_then(|next| Transition::between(ack.stage, next)),
        });
        ack.no_way_back = epoch.step == Step::Rest && no_way_back(ack.stage);
        ack.epoch = persisted.id.clone();
        ack.fresh = persisted.fresh;
        ack
    }

    /// Returns the closed gates that are not overridden.
    pub(super) fn blocking_gates(&self, epoch: &Epoch) -> impl Iterator<Item = (&String, &Objection)> {
        self.closed.iter().filter(|(gate, _)| !epoch.overrides.contains_key(*gate))
    }

    /// Formats the result of `blocking_gates` as one message.
    pub(super) fn describe_blockers(&self, epoch: &Epoch) -> Option<String> {
        let describe = |(gate, reason): (&String, &Objection)| {
            format!("{gate}: {}{reason}", if reason.is_unknown() { "unknown: " } else { "" })
        };
        let held: Vec<String> = self.blocking_gates(epoch).map(describe).collect();
        (!held.is_empty()).then(|| held.join("; "))
    }
}

/// Returns a message if the node that sent `ack` is not at `stage`.
pub(super) fn stage_mismatch(ack: &Ack, stage: Stage) -> Option<String> {
    (ack.stage != stage).then(|| format!("still at {}, not at {stage}", ack.stage))
}
