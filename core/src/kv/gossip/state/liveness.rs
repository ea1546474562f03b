//! Tracks whether a key exists. This state is a last-writer-wins register that is sent with every key-value pair.

use std::time::Duration;

use crate::clock::Now;
use crate::kv::codec::Codec;
use crate::kv::pair::ExtendedPair;

/// The latest creation or deletion of a key, and its time.
///
/// The later event wins and a delete wins a tie, so this is a lattice ordered like the tuple. Peers that know of no
/// event send the bottom value, `(0, alive)`. dskit sends the time only with deletes and ignores it on live pairs. A
/// recreated key therefore appears deleted to dskit until it purges the tombstone and accepts the key again.
///
/// The times only order events. A node timestamps each event after the last one that it knows, regardless of its clock.
/// A wrong clock therefore never blocks a delete or a creation, and a future timestamp is no reason to refuse a pair.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Liveness {
    /// When the key was last created or deleted, in milliseconds since the Unix epoch, or 0 for never.
    pub(crate) millis: i64,
    /// Whether the key's latest event was a delete rather than a creation.
    pub(crate) deleted: bool,
    /// The time of the last known delete before a live key's creation, or 0. Always 0 for rings and deleted keys. See
    /// [`recreation`](crate::kv::gossip::merge::recreation).
    pub(crate) cutoff: i64,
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
    pub(crate) fn of(pair: &ExtendedPair, codec: &dyn Codec) -> Result<Self, InvalidTimestamp> {
        match (pair.update_time_millis, pair.deleted) {
            (millis @ 1..MAX_TIMESTAMP_MILLIS, deleted) => {
                Ok(Self { millis, deleted, cutoff: 0 }.with_cutoff(pair.added.cutoff_millis, codec))
            }
            // No valid sender omits the time of a delete, and no peer would honour such a delete.
            (_, true) => Err(InvalidTimestamp),
            (_, false) => Ok(Self::default()),
        }
    }

    /// Returns the time of the event in Unix seconds.
    pub(crate) const fn secs(self) -> i64 {
        self.millis / 1000
    }

    /// Returns how far in the future the event is, if that exceeds `max_clock_skew`.
    pub(crate) fn ahead(self, now: Now, max_clock_skew: Duration) -> Option<Duration> {
        let ahead = u64::try_from(self.millis.saturating_sub(now.unix_millis())).ok().map(Duration::from_millis)?;
        (ahead > max_clock_skew).then_some(ahead)
    }

    /// Returns a delete at `now`, ordered after `self` regardless of the clocks.
    pub(crate) fn deleted(self, now: Now) -> Self {
        Self { millis: self.after(now), deleted: true, cutoff: 0 }
    }

    /// Returns a creation at `now`, ordered after `self`.
    pub(crate) fn created(self, now: Now) -> Self {
        Self { millis: self.after(now), deleted: false, cutoff: 0 }
    }

    /// Returns a creation that discards the content of `self`. It directly follows `self` instead of using the clock,
    /// so that concurrent replacements are the same event, and lose to a concurrent delete.
    pub(crate) fn replaced(self, now: Now) -> Self {
        let cutoff = if self.millis > 0 { self.millis } else { self.after(now) };
        Self { millis: cutoff.saturating_add(1), deleted: false, cutoff }
    }

    /// Returns the later event, with the last delete that either side knows as its cutoff.
    pub(crate) fn merge(self, other: Self, codec: &dyn Codec) -> Self {
        let last_delete = |side: Self| if side.deleted { side.millis } else { side.cutoff };
        self.max(other).with_cutoff(last_delete(self).max(last_delete(other)), codec)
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
    fn with_cutoff(self, cutoff: i64, codec: &dyn Codec) -> Self {
        let applies = !self.deleted && (1..self.millis).contains(&cutoff) && !codec.goes_first();
        Self { cutoff: if applies { cutoff } else { 0 }, ..self }
    }

    /// Returns a delete at `millis` that stands in for deletes already purged from the store, so that new keys are
    /// timestamped after them.
    pub(crate) const fn purged(millis: i64) -> Self {
        Self { millis, deleted: true, cutoff: 0 }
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
