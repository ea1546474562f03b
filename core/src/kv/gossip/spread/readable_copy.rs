//! Keeps one undecodable entry from hiding a whole key from members of earlier releases.

use super::Sender;
use crate::kv::cbor::earlier_releases::beside_earlier_releases;
use crate::kv::pair::ExtendedPair;

impl Sender<'_> {
    /// Returns the pairs to send for a key: `pair`, preceded by a copy without the undecodable entries if a member may
    /// reject it because of them.
    pub(crate) fn with_readable_copy(
        &self,
        key: &str,
        pair: ExtendedPair,
    ) -> impl Iterator<Item = ExtendedPair> + use<> {
        self.readable_copy(key).into_iter().chain([pair])
    }

    fn readable_copy(&self, key: &str) -> Option<ExtendedPair> {
        if !self.contents.is_beside_earlier_version() {
            return None;
        }
        let stored = self.contents.lookup(key).filter(|stored| stored.value.undecodable().is_some())?;
        beside_earlier_releases(true, || stored.pair(key, &stored.value)).ok()
    }
}
