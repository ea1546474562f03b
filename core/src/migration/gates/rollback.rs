//! Selects the gates that block a rollback.
//!
//! A rollback is the remedy for a new store that has failed, so it never waits for evidence that needs that store. It
//! waits while the old store is known to lack data. As long as the new store works, it also waits until both stores are
//! known to hold the same values, because a key that only the old store has may be one that was deleted.

use super::facts::Facts;
use super::table::{ACCESS, DELETES, MEMBERS, PARITY, PRIMARY, PROPAGATION, Transition, require_parity_waits};
use crate::clock::Now;
use crate::kv::StoreKind;
use crate::migration::model::objection::Objection;
use crate::migration::model::status::{Gate, MigrationStatus, Rollback};

/// Returns the reason why a flipped node blocks a guided rollback, if it does.
///
/// The gates decide, because `Stale` includes an old store that is only unverified, and a node whose configuration
/// lists the new store first reports `Safe` for the wrong store.
#[must_use]
pub fn rollback_objection(status: &MigrationStatus) -> Option<Objection> {
    let new_store_fails = status.gates.iter().any(|gate| gate.name == PRIMARY && !gate.open);
    let lacks_data = status.gates.iter().any(|gate| {
        gate.objection.as_ref().is_some_and(|why| {
            let applies =
                Transition::Rollback.waits_for(&gate.name) || matches!(why, Objection::HeartbeatsStalled { .. });
            applies && shows_missing_data(why, new_store_fails)
        })
    });
    match status.rollback {
        Rollback::Impossible => Some(Objection::NoWayBack { age_ms: None }),
        _ if !lacks_data => status.unequal_values.clone(),
        Rollback::Stale { age_ms } => Some(Objection::NoWayBack { age_ms: Some(age_ms) }),
        Rollback::Safe => Some(Objection::NoWayBack { age_ms: None }),
    }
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
        // store lost data or missed heartbeats. `unequal_values` covers the application values among that data.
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
    /// Returns those of `gates` that block a rollback by the runtime file, with `require_parity`.
    pub(super) fn file_rollback_blockers(&self, mut gates: Vec<Gate>, now: Now) -> Vec<Gate> {
        gates.retain(|gate| self.blocks_file_rollback(gate, now));

        // The `parity` gate has one objection, which can hide the one about values.
        if !gates.iter().any(|gate| gate.name == PARITY) {
            gates.extend(self.unequal_values(now).map(|objection| Gate::new(PARITY, Err(objection))));
        }
        gates
    }

    /// Returns whether a gate blocks that rollback, apart from its objections about values.
    fn blocks_file_rollback(&self, gate: &Gate, now: Now) -> bool {
        let leaves_gossip = self.shared.primary_name() == StoreKind::Memberlist;
        let is_irrelevant = [ACCESS, DELETES].contains(&&*gate.name)
            || (leaves_gossip && [MEMBERS, PROPAGATION].contains(&&*gate.name));
        match &gate.objection {
            _ if is_irrelevant => false,
            None | Some(Objection::ValuesDiffer { .. }) => false,
            Some(why) => require_parity_waits(why) && shows_missing_data(why, self.shared.refused(now).is_some()),
        }
    }

    /// Returns whether gossip is the primary, and lacks instances that still write to the old store. An instance that
    /// has crashed does not count, because its queued writes are a reason to wait.
    fn is_gossip_split(&self, now: Now) -> bool {
        let members = self.evidence_gate(MEMBERS, now).and_then(|gate| gate.objection);
        let lacks_members = matches!(members, Some(Objection::NotMembers { .. }));
        let lacks_instances = !self.heartbeats.foreign(self.shared, self.shared.grace(), now).is_empty();
        self.shared.primary_name() == StoreKind::Memberlist
            && (lacks_instances || (lacks_members && self.heartbeats.is_secondary_ahead(self.shared)))
    }

    /// Returns the objection of any rollback to values that differ, or await a comparison, while the new store works.
    pub(crate) fn unequal_values(&self, now: Now) -> Option<Objection> {
        let objection = self.values_objection(now)?;
        // A node with an instance notices a failed store by its heartbeats. One failed read excuses no known difference.
        let has_no_instance = self.shared.config.joins.is_empty();
        let is_unreadable =
            self.sweep.cannot_read(self.shared.durable.primary) && (objection.is_unknown() || has_no_instance);
        let is_excused = is_unreadable || self.shared.refused(now).is_some() || self.is_gossip_split(now);
        (!is_excused).then_some(objection)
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
