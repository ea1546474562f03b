//! Handling of entries whose timestamp is further in the future than the allowed clock skew.
//!
//! The entry with the newer heartbeat wins a merge. A clock that is briefly a year ahead would leave an entry that
//! appears alive for a year and that its owner cannot replace in any store. Such a timestamp therefore does not count
//! as a sign of life ([`crate::ring::lookup::snapshot`]) and is not copied between stores. Before a merge, future
//! entries are removed from the update, and also from the stored ring if the update has a valid replacement. The merge
//! itself does not depend on clocks.
//!
//! These checks use the local clock, which may itself be wrong. They are skipped if most entries of a ring appear to be
//! in the future.

use crate::clock::Now;
use crate::kv::{Joined, Value, ValueError};
use crate::ring::desc::{Desc, Instance};
use crate::ring::partition::PartitionRingDesc;
use crate::ring::partition::future_timestamps::{base_for, yielding_to};
use std::time::Duration;

/// How far in the future a heartbeat may be, as in Cortex. This exceeds the skew of any clock that has been set, and is
/// short enough that a future timestamp soon passes.
pub const MAX_CLOCK_SKEW: Duration = Duration::from_secs(30 * 60);

/// Decides which timestamps count as in the future, for one ring at one moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Horizon {
    latest: i64,
    own_clock: bool,
}

/// Returns the latest acceptable timestamp.
pub(crate) fn latest(clock: i64, skew: Duration) -> i64 {
    clock.saturating_add(i64::try_from(skew.as_secs()).unwrap_or(i64::MAX))
}

impl Horizon {
    /// Computes the horizon for a ring with these entries. `clock` is in Unix seconds.
    pub(crate) fn of<'a>(entries: impl Iterator<Item = &'a Instance>, clock: i64, skew: Duration) -> Self {
        Self::from_timestamps(entries.filter(|entry| !entry.state.is_left()).map(|entry| entry.timestamp), clock, skew)
    }

    /// Computes the horizon from the timestamps of a ring's live instances.
    pub(crate) fn from_timestamps(dates: impl Iterator<Item = i64>, clock: i64, skew: Duration) -> Self {
        let latest = latest(clock, skew);
        let mut all = 0_usize;
        let mut ahead = 0_usize;
        for date in dates.filter(|date| *date > 0) {
            all += 1;
            ahead += usize::from(date > latest);
        }
        // In a ring of two, both entries must be in the future.
        Self { latest, own_clock: ahead >= 2 && ahead * 2 > all }
    }

    /// Returns `true` if the timestamp is too far in the future to count as a sign of life.
    pub(crate) const fn is_ahead(self, timestamp: i64) -> bool {
        !self.own_clock && timestamp > self.latest
    }

    /// Returns `true` if most entries are in the future, which suggests that the local clock is wrong.
    pub(crate) const fn own_clock(self) -> bool {
        self.own_clock
    }

    fn between(update: &Desc, stored: Option<&Desc>, clock: i64, skew: Duration) -> Self {
        let others = stored.into_iter().flat_map(|stored| &stored.instances);
        let others = others.filter(|(id, _)| !update.instances.contains_key(id)).map(|(_, entry)| entry);
        Self::of(update.instances.values().chain(others), clock, skew)
    }
}

/// Returns `update` without its future entries, or `None` if it has none. Keeps a tombstone that removes a future
/// entry, because a tombstone must be later than the entry it removes.
pub fn without_future_entries(update: &Desc, stored: Option<&Desc>, clock: i64, skew: Duration) -> Option<Desc> {
    // The common case, which needs no scan of the stored ring.
    let latest = latest(clock, skew);
    if update.instances.values().all(|entry| entry.timestamp <= latest) {
        return None;
    }
    let horizon = Horizon::between(update, stored, clock, skew);
    let removes = |id: &str, entry: &Instance| {
        entry.state.is_left()
            && stored.and_then(|stored| stored.instances.get(id)).is_some_and(|old| horizon.is_ahead(old.timestamp))
    };
    let bad = |(id, entry): (&std::sync::Arc<str>, &Instance)| horizon.is_ahead(entry.timestamp) && !removes(id, entry);
    if !update.instances.iter().any(bad) {
        return None;
    }
    let mut kept = update.clone();
    kept.instances.retain(|id, entry| !bad((id, entry)));
    Some(kept)
}

