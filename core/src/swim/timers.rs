//! The core's timers, ordered by due time.
//!
//! Most obsolete timers stay in the list, and their handlers check whether they still apply. Two kinds must be cancelled:
//!
//! * Probe timers. Nearly all probes succeed, and their timers would double the wakeups of an idle node.
//! * Suspicion timers. They can run for minutes, and any peer can start and end a suspicion with every packet.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use super::api::ExchangeId;
use crate::wire::message::NodeName;

/// The action of a timer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Timer {
    /// Start the next probe.
    Probe,
    /// The direct ping timed out: try the helpers and a stream.
    ProbeTimeout(u32),
    /// The probe is over.
    ProbeEnd(u32),
    /// Send a nack to the requester of a relayed ping that has no ack yet.
    RelayNack(u32),
    /// Stop waiting for the ack of a relayed ping.
    RelayEnd(u32),
    /// Update the watches.
    Watches,
    /// Continue the check for a crash that has this sequence number.
    CrashCheck(u32),
    /// Send gossip.
    Gossip,
    /// Run an early gossip round.
    EarlyGossip,
    /// Request the announced updates that are due.
    Fetch,
    /// Request those of these updates again that have not arrived.
    RetryFetch(Vec<u64>),
    /// Expire the ids of seen updates, and the updates that are kept for requests.
    ExpireUpdates,
    /// Start the periodic push/pull.
    PushPull,
    /// Contact missing seeds and failed members.
    Rejoin,
    /// Ping the seeds, and try again to obtain this node's name.
    FastRejoin,
    /// Repeat the push/pull after a join.
    CatchUp,
    /// Retry a busy seed for the join with this ID.
    JoinRetry(u64, SocketAddr),
    /// Contact more seeds concurrently for the join with this ID.
    JoinWiden(u64),
    /// Stop waiting for the remaining seeds of the join with this ID.
    JoinGrace(u64),
    /// A suspicion may have expired.
    Suspicion(NodeName),
    /// An exchange timed out waiting for the peer's response or the application's state.
    Exchange(ExchangeId),
    /// Repeat the pings of a label check, or end it.
    LabelCheck(u64),
    /// Ping the other process with this node's name again, or stop waiting for it.
    Twin,
    /// The leave timed out.
    Leave,
    /// Repeat the pings that check the leave.
    LeaveCheck,
    /// Try again whether a push/pull stalls.
    PathCheck,
}

/// Identifies a scheduled timer by its due time and a sequence number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct TimerId(Instant, u64);

/// Timers ordered by due time, and by age when due together.
#[derive(Debug, Default)]
pub(super) struct Timers {
    due: BTreeMap<TimerId, Timer>,
    next_id: u64,
}

impl Timers {
    pub(super) fn schedule(&mut self, at: Instant, timer: Timer) -> TimerId {
        let id = TimerId(at, self.next_id);
        self.due.insert(id, timer);
        self.next_id += 1;
        id
    }

    /// Schedules the next round of periodic work that was due at `due`. Rounds that were missed are skipped.
    pub(super) fn schedule_next(&mut self, now: Instant, due: Instant, interval: Duration, timer: Timer) {
        let next = due + interval;
        self.schedule(if next > now { next } else { now + interval }, timer);
    }

    /// Removes a timer if it is still pending.
    pub(super) fn cancel(&mut self, id: TimerId) {
        self.due.remove(&id);
    }

    /// Removes and returns the earliest timer that is due, with its due time.
    pub(super) fn pop_due(&mut self, now: Instant) -> Option<(Instant, Timer)> {
        let entry = self.due.first_entry()?;
        let at = entry.key().0;
        (at <= now).then(|| (at, entry.remove()))
    }

    /// Returns the number of pending suspicion timers.
    #[cfg(test)]
    pub(super) fn suspicions(&self) -> usize {
        self.due.values().filter(|timer| matches!(timer, Timer::Suspicion(_))).count()
    }

    pub(super) fn next(&self) -> Option<Instant> {
        self.due.keys().next().map(|id| id.0)
    }
}
