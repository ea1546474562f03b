//! Admission rules for ring entries received from other nodes.
//!
//! Ring entries are ordered by their writers' clocks, so a wrong clock does lasting harm. An entry timestamped next
//! year appears healthy for a year, and a removed instance can return from a peer with stale state. Four rules prevent
//! this (see [`crate::kv::admission`]). They do not apply to local writes or to values mirrored from another store.
//!
//! - **No timestamp.** A heartbeat at or before the Unix epoch indicates corruption and is refused.
//! - **Future.** An entry more than [`RingRules::max_clock_skew`] in the future is refused. The exception is a
//!   tombstone that removes an entry with such a timestamp, because a removal must win regardless of clocks.
//! - **Removed.** After a tombstone expires, its instance can return only with a newer entry. An older entry comes from
//!   a node that was cut off, and the removal is gossiped again. A network partition can therefore outlast the
//!   tombstones. Beyond the removal window, the store keeps only the latest of these removals.
//! - **Stale.** In rings that remove long-dead instances ([`RingRules::stale_after`]), an unknown instance that has
//!   been dead for longer is refused. In other rings, dead instances keep their tokens until they are removed, so a
//!   newly started node must accept them at any age.
//!
//! These checks use the local clock, which may itself be wrong. If most instances appear to be in the future or long
//! dead, the corresponding rule accepts them and the local clock is reported instead.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use super::rules::RingRules;
use crate::clock::Now;
use crate::kv::admission::Refused;
use crate::ring::desc::{Desc, Instance};

/// The result of filtering a ring that had at least one suspect entry.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct AdmittedRing {
    /// The entries to join.
    pub admitted: Desc,
    /// The number of entries refused, or accepted only because the local clock seems wrong, by reason.
    pub refused: Refused,
    /// The first few ids refused for a timestamp in the future.
    pub ahead: Vec<Arc<str>>,
    /// Tombstones to gossip again, for peers that missed the removal.
    pub removed: Desc,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Reason {
    NoTimestamp,
    Future,
    Removed,
    Stale,
}

/// Maximum number of ids listed in [`AdmittedRing::ahead`].
pub(crate) const MAX_LISTED_IDS: usize = 8;

/// Minimum number of entries needed to conclude that the local clock is wrong.
const QUORUM: usize = 3;

/// The timestamp bounds for admission at one moment, in Unix seconds.
struct TimestampBounds {
    /// The allowed clock skew.
    skew: i64,
    /// Later timestamps are in the future.
    latest: i64,
    /// If set, earlier timestamps are stale: every node has already removed an instance with such a heartbeat.
    oldest: Option<i64>,
}

impl TimestampBounds {
    fn new(rules: &RingRules, now: Now) -> Self {
        let seconds = |time: Duration| i64::try_from(time.as_secs()).unwrap_or(i64::MAX);
        let clock = now.unix_secs();
        let skew = seconds(rules.max_clock_skew);
        let oldest = rules.stale_after.map(|age| clock.saturating_sub(seconds(age)));
        Self { skew, latest: clock.saturating_add(skew), oldest }
    }

    fn is_ahead(&self, timestamp: i64) -> bool {
        timestamp > self.latest
    }

    fn is_stale(&self, timestamp: i64) -> bool {
        self.oldest.is_some_and(|oldest| timestamp < oldest)
    }

    /// Returns the reason to refuse an entry, given the local entry and any expired tombstone. The local entry is
    /// looked up lazily because it is rarely needed.
    fn refusal_reason<'a>(
        &self,
        entry: &Instance,
        ours: impl Fn() -> Option<&'a Instance>,
        forgotten: Option<&Instance>,
    ) -> Option<Reason> {
        if entry.timestamp <= 0 {
            return Some(Reason::NoTimestamp);
        }
        if self.is_ahead(entry.timestamp) {
            let removes = entry.state.is_left()
                && ours().is_some_and(|ours| {
                    !ours.state.is_left() && entry.timestamp <= ours.timestamp.saturating_add(self.skew)
                });
            return (!removes).then_some(Reason::Future);
        }
        if entry.state.is_left() {
            return None;
        }
        let removed = forgotten.is_some_and(|tombstone| tombstone.version_cmp(entry).is_gt());
        let reason = if removed { Reason::Removed } else { Reason::Stale };
        (removed || self.is_stale(entry.timestamp)).then_some(reason).filter(|_| ours().is_none())
    }
}

