//! Divides work into a fixed number of shards and assigns each shard to one node. Superseded by `crate::sharding`.

#![allow(deprecated, reason = "the deprecated items use each other")]

use std::sync::Arc;

use annulus_core::ring::{Operation, Owner, Snapshot};
use futures_core::Stream;
use futures_util::{StreamExt, stream};

use super::RingHandle;

/// A change in the shards assigned to this node, yielded by [`RingHandle::shards`].
#[derive(Clone, Debug)]
#[deprecated(note = "use `sharding::Sharding`, which starts and stops shards itself")]
pub struct ShardChange {
    /// Shards newly assigned to this node.
    pub started: Vec<u32>,
    /// Shards no longer assigned to this node.
    pub stopped: Vec<u32>,
    /// The snapshot that the change was computed from.
    pub snapshot: Arc<Snapshot>,
}

/// Returns the shard that contains `key`, with the key space split into `shards` equal ranges numbered from 0.
#[deprecated(note = "use `ShardRouter::shard_of` with `sharding::Sharding`; it maps keys to different shards")]
#[must_use]
pub fn shard_of(key: u32, shards: u32) -> u32 {
    ((u64::from(key) * u64::from(shards.max(1))) >> 32) as u32
}

/// Returns the key that represents a shard: the owner of this key gets the whole shard. The key lies at a pseudo-random
/// offset within the shard, because evenly spaced keys could line up with evenly spaced tokens and give all shards to
/// one node.
fn key_of(shard: u32, shards: u32) -> u32 {
    let begin = (u64::from(shard) << 32).div_ceil(u64::from(shards));
    let width = ((1 << 32) / u64::from(shards)).saturating_sub(1).max(1);
    // MurmurHash3's finalizer, which spreads consecutive inputs.
    let mut mixed = shard.wrapping_add(0x9e37_79b9);
    mixed = (mixed ^ (mixed >> 16)).wrapping_mul(0x85eb_ca6b);
    mixed = (mixed ^ (mixed >> 13)).wrapping_mul(0xc2b2_ae35);
    (begin + u64::from(mixed ^ (mixed >> 16)) % width) as u32
}

impl RingHandle {
    /// Returns the instance to which [`RingHandle::shards`] assigns a shard, out of `shards`. Returns `None` if there is
    /// no such shard or no instance can serve.
    ///
    /// Send a request for `key` to `ring.shard_owner(shard_of(key, shards), shards)`. [`RingHandle::owner`] of the same
    /// key is often another instance.
    #[deprecated(note = "use `ShardRouter::owner` with `sharding::Sharding`; it assigns different owners")]
    #[must_use]
    pub fn shard_owner(&self, shard: u32, shards: u32) -> Option<Owner> {
        (shard < shards).then(|| self.owner(key_of(shard, shards), Operation::WriteNoExtend))?
    }

    /// Splits the key space into `shards` parts (see [`shard_of`]) and returns a stream of changes to the parts
    /// assigned to this node. Route requests by [`RingHandle::shard_owner`].
    ///
    /// The first item lists the node's current shards, and is not yielded until it has at least one. When the node
    /// shuts down, a last item stops all of them.
    ///
    /// Each shard is assigned to one node. When a node leaves or dies, its shards are spread over the other nodes and
    /// no other shard moves. Use many more shards than nodes, and never change the number. With 128 shards, each of
    /// three nodes gets between 30 and 55.
    ///
    /// An assignment is not a lock. Nodes see a change at different times, so a shard may briefly have two nodes or
    /// none. See the [embedding guide](crate::embedding#ownership-is-not-a-lock).
    #[deprecated(note = "use `sharding::Sharding`, which hands shards off in order; it maps keys to different shards")]
    pub fn shards(&self, shards: u32) -> impl Stream<Item = ShardChange> + Send + Unpin + use<> {
        let own: Arc<str> = self.shared.own.as_deref().unwrap_or_default().into();
        let owned = move |ring: &Snapshot| -> Vec<u32> {
            let is_ours = |shard: &u32| {
                ring.owner(key_of(*shard, shards), Operation::WriteNoExtend).is_some_and(|one| one.id == own)
            };
            (0..shards).filter(is_ours).collect()
        };
        // Fuse the snapshots: when they end, this stream may yield one last item and then poll them again.
        let begin = (self.snapshots().fuse(), Vec::<u32>::new(), self.snapshot());
        Box::pin(stream::unfold(begin, move |(mut snapshots, had, mut snapshot)| {
            let owned = owned.clone();
            async move {
                loop {
                    let has = match snapshots.next().await {
                        Some(next) => {
                            snapshot = next;
                            owned(&snapshot)
                        }
                        None if had.is_empty() => return None,
                        None => Vec::new(),
                    };
                    if has != had {
                        let not_in = |list: &[u32], other: &[u32]| {
                            list.iter().copied().filter(|shard| other.binary_search(shard).is_err()).collect::<Vec<_>>()
                        };
                        let started = not_in(&has, &had);
                        let stopped = not_in(&had, &has);
                        let change = ShardChange { started, stopped, snapshot: snapshot.clone() };
                        return Some((change, (snapshots, has, snapshot)));
                    }
                }
            }
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shards_are_balanced_with_evenly_spaced_tokens() {
        for tokens in [128_u32, 256] {
            let mut counts = [0; 3];
            for shard in 0..tokens {
                // Simulate a ring in which three nodes own evenly spaced tokens in turn, and find the shard's node.
                let place = (u64::from(key_of(shard, tokens)) * u64::from(3 * tokens)) >> 32;
                counts[(place % 3) as usize] += 1;
            }
            assert!(counts.iter().all(|count| (tokens / 5..tokens / 2).contains(count)), "{tokens}: {counts:?}");
        }
    }

    #[test]
    fn each_shard_key_maps_back_to_its_shard() {
        assert_eq!([shard_of(0, 64), shard_of(u32::MAX, 64)], [0, 63]);
        for shards in [1, 3, 64, 1000] {
            assert!((0..shards).all(|shard| shard_of(key_of(shard, shards), shards) == shard), "{shards}");
        }
    }
}
