//! The [name](crate::ring::name) of a partition ring. Owners carry its digest in a field that dskit does not define.

use super::desc::{PartitionOwner, PartitionRingDesc};
use crate::ring::name::{NameClaim, NameGuard, RingName, StoredName};
use crate::ring::protobuf::Payload;

/// The number of the owner's protobuf field, far above those that dskit uses.
const NAME_TAG: u32 = 2000;

impl PartitionOwner {
    pub(super) fn name_digest(&self) -> Option<u64> {
        match self.unknown.last(NAME_TAG)? {
            Payload::Varint(digest) => Some(digest),
            _ => None,
        }
    }

    pub(super) fn set_name_digest(&mut self, digest: Option<u64>) {
        self.unknown.set_number(NAME_TAG, digest);
    }
}

impl RingName {
    /// Compares this name with that of a partition ring.
    pub(super) fn compare_with_partitions(self, ring: &PartitionRingDesc) -> StoredName {
        self.compare(ring.live_owners().filter_map(|(id, owner)| {
            Some(NameClaim { id, digest: owner.name_digest()?, since: owner.updated_timestamp, is_dead: false })
        }))
    }
}

impl NameGuard {
    /// Checks the current value of a partition ring.
    pub fn observe_partitions(&mut self, ring: &PartitionRingDesc) {
        self.record(self.name.compare_with_partitions(ring));
    }
}
