use std::collections::BTreeMap;

use super::*;
use crate::clock::Now;
use crate::ring::health::membership::MemberVerdict::{Alive, Failed, Left, Replaced, Suspected};
use crate::ring::health::membership::{MemberStatus, MemberVerdict};
use crate::ring::{HealthClock, Instance, Operation, RingOptions, Snapshot};

const SECOND: Duration = Duration::from_secs(1);
const TIMEOUT: Duration = Duration::from_secs(60);

/// Gossip members whose states a test sets.
#[derive(Default)]
pub(in crate::ring::health) struct Members {
    pub(in crate::ring::health) by_name: BTreeMap<String, MemberStatus>,
    pub(in crate::ring::health) may_have_returned: bool,
    crashed: Vec<&'static str>,
}

impl Members {
    pub(in crate::ring::health) fn set(&mut self, name: &str, verdict: MemberVerdict, now: Now) {
        if self.by_name.get(name).is_none_or(|member| member.verdict != verdict) {
            self.by_name.insert(name.to_owned(), MemberStatus { verdict, since: now.mono, is_foreign: false });
        }
    }
}

impl Membership for Members {
    fn member(&self, name: &str) -> Option<MemberStatus> {
        self.by_name.get(name).copied()
    }

    fn has_crashed(&self, name: &str) -> bool {
        self.crashed.contains(&name)
    }

    fn count(&self, verdict: MemberVerdict) -> usize {
        self.by_name.values().filter(|member| member.verdict == verdict).count()
    }

    fn has_foreign_member(&self) -> bool {
        self.by_name.values().any(|member| member.is_foreign && member.verdict.is_live())
    }

    fn may_have_returned(&self, _: Instant) -> bool {
        self.may_have_returned
    }
}

/// A node that watches the instances `a`, `b` and `c` in gossip. `b` and `c` send a heartbeat every second.
struct Watcher {
    now: Now,
    clock: HealthClock,
    sightings: Sightings,
    snapshot: Snapshot,
    desc: Desc,
    members: Members,
    beating: Vec<&'static str>,
}

impl Watcher {
    fn new() -> Self {
        let now = Now { unix: SECOND * 1_000_000, ..Now::read() };
        let mut watcher = Self {
            now,
            clock: HealthClock::new(TIMEOUT / 4, TIMEOUT),
            sightings: Sightings::with_gossip_deaths(TIMEOUT),
            snapshot: Snapshot::build(&Desc::default(), &RingOptions::default(), now.unix),
            desc: Desc::default(),
            members: Members::default(),
            beating: vec!["a", "b", "c"],
        };
        for id in ["a", "b", "c"] {
            watcher.gossip(id, Alive);
        }
        watcher.pass(10);
        watcher.beating.remove(0);
        watcher
    }

    fn gossip(&mut self, id: &str, verdict: MemberVerdict) {
        self.members.set(id, verdict, self.now);
    }

    fn beat(&mut self, id: &str, ahead_secs: i64) {
        let known = self.desc.instances.get(id).cloned().unwrap_or_default();
        self.desc.instances.insert(id.into(), Instance { timestamp: self.now.unix_secs() + ahead_secs, ..known });
    }

    fn restart_a_at(&mut self, addr: &str) {
        let entry = Instance { addr: addr.into(), timestamp: self.now.unix_secs(), ..Instance::default() };
        self.desc.instances.insert("a".into(), entry);
    }

    /// Advances time, and returns whether `a` is healthy afterwards.
    fn pass(&mut self, seconds: u32) -> bool {
        for _ in 0..seconds {
            self.now = self.now + SECOND;
            if !self.clock.is_lost() {
                self.clock.store_seen(self.now);
                for id in self.beating.clone() {
                    self.beat(id, 0);
                }
            }
            self.update();
        }
        self.snapshot.is_healthy("a", Operation::Write)
    }

