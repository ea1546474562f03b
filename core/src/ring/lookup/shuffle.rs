//! Shuffle sharding: each tenant gets a small subset of the ring that rarely equals another tenant's. One tenant's load
//! or bad data then affects few others. The idea is Amazon's, and the selection algorithm is dskit's.
//!
//! [`select`] chooses the members, using the random numbers from `go_random`. Shards are cached with the topology that
//! they were chosen from, so they are never stale. Any ring change other than a heartbeat creates a new topology.
//!
//! Source: dskit de1ec7541c44, ring/ring.go, `shuffleShard`.

use std::fmt;
use std::mem;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use smallvec::SmallVec;

use self::select::{RingView, Selection, Zones};
use super::options::RingOptions;
use super::roster::Roster;
use super::topology::Topology;
use crate::hash::{HashKeys, Map};

mod go_random;
mod select;
#[cfg(test)]
mod tests;

/// Memory limit for the cached member lists of one ring, in bytes. An evicted shard takes microseconds to recompute.
const MAX_CACHE_BYTES: usize = 64 << 20;

/// Memory limit for the token ownership data of shards, in bytes. Most shards never need that data.
const MAX_TOPOLOGY_BYTES: usize = 256 << 20;

/// Approximate memory use in bytes: per token of a shard's ownership data, and per shard excluding its member list.
const BYTES_PER_TOKEN: usize = 14;
const BYTES_PER_SHARD: usize = 512;

/// Maximum cached shards per tenant. Allows one for writes and one for reads, each in two sizes during a resize.
const MAX_SHARDS_PER_TENANT: usize = 4;

/// The instances of a shard.
#[derive(Debug)]
pub(crate) struct ShardMembers {
    /// Instance numbers in id order, or `None` for all instances.
    pub(crate) members: Option<Box<[u32]>>,
    /// Whether this shard is the same for all tenants, and so is cached only once.
    is_for_all: bool,
    /// Token ownership within the shard, computed on first use.
    indexed: OnceLock<ShardTopology>,
}

/// A topology whose size is added to a shared total until it is dropped.
#[derive(Debug)]
struct ShardTopology {
    topology: Topology,
    bytes: usize,
    all: Arc<AtomicUsize>,
}

impl Drop for ShardTopology {
    fn drop(&mut self) {
        self.all.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

/// The parameters of a shard.
#[derive(Clone, Copy)]
pub(crate) struct Request<'a> {
    pub(crate) tenant: &'a str,
    /// The shard size, or 0 for all instances.
    pub(crate) size: usize,
    /// The lookback period and its start, in Unix seconds.
    pub(crate) lookback: Option<(Duration, i64)>,
}

/// The shard cache of one ring.
pub(crate) struct ShardCache {
    zones: OnceLock<Zones>,
    known: Mutex<Generations>,
    /// The total size of all shard topologies, in bytes.
    indexed: Arc<AtomicUsize>,
}

/// A two-generation cache. When the young generation is full, the old one is dropped, so shards in use stay cached.
struct Generations {
    young: Map<Box<str>, SmallVec<[Entry; 1]>>,
    old: Map<Box<str>, SmallVec<[Entry; 1]>>,
    /// The size of the young generation, in bytes.
    bytes: usize,
}

#[derive(Clone)]
struct Entry {
    size: usize,
    lookback: Duration,
    /// The inclusive range of lookback start times for which the shard is valid.
    since: (i64, i64),
    /// The entry's size, in bytes.
    bytes: usize,
    part: Arc<ShardMembers>,
}

impl Entry {
    fn matches(&self, request: &Request<'_>) -> bool {
        let (lookback, since) = request.lookback.unwrap_or_default();
        self.size == request.size && self.lookback == lookback && self.since.0 <= since && since <= self.since.1
    }
}

impl ShardCache {
    /// Creates an empty cache whose hash keys derive from the ring's `digest`. To craft colliding tenant names, an
    /// attacker would need that digest, which changes with the ring.
    pub(crate) fn new(digest: u128) -> Self {
        let keys = HashKeys::from_secret(digest);
        let known = Generations { young: Map::with_hasher(keys), old: Map::with_hasher(keys), bytes: 0 };
        Self { zones: OnceLock::new(), known: Mutex::new(known), indexed: Arc::default() }
    }