/// Filters the entries that a peer sent, given the `known` local ring and the `forgotten` (expired) tombstones. Returns
/// `None` if all entries pass.
#[must_use]
pub fn admit(
    incoming: &Desc,
    known: Option<&Desc>,
    forgotten: Option<&Desc>,
    rules: &RingRules,
    now: Now,
) -> Option<AdmittedRing> {
    let dates = TimestampBounds::new(rules, now);
    let mut against = BTreeMap::new();
    for (id, entry) in &incoming.instances {
        let ours = || known.and_then(|known| known.instances.get(id));
        let tombstone = forgotten.and_then(|forgotten| forgotten.instances.get(id));
        if let Some(reason) = dates.refusal_reason(entry, ours, tombstone) {
            against.insert(id.clone(), reason);
        }
    }
    if against.is_empty() {
        return None;
    }

    let mostly = |reason: Reason, quorum: usize, odd: &dyn Fn(i64) -> bool| {
        against.values().any(|found| *found == reason) && holds_for_majority(incoming, known, quorum, odd)
    };
    // If the ring has only two entries and both are in the future, assume that the local clock is wrong, as
    // `future_timestamps::Horizon` does. Otherwise, after all clocks were ahead, a rejoining node would refuse both of
    // its peers' entries and form its own ring.
    let all_ahead = mostly(Reason::Future, 2, &|timestamp| dates.is_ahead(timestamp));
    let all_stale = mostly(Reason::Stale, QUORUM, &|timestamp| dates.is_stale(timestamp));
    let mut out = AdmittedRing::default();
    against.retain(|id, reason| {
        let excused = (*reason == Reason::Future && all_ahead) || (*reason == Reason::Stale && all_stale);
        if excused {
            out.refused.own_clock += 1;
        } else {
            out.refuse(id, *reason);
        }
        !excused
    });
    out.admitted = incoming.clone();
    out.admitted.instances.retain(|id, _| !against.contains_key(id));
    for (id, _) in against.iter().filter(|(_, reason)| **reason == Reason::Removed) {
        if let Some(tombstone) = forgotten.and_then(|forgotten| forgotten.instances.get(id)) {
            out.removed.instances.insert(id.clone(), tombstone.clone());
        }
    }
    Some(out)
}

impl AdmittedRing {
    /// Counts a refused entry.
    fn refuse(&mut self, id: &Arc<str>, reason: Reason) {
        match reason {
            Reason::NoTimestamp => self.refused.undated += 1,
            Reason::Future => {
                self.refused.future += 1;
                if self.ahead.len() < MAX_LISTED_IDS {
                    self.ahead.push(id.clone());
                }
            }
            Reason::Removed => self.refused.removed += 1,
            Reason::Stale => self.refused.stale += 1,
        }
    }
}

/// Returns `true` if `odd` holds for the timestamps of most instances, local and incoming combined. Returns `false` if
/// there are fewer than `quorum` instances.
fn holds_for_majority(incoming: &Desc, known: Option<&Desc>, quorum: usize, odd: &dyn Fn(i64) -> bool) -> bool {
    let here = known.into_iter().flat_map(Desc::live).filter(|(id, _)| !incoming.instances.contains_key(id));
    let mut all = 0_usize;
    let mut odd_ones = 0_usize;
    for (_, entry) in incoming.live().chain(here).filter(|(_, entry)| entry.timestamp > 0) {
        all += 1;
        odd_ones += usize::from(odd(entry.timestamp));
    }
    all >= quorum && odd_ones * 2 > all
}

#[cfg(test)]
mod tests;
