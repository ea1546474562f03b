//! Periodic reconnection to missing seeds and failed members.
//!
//! Seeds that are not live members are contacted again, and so are failed members, for one day. Otherwise, two halves
//! of a cluster would never merge once a partition had lasted long enough for them to forget each other. memberlist has
//! no such mechanism (hashicorp/memberlist#222). Serf has one for failed members (serf v0.10.2, serf.go, `reconnect`).
//!
//! A failed member's address may be reused, so the member must first respond to a ping with its name and tag. It is
//! given up once a live member has its address, or once the program there keeps closing the connection.
//! A proxy in front of an unreachable member closes connections too. A node that is missing all its seeds therefore
//! keeps trying, because the other side of a partition cannot find it through them.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use rand::RngExt;
use rand::seq::IndexedRandom;

use crate::backoff::Backoff;
use crate::swim::config::JOIN_CONCURRENCY;
use crate::swim::members::destination::Destination;
use crate::swim::members::member::Member;
use crate::swim::push_pull::contact::{Contact, ContactErrorKind};
use crate::swim::shared::Shared;
use crate::swim::timers::Timer;
use crate::wire::message::NodeName;

/// How long a failed member is retried. After that, its address may belong to another host.
const FAILED_RETENTION: Duration = Duration::from_secs(24 * 3600);

/// Maximum number of failed members to retry. Above it, the oldest failure is dropped.
const MAX_FAILED: usize = 256;

/// Number of closed connections in a row after which a failed member is given up.
const MAX_REJECTIONS: u32 = 3;

/// Initial backoff of a node without live peers. It doubles with each attempt.
const INITIAL_BACKOFF: Duration = Duration::from_secs(1);

/// Maximum backoff if `rejoin_interval` is zero.
const MAX_BACKOFF: Duration = Duration::from_secs(30);

/// The addresses that this node should be connected to.
#[derive(Debug, Default)]
pub(crate) struct Rejoin {
    seeds: Vec<SocketAddr>,
    failed: BTreeMap<NodeName, Failed>,
    /// The time of the next check. A timer for any other time is stale.
    at: Option<Instant>,
    /// The number of consecutive attempts made without a live peer.
    isolated_attempts: u32,
}

#[derive(Debug)]
struct Failed {
    since: Instant,
    to: Destination,
    /// The number of attempts in a row in which the connection was closed without a response.
    rejections: u32,
}

/// A failed member, whose address may belong to another process by now.
#[derive(Clone, Debug)]
pub(crate) struct FailedMember {
    pub(crate) name: NodeName,
    pub(crate) to: Destination,
}

impl Rejoin {
    /// Restores the seeds of the previous core.
    pub(crate) fn with_seeds(seeds: Vec<SocketAddr>) -> Self {
        Self { seeds, ..Self::default() }
    }

    pub(crate) fn seeds(&self) -> &[SocketAddr] {
        &self.seeds
    }

    /// Returns the addresses of the seeds and the failed members.
    pub(crate) fn addresses(&self) -> Vec<SocketAddr> {
        self.seeds.iter().copied().chain(self.failed.values().map(|failed| failed.to.addr)).collect()
    }

    /// Returns the member that failed last at `addr`, unless that is a seed's address.
    pub(crate) fn failed_at(&self, addr: SocketAddr) -> Option<FailedMember> {
        let there = self.failed.iter().filter(|(_, failed)| failed.to.addr == addr);
        let (name, failed) = there.max_by_key(|(_, failed)| failed.since).filter(|_| !self.seeds.contains(&addr))?;
        Some(FailedMember { name: name.clone(), to: failed.to })
    }

    pub(crate) fn set_seeds(&mut self, now: Instant, mut seeds: Vec<SocketAddr>, shared: &mut Shared) {
        seeds.sort_unstable();
        seeds.dedup();
        if seeds != self.seeds {
            self.seeds = seeds;
            self.schedule_soon(now, shared);
        }
    }

