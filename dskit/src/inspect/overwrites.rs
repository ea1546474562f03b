//! Finds the entries that vanish from the old store and return.
//!
//! After the flip, each mirror write replaces the ring in the old store. If gossip has split, the value there
//! alternates between the views of the two sides, so a single read can look correct.

use std::collections::BTreeMap;
use std::sync::Arc;

use annulus_core::migration::live_entry;
use annulus_core::ring::Desc;

/// The history of each entry of one ring in the old store.
#[derive(Debug, Default)]
pub(super) struct Overwrites {
    entries: BTreeMap<Arc<str>, Presence>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Presence {
    Steady,
    Vanished,
    Returned,
}

impl Overwrites {
    pub(super) fn record(&mut self, ring: &Desc) {
        for (id, _) in ring.live() {
            self.entries.entry(id.clone()).or_insert(Presence::Steady);
        }
        for (id, presence) in &mut self.entries {
            let is_present = live_entry(ring, id).is_some();
            *presence = match *presence {
                Presence::Steady if !is_present => Presence::Vanished,
                Presence::Vanished if is_present => Presence::Returned,
                unchanged => unchanged,
            };
        }
    }

    /// Iterates over the ids of the entries that have vanished and returned at least once.
    pub(super) fn returned(&self) -> impl Iterator<Item = &str> {
        self.entries.iter().filter(|(_, presence)| **presence == Presence::Returned).map(|(id, _)| &**id)
    }
}