    /// Returns the topology of a shard as if it were the entire ring. `whole` is the full ring's topology.
    pub(crate) fn topology<'a>(
        &self,
        part: &'a ShardMembers,
        roster: &Roster,
        options: &RingOptions,
        whole: &'a Topology,
    ) -> &'a Topology {
        let Some(members) = &part.members else { return whole };
        if let Some(indexed) = part.indexed.get() {
            return &indexed.topology;
        }
        let indexed = part.indexed.get_or_init(|| {
            let members = roster.part(members);
            let topology = match part.is_for_all {
                true => Topology::build(&members, options, None),
                false => Topology::plain(&members, options),
            };
            let bytes = topology.tokens() * BYTES_PER_TOKEN;
            self.indexed.fetch_add(bytes, Ordering::Relaxed);
            ShardTopology { topology, bytes, all: self.indexed.clone() }
        });
        self.evict_if_full();
        &indexed.topology
    }

    /// Evicts the old generation if topologies exceed their memory limit.
    fn evict_if_full(&self) {
        if self.indexed.load(Ordering::Relaxed) > MAX_TOPOLOGY_BYTES {
            let gone = self.known.lock().rotate();
            // Drop outside the lock, because the map may be large.
            drop(gone);
        }
    }

    /// Returns a tenant's shard from the cache, or computes it.
    pub(crate) fn get(
        &self,
        mut request: Request<'_>,
        zone_awareness: bool,
        roster: &Roster,
        topology: &Topology,
    ) -> Arc<ShardMembers> {
        let zones = self.zones.get_or_init(|| Zones::of(roster, topology, zone_awareness));
        let is_for_all = zones.includes_all(request.size);
        if is_for_all {
            (request.tenant, request.size) = ("", 0);
        }
        if let Some(part) = self.known.lock().find(&request) {
            return part;
        }
        let since = request.lookback.map(|(_, since)| since);
        let Selection { members, until } =
            RingView { zones, roster, topology }.select(request.tenant, request.size, since);
        let bytes = BYTES_PER_SHARD + members.as_ref().map_or(0, |members| size_of_val(&**members));
        let part = Arc::new(ShardMembers { members, is_for_all, indexed: OnceLock::new() });
        let (lookback, since) = request.lookback.unwrap_or_default();
        let entry = Entry { size: request.size, lookback, since: (since, until), bytes, part: part.clone() };
        self.known.lock().keep(request.tenant, entry);
        part
    }
}

impl Generations {
    fn find(&mut self, request: &Request<'_>) -> Option<Arc<ShardMembers>> {
        let find = |entries: &SmallVec<[Entry; 1]>| entries.iter().find(|entry| entry.matches(request)).cloned();
        if let Some(entry) = self.young.get(request.tenant).and_then(find) {
            return Some(entry.part);
        }
        let entry = self.old.get(request.tenant).and_then(find)?;
        self.keep(request.tenant, entry.clone());
        Some(entry.part)
    }

    /// Turns the young generation into the old one and returns the previous old one.
    fn rotate(&mut self) -> Map<Box<str>, SmallVec<[Entry; 1]>> {
        let empty = Map::with_hasher(*self.young.hasher());
        self.bytes = 0;
        mem::replace(&mut self.old, mem::replace(&mut self.young, empty))
    }

    fn keep(&mut self, tenant: &str, entry: Entry) {
        if self.bytes + entry.bytes > MAX_CACHE_BYTES / 2 {
            self.rotate();
        }
        if !self.young.contains_key(tenant) {
            self.young.insert(tenant.into(), SmallVec::new());
        }
        let Some(entries) = self.young.get_mut(tenant) else { return };
        let replaced = entries.iter().position(|known| (known.size, known.lookback) == (entry.size, entry.lookback));
        if let Some(gone) = replaced.or_else(|| (entries.len() == MAX_SHARDS_PER_TENANT).then_some(0)) {
            self.bytes -= entries.remove(gone).bytes;
        }
        self.bytes += entry.bytes;
        entries.push(entry);
    }
}

impl fmt::Debug for ShardCache {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Shards").field("bytes", &self.known.lock().bytes).finish_non_exhaustive()
    }
}
