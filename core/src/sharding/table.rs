//! The snapshot of shard owners that is used to route requests.

use std::sync::Arc;

use super::placement::shard_of_key;

/// An instance that runs shards.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Peer {
    /// The instance's id in the ring.
    pub id: Arc<str>,
    /// The instance's address in the ring, as `host:port`.
    pub addr: Arc<str>,
}

impl Peer {
    /// Creates a peer.
    pub fn new(id: impl Into<Arc<str>>, addr: impl Into<Arc<str>>) -> Self {
        Self { id: id.into(), addr: addr.into() }
    }
}

/// An immutable snapshot of the instance that runs each shard, as one node knows it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShardTable {
    pub(super) owners: Vec<Option<Peer>>,
}

impl ShardTable {
    #[doc(hidden)]
    #[must_use]
    pub fn empty(shards: u32) -> Self {
        Self { owners: vec![None; shards as usize] }
    }

    /// Returns the number of shards.
    #[inline]
    #[must_use]
    pub fn shards(&self) -> u32 {
        self.owners.len() as u32
    }

    /// Returns the shard that contains a key.
    #[inline]
    #[must_use]
    pub fn shard_of(&self, key: u32) -> u32 {
        shard_of_key(key, self.shards())
    }

    /// Returns the instance that runs a key's shard, or `None` while the shard is in transit. Does not allocate.
    #[inline]
    #[must_use]
    pub fn owner(&self, key: u32) -> Option<&Peer> {
        self.owner_of_shard(self.shard_of(key))
    }

    /// Returns the instance that runs a shard, or `None` if the shard is in transit or does not exist.
    #[inline]
    #[must_use]
    pub fn owner_of_shard(&self, shard: u32) -> Option<&Peer> {
        self.owners.get(shard as usize)?.as_ref()
    }
}
