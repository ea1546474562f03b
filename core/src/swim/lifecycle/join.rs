//! Joining a cluster. A join contacts three seeds at a time until `join_answers` of them (default 3) have responded.
//! Each response contains the full membership.
//!
//! An unresponsive seed occupies one of those three slots until its stream times out. The number of concurrent contacts
//! therefore keeps doubling while too few seeds have responded. The join at startup reports its result shortly after it
//! has enough responses, and finishes in the background.
//!
//! Source: memberlist v0.6.0, memberlist.go, `Join`, which contacts all seeds sequentially.

use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use rand::RngExt;
use rand::seq::SliceRandom;

use super::rejoin::FailedMember;
use crate::swim::api::Output;
use crate::swim::config::JOIN_CONCURRENCY;
use crate::swim::push_pull::contact::{Contact, ContactError};
use crate::swim::shared::Shared;
use crate::swim::timers::Timer;

/// Maximum delay before the first retry of a busy seed. It grows by 50% with each retry.
const BUSY_RETRY_DELAY: Duration = Duration::from_millis(60);

/// Maximum retries of busy seeds per join, across all seeds. They take about five seconds in total.
const MAX_BUSY_RETRIES: u32 = 10;

/// Interval at which a join doubles its number of concurrent contacts.
const WIDEN_AFTER: Duration = Duration::from_millis(500);

/// Maximum concurrent contacts of one join.
const MAX_CONCURRENCY: usize = 96;

/// How long the join at startup waits for other seeds once it has the responses that it needs. The first seed to respond
/// may have just started too, while a slower one holds the cluster's state.
pub const JOIN_GRACE: Duration = Duration::from_secs(1);

/// Joins in progress, by the id that the caller chose.
#[derive(Debug, Default)]
pub(crate) struct Joins {
    by_id: BTreeMap<u64, Join>,
}

#[derive(Debug, Default)]
struct Join {
    waiting: VecDeque<SocketAddr>,
    /// The failed members among the addresses. All others are seeds.
    failed: Vec<FailedMember>,
    in_flight: usize,
    /// Maximum concurrent contacts.
    concurrency: usize,
    joined: usize,
    /// Number of responses after which the result is reported early. `None` waits for every contact.
    enough: Option<usize>,
    /// Whether [`Output::JoinDone`] has been emitted.
    reported: bool,
    /// Number of retries of busy seeds so far.
    retries: u32,
    errors: Vec<String>,
}

impl Join {
    fn report(&mut self, id: u64, shared: &mut Shared) {
        if !std::mem::replace(&mut self.reported, true) {
            shared.effects.push(Output::JoinDone { id, joined: self.joined, errors: std::mem::take(&mut self.errors) });
        }
    }
}

impl Joins {
    /// Starts a join. [`next`](Self::next) returns the seeds to contact. If `enough` is set, the result is reported at
    /// most [`JOIN_GRACE`] after that many seeds have responded.
    pub(crate) fn begin(
        &mut self,
        now: Instant,
        id: u64,
        mut seeds: Vec<SocketAddr>,
        enough: Option<usize>,
        shared: &mut Shared,
    ) {
        let mut join =
            Join { concurrency: JOIN_CONCURRENCY, enough: enough.map(|enough| enough.max(1)), ..Join::default() };
        if shared.is_leaving {
            join.errors.push("this node has left the cluster".to_owned());
        } else {
            seeds.sort_unstable();
            seeds.dedup();
            seeds.retain(|seed| *seed != shared.local.addr);
            seeds.shuffle(&mut shared.effects.rng);
            join.waiting = seeds.into();
        }
        if join.waiting.len() > join.concurrency {
            shared.effects.timers.schedule(now + WIDEN_AFTER, Timer::JoinWiden(id));
        }
        self.by_id.insert(id, join);
    }

    /// Marks some addresses of a join as those of failed members.
    pub(crate) fn set_failed(&mut self, id: u64, failed: Vec<FailedMember>) {
        if let Some(join) = self.by_id.get_mut(&id) {
            join.failed = failed;
        }
    }

    /// Returns the failed member that a join expects at `addr`, or `None` for a seed.
    pub(crate) fn failed_at(&self, id: u64, addr: SocketAddr) -> Option<FailedMember> {
        self.by_id.get(&id)?.failed.iter().find(|failed| failed.to.addr == addr).cloned()
    }

    /// Returns the seeds to contact now. Ends the join when none are left or in flight.
    pub(crate) fn next(&mut self, id: u64, shared: &mut Shared) -> Vec<SocketAddr> {
        let Some(join) = self.by_id.get_mut(&id) else { return Vec::new() };
        if join.joined >= shared.config.join_answers.max(1) || shared.is_leaving {
            join.waiting.clear();
        }
        let free = join.concurrency.saturating_sub(join.in_flight).min(join.waiting.len());
        let next: Vec<SocketAddr> = join.waiting.drain(..free).collect();
        join.in_flight += next.len();
        if join.in_flight == 0 {
            join.report(id, shared);
            self.by_id.remove(&id);
        }
        next
    }

