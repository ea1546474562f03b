//! Decides from the members whether the window is in force, and detects members that return too late.
//!
//! Only live members count. A member without a window that is away ends the window when it returns.

use std::collections::BTreeMap;
use std::time::Duration;

use super::Retention;
use crate::clock::Now;
use crate::kv::gossip::state::State;
use crate::kv::gossip::state::fleet::{Fleet, FleetView};
use crate::kv::gossip::state::slot::Slot;
use crate::kv::gossip::{Contents, GossipConfig, GossipStore, Output};
use crate::wire::NodeName;

/// The time that a member may have been away before it was declared dead, in seconds.
const DETECTION_SECS: i64 = 60;

impl GossipConfig {
    /// Returns the Unix second since which removals are always kept, or `None` if they never expire. Half of their
    /// lifetime is left for them to spread.
    pub(crate) fn recent_since(&self, now: Now) -> Option<i64> {
        let timeouts = [self.left_timeout, self.obsolete_timeout].into_iter().filter(|timeout| !timeout.is_zero());
        Some(now.unix_secs().saturating_sub_unsigned(timeouts.min()?.as_secs() / 2))
    }

    fn kept_since(&self, now: Now, state: &State) -> i64 {
        let fleet = &state.fleet;
        // Removals in a central store need not reach gossip at all.
        if fleet.current.has_central_primary {
            return now.unix_secs();
        }

        let Some(recent) = self.recent_since(now) else { return fleet.kept_since };
        let dropped = match fleet.allows_window(!self.own_types_to_all) {
            true => state.ledger.entry_horizon.max(state.ledger.delete_horizon) + DETECTION_SECS,
            false => recent,
        };
        dropped.min(recent).max(fleet.kept_since).min(now.unix_secs())
    }
}

impl Contents {
    /// Returns when this copy began, in Unix seconds, or 0 if it has met a member without a window.
    pub(crate) fn history_start(&self) -> i64 {
        let fleet = &self.lock().fleet;
        if fleet.has_met_windowless { 0 } else { fleet.started }
    }
}

impl Retention<'_> {
    /// Returns a Unix time in seconds such that a copy from before it may hold values whose removal is forgotten.
    pub(crate) fn kept_since(&self, now: Now) -> i64 {
        self.config.kept_since(now, &self.contents.lock())
    }

    fn report_late(&self, now: Now, returned: BTreeMap<NodeName, i64>) {
        let age = |time: i64| Duration::from_secs((now.unix_secs() - time).try_into().unwrap_or(0));
        let mut state = self.contents.lock();
        let start = now.unix_secs() - self.config.window_secs();
        let shortened = state.ledger.early_drops.iter().map(|early| early.horizon).max().filter(|time| *time > start);
        for (member, since) in returned {
            if since < shortened.map_or(start, |horizon| horizon + DETECTION_SECS) {
                let window = age(shortened.unwrap_or(start));
                state.outputs.push_back(Output::ReturnedLate { member, away: age(since), window });
            }
        }
    }
}

impl GossipStore {
    /// Reports the members. Call it at the start, and after every change.
    pub fn set_fleet(&mut self, now: Now, fleet: Fleet) {
        let latest = now.unix_secs().saturating_add_unsigned(self.config.max_clock_skew.as_secs());
        let announced = fleet.delete_horizons.range(0..=latest).next_back().copied().unwrap_or(0);
        let mut state = self.contents.lock();
        if state.fleet.started == 0 {
            state.fleet.started = now.unix_secs();
        }
        state.fleet.announced_horizon = announced;
        if announced > state.ledger.delete_horizon {
            state.ledger.delete_horizon = announced;
            state.sweep_by(Some(now.mono));
        }

        if state.fleet.current.holds_expiry && !fleet.holds_expiry {
            state.sweep_by(Some(now.mono));
        }
        state.fleet.kept_since = self.config.kept_since(now, &state);

        if state.fleet.current.repairs_entries != fleet.repairs_entries {
            let may_be_large = |slot: &Slot| !slot.is_old_delete() && slot.packed_without_removals().is_none();
            let keys = state.entries.iter().filter(|(_, slot)| may_be_large(slot));
            keys.for_each(|(key, _)| self.digests.mark_changed(key));
        }

        let rules = |view: &FleetView| [true, false].map(|annulus_only| view.allows_window(annulus_only));
        let before = rules(&state.fleet);
        let keyless_rules = |view: &FleetView| [true, false].map(|annulus_only| view.shares_keyless(annulus_only));
        let keyless_before = keyless_rules(&state.fleet);
        let returned = state.fleet.update(now.unix_secs(), fleet);
        let has_changed = rules(&state.fleet) != before;
        let affects_own_types = state.fleet.allows_window(true) != before[0];
        if has_changed || keyless_rules(&state.fleet) != keyless_before {
            state.keyless.iter().for_each(|(key, _)| self.digests.mark_changed(key));
        }
        let lacks_window = state.fleet.current.lacks_window;
        drop(state);

        if has_changed {
            self.schedule_sweep_of_removals(now, affects_own_types);
        }
        if lacks_window {
            self.contents.lock().ledger.early_drops.clear();
        } else {
            self.retention().report_late(now, returned);
        }
    }

    /// Schedules a sweep and a new digest for every key that may have removals. A member that is another program
    /// does not affect the types that only Annulus receives.
    fn schedule_sweep_of_removals(&mut self, now: Now, affects_own_types: bool) {
        let state = self.contents.lock();
        let affected =
            state.entries.iter().filter(|(_, slot)| affects_own_types || !self.config.is_annulus_only(slot.route()));
        let keys: Vec<_> = affected.map(|(key, _)| key.clone()).collect();
        drop(state);

        for key in keys {
            let Some(mut stored) =
                self.contents.lookup(&key).filter(|stored| self.retention().has_horizon(&stored.codec))
            else {
                continue;
            };
            let horizon = stored.retained.horizon;
            stored.raise_horizon(self.retention().least_horizon(&stored.codec));
            // The sweep does not count tombstones that never expire.
            let may_have_recent = !stored.settled || self.config.left_timeout.is_zero();
            if may_have_recent || stored.liveness.deleted || !stored.retained.is_empty() {
                stored.settled = false;
                self.digests.record_write(&key, &stored.codec, &stored.value, stored.liveness.deleted);
            }
            // Packing all keys again would take too long for one step, so the sweep does it.
            stored.settled &= stored.retained.horizon == horizon;
            if !stored.settled {
                self.put_back(&key, stored);
            }
        }
        self.contents.lock().sweep_by(Some(now.mono));
    }
}
