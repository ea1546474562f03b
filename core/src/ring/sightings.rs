//! Signs of life of instances whose heartbeats are dated ahead of the clock.
//!
//! A date ahead says nothing about when a heartbeat was sent: its owner's clock was ahead, or all clocks were and have
//! been set right. By its date alone a dead instance would be alive until the clock gets there. So such a heartbeat
//! counts as sent when it was first seen; whoever lives sends another one.
//!
//! Where there is gossip, its verdict comes first, also on heartbeats that are dated as they should be: who died a
//! moment ago is passed over at once. A Grafana node whose clock was set back goes on writing older dates, which no
//! merge takes: its entry does not move, although it lives.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::desc::Desc;
use super::fields::UnknownFields;
use crate::clock::Now;
use crate::kv::DigestMap;

/// What gossip says of the member with an instance's id.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemberVerdict {
    /// It is alive, or suspected.
    Live,
    /// It is dead, or has left.
    Gone,
    /// There is no member of this name: it was forgotten, or gossips under another one.
    Unknown,
    /// This node does not gossip.
    NoGossip,
}

/// How often what is known is looked at again, though no heartbeat came.
const AGAIN: Duration = Duration::from_secs(1);

/// The heartbeats of one ring that are dated ahead, or were; and the instances that gossip knows to be dead.
#[derive(Clone, Debug, Default)]
pub struct Sightings {
    /// Whether who is dead to gossip is unhealthy at once, and not when its heartbeat is too old.
    heeds_deaths: bool,
    /// Since which date, in Unix seconds, these are dead. A later heartbeat says that they are not.
    dead: BTreeMap<Arc<str>, i64>,
    /// Whose heartbeats went on when gossip had them dead: about these it is not asked again while they are in the
    /// ring.
    contradicted: BTreeSet<Arc<str>>,
    known: BTreeMap<Arc<str>, Sighting>,
    /// The ring at the last look, and when that was.
    seen: Desc,
    last: Option<Now>,
    /// When all that is known was looked at last.
    all_at: Option<Instant>,
    revision: u64,
}

/// For whoever goes by heartbeats alone. There is one for all, because to make and drop it would be a part of what a
/// heartbeat costs.
pub(super) static NOTHING_SEEN: Sightings = Sightings {
    heeds_deaths: false,
    dead: BTreeMap::new(),
    contradicted: BTreeSet::new(),
    known: BTreeMap::new(),
    seen: Desc { instances: DigestMap::new(), unknown: UnknownFields::NONE },
    last: None,
    all_at: None,
    revision: 0,
};

#[derive(Clone, Copy, Debug)]
struct Sighting {
    timestamp: i64,
    /// The last sign of life besides the date.
    sign: Instant,
    /// Whether there was a member of this name.
    member: bool,
    /// By which date the heartbeat is judged, in Unix seconds by the clock of the last look.
    judged: i64,
}

impl Sightings {
    /// For a ring in gossip whose readers go by what that says of the dead as well. (Where the ring is in another
    /// store, who has left gossip may be well.) dskit's go by heartbeats alone, so where all are to name the same
    /// owners at any moment this is not for them.
    #[must_use]
    pub fn heeding_deaths() -> Self {
        Self { heeds_deaths: true, ..Self::default() }
    }

    /// Looks for those who are dead. Where that seems to be most of the ring, it is this node that is cut off, and
    /// nothing is concluded from it.
    fn count_the_dead(&mut self, desc: &Desc, now: Now, verdict: &impl Fn(&str) -> MemberVerdict) {
        let (mut dead, mut living) = (BTreeMap::new(), 0_usize);
        for (id, entry) in desc.live() {
            let known = self.dead.get(id).copied();
            if known.is_some_and(|since| entry.timestamp > since) {
                self.contradicted.insert(id.clone());
            }
            match verdict(id) {
                MemberVerdict::NoGossip => return,
                _ if self.contradicted.contains(id) => living += 1,
                MemberVerdict::Gone => _ = dead.insert(id.clone(), known.unwrap_or(now.unix_secs())),
                // The dead are forgotten after a while, and stay dead.
                MemberVerdict::Unknown if known.is_some() => dead.extend(known.map(|since| (id.clone(), since))),
                MemberVerdict::Live | MemberVerdict::Unknown => living += 1,
            }
        }
        self.contradicted.retain(|id| desc.instances.contains_key(id));
        if dead.len() > living {
            dead.clear();
        }
        if dead != self.dead {
            self.revision += 1;
            self.dead = dead;
        }
    }

