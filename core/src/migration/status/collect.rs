//! Assembles the migration status from the state machines.

use crate::clock::Now;
use crate::migration::gates::OBSERVER;
use crate::migration::gates::facts::Facts;
use crate::migration::model::status::{Gate, MigrationStatus, ParitySummary, millis};

impl Gate {
    /// Returns whether this is the gate that only an observer (`node.observer`) reports.
    #[must_use]
    pub fn marks_observer(&self) -> bool {
        self.name == OBSERVER
    }
}

impl Facts<'_> {
    /// Returns the current status.
    pub(crate) fn status(&self, now: Now) -> MigrationStatus {
        let view = self.shared.view();
        let shared = self.shared;
        let durable = &shared.durable;
        let totals = &shared.durable.totals;
        MigrationStatus {
            phase: view.phase,
            primary: shared.primary_name(),
            secondary: shared.other_name(),
            mirror_enabled: view.mirror_enabled,
            generation: view.generation,
            outbox_len: durable.outbox_len(),
            oldest_outbox_age_ms: durable.oldest_write(now).map_or(0, millis),
            mirror_lag_ms: millis(shared.mirror_lag(now)),
            backfill: self.backfill.status(),
            large_values: self.sizes.large_values(),
            pending_flip: self.flip.status(shared, now),
            in_flight: self.ops.len(),
            restore: self.restore.status(shared, now),
            last_error_secondary: totals.last_error.clone(),
            waiting_for_runtime: view.waiting_for_runtime,
            mirrored_total: totals.mirrored,
            mirror_errors_total: totals.errors,
            mirror_dropped_total: totals.dropped,
            outbox_high_water: self.reporter.high_water,
            flips_total: totals.flips,
            last_flip_took_ms: totals.last_flip_took.map(millis),
            gates: self.gates(now),
            rollback: self.rollback(now),
            parity: self.parity.last.as_ref().map(|(at, report)| ParitySummary {
                age_ms: millis(now.mono.saturating_duration_since(*at)),
                equal: report.equal,
                secondary_has_all: report.secondary_has_all,
                ownership_delta: report.ownership_delta,
                replica_set_delta: report.replica_set_delta,
            }),
            parity_error: self.parity.error.clone().or_else(|| self.sweep.error()),
            unequal_values: self.unequal_values(now),
            secondary_fails: self.secondary_fails(),
        }
    }
}
