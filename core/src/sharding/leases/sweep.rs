//! Lists the sessions in the store, to find those that neither a claim nor the table names. A process leaves such a
//! session behind if it crashes while it owns no shard. They are watched, revoked and deleted like any other.

use std::time::Duration;

use super::request::{Operation, Response, Side};
use super::{Goal, Leases};
use crate::claims::lease_record::Lane;

/// How often a listing is repeated, one lease apart. A request that timed out can still create its session later.
const REPEATS: u32 = 3;

/// The state of the listing.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Sweep {
    pub(super) due: Option<Duration>,
    repeats: u32,
    in_flight: bool,
    /// The sessions that were listed since the last step.
    found: Vec<u64>,
    /// The error of the last listing and of the last deletion.
    errors: [Option<String>; 2],
}

impl Leases {
    /// Lists the sessions at `at`, unless that is planned for an earlier time.
    pub(in crate::sharding) fn sweep_by(&mut self, at: Duration) {
        self.sweep.due = Some(self.sweep.due.map_or(at, |due| due.min(at)));
        self.sweep.repeats = REPEATS;
    }

    /// Returns the reason why old sessions cannot be removed.
    pub(in crate::sharding) fn sweep_error(&self) -> Option<&str> {
        self.sweep.errors.iter().flatten().next().map(String::as_str)
    }

    pub(super) fn step_sweep(&mut self, now: Duration, goal: &Goal) {
        if !self.sweep.in_flight && self.sweep.due.take_if(|due| now >= *due).is_some() {
            self.sweep.in_flight = true;
            self.send(self.home, Lane::Sessions, Operation::List);
            if let Some(repeats) = self.sweep.repeats.checked_sub(1) {
                self.sweep.repeats = repeats;
                self.sweep.due = Some(now + self.lease);
            }
        }
        let found = std::mem::take(&mut self.sweep.found);
        let is_stray = |id: &u64| !goal.live.contains_key(id) && Some(*id) != self.own_id();
        let strays: Vec<u64> = found.iter().copied().filter(is_stray).collect();
        if strays.is_empty() && !found.is_empty() {
            // Another node has deleted what this one could not.
            self.sweep.errors[1] = None;
        }
        strays.into_iter().for_each(|id| _ = self.watches.entry((self.home, id)).or_default());
    }

    /// Records the result of a listing or of a deletion. After a failure, lists the sessions again until all is done.
    pub(super) fn on_sweep_response(&mut self, now: Duration, side: Side, lane: Lane, response: Response) {
        let is_deletion = lane != Lane::Sessions;
        self.cleanups = self.cleanups.saturating_sub(is_deletion.into());
        self.sweep.in_flight &= is_deletion;
        if side != self.home {
            return;
        }
        self.sweep.errors[usize::from(is_deletion)] = match response {
            Response::Failed(reason) => Some(reason),
            Response::Listed(ids) => {
                self.sweep.found = ids;
                None
            }
            _ => None,
        };
        if self.sweep_error().is_some() {
            self.sweep_by(now + self.lease / 3);
        }
    }
}
