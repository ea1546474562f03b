//! The digest of a key that is not a ring.
//!
//! It is normally a hash of the encoded value. A large map has the [sum of its entries' digests](EntrySum) instead, so
//! that a write costs only the hashing of its own entries. Nodes use those sums only while every member that
//! holds values has a process tag.

use std::sync::Arc;

use bytes::Bytes;

use super::Repair;
use super::entry_digests::EntrySum;
use crate::kv::codec::Codec as _;
use crate::kv::gossip::state::slot::Slot;
use crate::kv::gossip::state::stored::Stored;
use crate::kv::gossip::{GossipStore, MergingPeers};
use crate::kv::types::digest_map::digest_of;
use crate::kv::value::Value;

/// Maximum total size of the values hashed in one step, in bytes. If more values remain, the comparison is
/// postponed.
const MAX_DIGEST_BYTES: usize = 4 << 20;

/// The least that one key counts towards that size.
const MIN_KEY_BYTES: usize = 2 << 10;

/// The encoded size above which the digest of a map is the sum of its entries, in bytes. All members must agree on it.
const MAX_HASHED_WHOLE: usize = 16 << 10;

/// A map with a sum is encoded again, to correct the bound on its size, once that bound has grown by this fraction.
const MAX_SIZE_ERROR: usize = 16;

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
        let earlier = self.digests.entry_sums.remove(key);
        let parts = [slot.as_mut().and_then(|slot| self.digest_with_cutoff(slot, earlier)), self.keyless_digest(key)];
        let digest = parts.iter().flatten().map(|part| part.digest).fold(0, u64::wrapping_add);
        let old = self.contents.lock().entries.replace_digest(key, slot.as_ref(), digest);
        self.digests.reindex(key, old, digest);
        parts.iter().flatten().map(|part| part.hashed_bytes.max(MIN_KEY_BYTES)).sum()
    }

    fn digest_with_cutoff(&mut self, slot: &mut Slot, earlier: Option<EntrySum>) -> Option<PartDigest> {
        let content = self.content_digest(slot, earlier)?;
        // A node that missed a recreation with equal content must learn of it, or its writes would be discarded.
        // A member that merges old content has no cutoff, so its digest would never match one that includes it.
        let cutoff = if self.merging_peers == MergingPeers::Annulus { 0 } else { slot.liveness().cutoff };
        Some(PartDigest { digest: content.digest.wrapping_add_signed(cutoff), ..content })
    }

    /// Encodes a map with an `earlier` sum only if it may have become small, or its size is no longer known.
    fn content_digest(&mut self, slot: &mut Slot, earlier: Option<EntrySum>) -> Option<PartDigest> {
        let mut updated = earlier.and_then(|earlier| self.entry_sum(slot, Some(earlier)));
        if let Some(sum) = updated.take_if(|sum| sum.unmeasured_room > 0 && slot.size_bound() <= sum.max_size_bound) {
            return Some(self.keep_sum(slot, sum));
        }

        let bytes = self.compared_bytes(slot)?;
        let is_large = bytes.len() > MAX_HASHED_WHOLE;
        let sum = if is_large { updated.or_else(|| self.entry_sum(slot, None)) } else { None };
        let Some(mut sum) = sum else {
            let digest = digest_of([slot.name().as_bytes(), slot.route().id.as_bytes(), &bytes]) as u64;
            return Some(PartDigest { digest, hashed_bytes: bytes.len() });
        };
        *slot = self.contents.with_encoding(slot.clone())?;
        sum.unmeasured_room = (bytes.len() - MAX_HASHED_WHOLE) / 2;
        sum.max_size_bound = slot.size_bound() + slot.size_bound() / MAX_SIZE_ERROR;
        Some(PartDigest { hashed_bytes: bytes.len(), ..self.keep_sum(slot, sum) })
    }

    fn entry_sum(&self, slot: &Slot, earlier: Option<EntrySum>) -> Option<EntrySum> {
        if slot.liveness().deleted || !self.contents.repairs_entries() {
            return None;
        }
        let stored = slot.to_stored();
        EntrySum::of(&stored.codec, self.compared_value(&stored).0, earlier)
    }

    /// Returns the digest for a sum. Keeps the sum unless the key is packed, because it holds the decoded value.
    fn keep_sum(&mut self, slot: &Slot, sum: EntrySum) -> PartDigest {
        let parts = [slot.name().as_bytes(), slot.route().id.as_bytes(), b"entries", &sum.sum.to_le_bytes()];
        let digest = PartDigest { digest: digest_of(parts) as u64, hashed_bytes: sum.hashed_bytes };
        if slot.open().is_some() {
            self.digests.entry_sums.insert(slot.name().clone(), sum);
        }
        digest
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

        let (compared, left_out) = self.compared_value(&stored);
        if left_out == 0 && stored.retained.is_empty() {
            *slot = self.contents.with_encoding(slot.clone())?;
            return Some(slot.encoded()?.value);
        }
        stored.codec.encode(&compared).ok().map(Bytes::from)
    }

    /// Returns the part of a live key that is compared, and the number of tombstones that it leaves out.
    fn compared_value(&self, stored: &Stored) -> (Value, usize) {
        match self.retention.keeps_removals(&stored.codec) {
            true => stored.whole().without_tombstones(Some(stored.retained.horizon)),
            false => stored.value.without_tombstones(None),
        }
    }
}
