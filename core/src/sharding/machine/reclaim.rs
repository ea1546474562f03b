//! Runs a shard once more on a leaving node, if the state that it handed over has no other node to go to.
//!
//! When leaves overlap, a shard can stop for a successor that then leaves without starting it. The old owner *reclaims*
//! the shard: it starts it with the state, under the usual agreement or lease. The shard has no target, so it stops
//! with `Shutdown`, and the application saves the state.
//!
//! No other run can have had that state, because no peer has requested it. No other run can start either, because the
//! claims of the successor and of all live peers have weight 0 and do not list the shard.

use std::collections::BTreeSet;
use std::time::Duration;

use super::ShardMachine;

#[derive(Debug, Default)]
pub(super) struct Reclaims {
    /// The shards that should start here although they have no target.
    due: BTreeSet<u32>,
    /// A shard is reclaimed only once, so that a failing load does not prolong the leave.
    started: BTreeSet<u32>,
}

impl Reclaims {
    pub(super) fn is_due(&self, shard: u32) -> bool {
        self.due.contains(&shard)
    }

    pub(super) fn record_start(&mut self, shard: u32) {
        self.started.extend(self.due.take(&shard));
    }
}

impl ShardMachine {
    /// Finds the shards to reclaim, and cancels those that are still running at the end of the leave.
    pub(super) fn update_reclaims(&mut self, now: Duration) {
        let Some(deadline) = self.leave_deadline() else { return };
        let may_run = !(self.expects_successor() || (self.minority && self.config.stop_in_minority));
        let offered = self.states.offers.keys().copied();
        self.reclaims.due = offered.filter(|shard| may_run && self.is_reclaimable(*shard)).collect();
        if now < deadline {
            return;
        }

        for shard in self.reclaims.started.clone() {
            if self.slots[shard as usize].is_held() {
                self.lose(now, shard);
                self.forget_state(shard);
                self.record_loss(shard, "the leave reached handoff_timeout before the shard had saved its state");
            }
        }
    }

    fn is_reclaimable(&self, shard: u32) -> bool {
        let slot = &self.slots[shard as usize];
        let Some(offer) = self.states.offers.get(&shard) else { return false };
        let is_unowned = slot.run.is_none() && slot.holder.is_none() && slot.target.is_none();
        is_unowned
            && self.was_last_owner(slot)
            && offer.needs_run()
            && offer.to.as_ref().is_none_or(|successor| self.has_declined(successor, shard))
            && !self.reclaims.started.contains(&shard)
    }

    /// Returns `true` if a peer has stated that it does not run the shard and will not start it.
    fn has_declined(&self, id: &str, shard: u32) -> bool {
        self.participants.members.get(id).is_some_and(|member| {
            let claim = &member.claim;
            // A drain can end unnoticed while its node is out of reach, but a leave cannot.
            let is_current = member.live || claim.left || claim.notes.leaving;
            is_current && claim.weight == 0 && claim.held.iter().all(|held| held.shard != shard)
        })
    }
}