    /// Records that a member failed at time `at`.
    pub(crate) fn member_failed(&mut self, at: Instant, member: &Member) {
        let Some(to) = member.destination() else { return };
        self.failed.insert(member.name.clone(), Failed { since: at, to, rejections: 0 });
        if self.failed.len() > MAX_FAILED
            && let Some(oldest) =
                self.failed.iter().min_by_key(|(_, failed)| failed.since).map(|(name, _)| name.clone())
        {
            self.failed.remove(&oldest);
        }
    }

    /// Stops retrying a member that is alive again.
    pub(crate) fn member_recovered(&mut self, name: &NodeName) {
        self.failed.remove(name);
    }

    /// Records the outcome of contacting an address.
    pub(crate) fn contacted(&mut self, to: SocketAddr, contact: &Contact) {
        let is_rejected = matches!(contact, Contact::Failed(error) if error.kind == ContactErrorKind::Closed);
        for failed in self.failed.values_mut().filter(|failed| failed.to.addr == to) {
            failed.rejections = if is_rejected { failed.rejections.saturating_add(1) } else { 0 };
        }
    }

    /// Resets the backoff and schedules a check in about one second.
    pub(crate) fn schedule_soon(&mut self, now: Instant, shared: &mut Shared) {
        self.isolated_attempts = 0;
        self.schedule_after(now, INITIAL_BACKOFF, shared);
    }

    fn schedule_after(&mut self, now: Instant, pause: Duration, shared: &mut Shared) {
        let at = now + pause.mul_f64(shared.effects.rng.random_range(0.75..1.25));
        self.at = Some(at);
        shared.effects.timers.schedule(at, Timer::Rejoin);
    }

    /// Handles [`Timer::Rejoin`] and returns the addresses to contact.
    pub(crate) fn due(&mut self, now: Instant, due: Instant, shared: &mut Shared) -> Vec<SocketAddr> {
        if self.at != Some(due) || shared.is_leaving {
            return Vec::new();
        }
        self.at = None;
        let live: BTreeSet<SocketAddr> =
            shared.members.iter().filter(|m| m.is_live()).filter_map(|member| member.socket_addr()).collect();
        let missing = |addr: &SocketAddr| *addr != shared.local.addr && !live.contains(addr);
        self.failed.retain(|_, failed| now < failed.since + FAILED_RETENTION && missing(&failed.to.addr));
        let seeds: Vec<SocketAddr> = self.seeds.iter().copied().filter(missing).collect();
        let misses_all_seeds = !seeds.is_empty() && seeds == self.seeds;
        self.failed.retain(|_, failed| failed.rejections < MAX_REJECTIONS || misses_all_seeds);
        let failed: Vec<SocketAddr> = self.failed.values().map(|failed| failed.to.addr).collect();
        let mut targets = if shared.has_live_peers() {
            self.pick_targets(now, &seeds, &failed, shared)
        } else {
            self.pick_when_isolated(now, [seeds, failed].concat(), shared)
        };
        targets.sort_unstable();
        targets.dedup();
        shared.effects.stats.rejoin_attempts += targets.len() as u64;
        targets
    }

    /// Picks up to two seeds and one failed member. All members do this, and one success merges the partitions.
    fn pick_targets(
        &mut self,
        now: Instant,
        seeds: &[SocketAddr],
        failed: &[SocketAddr],
        shared: &mut Shared,
    ) -> Vec<SocketAddr> {
        let mut targets: Vec<SocketAddr> = seeds.sample(&mut shared.effects.rng, 2).copied().collect();
        targets.extend(failed.choose(&mut shared.effects.rng));
        self.isolated_attempts = 0;
        let interval = shared.config.rejoin_interval;
        if !interval.is_zero() {
            self.schedule_after(now, interval, shared);
        }
        targets
    }

