//! Shuffle sharding: each tenant gets a small subset of the ring that rarely equals another tenant's. One tenant's load
//! or bad data then affects few others. The idea is Amazon's, and the selection algorithm is dskit's.
//!
//! [`select`] chooses the members, using the random numbers from `go_random`. Shards are cached with the topology that
//! they were chosen from, so they are never stale. Any ring change other than a heartbeat creates a new topology.
//!
//! The cache has two levels. The first shards requested become [`resident`] and are read without any write to shared
//! memory. Once that level is full, further shards go to a locked cache that evicts unused entries. Shards with a
//! lookback always go there, because they expire as time passes and the first level cannot remove them.
//!
//! A shard's data grows with its use. Selecting it yields only the members. The first key lookup adds their sorted
//! tokens, and a shard that receives many lookups also gets an index like that of the whole ring.
//!
//! Source: dskit de1ec7541c44, ring/ring.go, `shuffleShard`.

use std::fmt;
use std::mem;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use smallvec::SmallVec;

use self::budget::Reservation;
use self::resident::ResidentShards;
use self::select::{RingView, Selection, Zones};
use super::instance_table::InstanceTable;
use super::options::RingOptions;
use super::topology::Topology;
use crate::hash::{HashKeys, Map};

mod budget;
mod go_random;
mod resident;
mod select;
#[cfg(test)]
mod tests;

/// Memory limit for the cached member lists of one ring, in bytes. An evicted shard takes microseconds to recompute.
const MAX_CACHE_BYTES: usize = 64 << 20;

/// Memory limit for the token ownership data of shards, in bytes. Most shards never need that data.
const MAX_TOPOLOGY_BYTES: usize = 256 << 20;

/// Memory limit for the indexes of shards, in bytes. Beyond it, lookups in further shards walk the shard's tokens.
const MAX_INDEX_BYTES: usize = 64 << 20;

/// Approximate memory use of a shard's topology or index, in bytes: per token of the shard, and per instance of the
/// whole ring.
const BYTES_PER_TOKEN: usize = 14;
const BYTES_PER_INSTANCE: usize = 16;

/// Approximate memory use of a shard, in bytes, excluding its member list.
const BYTES_PER_SHARD: usize = 512;

/// A shard is indexed after one lookup per this many tokens. By then, walking has cost about as much as indexing will.
const TOKENS_PER_WALK: usize = 16;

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
    plain: OnceLock<Box<ShardTopology>>,
    /// The number of lookups before `indexed` was set.
    walks: AtomicUsize,
    /// The topology with an index, once the shard is busy. `None` if the memory limit did not allow one.
    indexed: OnceLock<Option<Box<ShardTopology>>>,
}

#[derive(Debug)]
struct ShardTopology {
    topology: Topology,
    _memory: Reservation,
}

impl ShardMembers {
    const fn new(members: Option<Box<[u32]>>, is_for_all: bool) -> Self {
        Self { members, is_for_all, plain: OnceLock::new(), walks: AtomicUsize::new(0), indexed: OnceLock::new() }
    }

    /// Returns the shard's indexed topology, if it has one.
    #[inline]
    pub(crate) fn indexed(&self) -> Option<&Topology> {
        self.indexed.get()?.as_ref().map(|indexed| &indexed.topology)
    }
}

/// A reference to a shard in a [`ShardCache`]. It is valid only with the cache that returned it.
#[derive(Clone, Debug)]
pub(crate) enum CachedShard {
    /// A slot in the first level.
    Resident(usize),
    /// An entry of the second level, which may have been evicted since.
    Evictable(Arc<ShardMembers>),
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

impl<'a> Request<'a> {
    #[inline]
    pub(crate) const fn new(tenant: &'a str, size: usize) -> Self {
        Self { tenant, size, lookback: None }
    }

    /// Adds a lookback period that ends at `now`, the time since the Unix epoch.
    pub(crate) fn with_lookback(self, lookback: Duration, now: Duration) -> Self {
        let since = i64::try_from(now.saturating_sub(lookback).as_secs()).unwrap_or(i64::MAX);
        Self { lookback: (!lookback.is_zero()).then_some((lookback, since)), ..self }
    }
}

/// The shard cache of one ring.
pub(crate) struct ShardCache {
    zones: OnceLock<Zones>,
    resident: ResidentShards,
    known: Mutex<Generations>,
    /// The total size of all shard topologies, in bytes.
    topology_bytes: Arc<AtomicUsize>,
    /// The total size of all shard indexes, in bytes.
    index_bytes: Arc<AtomicUsize>,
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
    validity: Validity,
    /// The entry's size, in bytes.
    bytes: usize,
    part: Arc<ShardMembers>,
}

/// The requests of a tenant that a cached shard satisfies.
#[derive(Clone, Copy)]
struct Validity {
    size: usize,
    lookback: Duration,
    /// The inclusive range of lookback start times for which the shard is valid.
    since: (i64, i64),
}

impl Validity {
    fn matches(&self, request: &Request<'_>) -> bool {
        let (lookback, since) = request.lookback.unwrap_or_default();
        self.size == request.size && self.lookback == lookback && self.since.0 <= since && since <= self.since.1
    }
}

/// Returns the approximate size of a topology of these members, in bytes. An index takes at most as much again.
fn topology_size(members: &[u32], table: &InstanceTable) -> usize {
    let tokens: usize = members.iter().map(|number| table.at(*number).tokens.len()).sum();
    tokens * BYTES_PER_TOKEN + table.numbers() * BYTES_PER_INSTANCE
}

impl ShardCache {
    /// Creates an empty cache whose hash keys derive from the ring's `digest`. To craft colliding tenant names, an
    /// attacker would need that digest, which changes with the ring.
    pub(crate) fn new(digest: u128) -> Self {
        let keys = HashKeys::from_secret(digest);
        let known = Generations { young: Map::with_hasher(keys), old: Map::with_hasher(keys), bytes: 0 };
        Self {
            zones: OnceLock::new(),
            resident: ResidentShards::new(digest as u64),
            known: Mutex::new(known),
            topology_bytes: Arc::default(),
            index_bytes: Arc::default(),
        }
    }

