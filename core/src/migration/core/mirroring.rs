//! Turns the mirror on and off, once the gates and the other nodes' flips allow it.

use super::MultiCore;
use crate::clock::Now;
use crate::migration::machines::write_path::retract;
use crate::migration::model::config::side::Side;
use crate::migration::model::event::MigrationEvent;

impl MultiCore {
    /// Applies the runtime file's mirror setting, or lets it wait. `wanted` is the primary that the file names, and
    /// `fleet_reads` the store on which a starting node begins.
    pub(super) fn request_mirror(&mut self, on: bool, wanted: Option<Side>, fleet_reads: Option<Side>, now: Now) {
        let facts = self.facts();
        let durable = &self.shared.durable;
        let is_held = durable.waiting && fleet_reads.is_some_and(|side| wanted == Some(side.other()));
        // A node that starts before a pending flip must mirror like its peers, or it closes their gates.
        let joins_mirror = is_held && durable.record.known.is_current(now);
        let keeps_mirror = !on && wanted.is_some_and(|side| facts.flips_need_mirror(side, now));
        let mirrors = on || joins_mirror || keeps_mirror;

        if mirrors != durable.mirror && facts.mirror_change_blocker(now).is_none() {
            self.switch_mirror(now);
        }
        self.shared.durable.is_mirror_changing = on != self.shared.durable.mirror;
    }

    /// Applies a mirror setting that has waited, if it no longer must.
    pub(super) fn step_mirror_change(&mut self, now: Now) {
        let durable = &self.shared.durable;
        if !durable.is_mirror_changing || durable.pending.is_some() || self.drain_until.is_some() {
            return;
        }

        if self.facts().flips_need_mirror(durable.primary, now) {
            self.repair.visit_soon(&self.shared, now);
        } else if self.facts().mirror_change_blocker(now).is_none() {
            self.switch_mirror(now);
            self.shared.publish();
        }
    }

    /// Reports that this node's mirror is off, if the migration record says that it is on. A migration with gossip
    /// needs no such report, because the member's metadata shows the mirror.
    pub(super) fn report_missing_mirror(&mut self, now: Now) {
        let own = &self.shared.config.own;
        let record = &self.shared.durable.record;
        let has_mirrored = record.has_report(own) && !record.is_unmirrored(own);
        if has_mirrored && !self.shared.durable.mirror && !self.facts().uses_gossip() {
            self.repair.mirror_ended(&mut self.shared, now);
        }
    }

    /// Turns the mirror on if it is off, and off if it is on.
    pub(super) fn switch_mirror(&mut self, now: Now) {
        let shared = &mut self.shared;
        let on = !shared.durable.mirror;
        shared.durable.mirror = on;
        shared.durable.is_mirror_changing = false;
        shared.durable.record.old_store_fell_behind = on && shared.durable.primary == Side::B;
        self.repair.restart(shared, now);
        self.sweep.restart(shared, now);
        self.restart_checks();

        let shared = &mut self.shared;
        if on {
            self.after_crash.cancel(shared);
            shared.event(MigrationEvent::MirrorEnabled);
            self.sizes.forget_learned_limits();
            self.backfill.start(shared, now);
        } else {
            self.repair.mirror_ended(shared, now);
            self.restore.cancel(shared);
            self.backfill.cancel(shared);
            retract::cancel(shared);
            shared.event(MigrationEvent::MirrorDisabled);
        }
    }
}