    /// Handles [`Timer::JoinWiden`] by allowing more concurrent contacts. A join that has reported its result is in no
    /// hurry, and more contacts would add to the load of busy seeds.
    pub(crate) fn widen(&mut self, now: Instant, id: u64, shared: &mut Shared) {
        let Some(join) = self.by_id.get_mut(&id).filter(|join| !join.reported && !join.waiting.is_empty()) else {
            return;
        };
        join.concurrency = (2 * join.concurrency).min(MAX_CONCURRENCY);
        if join.concurrency < MAX_CONCURRENCY {
            shared.effects.timers.schedule(now + WIDEN_AFTER, Timer::JoinWiden(id));
        }
    }

    /// Handles [`Timer::JoinGrace`] by reporting the result so far. The remaining contacts continue.
    pub(crate) fn grace_due(&mut self, id: u64, shared: &mut Shared) {
        if let Some(join) = self.by_id.get_mut(&id) {
            join.report(id, shared);
        }
    }

    /// Schedules [`Timer::JoinRetry`] to retry a busy seed. Returns a failure instead if the retries are used up or
    /// this node is leaving.
    pub(crate) fn schedule_retry(
        &mut self,
        now: Instant,
        id: u64,
        to: SocketAddr,
        shared: &mut Shared,
    ) -> Option<Contact> {
        let join = self.by_id.get_mut(&id)?;
        if join.retries == MAX_BUSY_RETRIES || shared.is_leaving {
            return Some(Contact::Failed(ContactError::from("the peer is busy with too many joins".to_owned())));
        }
        let longest = BUSY_RETRY_DELAY.mul_f64(1.5_f64.powi(join.retries as i32));
        join.retries += 1;
        let pause = longest.mul_f64(shared.effects.rng.random_range(0.2..1.0));
        shared.effects.timers.schedule(now + pause, Timer::JoinRetry(id, to));
        None
    }

    /// Records the outcome of contacting a seed.
    pub(crate) fn contacted(&mut self, now: Instant, id: u64, to: SocketAddr, contact: Contact, shared: &mut Shared) {
        let Some(join) = self.by_id.get_mut(&id) else { return };
        join.in_flight -= 1;
        match contact {
            Contact::Answered => {
                join.joined += 1;
                if join.enough == Some(join.joined) {
                    shared.effects.timers.schedule(now + JOIN_GRACE, Timer::JoinGrace(id));
                }
            }
            // Reaching this node's own address is neither a success nor an error, because all nodes usually share one
            // seed list.
            Contact::OwnAddress => {}
            Contact::Failed(error) => join.errors.push(format!("{to}: {error}")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock::Now;
    use crate::swim::push_pull::contact::ContactError;
    use crate::swim::tests::fixture::{addr, outputs, shared};

    #[test]
    fn three_seeds_are_contacted_at_a_time_and_three_answers_are_enough() {
        let now = Now::read();
        let mut joins = Joins::default();
        let mut shared = shared(now, 1);
        joins.begin(now.mono, 7, (1..=9).map(addr).collect(), None, &mut shared);
        let first = joins.next(7, &mut shared);
        assert_eq!(first.len(), 3);
        assert!(!first.contains(&addr(1)), "the local address is skipped");

        joins.contacted(now.mono, 7, first[0], Contact::Failed(ContactError::closed()), &mut shared);
        assert_eq!(joins.next(7, &mut shared).len(), 1, "another seed replaces the failed one");
        for to in &first[1..] {
            joins.contacted(now.mono, 7, *to, Contact::Answered, &mut shared);
            assert_eq!(joins.next(7, &mut shared).len(), 1);
        }
        assert!(outputs(&mut shared).is_empty(), "three contacts are still pending");
        for _ in 0..3 {
            joins.contacted(now.mono, 7, addr(9), Contact::Answered, &mut shared);
            assert!(joins.next(7, &mut shared).is_empty(), "the others are not needed");
        }
        let done = outputs(&mut shared);
        assert!(matches!(&done[..], [Output::JoinDone { id: 7, joined: 5, errors }] if errors.len() == 1), "{done:?}");
    }

    #[test]
    fn join_contacts_more_seeds_when_more_responses_are_required() {
        let now = Now::read();
        let mut joins = Joins::default();
        let mut shared = shared(now, 1);
        shared.config.join_answers = 5;
        joins.begin(now.mono, 7, (2..=9).map(addr).collect(), None, &mut shared);
        let mut contacted = joins.next(7, &mut shared).len();
        for _ in 0..5 {
            joins.contacted(now.mono, 7, addr(9), Contact::Answered, &mut shared);
            contacted += joins.next(7, &mut shared).len();
        }
        assert_eq!(contacted, 7, "three initially, plus one per response except the last");
    }

    #[test]
    fn a_node_that_leaves_contacts_no_more_seeds() {
        let now = Now::read();
        let mut joins = Joins::default();
        let mut shared = shared(now, 1);
        joins.begin(now.mono, 1, (2..=9).map(addr).collect(), None, &mut shared);
        assert_eq!(joins.next(1, &mut shared).len(), 3);
        shared.is_leaving = true;
        joins.contacted(now.mono, 1, addr(2), Contact::Answered, &mut shared);
        assert!(joins.next(1, &mut shared).is_empty());
        joins.begin(now.mono, 2, vec![addr(2)], None, &mut shared);
        assert!(joins.next(2, &mut shared).is_empty());
        let done = outputs(&mut shared);
        assert!(matches!(&done[..], [Output::JoinDone { id: 2, joined: 0, errors }] if errors.len() == 1), "{done:?}");
    }
}
