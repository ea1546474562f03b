//! Decides when this node changes the last stable membership.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use super::Transfers;
use crate::clock::Now;
use crate::kv::gossip::state::State;

/// How long the live members must stay the same before failed ones no longer count. A node notices a partition one
/// member at a time.
const STABLE_AFTER: Duration = Duration::from_secs(60);

/// How long a node that was in a minority waits for the rosters of the members that it meets. Theirs may be newer.
const COMPARE_FOR: Duration = Duration::from_secs(2);

/// See the [module](self).
#[derive(Debug, Default)]
pub(super) struct RosterTimers {
    /// The live members at the last step.
    holders: BTreeSet<u32>,
    has_majority: bool,
    unstable_until: Option<Instant>,
    compares_until: Option<Instant>,
}

impl RosterTimers {
    pub(super) fn next_deadline(&self) -> Option<Instant> {
        self.unstable_until.into_iter().chain(self.compares_until).min()
    }
}

impl Transfers {
    pub(super) fn review_roster(&mut self, now: Now, state: &mut State) {
        let fleet = &state.fleet.current;
        let roster = &mut state.doubts.record.roster;
        let timers = &mut self.roster;
        if timers.holders != fleet.holders {
            timers.holders.clone_from(&fleet.holders);
            timers.unstable_until = Some(now.mono + STABLE_AFTER);
            if !timers.has_majority && roster.reach(fleet).total > 1 {
                timers.compares_until = Some(now.mono + COMPARE_FOR);
                state.doubts.has_news = true;
            }
        }
        timers.unstable_until.take_if(|until| *until <= now.mono);
        timers.compares_until.take_if(|until| *until <= now.mono);

        let copies = self.replicas.values().flat_map(|replica| replica.copies.values());
        let run_of_peers = copies.map(|copy| copy.report.run.unwrap_or(0)).min();
        let runs = self.replicas.values().map(|replica| replica.run).chain(run_of_peers);
        let run = (runs.fold(self.started, u64::min) / 1000).cast_signed();

        if let Some(disk) = self.disk.as_ref().filter(|disk| !disk.had_records)
            && roster.counts_on(disk.node, run)
        {
            // The disk may not be empty, or a peer may have kept running.
            if disk.records.is_none() || run_of_peers.is_none() {
                return;
            }
            roster.add_emptied(&[disk.node]);
            state.doubts.has_news = true;
        }
        if timers.compares_until.is_none() && !fleet.holders.is_empty() {
            roster.follow(now.unix_millis(), fleet, timers.unstable_until.is_none(), run);
            timers.has_majority = !roster.reach(fleet).is_minority();
        }
    }
}
