//! Instance counts, in total and by zone.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::Snapshot;
use crate::ring::desc::InstanceState;
use crate::ring::lookup::ring_instance::RingInstance;

/// Instance counts for one zone or a whole ring, regardless of health.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct InstanceCounts {
    /// The number of instances.
    pub instances: usize,
    /// The number of instances that have tokens.
    pub with_tokens: usize,
    /// The number of instances that have tokens, and are neither read-only nor in the state READONLY.
    pub writable: usize,
}

impl InstanceCounts {
    fn add(&mut self, one: &RingInstance) {
        let has_tokens = !one.tokens.is_empty();
        self.instances += 1;
        self.with_tokens += usize::from(has_tokens);
        self.writable += usize::from(has_tokens && !one.read_only && one.state != InstanceState::READONLY);
    }
}

impl Snapshot {
    /// Returns the instance counts for the whole ring, for example to divide a service-wide limit among instances.
    #[doc(hidden)]
    #[must_use]
    pub fn counts(&self) -> InstanceCounts {
        let mut all = InstanceCounts::default();
        self.instances().iter().for_each(|one| all.add(one));
        all
    }

    /// Returns the instance counts by zone. Instances without a zone are listed under the empty name.
    #[doc(hidden)]
    #[must_use]
    pub fn counts_by_zone(&self) -> BTreeMap<Arc<str>, InstanceCounts> {
        let mut zones: BTreeMap<Arc<str>, InstanceCounts> = BTreeMap::new();
        for one in self.instances() {
            zones.entry(one.zone.clone()).or_default().add(one);
        }
        zones
    }
}
