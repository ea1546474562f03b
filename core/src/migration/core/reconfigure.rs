//! Applies changes of the primary store, the mirror setting and the key prefixes.

use std::collections::BTreeMap;

use super::MultiCore;
use crate::clock::Now;
use crate::migration::gates::check_override;
use crate::migration::machines::flip::Swap;
use crate::migration::machines::write_path::{retract, unconfirmed};
use crate::migration::model::config::RuntimeMulti;
use crate::migration::model::config::side::Side;
use crate::migration::model::event::MigrationEvent;
use crate::migration::shared::requests::job::Requester;
use crate::shared_map::SharedMap;

impl MultiCore {
    /// Applies a runtime configuration. `fleet_reads` is the store on which a starting node begins, if that is known.
    pub(super) fn runtime(&mut self, now: Now, runtime: RuntimeMulti, fleet_reads: Option<Side>) {
        let config = &self.shared.config;
        let (a, b) = (config.primary, config.secondary);
        let wanted = match runtime.primary {
            None => None,
            Some(name) if name == a => Some(Side::A),
            Some(name) if name == b => Some(Side::B),
            Some(name) => {
                let reason = format!("primary store {name} is neither {a} nor {b}: nothing was changed");
                return self.shared.event(MigrationEvent::RuntimeRefused { reason });
            }
        };
        if let Some(on) = runtime.mirror_enabled {
            let shared = &self.shared;
            let is_held = shared.durable.waiting && fleet_reads.is_some_and(|side| wanted == Some(side.other()));
            // A node that starts before a pending flip must mirror like its peers, or it closes their gates.
            let joins_mirror = is_held && shared.durable.record.known.is_current(now);
            let keeps_mirror =
                !on && shared.durable.mirror && wanted.is_some_and(|side| self.flips_need_mirror(side, now));
            let mirrors = on || joins_mirror || keeps_mirror;
            self.shared.durable.is_mirror_ending = mirrors && !on;
            if mirrors != self.shared.durable.mirror {
                self.switch_mirror(mirrors, now);
            }
        }

        let first = std::mem::take(&mut self.shared.durable.waiting);
        if let Some(side) = fleet_reads.or(wanted).filter(|_| first) {
            self.request_flip(side, now);
            // A node that has not read or written yet has nothing to compare or carry over, so it flips at once.
            if self.shared.durable.known.is_empty()
                && let Some(swap) = self.flip.swap(&mut self.shared, now)
            {
                self.swap(now, swap, false);
            }
        }
        if let Some(side) = wanted {
            self.request_flip(side, now);
        }
        if first {
            self.restore.check_at_startup(&mut self.shared, now);
            self.after_crash.check_at_startup(&mut self.shared, now);
        }
        self.shared.publish();
        if first && !self.shared.holds_ops() {
            self.shared.send_requests(now, |requester| requester == Requester::AfterCrash);
            self.ops.release(&mut self.shared, now);
        }
    }

    fn request_flip(&mut self, side: Side, now: Now) {
        let was_pending = self.shared.durable.pending.is_some();
        self.flip.request(&mut self.shared, side, now);
        if !was_pending && self.flip.waits_for_gates(&self.shared) {
            self.sweep.confirm(&self.shared, now);
        }
    }

    /// Returns whether a running node has yet to pass its gates to `side`. They open only while every node mirrors, so
    /// an earlier end of mirroring would leave that node on an abandoned store.
    fn flips_need_mirror(&self, side: Side, now: Now) -> bool {
        let shared = &self.shared;
        let is_gated = shared.config.require_parity && !shared.guided && !shared.durable.waiting;
        is_gated && (shared.durable.primary != side || self.facts().has_running_reader(side.other(), now))
    }

    /// Turns mirroring off once the flips that have delayed that are over.
    pub(super) fn step_mirror_end(&mut self, now: Now) {
        let durable = &self.shared.durable;
        if !durable.is_mirror_ending || durable.pending.is_some() || self.drain_until.is_some() {
            return;
        }
        if self.flips_need_mirror(durable.primary, now) {
            return self.repair.visit_soon(&self.shared, now);
        }

        self.shared.durable.is_mirror_ending = false;
        self.switch_mirror(false, now);
        self.shared.publish();
    }

    /// Lets the pending flip pass the gates in `reasons`, which maps their names to the operator's reasons. Returns the
    /// gates that still block it.
    ///
    /// # Errors
    /// Returns a message if a name is not a gate, or no flip waits for gates.
    pub fn override_gates(&mut self, now: Now, reasons: BTreeMap<String, String>) -> Result<Vec<String>, String> {
        reasons.keys().try_for_each(|gate| check_override(gate))?;
        if !self.flip.waits_for_gates(&self.shared) {
            return Err(format!(
                "this node reads {}, and no flip by the runtime file waits for its gates. Name the other store in the \
                 runtime file first. In a guided migration, pass --override to the step instead",
                self.shared.primary_name()
            ));
        }

        self.flip.override_gates(&mut self.shared, reasons);
        self.pump(now);
        Ok(self.flip.closed_gates().map(str::to_owned).collect())
    }

