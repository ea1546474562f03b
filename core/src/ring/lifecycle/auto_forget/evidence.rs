//! Collects the evidence about other instances that the age of their heartbeats does not give.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::{Departure, Forget, Observation};
use crate::ring::desc::Desc;
use crate::ring::health::membership::{MemberStatus, MemberVerdict};
use crate::ring::lifecycle::MAX_BACKOFF;
use crate::shared_map::Change;

/// The node's gossip, as far as the removal of dead instances depends on it.
#[derive(Clone, Debug, Default)]
pub struct GossipView {
    /// All members, by name.
    pub members: BTreeMap<Arc<str>, MemberStatus>,
    /// Whether gossip is the only or the primary store.
    pub holds_ring: bool,
    /// Whether this node is known to miss updates, so that live instances can look dead.
    pub misses_updates: bool,
}

/// Another instance's last heartbeat.
#[derive(Clone, Copy, Debug)]
struct Heard {
    timestamp: i64,
    /// The value of [`Evidence::watched`] when the heartbeat was first seen.
    at: Duration,
    /// How the instance's member has ended. This outlasts the member's record in gossip, but not a later heartbeat.
    departure: Option<Departure>,
}

/// The evidence of one instance about the others in its ring.
#[derive(Debug)]
pub(in crate::ring::lifecycle) struct Evidence {
    period: Duration,
    timeout: Duration,
    gossip: GossipView,
    heard: BTreeMap<Arc<str>, Heard>,
    /// The last ring delivered by the watch.
    seen: Desc,
    /// Total observation time, counting only periods in which local heartbeats succeeded.
    watched: Duration,
    confirmed: Option<Instant>,
    /// No instance is removed before this time.
    wait_until: Option<Instant>,
}

impl Evidence {
    pub(in crate::ring::lifecycle) fn new(heartbeat_period: Duration, heartbeat_timeout: Duration) -> Self {
        Self {
            period: if heartbeat_period.is_zero() { MAX_BACKOFF } else { heartbeat_period },
            timeout: heartbeat_timeout,
            gossip: GossipView::default(),
            heard: BTreeMap::new(),
            seen: Desc::default(),
            watched: Duration::ZERO,
            confirmed: None,
            wait_until: None,
        }
    }

    /// Records a successful local write.
    pub(in crate::ring::lifecycle) fn confirmed(&mut self, now: Instant) {
        if self.overdue(now) {
            self.failed(now);
        }
        self.watched = self.watched(now);
        self.confirmed = Some(now);
    }

    /// Records a failed local write. Other instances' writes may have failed too, and need time to recover.
    pub(in crate::ring::lifecycle) fn failed(&mut self, now: Instant) {
        self.wait_until = Some(now + self.timeout + self.period);
    }

    /// Records the gossip members.
    pub(in crate::ring::lifecycle) fn gossip(&mut self, view: GossipView) {
        for (id, heard) in &mut self.heard {
            if let Some(member) = view.members.get(id) {
                heard.departure = departure_from_verdict(member);
            }
        }
        self.gossip = view;
    }

    /// Records the ring delivered by the watch.
    pub(in crate::ring::lifecycle) fn observed(&mut self, now: Instant, desc: &Desc, own: &str) {
        let watched = self.watched(now);
        let seen = std::mem::replace(&mut self.seen, desc.clone());
        for Change { key: id, after, .. } in desc.changes_since(&seen).filter(|change| **change.key != *own) {
            let Some(entry) = after.filter(|entry| !entry.state.is_left()) else {
                self.heard.remove(id);
                continue;
            };
            if self.heard.get(id).is_none_or(|heard| heard.timestamp != entry.timestamp) {
                let departure = self.gossip.members.get(id).and_then(departure_from_verdict);
                self.heard.insert(id.clone(), Heard { timestamp: entry.timestamp, at: watched, departure });
            }
        }
    }

    /// Returns the removal criteria for the next heartbeat.
    pub(in crate::ring::lifecycle) fn forget(&self, now: Instant, after: Duration) -> Forget {
        let watched = self.watched(now);
        let observation = |heard: &Heard| Observation {
            timestamp: heard.timestamp,
            silence: watched.saturating_sub(heard.at),
            departure: heard.departure,
        };
        Forget {
            after,
            timeout: self.timeout,
            // Add a margin, so that a local pause too short to detect does not count as remote silence.
            max_silence: after.saturating_add(2 * self.period),
            observations: self.heard.iter().map(|(id, heard)| (id.clone(), observation(heard))).collect(),
            is_in_gossip: self.gossip.holds_ring,
            lacks_contact: self.overdue(now)
                || self.receives_nothing(watched)
                || (self.gossip.holds_ring && self.gossip.misses_updates)
                || self.wait_until.is_some_and(|until| now < until),
        }
    }

    /// Returns `true` if all other instances are silent although the member of one may be alive. A write to gossip
    /// succeeds even if nothing reaches this node, so local heartbeats do not show that others could have arrived.
    fn receives_nothing(&self, watched: Duration) -> bool {
        let members = &self.gossip.members;
        let has_foreign_member = members.values().any(|member| member.is_foreign && member.verdict.is_live());
        let may_be_alive =
            |id: &str, heard: &Heard| heard.departure.is_none() && (members.contains_key(id) || has_foreign_member);
        self.heard.values().all(|heard| watched.saturating_sub(heard.at) > self.timeout)
            && self.heard.iter().any(|(id, heard)| may_be_alive(id, heard))
    }

    /// Returns the total observation time up to `now`. The time since the last successful write counts for at most 1.1
    /// heartbeat periods, so that a pause of this process is not counted in full.
    fn watched(&self, now: Instant) -> Duration {
        let since = self.confirmed.map_or(Duration::ZERO, |at| now.saturating_duration_since(at));
        self.watched + since.min(self.period.mul_f64(1.1))
    }

    /// Returns `true` if the last successful write is overdue because the process was suspended or the store hung.
    fn overdue(&self, now: Instant) -> bool {
        let limit = self.period.mul_f64(1.5) + Duration::from_secs(1);
        self.confirmed.is_some_and(|at| now.saturating_duration_since(at) > limit)
    }
}

const fn departure_from_verdict(member: &MemberStatus) -> Option<Departure> {
    match member.verdict {
        MemberVerdict::Alive | MemberVerdict::Suspected => None,
        MemberVerdict::Failed | MemberVerdict::Replaced => Some(Departure::Failed),
        MemberVerdict::Left => Some(Departure::Left),
    }
}
