//! Helpers for merging values and expiring tombstones.

use std::time::Duration;

use crate::clock::Now;
use crate::kv::Value;
use crate::ring::merge::future_timestamps;

/// Interval between checks for expired tombstones.
pub(crate) const PRUNE_INTERVAL: Duration = Duration::from_secs(60);

/// Returns the value without tombstones older than `ttl`, or `None` if it has none. A zero `ttl` disables expiry.
pub(crate) fn without_expired_tombstones(value: &Value, ttl: Duration, now: Now) -> Option<Value> {
    if ttl.is_zero() {
        return None;
    }
    let before = now.unix_secs().saturating_sub(i64::try_from(ttl.as_secs()).unwrap_or(i64::MAX));
    let (pruned, forgotten) = value.without_tombstones(Some(before));
    (forgotten > 0).then_some(pruned)
}

/// Returns `a` merged with `b`. If an entry's timestamp is in the future in `a` but not in `b`, the entry from `b`
/// wins. Returns `b` if the types differ, which should not happen because a key's codec fixes its type.
pub(crate) fn merged(a: &Value, b: &Value, now: Now) -> Value {
    future_timestamps::merge(a, b, now).map_or_else(|_| b.clone(), |merged| merged.value)
}
