//! Keeps the watches of rings monotonic across a flip: a reader never sees an older ring than before.

pub(crate) mod catch_up;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::clock::Now;
use crate::kv::Value;
use crate::migration::model::config::side::Side;
use crate::migration::model::corrections::Corrections;
use crate::migration::model::merge::{PRUNE_INTERVAL, merged, without_expired_tombstones};
use crate::migration::model::values::is_membership;
use crate::migration::model::view::View;

/// The state of a user's watch, which follows the primary. It selects the store to watch and converts that store's
/// updates into values for the user.
#[derive(Debug)]
pub struct MonotonicWatch {
    view: View,
    tombstone_ttl: Duration,
    /// The delivered rings and shard claims, by key.
    seen: BTreeMap<Arc<str>, MonotonicRead>,
    corrections: Corrections,
}

impl MonotonicWatch {
    /// Creates a watch that has delivered nothing. For `tombstone_ttl`, see [`MonotonicRead::new`].
    #[must_use]
    pub fn new(view: View, tombstone_ttl: Duration) -> Self {
        Self { view, tombstone_ttl, seen: BTreeMap::new(), corrections: Corrections::default() }
    }

    /// Returns the side to watch.
    #[must_use]
    pub const fn side(&self) -> Side {
        self.view.primary
    }

    /// Returns whether the multi store is holding back operations, in which case no store watch should be opened yet.
    #[must_use]
    pub const fn is_held(&self) -> bool {
        self.view.waiting_for_runtime
    }

    /// Applies a new view. Returns whether the caller must reopen the watch on the new primary, which then reports its
    /// current value at once. Further updates from the old primary must be discarded.
    pub fn follow(&mut self, view: View) -> bool {
        std::mem::replace(&mut self.view, view).generation != view.generation
    }

    /// Applies the latest corrections from the multi store. Returns the values that changed as a result, which the
    /// caller must deliver to the user.
    pub fn correct(&mut self, corrections: Corrections) -> Vec<(Arc<str>, Value)> {
        self.corrections = corrections;
        let keys = self.corrections.keys();
        keys.filter_map(|key| Some((key.clone(), self.seen.get_mut(key)?.correct(key, &self.corrections)?))).collect()
    }

    /// Takes an update from the watched store and returns the value for the user. The caller must also send the update
    /// to the core as [`Input::Delivered`](crate::migration::Input::Delivered).
    pub fn deliver(&mut self, key: &Arc<str>, incoming: Option<Value>, now: Now) -> Option<Value> {
        if incoming.as_ref().is_some_and(|value| !is_membership(value)) {
            return incoming;
        }
        let seen = self.seen.entry(key.clone()).or_insert_with(|| MonotonicRead::new(self.tombstone_ttl));
        let shown = seen.deliver(self.view.generation, incoming, now).into_value();
        let shown = seen.correct(key, &self.corrections).or(shown);
        if shown.is_none() {
            // There is no delivered value to remember. Drop the entry, or the map would grow with every key name ever
            // seen.
            self.seen.remove(key);
        }
        shown
    }

    /// Returns the value to deliver when the store becomes unreachable, given its `last` known value. A store that
    /// became primary during an outage may be behind the values already delivered.
    #[must_use]
    pub fn lost(&self, key: &str, last: Option<Value>, now: Now) -> Option<Value> {
        let shown = match self.seen.get(key) {
            Some(seen) => seen.lost(last, now),
            None => last,
        }?;
        Some(self.corrections.applied(key, &shown).unwrap_or(shown))
    }

    /// Returns the number of keys whose delivered value is tracked.
    #[must_use]
    pub fn remembered(&self) -> usize {
        self.seen.len()
    }
}

/// The merge of all values that one watch has delivered for one key.
///
/// Each value is merged with the earlier ones, so neither a stale response nor a flip exposes an older value. A ring
/// entry that the primary removed without a tombstone is taken out by the core's [`Corrections`].
///
/// A deletion is accepted only if the reporting store has returned the key *since the last flip*. A new primary that
/// does not have the key *yet* also reports it as absent, and then the reader keeps its value. This is a second
/// safeguard: the flip's carry-over already copies all delivered values to the new primary.
///
/// As a result, a key that is deleted between the flip and the new primary's first response stays visible to this
/// reader until it is written or deleted again.
#[derive(Clone, Debug)]
pub struct MonotonicRead {
    seen: Option<Value>,
    generation: u64,
    shown_here: bool,
    tombstone_ttl: Duration,
    pruned: Option<Instant>,
}

/// The result to deliver to a reader.
#[derive(Clone, Debug)]
pub enum Read {
    /// The key has this value.
    Value(Value),
    /// The key does not exist.
    Absent,
}

impl Read {
    /// Returns the value, or `None` for [`Read::Absent`].
    #[must_use]
    pub fn into_value(self) -> Option<Value> {
        match self {
            Self::Value(value) => Some(value),
            Self::Absent => None,
        }
    }
}

impl MonotonicRead {
    /// Creates the state for a key with no deliveries. Entry tombstones are kept for `tombstone_ttl`, or forever if it
    /// is zero. See [`crate::migration::MultiConfig::tombstone_ttl`].
    #[must_use]
    pub const fn new(tombstone_ttl: Duration) -> Self {
        Self { seen: None, generation: 0, shown_here: false, tombstone_ttl, pruned: None }
    }

    /// Returns the result to deliver when a store reports `incoming`.
    ///
    /// `generation` is that of the [`crate::migration::View`] under which the report was requested. Late values from
    /// before a flip are merged, and late deletions are ignored.
    pub fn deliver(&mut self, generation: u64, incoming: Option<Value>, now: Now) -> Read {
        if generation > self.generation {
            self.generation = generation;
            self.shown_here = false;
            // Drop entries with future timestamps: a flip does not carry them over, and readers that start later never
            // see them.
            self.seen = self.seen.take().map(|seen| crate::ring::merge::future_timestamps::without(&seen, now));
        }
        let current = generation == self.generation;
        match incoming {
            Some(value) => {
                self.shown_here |= current;
                self.seen = Some(match self.seen.take() {
                    Some(seen) => merged(&seen, &value, now),
                    None => value,
                });
            }
            None if current && self.shown_here => {
                self.seen = None;
                self.shown_here = false;
            }
            None => {}
        }
        self.prune(now);
        self.seen.clone().map_or(Read::Absent, Read::Value)
    }

    /// Returns the value to deliver when the store becomes unreachable, given its `last` known value. The result is
    /// never older than an earlier delivery and never a deletion.
    #[must_use]
    pub fn lost(&self, last: Option<Value>, now: Now) -> Option<Value> {
        match (&self.seen, last) {
            (Some(seen), Some(last)) => Some(merged(seen, &last, now)),
            (seen, last) => last.or_else(|| seen.clone()),
        }
    }

    /// Applies the corrections to the merged value. Returns the new value if it changed.
    fn correct(&mut self, key: &str, corrections: &Corrections) -> Option<Value> {
        self.seen = Some(corrections.applied(key, self.seen.as_ref()?)?);
        self.seen.clone()
    }

    fn prune(&mut self, now: Now) {
        let last = *self.pruned.get_or_insert(now.mono);
        if now.mono.saturating_duration_since(last) >= PRUNE_INTERVAL {
            self.pruned = Some(now.mono);
            if let Some(pruned) =
                self.seen.as_ref().and_then(|v| without_expired_tombstones(v, self.tombstone_ttl, now))
            {
                self.seen = Some(pruned);
            }
        }
    }
}