    /// Looks at the ring. To be called whenever it has changed, and once a second. Looks at what has changed, and once
    /// a second at all that is dated ahead; at everything only when the clock was set back, which puts heartbeats ahead
    /// that were not.
    pub fn look(&mut self, desc: &Desc, now: Now, verdict: impl Fn(&str) -> MemberVerdict) {
        let set_back = self.last.replace(now).is_some_and(|last| now.unix < last.unix);
        let mut ids: Vec<Arc<str>> = match set_back {
            true => desc.instances.keys().chain(self.known.keys()).cloned().collect(),
            false => desc.changes_since(&self.seen).map(|change| change.key.clone()).collect(),
        };
        if self.all_at.is_none_or(|at| now.mono.saturating_duration_since(at) >= AGAIN) {
            self.all_at = Some(now.mono);
            ids.extend(self.known.keys().cloned());
            if self.heeds_deaths {
                self.count_the_dead(desc, now, &verdict);
            }
        }
        for id in ids {
            let timestamp =
                desc.instances.get(&*id).filter(|entry| !entry.state.is_left()).map(|entry| entry.timestamp);
            let known = self.known.remove(&id);
            let Some(next) = timestamp.and_then(|timestamp| sighting(&id, timestamp, known, now, &verdict)) else {
                continue;
            };
            self.revision +=
                u64::from(known.is_some_and(|old| old.timestamp == next.timestamp && old.judged != next.judged));
            self.known.insert(id, next);
        }
        self.seen = desc.clone();
    }

    /// Changes when an old heartbeat is judged by another date than before.
    pub(super) const fn revision(&self) -> u64 {
        self.revision
    }

    /// By which date an instance's heartbeat is judged: its own, unless that lies ahead and nothing else shows life, or
    /// the instance is dead to gossip and has not been heard of since.
    #[must_use]
    pub fn judged(&self, id: &str, timestamp: i64) -> i64 {
        if self.dead.get(id).is_some_and(|since| timestamp <= *since) {
            return 0;
        }
        self.known.get(id).filter(|known| known.timestamp == timestamp).map_or(timestamp, |known| known.judged)
    }
}

