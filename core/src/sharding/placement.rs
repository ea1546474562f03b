//! Maps keys to shards and shards to instances.
//!
//! All versions must compute the same results, so this module uses only integer arithmetic and is pinned by test
//! vectors.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use crate::hash::mix;

/// The number of fractional bits in a score.
const FRACTION: u32 = 32;

/// Returns the shard of a key. The key is mixed first, so that similar keys spread over all shards.
#[inline]
#[must_use]
pub fn shard_of_key(key: u32, shards: u32) -> u32 {
    (((mix(u64::from(key)) >> 32) * u64::from(shards)) >> 32) as u32
}

/// Hashes a name into `seed`.
pub(super) fn hash_name(seed: u64, name: &str) -> u64 {
    mix(name.bytes().fold(seed, |hash, byte| mix(hash ^ u64::from(byte))))
}

/// Returns, for each shard, the index in `instances` of the instance that should run it. Returns `None` for every shard
/// if no instance has a positive weight. `instances` holds ids and weights, sorted by id.
///
/// This is weighted rendezvous hashing with bounded loads. Pairs of shard and instance are matched in the order of
/// their scores, and an instance accepts at most 1.1 times its fair share, rounded up. The table's name is part of the
/// hash, so that small tables do not all choose the same instance.
#[must_use]
pub fn place(table: &str, shards: u32, instances: &[(&str, u32)]) -> Vec<Option<usize>> {
    let total: u128 = instances.iter().map(|(_, weight)| u128::from(*weight)).sum();
    let salt = hash_name(0, table);
    let candidate = |(index, (id, weight)): (usize, &(&str, u32))| {
        let capacity = (11 * u128::from(shards) * u128::from(*weight)).div_ceil(10 * total);
        Candidate { index, seed: hash_name(salt, id), weight: u64::from(*weight), capacity: capacity as u64 }
    };
    let mut open: Vec<_> = instances.iter().enumerate().filter(|(_, (_, weight))| *weight > 0).map(candidate).collect();
    let mut queue: BinaryHeap<_> = (0..shards).filter_map(|shard| best(shard, &open)).collect();
    let mut targets = vec![None; shards as usize];
    while let Some(Reverse(Bid { shard, index, .. })) = queue.pop() {
        let Ok(at) = open.binary_search_by_key(&index, |candidate| candidate.index) else {
            queue.extend(best(shard, &open));
            continue;
        };
        targets[shard as usize] = Some(index);
        open[at].capacity -= 1;
        if open[at].capacity == 0 {
            open.remove(at);
        }
    }
    targets
}

/// An instance that can accept more shards.
struct Candidate {
    index: usize,
    seed: u64,
    weight: u64,
    capacity: u64,
}

/// A candidate's score for a shard. Bids compare by their fields, in this order.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Bid {
    score: u64,
    shard: u32,
    /// The candidate's index.
    index: usize,
}

/// Finds the candidate with the lowest score for `shard`.
fn best(shard: u32, candidates: &[Candidate]) -> Option<Reverse<Bid>> {
    // Scores are shifted before the division, so that large weights keep their precision.
    const SHIFT: u32 = 24;
    let shard_seed = mix(u64::from(shard));
    let mut lowest = u64::MAX;
    let mut winner = None;
    for candidate in candidates {
        let draw = mix(candidate.seed ^ shard_seed) >> FRACTION;
        // `exponential(draw)` is at least `draw`, so most candidates can be ruled out without computing it.
        if draw << SHIFT >= lowest.saturating_mul(candidate.weight) {
            continue;
        }
        let score = (exponential(draw) << SHIFT) / candidate.weight;
        if score < lowest {
            lowest = score;
            winner = Some(candidate.index);
        }
    }
    winner.map(|index| Reverse(Bid { score: lowest, shard, index }))
}

/// Returns `-log2(1 - draw)` in fixed point, for a `draw` in `[0, 1)`. If each candidate's result is divided by its
/// weight, a candidate's chance of having the lowest is proportional to that weight.
fn exponential(draw: u64) -> u64 {
    let rest = (1_u64 << FRACTION) - draw;
    let whole = rest.ilog2();
    // Each squaring of the mantissa yields one bit of the logarithm.
    let mut mantissa = u128::from(rest) << (62 - whole);
    let mut logarithm = u64::from(whole);
    for _ in 0..FRACTION {
        mantissa = (mantissa * mantissa) >> 62;
        let bit = (mantissa >> 63) as u32;
        mantissa >>= bit;
        logarithm = (logarithm << 1) | u64::from(bit);
    }
    (u64::from(FRACTION) << FRACTION) - logarithm
}
