//! Extra push/pulls after a join, to discover the nodes that joined at the same time.
//!
//! When many nodes join through the same member at once, the first ones receive an almost empty member list. Gossip is
//! designed for a few changes at a time, so it fills the gap slowly: memberlist needs seconds for a hundred nodes, and
//! profiles with infrequent gossip or few retransmissions need the next push/pull.
//!
//! So for a short time after joining, a node repeats the push/pull: first with the member it joined through, then with
//! random members, for as long as it discovers new ones. A node that joins a quiet cluster repeats it once.
//!
//! A newcomer does not rebroadcast the members it learns this way. Others already know them, and in a mass join these
//! broadcasts would be most of the traffic. A node that joined through several members, or that others joined through,
//! may connect two clusters and rebroadcasts everything. So does a bridge between [zones](crate::swim::zones).

use std::time::{Duration, Instant};

use rand::RngExt;

use crate::swim::members::destination::Destination;
use crate::swim::push_pull::Purpose;
use crate::swim::shared::Shared;
use crate::swim::timers::Timer;
use crate::swim::zones::Traffic;
use crate::wire::message::MemberState;

/// How long after a join the discovery of a new member triggers another push/pull.
const WINDOW: Duration = Duration::from_secs(10);

/// Average delay before the first extra push/pull. It grows by 50% each time.
const INITIAL_DELAY: Duration = Duration::from_millis(150);

/// Above this many members, the delays grow in proportion to the cluster size, because the responses grow too.
const SCALE_ABOVE: usize = 200;

/// The state of the catch-up after a join.
#[derive(Debug, Default)]
pub(crate) struct CatchUp {
    /// The end of the catch-up window, or `None` before the first join.
    until: Option<Instant>,
    /// The time of the next push/pull. A timer for any other time is stale.
    at: Option<Instant>,
    delay: Duration,
    /// The member that this node joined through, until it has been contacted again.
    seed: Option<Destination>,
    /// The number of members that this node joined through.
    joins: u32,
    /// Whether another node joined through this one.
    is_host: bool,
}

impl CatchUp {
    /// Records a successful join and opens the catch-up window.
    pub(crate) fn joined(&mut self, now: Instant, seed: Destination, shared: &mut Shared) {
        self.joins = self.joins.saturating_add(1);
        self.until = Some(now + WINDOW);
        self.delay = INITIAL_DELAY;
        self.seed = Some(seed);
        self.schedule_push_pull(now, shared);
    }

    /// Records that another node has, or may have, joined through this one.
    pub(crate) fn mark_as_seed(&mut self) {
        self.is_host = true;
    }

    /// Returns whether the response to an outgoing push/pull may contain members that other nodes do not know yet.
    pub(crate) fn should_rebroadcast(&self, purpose: Purpose) -> bool {
        let other_joins = match purpose {
            Purpose::Join(_) => self.joins,
            Purpose::CatchUp => self.joins.saturating_sub(1),
            Purpose::Periodic
            | Purpose::Repair
            | Purpose::Rejoin
            | Purpose::PathCheck(_)
            | Purpose::Leave
            | Purpose::LeaveNotice => {
                return true;
            }
        };
        other_joins > 0 || self.is_host
    }

    /// Schedules another push/pull if the catch-up window is open. Called after discovering a new member or after a
    /// failed attempt.
    pub(crate) fn schedule_push_pull(&mut self, now: Instant, shared: &mut Shared) {
        let is_open = self.until.is_some_and(|until| now < until);
        if !is_open || self.at.is_some() || shared.is_leaving {
            return;
        }
        let scale = shared.members.len().div_ceil(SCALE_ABOVE).max(1) as f64;
        let delay = self.delay.mul_f64(scale * shared.effects.rng.random_range(0.5..1.5));
        self.delay = self.delay.mul_f64(1.5);
        self.at = Some(now + delay);
        shared.effects.timers.schedule(now + delay, Timer::CatchUp);
    }

    /// Handles [`Timer::CatchUp`] and returns the peer to contact.
    pub(crate) fn due(&mut self, due: Instant, shared: &mut Shared) -> Option<Destination> {
        if self.at != Some(due) {
            return None;
        }
        self.at = None;
        if shared.is_leaving {
            return None;
        }
        self.seed
            .take()
            .or_else(|| shared.choose(Traffic::State, 1, |m| m.state == MemberState::Alive).first()?.destination())
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;
    use crate::clock::Now;
    use crate::swim::tests::fixture::{addr, shared};

    #[test]
    fn catch_up_queries_the_seed_first_and_then_other_members() {
        let now = Now::read();
        let mut catch_up = CatchUp::default();
        let mut shared = shared(now, 3);
        catch_up.schedule_push_pull(now.mono, &mut shared);
        assert_eq!(catch_up.at, None, "a node that never joined has nothing to catch up with");
        catch_up.joined(now.mono, Destination::any_at(addr(9)), &mut shared);
        let due = catch_up.at.unwrap();
        assert_eq!(catch_up.due(due, &mut shared), Some(Destination::any_at(addr(9))));
        assert_eq!(catch_up.at, None, "repeats only if new members were learned");
        catch_up.schedule_push_pull(due, &mut shared);
        let other = catch_up.due(catch_up.at.unwrap(), &mut shared).unwrap();
        assert!([addr(2), addr(3)].contains(&other.addr), "{other:?}");
        catch_up.schedule_push_pull(now.mono + WINDOW, &mut shared);
        assert_eq!(catch_up.at, None, "catch-up stops after the window");
    }

    #[test]
    fn joined_state_is_rebroadcast_only_if_the_node_may_bridge_two_clusters() {
        let now = Now::read();
        let mut catch_up = CatchUp::default();
        let mut shared = shared(now, 1);
        let rebroadcast =
            |catch_up: &CatchUp| [Purpose::Join(1), Purpose::CatchUp].map(|why| catch_up.should_rebroadcast(why));
        assert_eq!(rebroadcast(&catch_up), [false, false]);
        catch_up.joined(now.mono, Destination::any_at(addr(8)), &mut shared);
        assert_eq!(rebroadcast(&catch_up), [true, false], "another join may lead to another cluster");
        catch_up.joined(now.mono, Destination::any_at(addr(9)), &mut shared);
        assert_eq!(rebroadcast(&catch_up), [true, true]);
        let mut host = CatchUp::default();
        host.mark_as_seed();
        assert_eq!(rebroadcast(&host), [true, true]);
        assert!(CatchUp::default().should_rebroadcast(Purpose::Periodic));
    }
}
