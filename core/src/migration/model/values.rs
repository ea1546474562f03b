//! Operations on application values of any type, built from the type's own merge.
//!
//! A value *covers* an entry if it holds that entry or a newer version of it. A type whose merge always reports the
//! whole value as its change behaves like a value with one entry.

use std::collections::BTreeSet;
use std::time::Duration;

use super::merge::{merged, without_expired_tombstones};
use crate::claims::Board;
use crate::clock::Now;
use crate::kv::Value;
use crate::kv::cbor::ignoring_added_defaults;
use crate::kv::types::lww_map::micros;
use crate::ring::Desc;
use crate::ring::partition::PartitionRingDesc;

/// The time in which a mirrored write normally reaches the readers of the other store.
const MIRROR_DELAY: Duration = Duration::from_secs(1);

/// Returns whether the value describes the fleet itself: a ring, a partition ring or the claims of a shard table.
///
/// A node remembers such values and carries them over at a flip, because a missing entry would change owners at once.
/// It keeps no copy of any other value: a copy misses tombstones, and would bring removed entries back.
#[must_use]
pub fn is_membership(value: &Value) -> bool {
    #[cfg(test)]
    if crate::migration::tests::stands_for_a_ring(value) {
        return true;
    }
    value.is::<Desc>() || value.is::<PartitionRingDesc>() || value.is::<Board>()
}

/// Returns the value without its tombstones, or `None` if nothing else is left.
pub(crate) fn live(value: Option<&Value>, now: Now) -> Option<Value> {
    let live = value?.without_tombstones(None).0;
    (!live.is_empty() && !matches!(live.delta(None, now), Ok(None))).then_some(live)
}

/// Returns an application's value without its tombstones, if it has no live entries. Readers still find its key.
pub(crate) fn emptied(value: &Value, now: Now) -> Option<Value> {
    let is_empty = !is_membership(value) && live(Some(value), now).is_none();
    is_empty.then(|| value.without_tombstones(None).0)
}

/// Returns the part of `value` that `other` does not cover.
pub(crate) fn minus(value: Option<&Value>, other: Option<&Value>, now: Now) -> Option<Value> {
    let value = value?;
    match other.map(|other| other.join(value, now)) {
        Some(Ok(merged)) => merged.change,
        Some(Err(_)) | None => Some(value.clone()),
    }
}

/// Returns the part of `value` that `other` covers.
pub(crate) fn within(value: Option<&Value>, other: Option<&Value>, now: Now) -> Option<Value> {
    minus(value, minus(value, other, now).as_ref(), now)
}

/// Returns the merge of the values that exist.
pub(crate) fn union(one: Option<&Value>, other: Option<&Value>, now: Now) -> Option<Value> {
    one.zip(other).map(|(one, other)| merged(one, other, now)).or_else(|| one.or(other).cloned())
}

/// The live entries in which a copy differs from its original.
#[derive(Clone, Debug, Default)]
pub struct Difference {
    /// The original's entries that the copy does not cover.
    pub(crate) missing: Option<Value>,
    /// The copy's entries that the original does not cover.
    pub(crate) extra: Option<Value>,
}

impl Difference {
    /// Compares two values. One without live entries equals an absent key.
    #[must_use]
    pub fn between(original: Option<&Value>, copy: Option<&Value>, now: Now) -> Self {
        let original = live(original, now);
        let copy = live(copy, now);
        let original = original.as_ref();
        let copy = copy.as_ref();
        ignoring_added_defaults(|| Self { missing: minus(original, copy, now), extra: minus(copy, original, now) })
    }

    /// Returns the part of this difference that later reads still show. Writes since the first reads add nothing, so
    /// a key can be compared while it keeps changing.
    #[must_use]
    pub fn lasting(&self, original: Option<&Value>, copy: Option<&Value>, now: Now) -> Self {
        let original = live(original, now);
        let copy = live(copy, now);
        let still = |part: &Option<Value>, holder: &Option<Value>, other: &Option<Value>| {
            within(minus(part.as_ref(), other.as_ref(), now).as_ref(), holder.as_ref(), now)
        };
        Self { missing: still(&self.missing, &original, &copy), extra: still(&self.extra, &copy, &original) }
    }

    /// Returns whether readers of both values see the same data.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.missing.is_none() && self.extra.is_none()
    }

    /// Returns the names of the entries to write to the copy, and of those to remove from it, to match `original`.
    #[must_use]
    pub fn edits(&self, original: Option<&Value>, now: Now) -> (Vec<String>, Vec<String>) {
        let kept: BTreeSet<_> = live(original, now).iter().flat_map(Value::content).collect();
        let names: BTreeSet<_> = self.missing.iter().chain(&self.extra).flat_map(Value::content).collect();
        names.into_iter().partition(|name| kept.contains(name))
    }
}

/// Returns the part of a delayed write that may still be sent: its removals, and the entries that `source`, the store
/// that acknowledged it, still holds.
#[must_use]
pub fn still_valid(delta: &Value, source: Option<&Value>, now: Now) -> Option<Value> {
    minus(Some(delta), Difference::between(source, Some(delta), now).extra.as_ref(), now)
}

