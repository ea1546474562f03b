//! Computes the data that one store lacks, and whether readers could notice.
//!
//! Stores do not keep everything that they accept. Gossip expires entry tombstones, and Consul and etcd may be
//! configured to write none. Waiting for such data would never end, so a tombstone counts only if it would remove a live
//! entry. A value without live entries counts as absent here, and the backfill creates its key separately.

use std::collections::BTreeSet;

use super::values::live;
use crate::clock::Now;
use crate::kv::Value;

/// The data that a store lacks for one key.
#[derive(Clone, Debug)]
pub(crate) struct Missing {
    /// The change that a merge would make, including old tombstones.
    pub(crate) delta: Value,
    /// The entries that the store's readers would see added, changed or removed. Empty if the change is invisible.
    pub(crate) seen: BTreeSet<String>,
}

/// Returns the part of `wanted` that is missing from `found`. Returns `None` if nothing is missing, or if the key is
/// absent and `wanted` has no live entries.
pub(crate) fn missing(found: Option<&Value>, wanted: &Value, now: Now) -> Option<Missing> {
    // Entries with future timestamps are never copied. The ring comparison reports them.
    let wanted = &crate::ring::merge::future_timestamps::without(wanted, now);
    let all = || Missing { delta: wanted.clone(), seen: live_names(wanted) };
    let Some(found) = found else { return live(Some(wanted), now).map(|_| all()) };
    let delta = match crate::ring::merge::future_timestamps::merge(found, wanted, now) {
        Ok(merged) => merged.change?,
        // The values have different types, which a codec should prevent. Prefer the primary's value, because readers
        // see that one.
        Err(_) => return Some(all()),
    };
    let mut seen = live_names(&delta);
    let alive_there = live_names(found);
    seen.extend(delta.content().into_iter().filter(|name| alive_there.contains(name)));
    Some(Missing { delta, seen })
}

/// Returns whether the value has any live entries.
pub(crate) fn has_live_entries(value: Option<&Value>) -> bool {
    value.is_some_and(|value| !live_names(value).is_empty())
}

/// Returns the names of the entries that are not tombstones.
fn live_names(value: &Value) -> BTreeSet<String> {
    value.without_tombstones(None).0.content().into_iter().collect()
}
