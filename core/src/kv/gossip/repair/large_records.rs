//! Repairs one of Annulus's own large records with a single copy of it, if it cannot be [outlined](super::outline).
//!
//! Both sides normally send and request a key that differs, which takes up to four copies. Some records grow with the
//! fleet, and differ in most comparisons while they are being written. So the peer responds to the first copy with only
//! the part that this copy lacks. An application's value is sent whole, because its old removals travel with it.

use super::Repair;
use crate::clock::Now;
use crate::kv::codec::{Codec as _, Scope};
use crate::kv::gossip::merge::combine;
use crate::kv::gossip::merge::decode::decode;
use crate::kv::gossip::state::liveness::Liveness;
use crate::kv::gossip::state::stored::Stored;
use crate::kv::pair::ExtendedPair;

/// The size from which the saved copies are worth decoding the peer's copy twice, in bytes.
const MIN_BYTES: usize = 8 << 10;

impl Repair<'_> {
    /// Returns how many of these digests stand for large records.
    pub(super) fn count_large_records(&self, digests: &[u64]) -> usize {
        let sources = digests.iter().filter_map(|digest| self.digests.source(*digest));
        let state = self.contents.lock();
        let keys = sources.filter_map(|source| state.entries.get(source.key())?.open());
        keys.filter(|stored| stored.is_large_record(stored.size_bound)).count()
    }
}

impl Stored {
    fn is_large_record(&self, size: usize) -> bool {
        Scope::is_internal(self.codec.id()) && !self.liveness.deleted && size >= MIN_BYTES
    }

    /// Returns the response to a peer's differing copy of this key: `whole`, the part that the copy lacks, or nothing.
    pub(super) fn response_to(&self, theirs: &ExtendedPair, whole: ExtendedPair, now: Now) -> Option<ExtendedPair> {
        if !self.is_large_record(whole.size()) || Liveness::of(theirs, &self.codec) != Ok(self.liveness) {
            return Some(whole);
        }
        let Ok(copy) = decode(&*self.codec, &theirs.value, Some(&self.value)) else { return Some(whole) };
        let Ok(missing) = combine::merged(&*self.codec, &copy, &self.value, now) else { return Some(whole) };
        Some(self.pair(&theirs.key, &missing?.change).unwrap_or(whole))
    }
}
