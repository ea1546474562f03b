//! The queries that the actor makes: status, gates, problems and admission.

use super::MultiCore;
use crate::clock::Now;
use crate::kv::Value;
use crate::migration::gates::facts::Facts;
use crate::migration::model::comparison::ParityReport;
use crate::migration::model::config::side::Side;
use crate::migration::model::coverage::Admission;
use crate::migration::model::problem::MigrationProblem;
use crate::migration::model::status::{Gate, MigrationStatus, Rollback};

impl MultiCore {
    /// Returns the current rule for operations on values.
    #[must_use]
    pub fn admission(&self) -> Admission {
        Admission { coverage: self.shared.durable.coverage.clone(), refusal: self.restore.refusal(&self.shared) }
    }

    /// Returns whether the primary may lack values that a restore would add. The node announces this to its peers.
    #[must_use]
    pub fn may_lack_values(&self) -> bool {
        !self.shared.config.prefixes.iter().all(|prefix| self.shared.durable.coverage.includes(prefix))
    }

    /// Sets whether every other live member announces [`Self::may_lack_values`]. That includes having no peers.
    pub const fn set_peers_may_lack_values(&mut self, may_lack: bool) {
        self.restore.peers_may_lack_values = may_lack;
    }

    /// Returns whether the node knows which store is primary. Operations may still be held for a restore.
    #[must_use]
    pub const fn knows_primary(&self) -> bool {
        !self.shared.durable.waiting
    }

    /// Returns the current status.
    #[must_use]
    pub fn status(&self, now: Now) -> MigrationStatus {
        self.facts().status(now)
    }

    /// Returns all gates for a flip to the secondary store, whatever their state.
    #[must_use]
    pub fn gates(&self, now: Now) -> Vec<Gate> {
        self.facts().gates(now)
    }

    /// Returns whether a rollback to the original primary is safe.
    #[must_use]
    pub fn rollback(&self, now: Now) -> Rollback {
        self.facts().rollback(now)
    }

    /// Returns the current problems, if any.
    #[must_use]
    pub fn problems(&self, now: Now) -> Vec<MigrationProblem> {
        self.facts().problems(now)
    }

    /// Adds the names that the report of the last sweep only counts, apart from those of rings.
    #[must_use]
    pub fn name_all_keys(&self, report: ParityReport) -> ParityReport {
        self.facts().name_all_keys(report)
    }

    /// Returns the change of the migration record that declares `node` gone. `stored` is the primary's record.
    ///
    /// # Errors
    /// Returns a message if the node is running, or has no report.
    pub fn change_declaring_gone(&self, node: &str, stored: Option<&Value>, now: Now) -> Result<Value, String> {
        self.facts().change_declaring_gone(node, stored, now)
    }

    /// Returns whether writes are mirrored, and this node or one that it knows from the record does not read `side`.
    #[must_use]
    pub fn is_split(&self, side: Side) -> bool {
        self.shared.durable.mirror && !self.shared.fleet_reads(self.shared.config.name(side))
    }

    /// Returns the number of keys with writes queued for a store.
    #[must_use]
    pub fn outbox_len(&self) -> usize {
        self.shared.durable.outbox_len()
    }

    /// Returns the read-only view for the gates and the status.
    pub(super) fn facts(&self) -> Facts<'_> {
        Facts {
            shared: &self.shared,
            ops: &self.ops,
            backfill: &self.backfill,
            flip: &self.flip,
            restore: &self.restore,
            after_crash: &self.after_crash,
            store_mismatch: &self.store_mismatch,
            heartbeats: &self.heartbeats,
            parity: &self.parity,
            sweep: &self.sweep,
            sizes: &self.sizes,
            reporter: &self.reporter,
            access: &self.access,
            evidence: &self.evidence,
            arrival: self.arrival,
            members: self.members.as_deref(),
            unmirrored: self.unmirrored.as_ref(),
            retains_lost: self.retains_lost,
        }
    }
}
