//! Detects instances that probably belong to another gossip cluster, which has merged with this one.
//!
//! A new instance of this cluster appears moments after it registers. An instance that was registered long before it
//! appeared has been running elsewhere: in another cluster, or on the other side of a split. After a split, it arrives
//! together with a known peer that has been out of reach since before the instance registered. Without such a peer, the
//! instance is a suspect.
//!
//! All times are Unix seconds on the local clock, plus the time by which that clock was set back.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use crate::ring::Snapshot;

/// How long a suspect counts as recent, in seconds. The suspicion may be wrong, so the problem must end by itself.
const REPORT_FOR: i64 = 3600;

/// The minimum age, in seconds, at which a registration can count as old.
const MIN_AGE: i64 = 10;

/// Maximum remembered peers. Peers choose their own names, so the history needs a bound.
const MAX_PEERS: usize = 65_536;

/// Number of the most recently live peers that are remembered beyond the removal window.
const KEPT_PEERS: usize = 256;

/// The history of one ring's instances and of the gossip members.
#[derive(Debug, Default)]
pub struct MergeDetector {
    peers: BTreeMap<Arc<str>, Peer>,
    /// How long an absent peer is remembered, or zero for no limit.
    removal_window: Duration,
    /// The time of the last observation.
    observed: Option<i64>,
    /// The seconds by which the clock was set back in total.
    set_back: i64,
    /// When this node first saw another instance. Instances that appear soon afterwards are assumed to belong to this
    /// cluster.
    joined: Option<i64>,
    /// Recent reunions, in which peers returned after being out of reach. Maps the time of each reunion to the time at
    /// which those peers became unreachable.
    reunions: BTreeMap<i64, i64>,
    arrivals: BTreeMap<Arc<str>, Arrival>,
}

#[derive(Debug)]
struct Peer {
    first_seen: i64,
    last_live: i64,
    /// Whether the peer has been seen as an instance, and not only as a member.
    was_in_ring: bool,
}

/// An unknown instance that appeared with an old registration.
#[derive(Debug)]
struct Arrival {
    at: i64,
    registered: i64,
    /// Whether the instance may belong to another cluster. Set one heartbeat timeout after it appears, unless a known
    /// peer has become reachable again, which suggests that the instance registered during a network split.
    is_suspect: bool,
    is_recent: bool,
}

impl MergeDetector {
    /// Creates a detector that may forget a peer after an absence of `removal_window`, unless that is zero.
    #[must_use]
    pub fn new(removal_window: Duration) -> Self {
        Self { removal_window, ..Self::default() }
    }

