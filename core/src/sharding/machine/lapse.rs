//! Ends this node's runs when its lease is not renewed.
//!
//! Shortly before the lease lapses, the shards are *suspended*: they stop in order, and the node keeps their states.
//! Any run that remains at the lapse is cancelled. A shard resumes with its state if the lease table shows that every
//! epoch since its last run was granted to this process.

use std::collections::BTreeSet;
use std::time::Duration;

use super::handoff::{Phase, Slot};
use super::{Output, ShardMachine, ShardingEvent};
use crate::sharding::leases::Tenure;
use crate::sharding::rules::Rule;

/// Shards have the lease divided by this number to stop. Their requests in progress get the first half of that time.
const STOP_DIVISOR: u32 = 10;

/// The suspension of this node's shards, which lasts until the lease is renewed.
#[derive(Debug, Default)]
pub(super) struct Suspension {
    /// The shards stay assigned to this node in the lease table.
    pub(super) shards: BTreeSet<u32>,
    /// The tenure under which the shards ran, until its loss is reported.
    tenure: Option<Tenure>,
    is_hurried: bool,
}

impl ShardMachine {
    /// Returns when the shards must begin to stop, and when they must no longer wait for their requests.
    pub(super) fn suspension_times(&self) -> Option<[Duration; 2]> {
        let stop_time = self.config.lease.filter(|_| self.config.stop_before_lapse)? / STOP_DIVISOR;
        let (_, until) = self.leases.as_ref()?.session()?;
        Some([stop_time, stop_time / 2].map(|time| until.saturating_sub(time)))
    }

    pub(super) fn is_lease_ending(&self) -> bool {
        self.suspension_times().is_some_and(|[stop_at, _]| self.now >= stop_at)
    }

    /// Stops the shards in order if the lease is about to lapse.
    pub(super) fn suspend_shards(&mut self, now: Duration) {
        let Some([_, hurry_at]) = self.suspension_times().filter(|_| self.is_lease_ending()) else {
            self.suspension = Suspension::default();
            return;
        };

        let must_hurry = now >= hurry_at && !self.suspension.is_hurried;
        self.suspension.is_hurried |= must_hurry;
        for shard in 0..self.config.shards {
            let slot = &self.slots[shard as usize];
            let Some(run) = slot.run.as_ref().filter(|_| slot.is_held()) else { continue };
            if run.phase == Phase::Running {
                self.suspension.tenure = run.tenure;
                self.suspension.shards.insert(shard);
                self.stop_in_place(now, shard);
            }
            if must_hurry {
                self.outputs.push_back(Output::Hurry(shard));
            }
        }
    }

    /// Cancels the shards whose session has ended or whose lease has lapsed.
    pub(super) fn enforce_lease(&mut self, now: Duration) {
        let Some(leases) = &self.leases else { return };
        let valid = leases.valid_tenure(now);
        let until = leases.session().map(|(_, until)| until);

        let is_lost = |slot: &Slot| slot.is_held() && slot.run.as_ref().is_some_and(|run| run.tenure != valid);
        let lost: Vec<u32> = (0..).zip(&self.slots).filter(|(_, slot)| is_lost(slot)).map(|(shard, _)| shard).collect();
        let was_suspended = self.suspension.tenure.take_if(|tenure| Some(*tenure) != valid).is_some();
        if was_suspended || !lost.is_empty() {
            lost.into_iter().for_each(|shard| self.lose(now, shard));
            self.counters.leases_lost += 1;
            self.outputs.push_back(Output::Event(ShardingEvent::LeaseLost));
        }

        if let Some(until) = until.filter(|until| *until != self.lease_until) {
            self.lease_until = until;
            self.outputs.push_back(Output::LeaseUntil(until));
        }
        if valid.is_none() || self.is_lease_ending() {
            self.slots.iter_mut().for_each(|slot| slot.needs_proof = true);
        }
    }

    /// Discards the state of a shard that is about to start again here, if another process may have run it unnoticed.
    /// All epochs from `own_since` on were granted to this process.
    pub(super) fn check_resumption(&mut self, shard: u32, own_since: u64) {
        let was_last_owner = self.was_last_owner(&self.slots[shard as usize]);
        let slot = &mut self.slots[shard as usize];
        let needs_proof = std::mem::take(&mut slot.needs_proof) && self.rules.has(Rule::ProveResumption);
        if needs_proof && was_last_owner && own_since > slot.epoch {
            slot.unclean = true;
            self.discard_state(shard, "another instance may have run it while this node had no lease");
        }
    }
}
