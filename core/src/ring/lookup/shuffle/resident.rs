//! The cache of shards without a lookback: a hash table that readers use without a lock or a reference count.
//!
//! Entries are never removed, so a slot number identifies a shard for as long as the table exists. The table is dropped
//! with the ring's topology. Its size follows the ring's, so that its memory does not grow with the number of tenants.
//!
//! A search visits at most [`PROBES`] slots, so the hash can be fast instead of strong: tenant names that were crafted
//! to collide only stay out of the cache.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicUsize, Ordering};

use super::Request;

/// The table has one slot for this many tokens of the ring, within the limits below.
const TOKENS_PER_SLOT: usize = 4;
const MIN_SLOTS: usize = 1 << 12;
const MAX_SLOTS: usize = 1 << 16;

/// Memory limit for names and members, in bytes per slot. A shard of 15 with a name of 32 bytes takes that much.
const BYTES_PER_SLOT: usize = 96;

/// The number of consecutive slots that may hold a given shard.
const PROBES: usize = 16;

/// A cached shard.
struct Resident {
    /// The low half of the request's hash.
    tag: u32,
    /// The length of the tenant's name, in bytes.
    name_len: u32,
    /// The requested size, the [`words`] of the name, and the members, in one allocation.
    data: Box<[u32]>,
}

/// See the module documentation.
pub(super) struct ResidentShards {
    seed: u64,
    /// The number of slots, a power of two.
    capacity: usize,
    /// Allocated for the first shard, because most rings have none.
    slots: OnceLock<Box<[OnceLock<Resident>]>>,
    /// The total size of the entries' `data`.
    bytes: AtomicUsize,
}

impl ResidentShards {
    /// Creates the table for a ring with this many tokens.
    pub(super) fn new(seed: u64, tokens: usize) -> Self {
        let capacity = (tokens / TOKENS_PER_SLOT).clamp(MIN_SLOTS, MAX_SLOTS).next_power_of_two();
        Self { seed, capacity, slots: OnceLock::new(), bytes: AtomicUsize::new(0) }
    }

    /// Returns the slot of the requested shard.
    #[inline(always)]
    pub(super) fn find(&self, request: &Request<'_>) -> Option<usize> {
        let slots = self.slots.get()?;
        let hash = self.hash(request);
        for slot in self.probes(hash) {
            let resident = slots[slot].get()?;
            if resident.tag == hash as u32 && resident.matches(request) {
                return Some(slot);
            }
        }
        None
    }

    /// Returns the members in a slot that [`Self::find`] or [`Self::insert`] returned.
    #[inline]
    pub(super) fn at(&self, slot: usize) -> &[u32] {
        let resident = self.slots.get().and_then(|slots| slots[slot].get());
        let resident = resident.expect("a filled slot is never emptied");
        &resident.data[1 + (resident.name_len as usize).div_ceil(4)..]
    }

    /// Adds a shard and returns its slot, or `None` if it does not fit.
    pub(super) fn insert(&self, request: &Request<'_>, members: &[u32]) -> Option<usize> {
        let size = u32::try_from(request.size).ok()?;
        let name_len = u32::try_from(request.tenant.len()).ok()?;
        let len = 1 + request.tenant.len().div_ceil(4) + members.len();
        let bytes = len * size_of::<u32>();
        // Concurrent insertions can exceed the limit by one entry each.
        if self.bytes.load(Ordering::Relaxed) + bytes > self.capacity * BYTES_PER_SLOT {
            return None;
        }
        let slots = self.slots.get_or_init(|| (0..self.capacity).map(|_| OnceLock::new()).collect());
        let hash = self.hash(request);
        let entry = || {
            self.bytes.fetch_add(bytes, Ordering::Relaxed);
            let mut data = Vec::with_capacity(len);
            data.push(size);
            data.extend(words(request.tenant));
            data.extend_from_slice(members);
            Resident { tag: hash as u32, name_len, data: data.into_boxed_slice() }
        };
        // A filled slot can match too, if another thread computed the same shard at the same time.
        self.probes(hash).find(|slot| {
            let resident = slots[*slot].get_or_init(entry);
            resident.tag == hash as u32 && resident.matches(request)
        })
    }

    #[inline(always)]
    fn hash(&self, request: &Request<'_>) -> u64 {
        let name = request.tenant.as_bytes();
        let last = name.last_chunk().map_or_else(|| pack(name), |last| u64::from_le_bytes(*last));
        let first = mix(self.seed ^ request.size as u64);
        let hash = name.as_chunks().0.iter().fold(first, |hash, word| mix(hash ^ u64::from_le_bytes(*word)));
        mix(mix(hash ^ last))
    }

    #[inline]
    fn probes(&self, hash: u64) -> impl Iterator<Item = usize> {
        let first = (hash >> u32::BITS) as usize;
        let mask = self.capacity - 1;
        (0..PROBES).map(move |step| first.wrapping_add(step) & mask)
    }
}

impl Resident {
    #[inline(always)]
    fn matches(&self, request: &Request<'_>) -> bool {
        let [size, name @ ..] = &*self.data else { return false };
        *size as usize == request.size
            && self.name_len as usize == request.tenant.len()
            && words(request.tenant).zip(name).all(|(word, known)| word == *known)
    }
}

/// Iterates over a name in groups of four bytes. The last group may be shorter.
#[inline(always)]
fn words(name: &str) -> impl Iterator<Item = u32> {
    let (whole, rest) = name.as_bytes().as_chunks();
    whole.iter().map(|word| u32::from_le_bytes(*word)).chain((!rest.is_empty()).then(|| pack(rest) as u32))
}

/// Returns up to eight bytes as a number.
#[inline(always)]
fn pack(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0, |word, byte| word << 8 | u64::from(*byte))
}

/// Multiplies by 2^64 divided by the golden ratio, and combines both halves of the product.
#[inline]
fn mix(word: u64) -> u64 {
    let product = u128::from(word) * 0x9E37_79B9_7F4A_7C15;
    (product >> 64) as u64 ^ product as u64
}