    /// Records the ring and the names of the live gossip members. `own` is the id of this node's instance. Call this
    /// about once a second, except while the store is unreachable. Further calls in the same second do nothing.
    pub fn observe<'a>(
        &mut self,
        ring: &Snapshot,
        members: impl Iterator<Item = &'a str>,
        own: Option<&str>,
        now: i64,
    ) {
        self.set_back = self.observed.map_or(0, |previous| previous.saturating_sub(now)).max(self.set_back);
        let now = now.saturating_add(self.set_back);
        let previous = match self.observed.replace(now) {
            Some(previous) if previous == now => return,
            previous => previous.unwrap_or(now),
        };
        let timeout = i64::try_from(ring.options().heartbeat_timeout.as_secs()).unwrap_or(i64::MAX);
        let old = timeout.saturating_mul(2).max(MIN_AGE);
        if now - previous > timeout.max(MIN_AGE / 2) {
            // This node was suspended or could not reach the store. Treat the gap like a network split that has just
            // healed.
            self.record_reunion(previous, now);
        }
        for (one, heartbeat) in ring.heartbeats().filter(|(one, _)| own != Some(&*one.id)) {
            let joined = *self.joined.get_or_insert(now);
            let written = heartbeat.timestamp.saturating_add(self.set_back);
            let last_live = if heartbeat.fresh { now } else { written.min(previous - 1) };
            let peer = self.record_peer(&one.id, last_live, previous, now);
            let is_new = !std::mem::replace(&mut peer.was_in_ring, true);
            // Convert the registration time to the local clock. The heartbeat and the registration time both come from
            // the instance's clock, so clock skew does not affect their difference.
            let registered = now.saturating_sub(heartbeat.timestamp.saturating_sub(one.registered_timestamp));
            let is_old = one.registered_timestamp > 0 && peer.first_seen.saturating_sub(registered) > old;
            if is_new && is_old && heartbeat.fresh && peer.first_seen - joined > old {
                self.arrivals
                    .insert(one.id.clone(), Arrival { at: now, registered, is_suspect: false, is_recent: true });
            }
        }
        for name in members.filter(|name| ring.instance(name).is_none()) {
            self.record_peer(name, now, previous, now);
        }

        // The peers of a healed split return within one heartbeat timeout of each other.
        self.reunions.retain(|at, _| now - at <= old);
        let split_since = self.reunions.values().min().map(|since| since.saturating_sub(old));
        self.arrivals.retain(|id, arrival| {
            let is_explained = !arrival.is_suspect && split_since.is_some_and(|since| arrival.registered >= since);
            arrival.is_suspect |= now - arrival.at >= timeout;
            arrival.is_recent = now - arrival.at < REPORT_FOR.saturating_add(timeout);
            !is_explained && ring.instance(id).is_some()
        });
        self.expire_peers(ring, now);
        self.limit_peers(now);
    }

    /// Iterates over the ids of the instances that became suspects in the last hour. A suspect may belong to another
    /// cluster.
    pub fn suspects(&self) -> impl Iterator<Item = &str> {
        self.arrivals.iter().filter(|(_, arrival)| arrival.is_suspect && arrival.is_recent).map(|(id, _)| &**id)
    }

    /// Iterates over the ids of the earlier suspects that are still in the ring.
    pub fn earlier_suspects(&self) -> impl Iterator<Item = &str> {
        self.arrivals.iter().filter(|(_, arrival)| arrival.is_suspect && !arrival.is_recent).map(|(id, _)| &**id)
    }

    /// Updates a peer's history. A peer that is live now, but was not at the `previous` observation, has returned.
    fn record_peer(&mut self, name: &str, last_live: i64, previous: i64, now: i64) -> &mut Peer {
        let known = self.peers.get_key_value(name).map(|(name, peer)| (name.clone(), peer.last_live));
        if let Some((_, since)) = known.as_ref().filter(|(_, since)| last_live == now && *since < previous) {
            self.record_reunion(*since, now);
        }
        let name = known.map_or_else(|| name.into(), |(name, _)| name);
        let peer = self.peers.entry(name).or_insert(Peer { first_seen: now, last_live, was_in_ring: false });
        peer.last_live = last_live;
        peer
    }

    fn record_reunion(&mut self, since: i64, now: i64) {
        let earliest = self.reunions.entry(now).or_insert(since);
        *earliest = since.min(*earliest);
    }

    /// Forgets the peers that left before the removal window, so that peers that come and go do not accumulate.
    fn expire_peers(&mut self, ring: &Snapshot, now: i64) {
        if self.peers.len() > KEPT_PEERS && !self.removal_window.is_zero() {
            let window_start = now.saturating_sub_unsigned(self.removal_window.as_secs());
            let cut = window_start.min(self.nth_last_live(self.peers.len() - KEPT_PEERS));
            self.peers.retain(|name, peer| peer.last_live >= cut || ring.instance(name).is_some());
        }
    }

    /// Forgets the half of the peers that has been absent longest, once there are too many.
    fn limit_peers(&mut self, now: i64) {
        if self.peers.len() > MAX_PEERS {
            let median = self.nth_last_live(MAX_PEERS / 2);
            self.peers.retain(|_, peer| peer.last_live > median || peer.last_live == now);
        }
    }

    /// Returns when the peer at `index` was last live, counting from the one that has been absent longest.
    fn nth_last_live(&self, index: usize) -> i64 {
        let mut times: Vec<i64> = self.peers.values().map(|peer| peer.last_live).collect();
        *times.select_nth_unstable(index).1
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ring::{Desc, Instance, RingOptions};

    const START: i64 = 1_000_000;
    const DAY_OLD: i64 = START - 86_400;

    /// The view of the node `own`, with a heartbeat timeout of one minute.
    struct View {
        detector: MergeDetector,
        now: i64,
        /// By id: the registration time, and the last heartbeat if the instance is out of reach.
        instances: BTreeMap<&'static str, (i64, Option<i64>)>,
        members: Vec<&'static str>,
    }

    impl View {
        /// Returns the view after ten minutes with these other instances.
        fn settled(others: &[&'static str]) -> Self {
            let instances = others.iter().chain(&["own"]).map(|id| (*id, (DAY_OLD, None))).collect();
            let mut view = Self { detector: MergeDetector::default(), now: START, instances, members: Vec::new() };
            assert_eq!(view.run(600), "");
            view
        }

        fn add(&mut self, id: &'static str, registered: i64) {
            self.instances.insert(id, (registered, None));
        }

        /// Lets time pass, and returns the suspects.
        fn run(&mut self, seconds: i64) -> String {
            for _ in 0..seconds / 5 {
                self.now += 5;
                let mut desc = Desc::default();
                for (id, (registered_timestamp, last)) in self.instances.clone() {
                    let timestamp = last.unwrap_or(self.now);
                    desc.instances
                        .insert(id.into(), Instance { timestamp, registered_timestamp, ..Instance::default() });
                }
                let ring = Snapshot::build(&desc, &RingOptions::default(), Duration::from_secs(self.now as u64));
                self.detector.observe(&ring, self.members.iter().copied(), Some("own"), self.now);
            }
            self.detector.suspects().collect::<Vec<_>>().join(" ")
        }
    }

    #[test]
    fn old_unknown_instances_are_suspects_until_they_leave_or_an_hour_passes() {
        let mut view = View::settled(&["a"]);
        view.members = vec!["x", "y"];
        view.run(5);
        view.add("x", DAY_OLD);
        view.add("y", DAY_OLD);
        view.add("new", view.now);
        view.add("undated", 0);
        assert_eq!(view.run(30), "", "a known peer may still return");
        assert_eq!(view.run(40), "x y");
        view.instances.remove("x");
        assert_eq!(view.run(3000), "y");
        assert_eq!(view.detector.earlier_suspects().count(), 0);
        assert_eq!(view.run(700), "");
        assert_eq!(view.detector.earlier_suspects().collect::<Vec<_>>(), ["y"]);
        view.instances.remove("y");
        view.run(5);
        assert_eq!(view.detector.earlier_suspects().count(), 0);
    }

    #[test]
    fn a_clock_that_was_set_back_neither_prolongs_a_report_nor_hides_the_next_merge() {
        let mut view = View::settled(&["a"]);
        view.add("x", DAY_OLD);
        assert_eq!(view.run(70), "x");
        view.now -= 36_000;
        assert_eq!(view.run(3700), "");
        view.add("y", DAY_OLD);
        assert_eq!(view.run(70), "y");
    }

    #[test]
    fn restart_of_a_known_instance_does_not_hide_a_merge() {
        let mut view = View::settled(&["a", "b"]);
        view.instances.remove("b");
        view.run(90);
        view.add("b", view.now);
        view.add("x", DAY_OLD);
        assert_eq!(view.run(70), "x");
    }

    #[test]
    fn healed_split_is_not_reported_whichever_peer_returns_first() {
        for (is_forgotten, delay) in [(false, -30), (false, 0), (false, 30), (true, -30), (true, 30)] {
            let mut view = View::settled(&["a", "b"]);
            let split = view.now;
            view.instances.insert("b", (DAY_OLD, Some(split)));
            view.run(300);
            if is_forgotten {
                view.instances.remove("b");
            }
            view.run(3600);
            let mut arrivals = [("joined-during-split", split + 1), ("b", DAY_OLD)];
            arrivals.rotate_left(usize::from(delay < 0));
            for (id, registered) in arrivals {
                view.add(id, registered);
                assert_eq!(view.run(i64::abs(delay)), "");
            }
            assert_eq!(view.run(300), "", "{is_forgotten} {delay}");
        }
    }

    #[test]
    fn member_without_an_instance_also_explains_a_healed_split() {
        let mut view = View::settled(&["a"]);
        view.members = vec!["router"];
        view.run(10);
        view.members.clear();
        view.run(600);
        view.members = vec!["router"];
        view.add("joined-during-split", view.now - 500);
        assert_eq!(view.run(300), "");
    }

    #[test]
    fn node_that_joins_late_or_was_suspended_reports_nothing() {
        let mut alone = View::settled(&[]);
        alone.add("a", DAY_OLD);
        alone.run(30);
        alone.add("b", DAY_OLD);
        assert_eq!(alone.run(300), "");

        let mut suspended = View::settled(&["a"]);
        suspended.add("b", suspended.now + 10);
        suspended.now += 3600;
        assert_eq!(suspended.run(300), "");
    }

    #[test]
    fn only_the_latest_peers_outlast_the_removal_window() {
        let ring = Snapshot::build(&Desc::default(), &RingOptions::default(), Duration::ZERO);
        let mut detector = MergeDetector::new(Duration::from_secs(600));
        for number in 0..300 {
            detector.observe(&ring, std::iter::once(number.to_string().as_str()), None, START + number);
        }
        assert_eq!(detector.peers.len(), 300);
        detector.observe(&ring, std::iter::empty(), None, START + 3600);
        assert_eq!(detector.peers.len(), KEPT_PEERS);
        assert!(detector.peers.contains_key("299") && !detector.peers.contains_key("0"));
    }

    #[test]
    fn history_is_bounded() {
        let ring = Snapshot::build(&Desc::default(), &RingOptions::default(), Duration::ZERO);
        let mut detector = MergeDetector::default();
        for round in 0..4 {
            let names: Vec<String> = (0..MAX_PEERS / 3).map(|number| format!("{round}-{number}")).collect();
            detector.observe(&ring, names.iter().map(String::as_str), None, START + round);
            assert!(detector.peers.len() <= MAX_PEERS);
        }
    }
}
