//! Applies changes of the runtime configuration and the key prefixes, and switches the primary store.

use std::collections::{BTreeMap, BTreeSet};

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
            self.request_mirror(on, wanted, fleet_reads, now);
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
            self.report_missing_mirror(now);
            self.restore.check_at_startup(&mut self.shared, now);
            self.after_crash.check_at_startup(&mut self.shared, now);
        }
        self.shared.publish();
        if first && !self.shared.holds_ops() {
            self.shared.send_requests(now, |requester| requester == Requester::AfterCrash);
            self.ops.release(&mut self.shared, now);
        }
    }

    /// Requests a flip. A rollback compares the stores first, and a flip only if the last comparison does not allow it.
    fn request_flip(&mut self, side: Side, now: Now) {
        let was_pending = self.shared.durable.pending.is_some();
        self.flip.request(&mut self.shared, side, now);
        if was_pending || !self.flip.waits_for_gates(&self.shared) {
            return;
        }

        if side == Side::A {
            self.sweep.confirm(&self.shared, now);
        } else if self.facts().values_objection(now).is_some() {
            self.sweep.hurry(&self.shared, now);
        }
    }

    /// Lets the pending flip, or change of the mirror setting, pass the gates in `reasons`, which maps their names to
    /// the operator's reasons. Returns the gates that still block it.
    ///
    /// # Errors
    /// Returns a message if a name is not a gate, or nothing waits for gates.
    pub fn override_gates(&mut self, now: Now, reasons: BTreeMap<String, String>) -> Result<Vec<String>, String> {
        reasons.keys().try_for_each(|gate| check_override(gate))?;
        let held = self.facts().held_mirror_change(now);
        if held.is_none() && !self.flip.waits_for_gates(&self.shared) {
            return Err(format!(
                "this node reads {}, and no flip by the runtime file waits for its gates. Name the other store in the \
                 runtime file first. In a guided migration, pass --override to the step instead",
                self.shared.primary_name()
            ));
        }

        for (gate, reason) in reasons {
            if held.as_ref().is_some_and(|held| held.name == gate) {
                self.switch_mirror(now);
                self.shared.publish();
            }
            self.flip.override_gate(&gate);
            self.shared.event(MigrationEvent::GateOverridden { gate, reason });
        }
        self.pump(now);

        let mut blockers: BTreeSet<_> = self.flip.closed_gates().map(str::to_owned).collect();
        blockers.extend(self.facts().held_mirror_change(now).map(|gate| gate.name.into_owned()));
        Ok(blockers.into_iter().collect())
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

    /// Discards the comparison of the rings and the evidence for the gates. Requests for a thorough one start again.
    pub(super) fn restart_checks(&mut self) {
        let shared = &mut self.shared;
        for id in self.parity.restart(shared) {
            self.sweep.request(shared, id);
        }
        self.store_mismatch.restart(shared);
        self.heartbeats.restart(shared);
        self.unmirrored = None;
        self.evidence.clear();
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
        shared.flip_unrecorded = true;
        if has_served {
            self.repair.flipped(shared, now);
            self.sweep.flipped(shared, swap.took, now);
        } else {
            self.repair.restart(shared, now);
            self.sweep.restart(shared, now);
        }
        // The other results are for the old primary and secondary, so discard them.
        self.sizes.restart(shared);
        if shared.durable.mirror {
            self.backfill.start_after_flip(shared, now);
        } else {
            self.backfill.cancel(shared);
        }
        self.restart_checks();
        self.dispatch_signals(now);
    }
}