    /// Picks targets for a node without live peers, and schedules the next attempt with exponential backoff.
    fn pick_when_isolated(&mut self, now: Instant, everyone: Vec<SocketAddr>, shared: &mut Shared) -> Vec<SocketAddr> {
        let targets = everyone.sample(&mut shared.effects.rng, JOIN_CONCURRENCY).copied().collect();
        let interval = shared.config.rejoin_interval;
        let longest = if interval.is_zero() { MAX_BACKOFF } else { interval };
        self.isolated_attempts = self.isolated_attempts.saturating_add(1);
        // Add one, because `schedule_soon` already used the first backoff step.
        let pause = Backoff::new(INITIAL_BACKOFF, longest).delay_after(self.isolated_attempts.saturating_add(1));
        self.schedule_after(now, pause, shared);
        targets
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;
    use crate::clock::Now;
    use crate::swim::push_pull::contact::ContactError;
    use crate::swim::tests::fixture::{addr, shared};

    /// Runs the next check and returns its time and targets.
    fn look(rejoin: &mut Rejoin, shared: &mut Shared) -> (Instant, Vec<SocketAddr>) {
        let due = rejoin.at.expect("a check is scheduled");
        (due, rejoin.due(due, due, shared))
    }

    #[test]
    fn missing_seeds_and_failed_members_are_contacted_and_live_ones_are_not() {
        let now = Now::read();
        let mut rejoin = Rejoin::default();
        let mut shared = shared(now, 3);
        rejoin.set_seeds(now.mono, [1, 2, 3, 8].map(addr).to_vec(), &mut shared);
        assert_eq!(look(&mut rejoin, &mut shared).1, [addr(8)]);
        let failed = Member { addr: addr(9).ip().into(), ..Member::clone(shared.members.get(&"n3".into()).unwrap()) };
        rejoin.member_failed(now.mono, &failed);
        assert_eq!(look(&mut rejoin, &mut shared).1, [addr(8), addr(9)]);
        rejoin.member_recovered(&failed.name);
        assert_eq!(look(&mut rejoin, &mut shared).1, [addr(8)]);
    }

    #[test]
    fn a_failed_member_is_given_up_after_three_rejections_in_a_row_unless_all_seeds_are_missing() {
        let now = Now::read();
        let mut rejoin = Rejoin::default();
        let mut shared = shared(now, 3);
        rejoin.set_seeds(now.mono, vec![addr(2), addr(8)], &mut shared);
        let failed = Member { addr: addr(9).ip().into(), ..Member::clone(shared.members.get(&"n3".into()).unwrap()) };
        rejoin.member_failed(now.mono, &failed);

        let closed = Contact::Failed(ContactError::closed());
        let timeout = Contact::Failed(ContactError::new(ContactErrorKind::Timeout, "no response"));
        for contact in [&closed, &closed, &timeout, &timeout, &timeout, &closed, &closed, &closed] {
            assert_eq!(look(&mut rejoin, &mut shared).1, [addr(8), addr(9)]);
            rejoin.contacted(addr(8), contact);
            rejoin.contacted(addr(9), contact);
        }
        rejoin.set_seeds(now.mono, vec![addr(8)], &mut shared);
        assert_eq!(look(&mut rejoin, &mut shared).1, [addr(8), addr(9)]);
        rejoin.set_seeds(now.mono, vec![addr(2), addr(8)], &mut shared);
        assert_eq!(look(&mut rejoin, &mut shared).1, [addr(8)]);
    }

    #[test]
    fn isolated_node_retries_seeds_with_exponential_backoff() {
        let now = Now::read();
        let mut rejoin = Rejoin::with_seeds(vec![addr(8)]);
        let mut shared = shared(now, 1);
        rejoin.schedule_soon(now.mono, &mut shared);
        let mut last = now.mono;
        for seconds in [1, 2, 4, 8, 16, 30, 30] {
            let (at, targets) = look(&mut rejoin, &mut shared);
            let pause = (at - last).as_secs_f64() / f64::from(seconds);
            assert!((0.75..1.25).contains(&pause), "{pause} of {seconds} s");
            assert_eq!(targets, [addr(8)]);
            last = at;
        }
    }
}
