//! Keeps the order of plain changes that nodes make through different primaries.
//!
//! A write can still be queued for one store when a later removal or delete runs there and finds nothing. The two
//! then cross on their ways to the other stores. No operation may wait for the secondary, and nodes learn of each
//! other's primaries late, so every node always follows these rules. `tests/order.rs` shows that each one is needed:
//!
//! 1. A removal or delete is mirrored even if it found nothing.
//! 2. A change is mirrored with its original time. Gossip then orders it like its own changes. In a central store, a
//!    delete also removes the entries that were stamped shortly before it.
//! 3. A writer *retracts* its write from a central secondary once its primary has removed it. It checks the primary
//!    after the delivery, and gossip also reports removals that arrive later.
//! 4. A node that has removed entries from one store, or has seen its write lose against a removal there, retracts
//!    those entries from a central store on the other side too. For a delete, both stores must be central.
//!
//! Between central stores, either the write's delivery precedes the remover's check (rule 4), or the removal's delivery
//! precedes the writer's check (rule 3). A check of gossip sees only the local copy, hence the reports.
//!
//! Rule 4 also settles changes that overlap. For example, a removal finds nothing in Consul, a write with an earlier
//! stamp arrives there a moment later, and the mirrored removal wins in the other store.
//!
//! A central store cannot tell when a key lost its last entry. After a crossing, such a key is deleted there.
//!
//! The rules cover last-writer-wins types, agreeing clocks, and changes that are mirrored within
//! [`MultiConfig::in_flight`](crate::migration::MultiConfig::in_flight). Older stamps belong to imports, or to a store
//! that has failed, and are left alone. Rule 4 is the only one that changes the primary. A slow clock must not cost a
//! write there while all nodes read that store, so the rule first reads the [record](crate::migration::Record). Unless
//! the fleet may be split, the write wins instead: the node stamps it after the removal, and mirrors it again.
//!
//! Gossip can bring a node's removal before the report of its flip, so a record in gossip cannot rule out a split. The
//! writer therefore waits for `in_flight`. A removal that was made in gossip has then reached the central store by
//! rule 1, and a write that is still there wins.

use std::ops::Range;
use std::time::Duration;

use super::values::{Difference, Overwrite, live, minus, union, within};
use crate::clock::Now;
use crate::kv::Value;
use crate::kv::types::lww_map::micros;

/// The rules, in the order of their documentation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum OrderRule {
    MirrorAbsent,
    OriginalTime,
    WriterRetracts,
    RemoverRetracts,
}

/// The mirrored delete of an application value.
#[derive(Clone, Debug)]
pub struct Removal {
    /// The entries that the delete saw. They are removed with their older versions.
    pub seen: Option<Value>,
    /// The part of `seen` that its own store held.
    pub(crate) held: Option<Value>,
    /// The stamps of the writes that it may have missed, which end with its own time. `None` if the delete has waited
    /// too long.
    pub period: Option<Range<i64>>,
}

impl Removal {
    /// Returns the entries of `found` that the delete follows but did not see, or all of a key without live entries.
    #[must_use]
    pub fn missed(&self, found: Option<&Value>, now: Now) -> Option<Value> {
        let period = self.period.as_ref()?;
        let earlier = found?.with_stamps(|stamp| period.contains(&stamp))?;
        if live(found, now).is_none() {
            return Some(earlier);
        }
        // The delete has also taken the tombstones that it saw, so nothing else keeps out the entries that those covered.
        minus(live(Some(&earlier), now).as_ref(), live(self.seen.as_ref(), now).as_ref(), now)
    }

    /// Returns the overwrite that removes the seen and the `missed` entries, if there are any.
    #[must_use]
    pub fn overwrite(&self, missed: Option<&Value>, now: Now) -> Option<Overwrite> {
        Some(Overwrite { seen: union(self.seen.as_ref(), missed, now)?, with: None })
    }

    /// Returns whether `found` still has entries that the delete saw.
    #[must_use]
    pub fn has_seen(&self, found: Option<&Value>, now: Now) -> bool {
        live(within(live(found, now).as_ref(), self.seen.as_ref(), now).as_ref(), now).is_some()
    }
}