    /// Returns whether `a` is healthy after an update.
    fn update(&mut self) -> bool {
        let time = self.clock.read(self.now);
        self.sightings.update(&self.desc, time, &self.members);
        self.snapshot = self.snapshot.with_times(&self.desc, time.at, self.now.unix, &self.sightings);
        self.snapshot.is_healthy("a", Operation::Write)
    }

    fn outage(&mut self, seconds: u32) -> bool {
        self.clock.store_lost(self.now);
        let is_healthy = self.pass(seconds);
        self.clock.store_seen(self.now);
        is_healthy
    }
}

#[test]
fn a_heartbeat_ages_only_while_the_store_is_reachable() {
    let mut watcher = Watcher::new();
    for _ in 0..3 {
        assert!(watcher.outage(600) && watcher.pass(20));
    }
    assert!(!watcher.pass(1));
    assert!(!watcher.outage(600) && !watcher.pass(1), "an outage revives no instance");
}

#[test]
fn an_outage_excuses_no_later_heartbeat() {
    let mut watcher = Watcher::new();
    watcher.outage(600);
    watcher.pass(5);
    watcher.beat("a", 0);
    for _ in 0..3 {
        assert!(watcher.pass(20) && watcher.outage(1));
    }
    assert!(!watcher.pass(1));
}

#[test]
fn a_backlog_after_a_pause_makes_no_instance_older() {
    let mut watcher = Watcher::new();
    watcher.now = watcher.now + SECOND * 600;
    watcher.beat("a", -590);
    assert!(watcher.pass(60));
    assert!(!watcher.pass(1));
}

#[test]
fn steps_of_the_local_clock_change_no_age() {
    for (first, second) in [(1200, -1200), (-1200, 1200), (-30, -30)] {
        let mut watcher = Watcher::new();
        for step in [first, second] {
            watcher.now.unix = Duration::from_secs(watcher.now.unix.as_secs().saturating_add_signed(step));
            assert!(watcher.pass(30), "after a step of {step} s");
        }
        assert!(!watcher.pass(1) && !watcher.pass(1200), "{first}, {second}");
    }
}

#[test]
fn a_future_heartbeat_ages_from_when_it_was_first_seen() {
    let mut watcher = Watcher::new();
    for _ in 0..2 {
        watcher.beat("a", 600);
        assert!(watcher.pass(61));
        assert!((0..700).all(|_| !watcher.pass(1)), "also when the clock passes the timestamp");
    }
}

#[test]
fn a_foreign_member_vouches_for_a_frozen_future_timestamp() {
    for name in ["a", "a-with-a-suffix"] {
        let mut watcher = Watcher::new();
        watcher.members.by_name.remove("a");
        let member = MemberStatus { verdict: Alive, since: watcher.now.mono, is_foreign: true };
        watcher.members.by_name.insert(name.to_owned(), member);
        watcher.beat("a", 1200);
        assert!(watcher.pass(300));
        watcher.members.by_name.remove(name);
        assert!(watcher.pass(60));
        assert!(!watcher.pass(1));
    }
}

#[test]
fn every_death_counts_until_a_heartbeat_or_gossip_contradicts_it() {
    let mut watcher = Watcher::new();
    for clock_error in [0, 600, 0] {
        watcher.beat("a", clock_error);
        watcher.gossip("a", Failed);
        assert!(!watcher.pass(1));
        watcher.beat("a", -1);
        assert!(!watcher.pass(5), "the heartbeat was under way at the death");
        watcher.members.by_name.remove("a");
        assert!(!watcher.pass(5), "gossip has forgotten the member");
        watcher.beat("a", clock_error);
        assert!(watcher.pass(3), "the heartbeat of a restart arrives before its announcement");
        watcher.gossip("a", Alive);
        assert!(watcher.pass(1));
    }
}

