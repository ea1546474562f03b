//! The digest of a key that is compared as a whole.

use std::sync::Arc;

use bytes::Bytes;

use super::Repair;
use crate::kv::codec::Codec as _;
use crate::kv::gossip::state::slot::Slot;
use crate::kv::gossip::{GossipStore, MergingPeers};
use crate::kv::types::digest_map::digest_of;

/// Maximum total size of the values hashed in one step, in bytes. If more values remain, the comparison is
/// postponed.
const MAX_DIGEST_BYTES: usize = 4 << 20;

/// The least that one key counts towards that size.
const MIN_KEY_BYTES: usize = 2 << 10;

/// The digest of a key's content or of its keyless tombstones. The key's digest is their sum.
#[derive(Clone, Copy)]
struct PartDigest {
    digest: u64,
    hashed_bytes: usize,
}

impl GossipStore {
    /// Returns a key's digest, unless it is out of date.
    pub(crate) fn current_digest(&self, key: &str) -> Option<u64> {
        self.digests.current(&self.contents.lock().entries, key)
    }
}

impl Repair<'_> {
    /// Computes the digests of the values that changed. Returns `false` if the work exceeds the budget for one step.
    pub(crate) fn update_digests(&mut self) -> bool {
        let mut room = MAX_DIGEST_BYTES;
        while let Some(key) = self.digests.next_changed() {
            let slot = self.contents.slot(&key);
            match room.checked_sub(self.update_digest(&key, slot)) {
                Some(left) => room = left,
                None => return false,
            }
        }
        true
    }

    /// Computes the digest of a key whose current version is `slot`. Returns the bytes that count towards the budget.
    pub(crate) fn update_digest(&mut self, key: &Arc<str>, mut slot: Option<Slot>) -> usize {
        let parts = [slot.as_mut().and_then(|slot| self.stored_digest(slot)), self.keyless_digest(key)];
        let digest = parts.iter().flatten().map(|part| part.digest).fold(0, u64::wrapping_add);
        let old = self.contents.lock().entries.replace_digest(key, slot.as_ref(), digest);
        self.digests.reindex(key, old, digest);
        parts.iter().flatten().map(|part| part.hashed_bytes.max(MIN_KEY_BYTES)).sum()
    }

    fn stored_digest(&self, slot: &mut Slot) -> Option<PartDigest> {
        let bytes = self.compared_bytes(slot)?;
        let digest = digest_of([slot.name().as_bytes(), slot.route().id.as_bytes(), &bytes]) as u64;
        // A node that missed a recreation with equal content must learn of it, or its writes would be discarded.
        // A member that merges old content has no cutoff, so its digest would never match one that includes it.
        let cutoff = if self.merging_peers == MergingPeers::Annulus { 0 } else { slot.liveness().cutoff };
        Some(PartDigest { digest: digest.wrapping_add_signed(cutoff), hashed_bytes: bytes.len() })
    }

    fn keyless_digest(&self, key: &str) -> Option<PartDigest> {
        let keyless =
            self.sender.shared_keyless(key).filter(|keyless| self.retention.keeps_removals(&keyless.codec))?;
        let digest = digest_of([key.as_bytes(), keyless.codec.id().as_bytes(), b"keyless", &keyless.encoded]) as u64;
        Some(PartDigest { digest, hashed_bytes: keyless.encoded.len() })
    }

    /// Returns the bytes that stand for a key, or `None` if it has no digest. Removals count only while the removal
    /// window is in force, because nodes otherwise expire them at different times. Keeps `slot` current if it
    /// caches the encoding.
    fn compared_bytes(&self, slot: &mut Slot) -> Option<Bytes> {
        if let Some(bytes) = slot.packed_without_removals() {
            return Some(bytes);
        }

        let stored = slot.to_stored();
        if stored.liveness.deleted {
            let is_kept = self.retention.keeps_delete(stored.retained.removed_at, &stored.codec, stored.liveness);
            return is_kept.then(|| format!("deleted at {}", stored.liveness.millis).into());
        }

        let (compared, left_out) = match self.retention.keeps_removals(&stored.codec) {
            true => stored.whole().without_tombstones(Some(stored.retained.horizon)),
            false => stored.value.without_tombstones(None),
        };
        if left_out == 0 && stored.retained.is_empty() {
            *slot = self.contents.with_encoding(slot.clone())?;
            return Some(slot.encoded()?.value);
        }
        stored.codec.encode(&compared).ok().map(Bytes::from)
    }
}
