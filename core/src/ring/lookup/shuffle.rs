//! Shuffle sharding: each tenant gets a small subset of the ring that rarely equals another tenant's. One tenant's load
//! or bad data then affects few others. The idea is Amazon's, and the selection algorithm is dskit's.
//!
//! [`select`] chooses the members, using the random numbers from `go_random`. Shards are cached with the topology that
//! they were chosen from, so they are never stale. Any ring change other than a heartbeat creates a new topology.
//!
//! Only a shard's members are cached, because [`ShardRing`](super::topology::ShardRing) needs nothing else to look up a
//! key. The first shards requested become [`resident`], and are read without any write to shared memory. Once that
//! table is full, further shards are selected on each request. Shards with a lookback expire as time passes, so they go
//! to a locked cache that evicts unused entries.
//!
//! Source: dskit de1ec7541c44, ring/ring.go, `shuffleShard`.

use std::fmt;
use std::mem;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use smallvec::SmallVec;

use self::resident::ResidentShards;
use self::select::{RingView, Selection, Zones};
use super::instance_table::InstanceTable;
use super::topology::Topology;
use crate::hash::{HashKeys, Map};

mod go_random;
mod resident;
mod select;
#[cfg(test)]
mod tests;

/// Memory limit for the cached shards with a lookback of one ring, in bytes.
const MAX_LOOKBACK_BYTES: usize = 8 << 20;

/// Approximate memory use of a cached shard with a lookback, in bytes, excluding its members and the tenant's name.
const BYTES_PER_LOOKBACK: usize = 160;

/// Maximum cached shards with a lookback per tenant. Allows two periods, each in two sizes during a resize.
const MAX_SHARDS_PER_TENANT: usize = 4;

/// The members of a shard. It is valid only with the [`ShardCache`] that returned it.
#[derive(Clone, Debug)]
pub(crate) enum CachedShard {
    /// All instances of the ring.
    Whole,
    /// All instances that are not read-only.
    Writable,
    /// A slot among the resident shards.
    Resident(usize),
    /// Instance numbers in id order.
    Listed(Arc<[u32]>),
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
    /// The members of [`CachedShard::Writable`], or `None` if no instance is read-only.
    writable: OnceLock<Option<Box<[u32]>>>,
    resident: ResidentShards,
    lookbacks: Mutex<Generations>,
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
    shard: CachedShard,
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

impl ShardCache {
    /// Creates an empty cache for a ring with this many `tokens`. Its hash keys derive from the ring's `digest`. To craft
    /// colliding tenant names, an attacker would need that digest, which changes with the ring.
    pub(crate) fn new(digest: u128, tokens: usize) -> Self {
        let keys = HashKeys::from_secret(digest);
        let lookbacks = Generations { young: Map::with_hasher(keys), old: Map::with_hasher(keys), bytes: 0 };
        Self {
            zones: OnceLock::new(),
            writable: OnceLock::new(),
            resident: ResidentShards::new(digest as u64, tokens),
            lookbacks: Mutex::new(lookbacks),
        }
    }

    /// Returns the members of a shard that [`Self::get`] returned, as instance numbers in id order. Returns `None` for
    /// all instances.
    #[inline]
    pub(crate) fn members<'a>(&'a self, shard: &'a CachedShard) -> Option<&'a [u32]> {
        match shard {
            CachedShard::Whole => None,
            CachedShard::Writable => self.writable.get()?.as_deref(),
            CachedShard::Resident(slot) => Some(self.resident.at(*slot)),
            CachedShard::Listed(members) => Some(members),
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
        let ring = RingView { zones, table, topology };
        if zones.includes_all(request.size) {
            request.tenant = "";
            request.size = 0;
        }
        if let Some((lookback, since)) = request.lookback {
            return self.get_with_lookback(request, lookback, since, ring);
        }
        if request.size == 0 {
            self.writable.get_or_init(|| ring.select("", 0, None).members);
            return CachedShard::Writable;
        }
        match self.resident.find(&request) {
            Some(slot) => CachedShard::Resident(slot),
            None => self.select(request, ring),
        }
    }

    #[inline(never)]
    fn select(&self, request: Request<'_>, ring: RingView<'_>) -> CachedShard {
        let members = ring.select(request.tenant, request.size, None).members;
        let members = members.unwrap_or_else(|| ring.table.numbered().map(|(number, _)| number).collect());
        match self.resident.insert(&request, &members) {
            Some(slot) => CachedShard::Resident(slot),
            None => CachedShard::Listed(members.into()),
        }
    }

    #[inline(never)]
    fn get_with_lookback(
        &self,
        request: Request<'_>,
        lookback: Duration,
        since: i64,
        ring: RingView<'_>,
    ) -> CachedShard {
        if let Some(shard) = self.lookbacks.lock().find(&request) {
            return shard;
        }
        let Selection { members, until } = ring.select(request.tenant, request.size, Some(since));
        let bytes = BYTES_PER_LOOKBACK + request.tenant.len() + members.as_deref().map_or(0, size_of_val);
        let shard = members.map_or(CachedShard::Whole, |members| CachedShard::Listed(members.into()));
        let validity = Validity { size: request.size, lookback, since: (since, until) };
        self.lookbacks.lock().keep(request.tenant, Entry { validity, bytes, shard: shard.clone() });
        shard
    }
}

impl Generations {
    fn find(&mut self, request: &Request<'_>) -> Option<CachedShard> {
        let find =
            |entries: &SmallVec<[Entry; 1]>| entries.iter().find(|entry| entry.validity.matches(request)).cloned();
        if let Some(entry) = self.young.get(request.tenant).and_then(find) {
            return Some(entry.shard);
        }
        let entry = self.old.get(request.tenant).and_then(find)?;
        self.keep(request.tenant, entry.clone());
        Some(entry.shard)
    }

    fn keep(&mut self, tenant: &str, entry: Entry) {
        if self.bytes + entry.bytes > MAX_LOOKBACK_BYTES / 2 {
            let empty = Map::with_hasher(*self.young.hasher());
            self.old = mem::replace(&mut self.young, empty);
            self.bytes = 0;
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
        f.debug_struct("Shards").finish_non_exhaustive()
    }
}