#[test]
fn a_death_counts_at_once_although_it_overtakes_the_last_heartbeat() {
    let mut watcher = Watcher::new();
    watcher.gossip("a", Failed);
    watcher.sightings.members_changed();
    assert!(!watcher.update());
    watcher.beat("a", 30);
    assert!(!watcher.update() && !watcher.pass(5));
    watcher.beat("a", 30);
    assert!(watcher.update());
}

#[test]
fn a_death_counts_although_the_return_before_it_went_unnoticed() {
    let mut watcher = Watcher::new();
    watcher.gossip("a", Failed);
    watcher.pass(10);
    watcher.beat("a", 0);
    watcher.gossip("a", Alive);
    watcher.gossip("a", Failed);
    assert!(!watcher.pass(1));
}

#[test]
fn only_a_majority_of_recent_deaths_means_that_this_node_is_cut_off() {
    for (seconds_apart, is_cut_off) in [(5, true), (120, false)] {
        let mut watcher = Watcher::new();
        watcher.beating = vec!["a", "c"];
        watcher.gossip("b", Failed);
        watcher.pass(seconds_apart);
        watcher.beating = vec!["c"];
        watcher.gossip("a", Failed);
        assert_eq!(watcher.pass(1), is_cut_off);
    }
}

#[test]
fn a_further_death_revives_no_instance() {
    let mut watcher = Watcher::new();
    watcher.gossip("a", Failed);
    assert!(!watcher.pass(5));
    watcher.beating = vec!["c"];
    watcher.gossip("b", Failed);
    assert!(!watcher.pass(5));
}

#[test]
fn neither_crashes_nor_deaths_among_many_other_members_mean_that_this_node_is_cut_off() {
    for has_routers in [false, true] {
        let mut watcher = Watcher::new();
        watcher.beating = vec!["c"];
        match has_routers {
            true => watcher.gossip("router", Alive),
            false => watcher.members.crashed = vec!["a", "b"],
        }
        watcher.gossip("a", Failed);
        watcher.gossip("b", Failed);
        assert!(!watcher.pass(1) && !watcher.snapshot.is_healthy("b", Operation::Write), "routers: {has_routers}");
    }
}

#[test]
fn a_node_that_suspects_its_other_peers_does_not_believe_the_first_death() {
    let mut watcher = Watcher::new();
    watcher.gossip("b", Suspected);
    watcher.gossip("a", Failed);
    assert!(watcher.pass(1));
}

#[test]
fn a_leave_does_not_mean_that_this_node_is_cut_off() {
    let mut watcher = Watcher::new();
    watcher.beating = vec!["c"];
    watcher.gossip("b", Left);
    watcher.gossip("a", Failed);
    assert!(!watcher.pass(1));
    assert!(!watcher.snapshot.is_healthy("b", Operation::Write));
}

#[test]
fn a_node_that_is_cut_off_still_skips_an_instance_that_has_left() {
    let mut watcher = Watcher::new();
    watcher.beating.clear();
    watcher.gossip("a", Left);
    watcher.gossip("b", Failed);
    watcher.gossip("c", Failed);
    assert!(!watcher.pass(1));
    assert!(watcher.snapshot.is_healthy("b", Operation::Write));
}

#[test]
fn the_death_of_a_process_does_not_apply_to_its_successor() {
    let mut watcher = Watcher::new();
    watcher.restart_a_at("second");
    for verdict in [Alive, Suspected, Failed, Alive] {
        watcher.gossip("a", verdict);
        assert!(watcher.pass(3), "{verdict:?}");
    }
    watcher.gossip("a", Failed);
    assert!(!watcher.pass(1));
    watcher.gossip("a", Replaced);
    assert!(watcher.pass(1));
}

#[test]
fn a_successor_that_gossip_accepted_first_is_skipped_when_it_dies() {
    let mut watcher = Watcher::new();
    for addr in ["second", "third"] {
        watcher.gossip("a", Failed);
        assert!(!watcher.pass(20));
        watcher.gossip("a", Alive);
        watcher.pass(2);
        watcher.restart_a_at(addr);
        assert!(watcher.pass(2));
    }
}
