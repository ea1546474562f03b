//! The ways in which a value is merged into the store.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::clock::Now;
use crate::kv::codec::Codec;
use crate::kv::value::{Value, ValueError};

/// A stored value after a merge, and what the merge changed.
#[derive(Clone, Debug)]
pub(crate) struct Merged {
    pub(crate) value: Value,
    pub(crate) change: Value,
}

/// A function that combines a written value with the stored one, using the codec's rules.
pub(crate) type Combine = fn(&dyn Codec, &Value, &Value, Now) -> Result<Option<Merged>, ValueError>;

/// Returns the initial value of a new key, or `None` if `incoming` is empty. The value is normalised by taking its
/// delta from the empty value.
pub(crate) fn first(codec: &dyn Codec, incoming: &Value, now: Now) -> Result<Option<Merged>, ValueError> {
    Ok(codec.delta(incoming, None, now)?.map(|value| Merged { change: value.clone(), value }))
}

/// Merges `incoming` into the stored value. Returns `None` if nothing changes.
pub(crate) fn merged(
    codec: &dyn Codec,
    stored: &Value,
    incoming: &Value,
    now: Now,
) -> Result<Option<Merged>, ValueError> {
    let merged = codec.join(stored, incoming, now)?;
    Ok(merged.change.map(|change| Merged { value: merged.value, change }))
}

/// Replaces the stored value with `new`, turning missing entries into tombstones. Returns `None` if they are equal.
pub(crate) fn replaced(codec: &dyn Codec, stored: &Value, new: &Value, now: Now) -> Result<Option<Merged>, ValueError> {
    match codec.delta(new, Some(stored), now)? {
        Some(delta) => merged(codec, stored, &delta, now),
        None => Ok(None),
    }
}

/// Recreates a deleted key with the value `new`. `retained` is its value before the delete.
///
/// For use where peers [do not discard](super::recreation) the old entries, so each gets a tombstone. The change is the
/// whole result, because a peer may have purged the old value.
pub(crate) fn recreated(
    codec: &dyn Codec,
    retained: &Value,
    new: &Value,
    now: Now,
) -> Result<Option<Merged>, ValueError> {
    if codec.delta(new, None, now)?.is_none() {
        return Ok(None);
    }
    let value = replaced(codec, retained, new, now)?.map_or_else(|| retained.clone(), |merged| merged.value);
    Ok(Some(Merged { change: value.clone(), value }))
}

impl Merged {
    /// Returns a merge in which the whole value counts as the change.
    pub(crate) fn whole(value: Value) -> Self {
        Self { change: value.clone(), value }
    }

    /// Drops tombstones older than `before` from the value and the change. `None` keeps them all. Returns
    /// `None` if nothing remains of the change.
    ///
    /// An expired tombstone is kept if it removes an entry that is live in `stored`, because this node and perhaps its
    /// peers have missed the removal. The next sweep drops it.
    pub(crate) fn without_expired(self, stored: Option<&Value>, before: Option<i64>) -> Option<Self> {
        let Some(before) = before else { return Some(self) };
        let (change, expired) = self.change.without_tombstones(Some(before));
        if expired == 0 || stored.is_some_and(|stored| self.removes_live_entry(stored, &change)) {
            return Some(self);
        }
        if change.is_empty() {
            return None;
        }
        Some(Self { value: self.value.without_tombstones(Some(before)).0, change })
    }

    /// Returns `true` if the change has an expired tombstone for an entry that is live in `stored`. `recent` is the
    /// change without its expired tombstones.
    fn removes_live_entry(&self, stored: &Value, recent: &Value) -> bool {
        let [alive, recent] =
            [&stored.without_tombstones(None).0, recent].map(|value| BTreeSet::from_iter(value.content()));
        self.change.content().iter().any(|name| !recent.contains(name) && alive.contains(name))
    }
}

/// Returns the Unix time in seconds before which tombstones have expired, or `None` if they never expire.
pub(crate) fn expiry(now: Now, timeout: Duration) -> Option<i64> {
    let timeout = i64::try_from(timeout.as_secs()).unwrap_or(i64::MAX);
    (timeout > 0).then(|| now.unix_secs().saturating_sub(timeout))
}
