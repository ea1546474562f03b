//! Selects the gates that block a rollback.
//!
//! A rollback is the remedy for a new store that has failed, so it never waits for evidence that needs that store. It
//! waits only while the old store is known to lack data.

use super::facts::Facts;
use super::table::{ACCESS, MEMBERS, PRIMARY, PROPAGATION, Transition, require_parity_waits};
use crate::clock::Now;
use crate::kv::StoreKind;
use crate::migration::model::objection::Objection;
use crate::migration::model::status::Gate;

/// Returns those of a flipped node's gates that block a guided rollback.
pub fn rollback_blockers(gates: &[Gate]) -> impl Iterator<Item = &Gate> {
    let new_store_fails = gates.iter().any(|gate| gate.name == PRIMARY && !gate.open);
    gates.iter().filter(move |gate| {
        gate.objection.as_ref().is_some_and(|why| {
            let applies =
                Transition::Rollback.waits_for(&gate.name) || matches!(why, Objection::HeartbeatsStalled { .. });
            applies && shows_missing_data(why, new_store_fails)
        })
    })
}

/// Returns whether a flipped node's objection shows that the old store lacks data.
fn shows_missing_data(objection: &Objection, new_store_fails: bool) -> bool {
    match objection {
        // These objections cannot clear without a working new store, so a rollback must not wait for them.
        Objection::BackfillRuns { .. }
        | Objection::BackfillNotVerified
        | Objection::RestoreRuns { .. }
        | Objection::Unreadable { .. }
        // These objections arise when the old store has data that the new store lacks, for example because the new
        // store lost data or missed heartbeats. They do not show that a rollback would lose data.
        | Objection::ExtraKeys { .. }
        | Objection::ExtraInstances { .. }
        | Objection::ForeignHeartbeats { .. }
        | Objection::RemovedInSecondary { .. }
        | Objection::RemovalsPending { .. }
        | Objection::OwnersDiffer { .. } => false,
        // A failing new store can cause these objections by itself: this node's ring becomes outdated, and mirrored
        // writes are delayed by their check against that store. They count only while the new store accepts writes.
        Objection::Missing { keys: 0, values: 0, .. }
        | Objection::HeartbeatsStalled { .. }
        | Objection::NotMembers { .. }
        | Objection::MirrorLags { .. } => !new_store_fails,
        _ => !objection.is_unknown(),
    }
}

impl Facts<'_> {
    /// Returns whether a gate blocks a rollback by the runtime file, with `require_parity`.
    pub(super) fn blocks_file_rollback(&self, gate: &Gate, now: Now) -> bool {
        let leaves_gossip = self.shared.primary_name() == StoreKind::Memberlist;
        let concerns_new_store =
            gate.name == ACCESS || (leaves_gossip && [MEMBERS, PROPAGATION].contains(&&*gate.name));
        match &gate.objection {
            _ if concerns_new_store => false,
            // The file cannot override a gate, so the rollback does not wait for the operator.
            None | Some(Objection::ValuesDiffer { .. }) => false,
            Some(why) => require_parity_waits(why) && shows_missing_data(why, self.shared.refused(now).is_some()),
        }
    }

    /// Returns an objection that shows that the old store lacks values, to replace `reported`.
    ///
    /// `reported` is the current objection of a flipped node's `parity` gate. A gate has only one objection, so one
    /// that a rollback ignores could hide the loss. Returns `None` if `reported` already blocks a rollback, or if no
    /// loss is known.
    pub(super) fn hidden_loss(&self, reported: Option<&Objection>) -> Option<Objection> {
        if reported.is_some_and(|why| shows_missing_data(why, true)) {
            return None;
        }

        // These two objections mean that the new store lacks keys, rather than the old store.
        let old_store_has_more = matches!(reported, Some(Objection::ExtraKeys { .. } | Objection::RestoreRuns { .. }));
        let is_unchecked = self.shared.durable.record.old_store_fell_behind && !old_store_has_more;
        let fell_behind = || Objection::Violated {
            reason: format!(
                "{} has lost data or missed writes, and the stores have not been found equal since",
                self.shared.other_name()
            ),
        };
        self.sweep.missing_values(self.shared).or_else(|| is_unchecked.then(fell_behind))
    }
}
