//! Finds the entries of a map by their digests. An index exists only while its map is being repaired.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::kv::gossip::repair::entry_digests::{EntryChange, Version};
use crate::kv::gossip::repair::sketch::Sketch;
use crate::kv::gossip::state::packed::MAX_PACKED_BYTES;
use crate::kv::gossip::state::stored::Stored;

/// How long an index is kept at least after its last use.
const LIFETIME: Duration = Duration::from_secs(300);

/// Number of outdated digests that an index remembers, because a response to an earlier outline may name them.
const MAX_OUTDATED: usize = 4096;

/// The digests of a map's entries and of all its tombstones.
pub(super) struct Index {
    version: Version,
    paths: BTreeMap<u64, String>,
    outdated: VecDeque<Outdated>,
    /// The largest sketch so far. A smaller one is its prefix.
    sketch: Sketch,
    used_at: Instant,
}

struct Outdated {
    digest: u64,
    path: String,
}

impl Index {
    /// Returns the index of `stored`, by updating an `earlier` one if there is any.
    fn of(now: Instant, stored: &Stored, earlier: Option<Self>) -> Option<Self> {
        let version = Version::new(&stored.codec, stored.whole().clone());
        let earlier = earlier.filter(|earlier| earlier.version.has_codec(&stored.codec));
        let changes = version.changes_since(earlier.as_ref().map(|earlier| &earlier.version), &stored.codec)?;

        let mut index = match earlier {
            Some(earlier) => Self { version, used_at: now, ..earlier },
            None => Self {
                version,
                paths: BTreeMap::new(),
                outdated: VecDeque::new(),
                sketch: Sketch::new(0),
                used_at: now,
            },
        };
        changes.into_iter().for_each(|change| index.apply(change));
        Some(index)
    }

    fn apply(&mut self, change: EntryChange) {
        if let Some((digest, path)) = change.before.and_then(|before| self.paths.remove_entry(&before.digest)) {
            self.sketch.toggle(digest, false);
            if self.outdated.len() == MAX_OUTDATED {
                self.outdated.pop_front();
            }
            self.outdated.push_back(Outdated { digest, path });
        }
        if let Some(after) = change.after
            && self.paths.insert(after.digest, change.path).is_none()
        {
            self.sketch.toggle(after.digest, true);
        }
    }

    /// Returns a sketch with at least this many symbols.
    pub(super) fn sketch(&mut self, symbols: usize) -> &Sketch {
        if self.sketch.symbols().len() < symbols {
            self.sketch = Sketch::new(symbols);
            self.paths.keys().for_each(|digest| self.sketch.toggle(*digest, true));
        }
        &self.sketch
    }

    /// Returns the paths of the entries that have or recently had these digests, or `None` if any is unknown.
    pub(super) fn paths(&self, digests: &[u64]) -> Option<Vec<String>> {
        let mut paths = BTreeSet::new();
        let mut unknown = BTreeSet::new();
        for digest in digests {
            match self.paths.get(digest) {
                Some(path) => paths.insert(path),
                None => unknown.insert(*digest),
            };
        }
        if !unknown.is_empty() {
            paths.extend(self.outdated.iter().filter(|old| unknown.remove(&old.digest)).map(|old| &old.path));
        }
        unknown.is_empty().then(|| paths.into_iter().cloned().collect())
    }
}

/// A cache of the indexes of large maps. Its lock lets the store's read-only methods fill it.
#[derive(Default)]
pub(crate) struct Indexes(Mutex<Cache>);

#[derive(Default)]
struct Cache {
    by_key: BTreeMap<String, Index>,
    next_expiry: Option<Instant>,
}

impl Indexes {
    /// Calls `work` with the current index of a key. Returns `None` if the value cannot be split.
    pub(super) fn with<T>(
        &self,
        now: Instant,
        key: &str,
        stored: &Stored,
        work: impl FnOnce(&mut Index) -> Option<T>,
    ) -> Option<T> {
        let mut cache = self.0.lock();
        let mut index = Index::of(now, stored, cache.by_key.remove(key))?;
        let result = work(&mut index);
        // An index holds the decoded value, which would undo the packing of a small key.
        if stored.size_bound + stored.retained.bytes() > MAX_PACKED_BYTES {
            cache.by_key.insert(key.to_owned(), index);
            cache.next_expiry.get_or_insert(now + LIFETIME);
        }
        result
    }

    pub(crate) fn next_expiry(&self) -> Option<Instant> {
        self.0.lock().next_expiry
    }

    /// Drops the unused indexes, if that is due.
    pub(crate) fn expire(&mut self, now: Instant) {
        let cache = self.0.get_mut();
        if cache.next_expiry.is_some_and(|due| due <= now) {
            cache.by_key.retain(|_, index| index.used_at + LIFETIME > now);
            cache.next_expiry = (!cache.by_key.is_empty()).then(|| now + LIFETIME);
        }
    }
}
