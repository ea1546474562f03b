//! An index of owners by partition.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::desc::PartitionRingDesc;

/// The ids of the owners by partition, in order.
#[derive(Clone, Debug, Default)]
pub(super) struct Owners(Arc<BTreeMap<i32, Vec<Arc<str>>>>);

impl Owners {
    pub(super) fn of(desc: &PartitionRingDesc) -> Self {
        let mut owners: BTreeMap<i32, Vec<Arc<str>>> = BTreeMap::new();
        for (id, owner) in desc.live_owners() {
            owners.entry(owner.partition).or_default().push(id.clone());
        }
        Self(Arc::new(owners))
    }

    pub(super) fn get(&self, partition: i32) -> &[Arc<str>] {
        self.0.get(&partition).map_or(&[], Vec::as_slice)
    }
}