    fn switch_mirror(&mut self, on: bool, now: Now) {
        let shared = &mut self.shared;
        shared.durable.mirror = on;
        shared.durable.record.old_store_fell_behind = on && shared.durable.primary == Side::B;
        self.repair.restart(shared, now);
        self.restart_comparisons(false, now);
        let shared = &mut self.shared;
        self.store_mismatch.restart(shared);
        self.heartbeats.restart(shared);

        self.unmirrored = None;
        self.evidence.clear();
        if on {
            self.after_crash.cancel(shared);
            shared.event(MigrationEvent::MirrorEnabled);
            self.sizes.forget_learned_limits();
            self.backfill.start(shared, now);
        } else {
            self.restore.cancel(shared);
            self.backfill.cancel(shared);
            retract::cancel(shared);
            shared.event(MigrationEvent::MirrorDisabled);
        }
    }

    /// Replaces the key prefixes. If any were added, restarts the backfill, comparison and size check.
    pub(super) fn prefixes(&mut self, now: Now, prefixes: Vec<String>) {
        let shared = &mut self.shared;
        let came = prefixes.iter().any(|prefix| !shared.config.prefixes.contains(prefix));
        shared.config.prefixes = prefixes;
        if came {
            self.include_new_keys(now);
        }
    }

    /// Restarts the backfill, comparison and size check, because their listings lacked keys.
    pub(super) fn include_new_keys(&mut self, now: Now) {
        let shared = &mut self.shared;
        self.sizes.restart(shared);
        if shared.durable.mirror {
            self.backfill.start(shared, now);
            self.sweep.confirm(shared, now);
        }
    }

    /// Discards the results of all comparisons. Requests for a thorough one start again.
    fn restart_comparisons(&mut self, has_flipped: bool, now: Now) {
        self.sweep.restart(&mut self.shared, has_flipped, now);
        for id in self.parity.restart(&mut self.shared) {
            self.sweep.request(&mut self.shared, id);
        }
    }

    /// Starts or advances a pending flip.
    pub(super) fn step_flip(&mut self, now: Now) {
        // Delay the carry-over while a removal is being confirmed, or it could copy the removed entry to the new
        // primary.
        if self.shared.carry_over_to.is_none() && self.removals.delays_flip() {
            return;
        }
        let closed = if self.flip.waits_for_gates(&self.shared) { self.facts().closed_gates(now) } else { Vec::new() };
        if let Some(swap) = self.flip.step(&mut self.shared, closed, now) {
            self.swap(now, swap, true);
        }
    }

    /// Makes the secondary the primary. Publishes the new view first, because all later operations and tasks must run
    /// under that view. `has_served` is `false` if the node only learns at startup which store is primary.
    fn swap(&mut self, now: Now, swap: Swap, has_served: bool) {
        let shared = &mut self.shared;
        let from = shared.primary_name();
        let durable = &mut shared.durable;
        durable.primary = swap.to;
        durable.generation += 1;
        durable.record.old_store_fell_behind = false;
        durable.totals.flips += 1;
        durable.totals.last_flip_took = Some(swap.took);
        durable.safe_at = Some(now.mono);
        if shared.config.observer {
            // An observer carries nothing over, so the known values may hold data that the new primary lacks.
            durable.known = SharedMap::default();
        }
        // Drop entries with future timestamps: they were not carried over, and nodes that start later never see them.
        let known = durable.known.iter();
        let stripped: Vec<_> = known
            .filter_map(|(key, value)| {
                Some((key.clone(), crate::ring::merge::future_timestamps::stripped(value, now)?))
            })
            .collect();
        for (key, value) in stripped {
            durable.known.insert(key, value);
        }
        let generation = durable.generation;
        self.restore.cancel(shared);
        self.after_crash.cancel(shared);
        shared.publish();
        shared.event(MigrationEvent::Flipped { from, to: shared.primary_name(), took: swap.took, generation });
        unconfirmed::flipped(shared, now);
        retract::flipped(shared, now);
        self.ops.flipped(shared, now);
        self.removals.flipped(shared);
        if has_served {
            self.repair.stop(shared, now);
        }
        shared.flip_unrecorded = true;
        self.repair.restart(shared, now);
        // Earlier results are for the old primary and secondary, so discard them.
        self.sizes.restart(shared);
        self.store_mismatch.restart(shared);
        self.heartbeats.restart(shared);
        self.unmirrored = None;
        self.evidence.clear();
        if shared.durable.mirror {
            self.backfill.start_after_flip(shared, now);
        } else {
            self.backfill.cancel(shared);
        }
        self.restart_comparisons(has_served, now);
        self.dispatch_signals(now);
    }
}
