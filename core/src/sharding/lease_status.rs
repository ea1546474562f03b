//! The lease stores of a shard table and the progress of a move between them, for operators.

use serde::{Deserialize, Serialize};

use crate::claims::LeaseParticipant;

/// The stores that hold a table's leases, as one node knows them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct LeaseStatus {
    /// The store that grants the leases, or `None` if it has no name or is unknown.
    pub store: Option<String>,
    /// The destination of the move in progress.
    pub moving_to: Option<String>,
    /// The live participants, sorted by id.
    pub participants: Vec<LeaseParticipant>,
}

impl LeaseStatus {
    /// Returns `true` if the leases are in `store`, and no participant depends on another store.
    #[must_use]
    pub fn has_moved_to(&self, store: &str) -> bool {
        self.store.as_deref() == Some(store)
            && self.moving_to.is_none()
            && self.participants.iter().all(|one| one.using == [store])
    }

    /// Returns `true` if the leases are in another store than `store`, and no move is in progress.
    #[must_use]
    pub fn stays_outside(&self, store: &str) -> bool {
        self.moving_to.is_none() && self.store.as_ref().is_some_and(|current| current != store)
    }

    /// Describes the participants or the step that an unfinished move to `store` is waiting for.
    #[must_use]
    pub fn progress(&self, store: &str) -> String {
        let has_arrived = self.store.as_deref() == Some(store);
        let describe = |one: &LeaseParticipant| {
            let lack = match one.using.iter().any(|name| name == store) {
                false => Some(format!("{} has no session in {store} yet", one.id)),
                true => (has_arrived && one.using.len() > 1).then(|| format!("{} still uses the old store", one.id)),
            };
            one.blocker(store).or(lack)
        };
        let waits: Vec<String> = self.participants.iter().filter_map(describe).collect();
        if waits.is_empty() { format!("the lease table is not in {store} yet") } else { waits.join("; ") }
    }
}

impl LeaseParticipant {
    /// Returns the reason why this participant cannot follow the leases to `store`.
    pub(super) fn blocker(&self, store: &str) -> Option<String> {
        if self.configured.is_empty() {
            return Some(format!("the lease store of {} has no name", self.id));
        }
        let is_missing = !self.configured.iter().any(|name| name == store);
        is_missing.then(|| format!("{} has no lease store {store}, only {}", self.id, self.configured.join(" and ")))
    }
}
