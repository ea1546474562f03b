//! What a node has seen of a ring's instances, beyond the timestamps of their heartbeats.
//!
//! A heartbeat normally counts as sent at its timestamp. [`ages`] holds the exceptions, and [`deaths`] the instances
//! that gossip has declared dead. Both are empty in a healthy ring, and each record ends with a fact about its own
//! instance.

mod ages;
mod deaths;
#[cfg(test)]
pub(super) mod tests;

use std::time::{Duration, Instant};

use self::ages::Ages;
use self::deaths::Deaths;
pub(super) use self::deaths::Failures;
use super::clock::HealthTime;
use super::membership::Membership;
use crate::kv::DigestMap;
use crate::ring::desc::Desc;
use crate::ring::protobuf::UnknownFields;

/// How often all instances are checked against the gossip members. It is a little less than the interval at which the
/// caller reads the clock, so that no check waits for a second reading.
const CHECK_INTERVAL: Duration = Duration::from_millis(900);

/// Decides when each heartbeat of a ring counts as sent, and which instances count as dead before theirs expires.
#[derive(Clone, Debug)]
pub struct Sightings {
    ages: Ages,
    deaths: Deaths,
    /// The ring at the last update.
    seen: Desc,
    /// When all instances were last checked.
    checked: Option<Instant>,
    revision: u64,
}

/// An empty tracker, for evaluating heartbeats alone. It is static because creating and dropping one would add to the
/// cost of every heartbeat.
pub(crate) static NO_SIGHTINGS: Sightings = Sightings::new(None);

impl Default for Sightings {
    fn default() -> Self {
        Self::new(None)
    }
}

impl Sightings {
    /// Creates a tracker that also treats instances as dead when gossip does. Use it only for rings stored in gossip;
    /// with another store, an instance that left gossip may be healthy. dskit uses only heartbeats, so do not use it if
    /// all readers must agree on owners at every moment.
    #[must_use]
    pub const fn with_gossip_deaths(heartbeat_timeout: Duration) -> Self {
        Self::new(Some(heartbeat_timeout))
    }

    const fn new(skip_within: Option<Duration>) -> Self {
        Self {
            ages: Ages::new(),
            deaths: Deaths::new(skip_within),
            seen: Desc { instances: DigestMap::new(), unknown: UnknownFields::NONE },
            checked: None,
            revision: 0,
        }
    }

    /// Records that a member has died, left or returned. The next update then checks all instances.
    pub const fn members_changed(&mut self) {
        self.checked = None;
    }

    /// Updates the tracker. Call this on every ring change and once a second.
    ///
    /// Each call checks the entries that changed. It visits the whole ring once a second, and after a jump of `time`.
    pub fn update(&mut self, desc: &Desc, time: HealthTime, members: &impl Membership) {
        let now = time.now;
        let seen = std::mem::replace(&mut self.seen, desc.clone());
        let mut has_changed = self.ages.skip_to(time.skipped_ms, &seen);
        for change in desc.changes_since(&seen) {
            if self.deaths.skips(change.key) {
                self.checked = None;
            }
            let after = change.after.filter(|entry| !entry.state.is_left());
            self.ages.record(change.key, after.map(|entry| entry.timestamp), now, members);
            if let Some((old, new)) = change.before.zip(after)
                && old.addr != new.addr
            {
                self.deaths.record_move(change.key, old, now, members);
            }
        }
        if self.checked.is_none_or(|at| now.mono.saturating_duration_since(at) >= CHECK_INTERVAL) {
            self.checked = Some(now.mono);
            has_changed |= self.ages.check(now, members);
            has_changed |= self.deaths.check(desc, now, members);
        }
        self.revision += u64::from(has_changed);
    }

    /// Returns a counter that increases when [`Self::sent_at`] may have changed its result for an unchanged heartbeat,
    /// for example because gossip reported the instance dead.
    pub(crate) const fn revision(&self) -> u64 {
        self.revision
    }

    /// Returns the health time at which a heartbeat counts as sent. Returns `None` if it does not count, because gossip
    /// has declared the instance dead since, or because it is from before 1970.
    pub(crate) fn sent_at(&self, id: &str, timestamp: i64) -> Option<Duration> {
        self.ages.sent_at(id, timestamp).filter(|_| !self.deaths.overrules(id, timestamp))
    }

    /// Returns the instances whose members have failed.
    pub(super) fn failures(&self) -> Failures {
        self.deaths.failures()
    }
}
