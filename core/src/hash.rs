//! A deterministic hash map for the state machines, and a fixed mixing function.
//!
//! The standard hasher takes its keys from the operating system, so runs with the same seed would diverge. A fixed
//! hasher would let an attacker choose colliding names. These keys come from the state machine's own random generator.

// This is the only module that may use `HashMap` directly.
#![allow(clippy::disallowed_types)]

use std::collections::HashMap;
use std::hash::BuildHasher;

use rand::{Rng, RngExt};
use siphasher::sip::SipHasher13;

/// A hash map with explicit hash keys. Create it with `Map::with_hasher(HashKeys::random(rng))`.
pub(crate) type Map<K, V> = HashMap<K, V, HashKeys>;

/// The SipHash keys of one map.
#[derive(Clone, Copy, Debug)]
pub(crate) struct HashKeys(u64, u64);

impl HashKeys {
    pub(crate) fn random(rng: &mut impl Rng) -> Self {
        Self(rng.random(), rng.random())
    }

    /// Creates keys from a secret, for callers without a random generator.
    pub(crate) const fn from_secret(secret: u128) -> Self {
        Self((secret >> 64) as u64, secret as u64)
    }
}

impl BuildHasher for HashKeys {
    type Hasher = SipHasher13;

    fn build_hasher(&self) -> SipHasher13 {
        SipHasher13::new_with_keys(self.0, self.1)
    }
}

/// Returns a hash for noticing changes within one process. It must not be stored or sent.
pub(crate) fn digest(value: &impl std::hash::Hash) -> u64 {
    HashKeys(0, 0).hash_one(value)
}

/// One step of SplitMix64.
#[inline]
pub(crate) const fn mix(value: u64) -> u64 {
    let value = value.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let value = (value ^ (value >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let value = (value ^ (value >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    value ^ (value >> 31)
}