/// Entries to remove from one store if the other lacks them.
#[derive(Clone, Debug)]
pub struct Retraction {
    /// The entries.
    pub change: Value,
    /// Entries that this node has deleted from the same store. Only an import brings these versions back, so they stay.
    pub spared: Option<Value>,
    /// Whether to remove the entries, or to let them outlast their removal from the other store.
    pub removes: Removes,
}

/// When a [`Retraction`] removes its entries. It keeps them otherwise.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Removes {
    /// In any case.
    Always,
    /// If the other store's record shows that the fleet [may be split](crate::migration::Record::may_be_split).
    IfSplit,
    /// Never, because any mirrored removal has had the time to arrive.
    Never,
}

impl Retraction {
    /// Returns the overwrite for a store that holds `copy`, if the other store holds `original`.
    #[must_use]
    pub fn overwrite(&self, original: Option<&Value>, copy: &Value, now: Now) -> Option<Overwrite> {
        let imported = within(self.spared.as_ref(), Some(copy), now);
        let imported = within(imported.as_ref(), within(Some(copy), imported.as_ref(), now).as_ref(), now);
        let kept = union(original, live(imported.as_ref(), now).as_ref(), now);
        Overwrite::of_discarded(&self.change, kept.as_ref(), Some(copy), now)
    }
}

/// Returns the `kept` entries that their store still `holds`, with stamps that outlast their removal in `other`. Returns
/// `None` if they need none.
#[must_use]
pub fn rewritten(kept: &Value, holds: Option<&Value>, other: Option<&Value>, now: Now) -> Option<Value> {
    within(holds, Some(kept), now)?.stamped_after(other?)
}

/// Returns the time that orders a change made at `now`.
#[must_use]
pub fn time_of(now: Now) -> i64 {
    micros(now)
}

/// Returns the live entries of `value` that `source` lacks. If it lacks the whole key, returns all of `value`.
#[must_use]
pub fn lacking(value: &Value, source: Option<&Value>, now: Now) -> Option<Value> {
    if source.is_none() { Some(value.clone()) } else { Difference::between(source, Some(value), now).extra }
}

/// Returns whether a mirrored plain change may create its key. Tombstones do not, or they could undo a delete.
#[must_use]
pub fn creates_key(delta: &Value, now: Now) -> bool {
    live(Some(delta), now).is_some()
}

/// Returns the times from `length` before `end` up to `end`.
pub(crate) fn period_before(end: i64, length: Duration) -> Range<i64> {
    end.saturating_sub(length.as_micros().try_into().unwrap_or(i64::MAX))..end
}

/// Returns the live entries that are stamped from `start` on, or `None` unless the type is last-writer-wins.
pub(crate) fn written_since(value: &Value, start: i64, now: Now) -> Option<Value> {
    live(value.with_stamps(|stamp| stamp >= start).as_ref(), now)
}

/// Returns the entries of `before` that the tombstones of `delta` remove.
pub(crate) fn removed_by(delta: &Value, before: &Value, now: Now) -> Option<Value> {
    let tombstones = minus(Some(delta), live(Some(delta), now).as_ref(), now)?;
    live(within(Some(before), Some(&tombstones), now).as_ref(), now)
}

/// Returns the entries of `delta` or `earlier` that the tombstones of the other remove.
pub(crate) fn lost_in_merge(delta: &Value, earlier: &Value, now: Now) -> Option<Value> {
    // The first step visits only the delta, and nearly always finds nothing.
    let rejected = delta.stamped_after(earlier).and_then(|_| removed_by(earlier, delta, now));
    union(removed_by(delta, earlier, now).as_ref(), rejected.as_ref(), now)
}

/// Returns the entries of `before` that `delta` removes, if they were written at most `in_flight` before `at`.
#[must_use]
pub fn recently_removed(delta: &Value, before: &Value, at: i64, in_flight: Duration, now: Now) -> Option<Value> {
    written_since(&removed_by(delta, before, now)?, period_before(at, in_flight).start, now)
}