/// Returns `stored` without the future entries that `update` has a valid replacement for, or `None` if there are none.
/// A future tombstone is replaced only by a recent heartbeat.
pub fn without_superseded_future_entries(stored: &Desc, update: &Desc, clock: i64, skew: Duration) -> Option<Desc> {
    let latest = latest(clock, skew);
    // Entries shared by both rings cannot replace each other, so check only the rest.
    if stored.instances.news_of(&update.instances).all(|(_, old, _)| old.is_none_or(|old| old.timestamp <= latest)) {
        return None;
    }
    let horizon = Horizon::between(update, Some(stored), clock, skew);
    let recent = clock.saturating_sub(i64::try_from(skew.as_secs()).unwrap_or(i64::MAX));
    let yields = |id: &str, old: &Instance| {
        horizon.is_ahead(old.timestamp)
            && update.instances.get(id).is_some_and(|new| {
                let earliest = if old.state.is_left() { recent } else { 1 };
                new.timestamp >= earliest && !horizon.is_ahead(new.timestamp)
            })
    };
    if !stored.instances.iter().any(|(id, old)| yields(id, old)) {
        return None;
    }
    let mut kept = stored.clone();
    kept.instances.retain(|id, old| !yields(id, old));
    Some(kept)
}

/// Merges two values of a key from different stores. For rings and partition rings, valid entries replace stored
/// entries that are in the future.
///
/// # Errors
/// Returns [`ValueError`] if the values have different types or the type's code panicked.
pub fn merge(stored: &Value, update: &Value, now: Now) -> Result<Joined, ValueError> {
    if let Some((stored, ring)) = stored.downcast_ref::<PartitionRingDesc>().zip(update.downcast_ref()) {
        return Value::new(yielding_to(stored, ring, now.unix_secs())).join(update, now);
    }
    let rings = stored.downcast_ref::<Desc>().zip(update.downcast_ref::<Desc>());
    match rings
        .and_then(|(stored, update)| without_superseded_future_entries(stored, update, now.unix_secs(), MAX_CLOCK_SKEW))
    {
        Some(stored) => Value::new(stored).join(update, now),
        None => stored.join(update, now),
    }
}

/// Returns the value that [`merge`] must apply to `base` to obtain `new`.
///
/// # Errors
/// As [`merge`].
pub fn delta(new: &Value, base: Option<&Value>, now: Now) -> Result<Option<Value>, ValueError> {
    if let Some((base, ring)) = base.and_then(Value::downcast_ref::<PartitionRingDesc>).zip(new.downcast_ref()) {
        return new.delta(Some(&Value::new(base_for(ring, base, now.unix_secs()))), now);
    }
    let rings = base.and_then(|base| base.downcast_ref::<Desc>().zip(new.downcast_ref::<Desc>()));
    match rings.and_then(|(base, new)| without_superseded_future_entries(base, new, now.unix_secs(), MAX_CLOCK_SKEW)) {
        Some(base) => new.delta(Some(&Value::new(base)), now),
        None => new.delta(base, now),
    }
}

/// Returns an instance ring without its future entries, or `None` if it has none or the value is of another type.
pub(crate) fn stripped(value: &Value, now: Now) -> Option<Value> {
    let ring = value.downcast_ref::<Desc>();
    ring.and_then(|ring| without_future_entries(ring, None, now.unix_secs(), MAX_CLOCK_SKEW)).map(Value::new)
}