/// What there is to remember of a heartbeat, if anything.
fn sighting(
    id: &str,
    timestamp: i64,
    known: Option<Sighting>,
    now: Now,
    verdict: impl Fn(&str) -> MemberVerdict,
) -> Option<Sighting> {
    let clock = now.unix_secs();
    let same = known.filter(|known| known.timestamp == timestamp);
    // Also once the clock is past the date: then it would be a heartbeat of this very moment.
    if same.is_none() && timestamp <= clock {
        return None;
    }
    let verdict = verdict(id);
    let was_member = known.is_some_and(|known| known.member);
    let lives = match verdict {
        MemberVerdict::Live => true,
        MemberVerdict::Gone | MemberVerdict::NoGossip => false,
        // Nothing speaks against its date.
        MemberVerdict::Unknown => !was_member,
    };
    let sign = same.filter(|_| !lives).map_or(now.mono, |known| known.sign);
    let age = i64::try_from(now.mono.saturating_duration_since(sign).as_secs()).unwrap_or(i64::MAX);
    let judged = if lives { timestamp } else { timestamp.min(clock.saturating_sub(age)) };
    let member = was_member || matches!(verdict, MemberVerdict::Live | MemberVerdict::Gone);
    Some(Sighting { timestamp, sign, member, judged })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ring::Instance;

    fn ring(timestamp: i64) -> Desc {
        let entry = Instance { timestamp, ..Instance::default() };
        Desc { instances: [("a".into(), entry)].into(), ..Desc::default() }
    }

    #[test]
    fn a_date_ahead_counts_from_when_it_was_first_seen_also_when_the_clock_gets_there() {
        let start = Now { unix: Duration::from_secs(10_000), ..Now::read() };
        let mut sightings = Sightings::default();
        let ahead = 10_000 + 1200;
        for after in [0, 60, 1200, 1260] {
            sightings.look(&ring(ahead), start + Duration::from_secs(after), |_| MemberVerdict::NoGossip);
            assert_eq!(sightings.judged("a", ahead), 10_000, "after {after} s");
        }
        // The next one is as young as it is, and one that is not ahead has the date that it has.
        let later = start + Duration::from_secs(1300);
        sightings.look(&ring(ahead + 1000), later, |_| MemberVerdict::NoGossip);
        assert_eq!(sightings.judged("a", ahead + 1000), 11_300);
        sightings.look(&ring(11_000), later, |_| MemberVerdict::NoGossip);
        assert_eq!(sightings.judged("a", 11_000), 11_000);
    }

    #[test]
    fn a_clock_that_is_set_back_does_not_make_old_heartbeats_young() {
        let start = Now { unix: Duration::from_secs(10_000), ..Now::read() };
        let mut sightings = Sightings::default();
        sightings.look(&ring(10_000), start, |_| MemberVerdict::NoGossip);
        let hour = Duration::from_secs(3600);
        let set_back = |after: u64| {
            let now = start + Duration::from_secs(after);
            Now { unix: now.unix - hour, ..now }
        };
        sightings.look(&ring(10_000), set_back(1), |_| MemberVerdict::NoGossip);
        sightings.look(&ring(10_000), set_back(31), |_| MemberVerdict::NoGossip);
        assert_eq!(sightings.judged("a", 10_000), 10_000 - 3600 + 1, "thirty seconds old");
    }

    #[test]
    fn who_is_dead_to_gossip_is_so_to_the_ring_until_it_is_heard_of_again() {
        let start = Now { unix: Duration::from_secs(10_000), ..Now::read() };
        let entry = |timestamp| Instance { timestamp, ..Instance::default() };
        let ring = |of_a| {
            let instances = [("a".into(), entry(of_a)), ("b".into(), entry(9_999)), ("c".into(), entry(9_999))];
            Desc { instances: instances.into(), ..Desc::default() }
        };
        let mut sightings = Sightings::heeding_deaths();
        let mut judged = |after: u64, of_a, dead: &'static [&str], verdict| {
            let before = sightings.revision();
            let look = |id: &str| if dead.contains(&id) { verdict } else { MemberVerdict::Live };
            sightings.look(&ring(of_a), start + Duration::from_secs(after), look);
            (sightings.judged("a", of_a), sightings.revision() != before)
        };
        let (gone, unknown) = (MemberVerdict::Gone, MemberVerdict::Unknown);
        assert_eq!(judged(0, 9_999, &[], gone), (9_999, false));
        assert_eq!(judged(5, 9_999, &["a"], gone), (0, true));
        assert_eq!(judged(9, 10_002, &["a"], gone), (0, false), "on its way when it died");
        assert_eq!(judged(40, 10_002, &["a"], unknown), (0, false), "forgotten, and still dead");
        assert_eq!(judged(41, 10_040, &["a"], gone), (10_040, true), "it writes: gossip is wrong about it");
        assert_eq!(judged(42, 10_040, &["a"], gone), (10_040, false), "from now on");
        assert_eq!(judged(50, 10_040, &["b", "c"], gone), (10_040, false), "most of them: it is we who are cut off");
    }

    #[test]
    fn gossip_says_more_than_a_date_that_does_not_move() {
        let start = Now { unix: Duration::from_secs(10_000), ..Now::read() };
        let mut sightings = Sightings::default();
        let ahead = 10_000 + 1200;
        let mut judged = |after: u64, verdict| {
            sightings.look(&ring(ahead), start + Duration::from_secs(after), |_| verdict);
            sightings.judged("a", ahead)
        };
        assert_eq!(judged(0, MemberVerdict::Unknown), ahead, "it may gossip under another name");
        assert_eq!(judged(100, MemberVerdict::Live), ahead);
        assert_eq!(judged(110, MemberVerdict::Gone), 10_100, "alive until then");
        assert_eq!(judged(200, MemberVerdict::Unknown), 10_100, "the dead are forgotten, and stay dead");
        assert_eq!(judged(300, MemberVerdict::Live), ahead);
    }
}
