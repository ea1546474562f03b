//! Remembers the puts that this process has stored, so that it reads no row when it meets them in a peer's log.

use std::mem::swap;

use crate::hash::{HashKeys, Map};

/// The number of fingerprints after which the older half is forgotten. That many take 4.5 MiB.
const HALF: usize = 400_000;

/// The [fingerprints](crate::rows::model::encoding::Entry::fingerprint) of the last puts.
pub(super) struct Recent {
    newer: Map<u64, ()>,
    older: Map<u64, ()>,
}

impl Recent {
    pub(super) const fn new(secret: u64) -> Self {
        let keys = HashKeys::from_secret(secret as u128);
        Self { newer: Map::with_hasher(keys), older: Map::with_hasher(keys) }
    }

    pub(super) fn extend(&mut self, fingerprints: impl IntoIterator<Item = u64>) {
        if self.newer.len() >= HALF {
            swap(&mut self.newer, &mut self.older);
            self.newer.clear();
        }
        self.newer.extend(fingerprints.into_iter().map(|fingerprint| (fingerprint, ())));
    }

    pub(super) fn contains(&self, fingerprint: u64) -> bool {
        self.newer.contains_key(&fingerprint) || self.older.contains_key(&fingerprint)
    }
}