/// Returns the entries that a delete removes from the other store: those that it has `seen`, and those of that store's
/// `copy`. After a race with an earlier delete, only that store may have them.
///
/// Entries with stamps from the last second are spared, because their mirrored writes may still arrive.
#[must_use]
pub fn with_leftovers(seen: Value, copy: Option<&Value>, now: Now) -> Value {
    let Some(copy) = copy else { return seen };
    let before = micros(Now { unix: now.unix.saturating_sub(MIRROR_DELAY), ..now });
    let old = copy.with_stamps(|stamp| stamp < before);
    merged(&seen, old.as_ref().unwrap_or(copy), now)
}

/// A change that a merge cannot make. It replaces the entries that were seen, and keeps all that were written since.
#[derive(Clone, Debug)]
pub struct Overwrite {
    /// The value as it was read.
    pub seen: Value,
    /// The value to take its place. `None` removes the entries, and the key if it holds no others.
    pub with: Option<Value>,
}

/// The write that carries out an [`Overwrite`].
#[derive(Clone, Debug)]
pub enum Edit {
    /// The key needs no change.
    Done,
    /// Entries were removed since they were seen, so the replacement may be outdated. Nothing is written.
    Outdated,
    /// Merge this value into the key.
    Merge(Value),
    /// Replace or delete the key, unless it has changed.
    Replace(Option<Value>),
}

impl Overwrite {
    /// Returns the overwrite that lets in the entries of a new write that only expired tombstones in `found` reject.
    ///
    /// Stores drop a tombstone at different times. A type that orders a recreated entry after the tombstone that its
    /// writer saw would otherwise lose the entry in the slower store.
    #[must_use]
    pub fn past_expired(found: &Value, delta: &Value, ttl: Duration, now: Now) -> Option<Self> {
        let with = merged(&without_expired_tombstones(found, ttl, now)?, delta, now);
        let seen = merged(found, delta, now);
        (!Difference::between(Some(&with), Some(&seen), now).is_empty()).then_some(Self { seen, with: Some(with) })
    }

    /// Returns the overwrite that removes the entries of a `discarded` write from `copy`, unless `original` has them
    /// again. Entries with stamps take their older versions along, and an empty copy of a missing key goes too. Others
    /// give way to the entries of `original` that they were hiding.
    #[must_use]
    pub fn of_discarded(discarded: &Value, original: Option<&Value>, copy: Option<&Value>, now: Now) -> Option<Self> {
        let covered = within(copy, Some(discarded), now);
        if discarded.is_last_writer_wins() {
            let emptied = copy.filter(|_| original.is_none() && live(copy, now).is_none());
            let seen = Difference::between(original, covered.as_ref(), now).extra.or_else(|| emptied.cloned())?;
            return Some(Self { seen, with: None });
        }

        // An entry that merely looks older than the discarded one belongs to the recreated key.
        let identical = minus(covered.as_ref(), minus(Some(discarded), copy, now).as_ref(), now);

        let seen = minus(identical.as_ref(), original, now)?;
        let with = within(original, Some(&seen), now);
        Some(Self { seen, with })
    }

    /// Adds tombstones for the entries to remove, if the type has them, so that a merge can make the change.
    #[must_use]
    pub fn by_tombstones(self, now: Now) -> Self {
        let delta = self.with.as_ref().and_then(|with| with.delta(Some(&self.seen), now).ok()?);
        let with = union(self.with.as_ref(), delta.as_ref(), now);
        if Difference::between(self.with.as_ref(), with.as_ref(), now).is_empty() {
            Self { with, ..self }
        } else {
            self
        }
    }

    /// Returns the write for a key that now holds `current`.
    #[must_use]
    pub fn edit(&self, current: Option<&Value>, now: Now) -> Edit {
        let seen = Some(&self.seen);
        let with = self.with.as_ref();
        if with.is_some() && (current.is_none() || minus(live(seen, now).as_ref(), current, now).is_some()) {
            return Edit::Outdated;
        }
        let Some(current) = current else { return Edit::Done };
        let replaced = match with {
            // A tombstone that the key has dropped since would cover the entry that was created in its place.
            Some(_) => union(live(seen, now).as_ref(), within(seen, Some(current), now).as_ref(), now),
            None => seen.cloned(),
        };
        let wanted = union(with, minus(Some(current), replaced.as_ref(), now).as_ref(), now);
        let Some(wanted) = wanted.filter(|wanted| with.is_some() || live(Some(wanted), now).is_some()) else {
            return Edit::Replace(None);
        };
        let is_wanted = |value: &Value| Difference::between(Some(&wanted), Some(value), now).is_empty();
        // Without stamps, a tombstone that outlasts a delete would reject the entry when it is created again.
        let is_unordered_delete = with.is_none() && !current.is_last_writer_wins();
        if is_unordered_delete && minus(Some(current), Some(&wanted), now).is_some() {
            Edit::Replace(Some(wanted))
        } else if is_wanted(current) {
            Edit::Done
        } else if is_wanted(&merged(current, &wanted, now)) {
            Edit::Merge(wanted)
        } else {
            Edit::Replace(Some(wanted))
        }
    }
}
