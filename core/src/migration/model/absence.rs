//! Tracks one ring entry that the primary lacks, until the other store lacks it too or the entry returns.

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::config::side::Side;
use super::entries::{Entry, Id};
use crate::clock::Now;
use crate::shared_map::SharedMap;

/// The tracked ring entries that one store lacks, by ring key and entry name. Part of the durable state.
#[derive(Clone, Debug, Default)]
pub(crate) struct Absences(pub(crate) SharedMap<(Arc<str>, Id), Absence>);

/// The durations that apply to one ring.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Timing {
    pub(crate) heartbeat_timeout: Duration,
    /// The lifetime of a ring tombstone (`memberlist.left_ingesters_timeout`). Zero means that tombstones never expire.
    ///
    /// If a store loses an entry, as in a snapshot restore, readers still see the entry for this long, but at least for
    /// `heartbeat_timeout`. Nodes with a single store retain lost entries in a similar way.
    pub(crate) tombstone_ttl: Duration,
    /// The timeout of a request to a store.
    pub(crate) request_timeout: Duration,
}

/// Why an entry is absent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cause {
    /// A writer removed it.
    Removed,
    /// The store went back to an older state. Such an entry never gets a tombstone.
    Lost,
}

/// The state, in the other store, of an entry that one store lacks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum OtherStore {
    Unknown,
    Live,
    Gone,
}

/// See the [module documentation](self).
#[derive(Clone, Debug)]
pub(crate) struct Absence {
    /// The store that lacks the entry.
    pub(crate) side: Side,
    /// The newest version of the entry seen in either store.
    pub(crate) last: Entry,
    /// The time until which readers still see the entry, or `None` if it is hidden.
    pub(crate) shown_until: Option<Instant>,
    cause: Cause,
    other: OtherStore,
    /// The time of the latest activity: the node noticed the absence, saw a newer heartbeat, or issued a tombstone.
    quiet_since: Instant,
}

impl Absence {
    /// Starts tracking an absent entry. With mirroring on, readers still see it until the other store has been read.
    pub(crate) fn new(side: Side, last: Entry, cause: Cause, mirror: bool, timing: Timing, now: Now) -> Self {
        let shown_for = match cause {
            Cause::Lost => Some(timing.tombstone_ttl.max(timing.heartbeat_timeout)),
            Cause::Removed => (mirror && !last.is_leaving()).then_some(timing.request_timeout),
        };
        let shown_until = shown_for.and_then(|duration| now.mono.checked_add(duration));
        Self { side, last, shown_until, cause, other: OtherStore::Unknown, quiet_since: now.mono }
    }

    /// Records the other store's version of the entry. Returns whether the entry's heartbeat has advanced in that
    /// store.
    pub(crate) fn observe(&mut self, found: Option<Entry>, timing: Timing, now: Now) -> bool {
        let first = self.other == OtherStore::Unknown;
        let Some(entry) = found.clone().filter(Entry::is_live) else {
            self.other = OtherStore::Gone;
            let removed = found.is_some_and(|tombstone| tombstone.timestamp() >= self.last.timestamp());
            if removed || self.cause == Cause::Removed {
                self.shown_until = None;
            }
            return false;
        };
        self.other = OtherStore::Live;
        let newer = entry.timestamp() > self.last.timestamp();
        // A newer timestamp on the first read is not a sign of life. It may be a final heartbeat that this node's watch
        // skipped.
        let advanced = newer && !first && !entry.is_leaving();
        if advanced {
            self.shown_until = self.shown_until.max(now.mono.checked_add(timing.heartbeat_timeout));
        } else if first && self.cause == Cause::Removed {
            // If the other store has the instance's latest heartbeat, the instance may still be alive. Keep showing it
            // while waiting for its next heartbeat.
            let wait = timing.heartbeat_timeout / 2;
            let mirrored = entry.timestamp() >= self.last.timestamp() && !entry.is_leaving();
            let recent = entry.timestamp().abs_diff(now.unix_secs()) <= wait.as_secs();
            self.shown_until = self.shown_until.filter(|_| mirrored && recent).and(now.mono.checked_add(wait));
        }
        if newer {
            self.last = entry;
            self.quiet_since = now.mono;
        }
        advanced
    }

    /// Returns the tombstone to write to the other store, if one is due. Another is due after each further heartbeat
    /// timeout.
    pub(crate) fn take_tombstone(&mut self, timing: Timing, now: Now) -> Option<Entry> {
        let removed = self.cause == Cause::Removed && self.shown_until.is_none();
        if !removed || self.other != OtherStore::Live || self.quiet_for(now) < timing.heartbeat_timeout {
            return None;
        }
        self.quiet_since = now.mono;
        // Give the tombstone the timestamp of the last heartbeat, so that any later heartbeat wins over it. But use at
        // least `oldest`. Otherwise a long-dead instance would get a tombstone that has already expired, which gossip
        // does not spread.
        let oldest = match timing.tombstone_ttl {
            Duration::ZERO => i64::MIN,
            ttl => now.unix_secs().saturating_sub_unsigned((ttl / 2).max(timing.heartbeat_timeout).as_secs()),
        };
        Some(self.last.tombstone(self.last.timestamp().max(oldest)))
    }

    /// Returns whether a flip could bring the entry back.
    pub(crate) fn blocks_flip(&self) -> bool {
        self.shown_until.is_some() || self.other != OtherStore::Gone
    }

    /// Returns whether the entry no longer needs tracking. A removed entry is tracked for a further heartbeat timeout,
    /// because a late copy of it could still reach the other store.
    pub(crate) fn is_settled(&self, timing: Timing, now: Now) -> bool {
        let waited = self.other == OtherStore::Gone && self.quiet_for(now) >= timing.heartbeat_timeout;
        self.shown_until.is_none() && (self.cause == Cause::Lost || waited)
    }

    fn quiet_for(&self, now: Now) -> Duration {
        now.mono.saturating_duration_since(self.quiet_since)
    }
}
