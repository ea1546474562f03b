//! Tracks whether a key exists. This state is a last-writer-wins register that is sent with every key-value pair.

use std::time::Duration;

use crate::clock::Now;
use crate::kv::codec::{Codec as _, KeyCodec};
use crate::kv::pair::{ExtendedPair, Extension};
use crate::kv::types::lww_map::micros;

/// The latest creation or deletion of a key, and its time.
///
/// The later event wins and a delete wins a tie, so this is a lattice ordered like the tuple. Peers that know of no
/// event send the bottom value, `(0, alive)`. dskit sends the time only with deletes and ignores it on live pairs. A
/// recreated key therefore appears deleted to dskit until it purges the tombstone and accepts the key again.
///
/// The times only order events. A node timestamps each event after the last one that it knows, regardless of its clock.
/// A wrong clock therefore never blocks a delete or a creation, and a future timestamp is no reason to refuse a pair.
#[derive(Clone, Copy, Debug, Default, Hash, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Liveness {
    /// When the key was last created or deleted, in milliseconds since the Unix epoch, or 0 for never.
    pub(crate) millis: i64,
    /// Whether the key's latest event was a delete rather than a creation.
    pub(crate) deleted: bool,
    /// The time of the last known delete before a live key's creation, or 0. Always 0 for rings and deleted keys. See
    /// [`recreation`](crate::kv::gossip::merge::recreation).
    pub(crate) cutoff: i64,
    /// The time of the last known delete by which entries are [ordered](crate::kv::gossip::merge::order), in
    /// microseconds. 0 for Annulus's own keys, for a replacement, and for a delete without an exact time, as from dskit
    /// or in older stored data.
    pub(crate) delete_micros: i64,
    /// A time before which none of a live value's content was written to this key, in microseconds, or 0 if unknown.
    /// It precedes `millis` if several creations were merged.
    pub(crate) since_micros: i64,
}

/// An invalid timestamp on a delete: missing, or beyond [`MAX_TIMESTAMP_MILLIS`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct InvalidTimestamp;

/// The year 2500. Later timestamps indicate corruption. The bound is a constant, so that all nodes treat a pair the
/// same way regardless of their clocks.
const MAX_TIMESTAMP_MILLIS: i64 = 16_725_225_600_000;

impl Liveness {
    /// Reads the liveness from a key-value pair. If a live key's timestamp is invalid, the timestamp is treated as
    /// missing, so that the value is still accepted.
    pub(crate) fn of(pair: &ExtendedPair, codec: &KeyCodec) -> Result<Self, InvalidTimestamp> {
        let event = match (pair.update_time_millis, pair.deleted) {
            (millis @ 1..MAX_TIMESTAMP_MILLIS, deleted) => Self { millis, deleted, ..Self::default() },
            // No valid sender omits the time of a delete, and no peer would honour such a delete.
            (_, true) => return Err(InvalidTimestamp),
            (_, false) => return Ok(Self::default()),
        };
        let event = event.with_cutoff(pair.added.cutoff_millis, codec);
        let offset = pair.added.delete_offset_micros;
        let delete = offset.map_or(0, |offset| offset.saturating_add(start_of(event.last_delete())));
        let since = start_of(event.millis).saturating_sub(pair.added.span_micros);
        Ok(event.with_exact_times(delete, since, codec))
    }

    /// Returns the liveness of an application's key that was created once, and never deleted.
    pub(crate) const fn first_creation(millis: i64) -> Self {
        Self { millis, deleted: false, cutoff: 0, delete_micros: 0, since_micros: start_of(millis) }
    }

    /// Returns the fields that a pair needs beside the time of the event.
    pub(crate) fn extension(self) -> Extension {
        Extension {
            cutoff_millis: self.cutoff,
            delete_offset_micros: (self.delete_micros > 0).then(|| self.delete_micros - start_of(self.last_delete())),
            span_micros: if self.since_micros > 0 { start_of(self.millis) - self.since_micros } else { 0 },
            ..Extension::default()
        }
    }

    /// Returns the time of the event in Unix seconds.
    pub(crate) const fn secs(self) -> i64 {
        self.millis / 1000
    }

    /// Returns the time of the last known delete in milliseconds, or 0.
    const fn last_delete(self) -> i64 {
        if self.deleted { self.millis } else { self.cutoff }
    }

    /// Returns the time of the last known delete in microseconds, or 0. One without an exact time counts as made at the
    /// end of its millisecond.
    pub(crate) const fn delete_time(self) -> i64 {
        match (self.delete_micros, self.last_delete()) {
            (0, 0) => 0,
            (0, millis) => end_of(millis),
            (exact, _) => exact,
        }
    }

    /// Returns how far in the future the event is, if that exceeds `max_clock_skew`.
    pub(crate) fn ahead(self, now: Now, max_clock_skew: Duration) -> Option<Duration> {
        let ahead = u64::try_from(self.millis.saturating_sub(now.unix_millis())).ok().map(Duration::from_millis)?;
        (ahead > max_clock_skew).then_some(ahead)
    }

    /// Returns a delete at `now`, ordered after `self` regardless of the clocks.
    pub(crate) fn deleted(self, now: Now) -> Self {
        Self { millis: self.after(now), deleted: true, ..Self::default() }
    }

