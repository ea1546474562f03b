//! Shuffle sharding: each tenant gets a few instances of the ring, hardly ever the same ones as another tenant. So one
//! tenant's load or poisonous data reaches few of the others. (The idea is Amazon's, the choice dskit's.)
//!
//! [`select`]: who is in a shard; `go_random`: the numbers that it is drawn by. What was chosen is kept with the circle
//! that it was chosen of, so it is never out of date: whoever comes, goes or changes makes another circle, and
//! heartbeats make none.
//!
//! Source: dskit de1ec7541c44, ring/ring.go, `shuffleShard`.

use std::fmt;
use std::mem;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use smallvec::SmallVec;

use self::select::{Circle, Selection, Zones};
use super::options::RingOptions;
use super::roster::Roster;
use super::topology::Topology;
use crate::hash::{HashKeys, Map};

mod go_random;
mod select;
#[cfg(test)]
mod tests;

/// Bytes that the members of all shards of one ring may take. One that was dropped is chosen again, in some
/// microseconds.
const MOST_BYTES: usize = 64 << 20;

/// Bytes that look-ups in shards may need besides, for who owns which token. Most shards are never asked that.
const MOST_INDEXED: usize = 256 << 20;

/// What a token takes there, about; and what a shard takes beside the numbers of its members.
const BYTES_OF_TOKEN: usize = 14;
const BYTES_OF_SHARD: usize = 512;

/// Shards of different sizes or times that are kept of one tenant: of one for writes and one for reads, and while the
/// size changes.
const OF_TENANT: usize = 4;

/// The instances of a shard.
#[derive(Debug)]
pub(super) struct Part {
    /// Their numbers in the order of their ids; `None`: everybody.
    pub(super) members: Option<Box<[u32]>>,
    /// Whether it is the same for all tenants, so that there is one only.
    is_for_all: bool,
    /// Who of them owns which keys, once somebody has asked.
    indexed: OnceLock<Indexed>,
}

/// A topology that is counted while it is there.
#[derive(Debug)]
struct Indexed {
    topology: Topology,
    bytes: usize,
    all: Arc<AtomicUsize>,
}

impl Drop for Indexed {
    fn drop(&mut self) {
        self.all.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

/// What is asked for.
#[derive(Clone, Copy)]
pub(super) struct Request<'a> {
    pub(super) tenant: &'a str,
    /// 0: all.
    pub(super) size: usize,
    /// With all who were in the shard this long ago or later; and when that was, in Unix seconds.
    pub(super) lookback: Option<(Duration, i64)>,
}

/// The shards that were chosen of a ring.
pub(super) struct Shards {
    zones: OnceLock<Zones>,
    known: Mutex<Known>,
    /// Bytes of all topologies that shards have.
    indexed: Arc<AtomicUsize>,
}

/// Those asked for lately, and those from before: when there are too many of the first, the second are dropped. So what
/// is in use stays.
struct Known {
    young: Map<Box<str>, SmallVec<[Entry; 1]>>,
    old: Map<Box<str>, SmallVec<[Entry; 1]>>,
    /// Bytes of the young.
    bytes: usize,
}

#[derive(Clone)]
struct Entry {
    size: usize,
    lookback: Duration,
    /// The first and the last date for which the part is right.
    since: (i64, i64),
    /// What it takes.
    bytes: usize,
    part: Arc<Part>,
}

impl Entry {
    fn answers(&self, request: &Request<'_>) -> bool {
        let (lookback, since) = request.lookback.unwrap_or_default();
        self.size == request.size && self.lookback == lookback && self.since.0 <= since && since <= self.since.1
    }
}

impl Shards {
    /// `digest`: that of the ring. Names that collide could only be made by who knows it, and it changes.
    pub(super) fn new(digest: u128) -> Self {
        let keys = HashKeys::of(digest);
        let known = Known { young: Map::with_hasher(keys), old: Map::with_hasher(keys), bytes: 0 };
        Self { zones: OnceLock::new(), known: Mutex::new(known), indexed: Arc::default() }
    }

    /// Who owns which keys of a shard, when there are no others in the ring; `whole`: that of the ring.
    pub(super) fn topology<'a>(
        &self,
        part: &'a Part,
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
            let bytes = topology.tokens() * BYTES_OF_TOKEN;
            self.indexed.fetch_add(bytes, Ordering::Relaxed);
            Indexed { topology, bytes, all: self.indexed.clone() }
        });
        self.make_room();
        &indexed.topology
    }

    /// Drops the shards that nobody asked for lately, if topologies take too much.
    fn make_room(&self) {
        if self.indexed.load(Ordering::Relaxed) > MOST_INDEXED {
            let gone = self.known.lock().age();
            // Not under the lock: it may be much.
            drop(gone);
        }
    }

    /// The shard of a tenant: the one that is known, or else it is chosen.
    pub(super) fn get(
        &self,
        mut request: Request<'_>,
        zone_awareness: bool,
        roster: &Roster,
        topology: &Topology,
    ) -> Arc<Part> {
        let zones = self.zones.get_or_init(|| Zones::of(roster, topology, zone_awareness));
        let is_for_all = zones.are_all_in(request.size);
        if is_for_all {
            (request.tenant, request.size) = ("", 0);
        }
        if let Some(part) = self.known.lock().find(&request) {
            return part;
        }
        let since = request.lookback.map(|(_, since)| since);
        let Selection { members, until } =
            Circle { zones, roster, topology }.select(request.tenant, request.size, since);
        let bytes = BYTES_OF_SHARD + members.as_ref().map_or(0, |members| size_of_val(&**members));
        let part = Arc::new(Part { members, is_for_all, indexed: OnceLock::new() });
        let (lookback, since) = request.lookback.unwrap_or_default();
        let entry = Entry { size: request.size, lookback, since: (since, until), bytes, part: part.clone() };
        self.known.lock().keep(request.tenant, entry);
        part
    }
}

impl Known {
    fn find(&mut self, request: &Request<'_>) -> Option<Arc<Part>> {
        let find = |entries: &SmallVec<[Entry; 1]>| entries.iter().find(|entry| entry.answers(request)).cloned();
        if let Some(entry) = self.young.get(request.tenant).and_then(find) {
            return Some(entry.part);
        }
        let entry = self.old.get(request.tenant).and_then(find)?;
        self.keep(request.tenant, entry.clone());
        Some(entry.part)
    }

    /// Makes the young ones the old ones, and returns those that were old before.
    fn age(&mut self) -> Map<Box<str>, SmallVec<[Entry; 1]>> {
        let empty = Map::with_hasher(*self.young.hasher());
        self.bytes = 0;
        mem::replace(&mut self.old, mem::replace(&mut self.young, empty))
    }

    fn keep(&mut self, tenant: &str, entry: Entry) {
        if self.bytes + entry.bytes > MOST_BYTES / 2 {
            self.age();
        }
        if !self.young.contains_key(tenant) {
            self.young.insert(tenant.into(), SmallVec::new());
        }
        let Some(entries) = self.young.get_mut(tenant) else { return };
        let replaced = entries.iter().position(|known| (known.size, known.lookback) == (entry.size, entry.lookback));
        if let Some(gone) = replaced.or_else(|| (entries.len() == OF_TENANT).then_some(0)) {
            self.bytes -= entries.remove(gone).bytes;
        }
        self.bytes += entry.bytes;
        entries.push(entry);
    }
}

impl fmt::Debug for Shards {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Shards").field("bytes", &self.known.lock().bytes).finish_non_exhaustive()
    }
}