/// Like [`stripped`], but returns the value itself if there is nothing to remove.
pub(crate) fn without(value: &Value, now: Now) -> Value {
    stripped(value, now).unwrap_or_else(|| value.clone())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;
    use crate::ring::InstanceState::{self, Active, Left};

    const NOW: i64 = 1_700_000_000;
    const DAY: i64 = 86_400;

    fn ring<const N: usize>(entries: [(&str, i64, InstanceState); N]) -> Desc {
        let entry = |timestamp, state| Instance { timestamp, state, ..Instance::default() };
        let entries = entries.into_iter().map(|(id, timestamp, state)| (id.into(), entry(timestamp, state)));
        Desc { instances: entries.collect(), ..Desc::default() }
    }

    fn kept(desc: Option<Desc>) -> Option<Vec<String>> {
        desc.map(|desc| desc.instances.keys().map(ToString::to_string).collect())
    }

    #[test]
    fn future_entry_is_rejected_and_yields_to_its_owners_heartbeat() {
        let stored = ring([("a", NOW + DAY, Active), ("b", NOW, Active), ("c", NOW, Active)]);
        assert_eq!(
            kept(without_future_entries(&stored, None, NOW, MAX_CLOCK_SKEW)),
            Some(vec!["b".into(), "c".into()])
        );
        let beat = ring([("a", NOW, Active)]);
        assert_eq!(
            kept(without_superseded_future_entries(&stored, &beat, NOW, MAX_CLOCK_SKEW)),
            Some(vec!["b".into(), "c".into()])
        );
        // The future entry is not replaced by another instance's heartbeat, or by another future timestamp.
        assert_eq!(
            without_superseded_future_entries(&stored, &ring([("b", NOW + 1, Active)]), NOW, MAX_CLOCK_SKEW),
            None
        );
        assert_eq!(
            without_superseded_future_entries(&stored, &ring([("a", NOW + 2 * DAY, Active)]), NOW, MAX_CLOCK_SKEW),
            None
        );
    }

    #[test]
    fn future_tombstone_is_accepted_and_yields_only_to_a_fresh_heartbeat() {
        let stored = ring([("a", NOW + DAY, Active), ("b", NOW, Active)]);
        let removal = ring([("a", NOW + DAY + 1, Left)]);
        assert_eq!(without_future_entries(&removal, Some(&stored), NOW, MAX_CLOCK_SKEW), None);
        assert_eq!(
            kept(without_future_entries(&removal, None, NOW, MAX_CLOCK_SKEW)),
            Some(vec![]),
            "no matching future entry is known"
        );
        let removed = ring([("a", NOW + DAY + 1, Left), ("b", NOW, Active)]);
        assert!(
            without_superseded_future_entries(&removed, &ring([("a", NOW - 10, Active)]), NOW, MAX_CLOCK_SKEW)
                .is_some()
        );
        assert!(
            without_superseded_future_entries(&removed, &ring([("a", NOW - DAY, Active)]), NOW, MAX_CLOCK_SKEW)
                .is_none()
        );
    }

    #[test]
    fn majority_of_future_timestamps_is_attributed_to_the_local_clock() {
        let stored = ring([("a", NOW + DAY, Active), ("b", NOW + DAY, Active), ("c", NOW, Active)]);
        assert_eq!(without_future_entries(&stored, None, NOW, MAX_CLOCK_SKEW), None);
        assert_eq!(
            without_superseded_future_entries(&stored, &ring([("a", NOW, Active)]), NOW, MAX_CLOCK_SKEW)
                .map(|desc| desc.instances.len()),
            Some(2)
        );
        let horizon = Horizon::of(stored.instances.values(), NOW, MAX_CLOCK_SKEW);
        assert!(horizon.own_clock() && !horizon.is_ahead(NOW + DAY));
        let one = ring([("a", NOW + DAY, Active)]);
        assert!(
            Horizon::of(one.instances.values(), NOW, MAX_CLOCK_SKEW).is_ahead(NOW + DAY),
            "one entry is not evidence of local skew"
        );
    }
}