    /// Returns a delete of an application's value at `micros`, or at the last known delete if that is later. It shares
    /// the millisecond of an earlier event, because a delete wins a tie.
    pub(crate) fn deleted_at(self, micros: i64) -> Self {
        let delete_micros = micros.max(self.delete_micros);
        let millis = self.millis.max(delete_micros / 1000);
        Self { millis, deleted: true, delete_micros, ..Self::default() }
    }

    /// Returns a creation at `now`, ordered after `self`.
    pub(crate) fn created(self, now: Now, codec: &KeyCodec) -> Self {
        let creation = Self { millis: self.after(now), ..Self::default() };
        creation.with_exact_times(0, micros(now).max(self.delete_time() + 1), codec)
    }

    /// Returns the creation that repeats the writes between the last known delete and `latest_micros`.
    pub(crate) fn repeated(self, latest_micros: i64) -> Self {
        let cutoff = self.last_delete();
        Self {
            millis: (latest_micros / 1000).max(cutoff + 1),
            deleted: false,
            cutoff,
            delete_micros: self.delete_micros,
            since_micros: self.delete_micros + 1,
        }
    }

    /// Returns a creation that discards the content of `self`. It directly follows `self` instead of using the clock,
    /// so that concurrent replacements are the same event, and lose to a concurrent delete.
    pub(crate) fn replaced(self, now: Now, codec: &KeyCodec) -> Self {
        let cutoff = if self.millis > 0 { self.millis } else { self.after(now) };
        Self { millis: cutoff.saturating_add(1), cutoff, ..Self::default() }.with_exact_times(0, i64::MAX, codec)
    }

    /// Returns the later event, with the last delete that either side knows as its cutoff.
    pub(crate) fn merge(self, other: Self, codec: &KeyCodec) -> Self {
        let last_delete = self.last_delete().max(other.last_delete());
        let event = self.max(other).with_cutoff(last_delete, codec);

        let sides = [self, other].into_iter();
        // Quick events run ahead of the clock, so the delete with the later millisecond may be the earlier one.
        let is_exact = sides.clone().any(|side| side.last_delete() == last_delete && side.delete_micros > 0);
        let delete = if is_exact { self.delete_micros.max(other.delete_micros) } else { 0 };
        let kept = sides.filter(|side| side.since_micros > 0 && !event.discards(*side));
        event.with_exact_times(delete, kept.map(|side| side.since_micros).min().unwrap_or(i64::MAX), codec)
    }

    /// Returns `true` if `copy` has merged a creation from before the last delete with one from after it, without
    /// knowing of the delete.
    pub(crate) const fn splits(self, copy: Self) -> bool {
        !self.deleted && !self.discards(copy) && 0 < copy.since_micros && copy.since_micros <= self.delete_micros
    }

    /// Returns `true` if all content of this live key is known to be from after `event`.
    pub(crate) const fn follows(self, event: Self) -> bool {
        self.since_micros > end_of(event.millis)
    }

    /// Returns `true` if the content of `copy` is from before the cutoff.
    pub(crate) const fn discards(self, copy: Self) -> bool {
        self.cutoff > 0 && copy.millis <= self.cutoff
    }

    /// Like [`Liveness::discards`], for a peer's pair. A pair without a time is kept, because dskit sends all its
    /// writes that way.
    pub(crate) const fn ignores(self, sent: Self) -> bool {
        sent.millis > 0 && self.discards(sent)
    }

    /// Sets the cutoff, if it is valid and the key can have one.
    fn with_cutoff(self, cutoff: i64, codec: &KeyCodec) -> Self {
        let applies = !self.deleted && (1..self.millis).contains(&cutoff) && !codec.goes_first();
        Self { cutoff: if applies { cutoff } else { 0 }, ..self }
    }

    /// Sets the times in microseconds as far as they are valid, if the key holds an application's value.
    fn with_exact_times(self, delete: i64, since: i64, codec: &KeyCodec) -> Self {
        if !codec.holds_values() || self.millis == 0 {
            return self;
        }
        let is_valid = self.last_delete() > 0 && (1..=end_of(self.last_delete())).contains(&delete);
        let event = Self { delete_micros: if is_valid { delete } else { 0 }, ..self };
        let since = since.max(event.delete_time() + 1).min(start_of(self.millis));
        Self { since_micros: if self.deleted { 0 } else { since }, ..event }
    }

    /// Returns a delete at `millis` that stands in for deletes already purged from the store, so that new keys are
    /// timestamped after them.
    pub(crate) fn purged(millis: i64) -> Self {
        Self { millis, deleted: true, ..Self::default() }
    }

    /// Returns `true` for a delete older than `timeout`. A zero timeout never expires.
    pub(crate) fn expired(self, now: Now, timeout: Duration) -> bool {
        self.deleted && !timeout.is_zero() && self.millis < now.unix_millis().saturating_sub(millis(timeout))
    }

    fn after(self, now: Now) -> i64 {
        now.unix_millis().max(self.millis.saturating_add(1))
    }
}

fn millis(duration: Duration) -> i64 {
    i64::try_from(duration.as_millis()).unwrap_or(i64::MAX)
}

/// Returns the first microsecond of a millisecond.
const fn start_of(millis: i64) -> i64 {
    millis.saturating_mul(1000)
}

/// Returns the last microsecond of a millisecond.
const fn end_of(millis: i64) -> i64 {
    start_of(millis).saturating_add(999)
}
