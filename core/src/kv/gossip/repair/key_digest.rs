//! The digest of a key that is compared as a whole.

use bytes::Bytes;

use crate::kv::cbor::earlier_releases::beside_earlier_releases;
use crate::kv::codec::Codec as _;
use crate::kv::gossip::state::stored::Stored;
use crate::kv::gossip::{GossipStore, MergingPeers};
use crate::kv::pair::KeyValuePair;
use crate::kv::types::digest_map::digest_of;

/// Maximum total size of the values hashed in one step, in bytes. If more values remain, the comparison is
/// postponed.
const MAX_DIGEST_BYTES: usize = 4 << 20;

/// The least that one key counts towards that size.
const MIN_KEY_BYTES: usize = 2 << 10;

impl GossipStore {
    /// Computes the digests of the values that changed. Returns `false` if the work exceeds the budget for one step.
    pub(crate) fn update_digests(&mut self) -> bool {
        let mut room = MAX_DIGEST_BYTES;
        while let Some(key) = self.digests.next_changed() {
            let stored = self.lookup(&key);
            let bytes = stored.as_ref().and_then(|stored| self.compared_bytes(&key, stored));
            let Some((stored, bytes)) = stored.zip(bytes) else {
                self.digests.whole(&key, None);
                continue;
            };

            let digest = digest_of([key.as_bytes(), stored.codec.id().as_bytes(), &bytes]) as u64;
            // A node that missed a recreation with equal content must learn of it, or its writes would be discarded.
            // Earlier versions do not know the cutoff, so their digests would never match one that includes it.
            let cutoff = if self.merging_peers == MergingPeers::Annulus { 0 } else { stored.liveness.cutoff };
            self.digests.whole(&key, Some(digest.wrapping_add_signed(cutoff)));
            match room.checked_sub(bytes.len().max(MIN_KEY_BYTES)) {
                Some(left) => room = left,
                None => return false,
            }
        }
        true
    }

    /// Returns the bytes that stand for a key, or `None` if it has no digest. Removals count only while the removal
    /// window is in force, because nodes otherwise expire them at different times.
    fn compared_bytes(&self, key: &str, stored: &Stored) -> Option<Bytes> {
        if stored.liveness.deleted {
            let is_kept = self.keeps_delete(stored.retained.removed_at, &stored.codec, stored.liveness);
            return is_kept.then(|| format!("deleted at {}", stored.liveness.millis).into());
        }

        let (compared, left_out) = match self.keeps_removals(&stored.codec) {
            true => stored.whole().without_tombstones(Some(stored.retained.horizon)),
            false => stored.value.without_tombstones(None),
        };
        let has_earlier = self.is_beside_earlier_version();
        if left_out == 0 && stored.retained.is_empty() && !has_earlier {
            return Some(KeyValuePair::from_bytes(self.encoded(key)?).ok()?.value);
        }
        beside_earlier_releases(has_earlier, || stored.codec.encode(&compared)).ok().map(Bytes::from)
    }
}