    /// Returns the members of a shard that [`Self::get`] returned.
    #[inline]
    pub(crate) fn members<'a>(&'a self, shard: &'a CachedShard) -> &'a ShardMembers {
        match shard {
            CachedShard::Resident(slot) => self.resident.at(*slot),
            CachedShard::Evictable(part) => part,
        }
    }

    /// Returns the topology of a shard as if it were the entire ring, for one lookup. `whole` is the full ring's
    /// topology.
    pub(crate) fn topology<'a>(
        &self,
        part: &'a ShardMembers,
        table: &InstanceTable,
        options: &RingOptions,
        whole: &'a Topology,
    ) -> &'a Topology {
        let Some(members) = &part.members else { return whole };
        let mut is_new = false;
        let plain = part.plain.get_or_init(|| {
            is_new = true;
            let topology = Topology::plain(&table.part(members), options);
            let memory = Reservation::new(&self.topology_bytes, topology_size(members, table));
            Box::new(ShardTopology { topology, _memory: memory })
        });
        if is_new {
            self.evict_if_full();
        }
        let plain = &plain.topology;
        // The shard of all tenants is certain to be busy. Exactly one lookup reaches the threshold and builds the
        // index, so the others do not wait for it.
        let due = if part.is_for_all { 0 } else { plain.tokens() / TOKENS_PER_WALK };
        if part.indexed.get().is_none() && part.walks.fetch_add(1, Ordering::Relaxed) == due {
            part.indexed.get_or_init(|| {
                let limit = if part.is_for_all { usize::MAX } else { MAX_INDEX_BYTES };
                let memory = Reservation::within(&self.index_bytes, topology_size(members, table), limit)?;
                // Building on `plain` shares its tokens.
                let members = table.part(members);
                let topology = Topology::build(&members, options, Some((plain, &members)));
                Some(Box::new(ShardTopology { topology, _memory: memory }))
            });
        }
        part.indexed().unwrap_or(plain)
    }

    /// Evicts the old generation if topologies exceed their memory limit.
    fn evict_if_full(&self) {
        if self.topology_bytes.load(Ordering::Relaxed) > MAX_TOPOLOGY_BYTES {
            let gone = self.known.lock().rotate();
            // Drop outside the lock, because the map may be large.
            drop(gone);
        }
    }

    /// Returns a tenant's shard from the cache, or computes it.
    #[inline(always)]
    pub(crate) fn get(
        &self,
        mut request: Request<'_>,
        zone_awareness: bool,
        table: &InstanceTable,
        topology: &Topology,
    ) -> CachedShard {
        let zones = self.zones.get_or_init(|| Zones::of(table, topology, zone_awareness));
        if zones.includes_all(request.size) {
            request.tenant = "";
            request.size = 0;
        }
        match self.resident.find(&request) {
            Some(slot) => CachedShard::Resident(slot),
            None => self.get_evictable_or_select(request, RingView { zones, table, topology }),
        }
    }

    #[inline(never)]
    fn get_evictable_or_select(&self, request: Request<'_>, ring: RingView<'_>) -> CachedShard {
        if let Some(part) = self.known.lock().find(&request) {
            return CachedShard::Evictable(part);
        }
        let since = request.lookback.map(|(_, since)| since);
        let Selection { members, until } = ring.select(request.tenant, request.size, since);
        let bytes = BYTES_PER_SHARD + members.as_ref().map_or(0, |members| size_of_val(&**members));
        let grown = bytes + members.as_ref().map_or(0, |members| topology_size(members, ring.table));
        match self.resident.insert(&request, ShardMembers::new(members, request.size == 0), grown) {
            Ok(slot) => CachedShard::Resident(slot),
            Err(part) => {
                let (lookback, since) = request.lookback.unwrap_or_default();
                let validity = Validity { size: request.size, lookback, since: (since, until) };
                let part = Arc::new(part);
                self.known.lock().keep(request.tenant, Entry { validity, bytes, part: part.clone() });
                CachedShard::Evictable(part)
            }
        }
    }
}

impl Generations {
    fn find(&mut self, request: &Request<'_>) -> Option<Arc<ShardMembers>> {
        let find =
            |entries: &SmallVec<[Entry; 1]>| entries.iter().find(|entry| entry.validity.matches(request)).cloned();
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
        let kind = |entry: &Entry| (entry.validity.size, entry.validity.lookback);
        let replaced = entries.iter().position(|known| kind(known) == kind(&entry));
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
