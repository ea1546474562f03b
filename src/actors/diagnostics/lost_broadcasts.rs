//! Detects lost broadcasts by tracking whether updates arrive by broadcast or only by push/pull.
//!
//! If large packets are lost but small ones are not (a smaller path MTU, or a firewall that drops fragments), probes
//! succeed but no broadcast arrives. Push/pull masks this by delivering everything half a minute late.
//!
//! A quiet fleet sends only compact heartbeats, so no broadcast may show that the loss has ended. A heartbeat shows it
//! if heartbeats were lost too, or if nothing has needed repair for a heartbeat timeout.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::events::EventHub;
use super::problem_code::ProblemCode;
use super::problems::Severity;

/// Number of consecutive push/pulls that must bring updates before the problem is raised. An update that arrives by
/// broadcast resets the count.
const MAX_CONSECUTIVE_PUSH_PULLS: u32 = 4;

/// Counts updates by the path on which they arrived.
#[derive(Debug)]
pub(crate) struct UpdateSources {
    own: String,
    broadcasts: AtomicU64,
    push_pulls: AtomicU64,
    streaks: Mutex<Streaks>,
}

/// What a push/pull or a repair has changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Repaired {
    /// Only heartbeats. Their packets may merely have been slower.
    Heartbeats,
    Updates,
}

/// The push/pulls that have changed something since an update last arrived by broadcast.
#[derive(Debug, Default)]
struct Streaks {
    /// Those that brought more than heartbeats.
    with_updates: Streak,
    /// Those that followed the last compact heartbeat.
    since_heartbeat: Streak,
}

#[derive(Debug, Default)]
struct Streak {
    count: u32,
    /// One heartbeat timeout after the last push/pull.
    quiet_at: Option<Instant>,
}

impl Streak {
    /// Counts a push/pull, and returns whether the streak is long. It starts again after two heartbeat timeouts.
    fn extend(&mut self, now: Instant, heartbeat_timeout: Duration) -> bool {
        let continues = self.quiet_at.is_some_and(|quiet_at| now < quiet_at + heartbeat_timeout);
        self.count = if continues { self.count.saturating_add(1) } else { 1 };
        self.quiet_at = Some(now + heartbeat_timeout);
        self.is_long()
    }

    const fn is_long(&self) -> bool {
        self.count >= MAX_CONSECUTIVE_PUSH_PULLS
    }
}

impl UpdateSources {
    pub(crate) fn new(own: &str) -> Self {
        Self {
            own: own.to_owned(),
            broadcasts: AtomicU64::new(0),
            push_pulls: AtomicU64::new(0),
            streaks: Mutex::default(),
        }
    }

    /// Records that a peer's broadcast changed a local value.
    pub(crate) fn record_broadcast(&self, events: &EventHub) {
        self.broadcasts.fetch_add(1, Ordering::Relaxed);
        self.end(&mut self.streaks.lock(), events);
    }

    /// Records that a compact heartbeat changed a local value.
    pub(crate) fn record_heartbeat(&self, now: Instant, events: &EventHub) {
        let mut streaks = self.streaks.lock();
        let is_quiet = streaks.with_updates.quiet_at.is_none_or(|quiet_at| now >= quiet_at);
        if is_quiet || streaks.since_heartbeat.is_long() {
            self.end(&mut streaks, events);
        }
        streaks.since_heartbeat = Streak::default();
    }

    /// Records that a push/pull changed a local value that no peer can have broadcast to this node, as in a join.
    pub(crate) fn record_expected_push_pull(&self) {
        self.push_pulls.fetch_add(1, Ordering::Relaxed);
    }

    /// Records that a push/pull or a repair brought a change before its broadcast.
    pub(crate) fn record_push_pull(
        &self,
        now: Instant,
        repaired: Repaired,
        heartbeat_timeout: Duration,
        events: &EventHub,
    ) {
        self.push_pulls.fetch_add(1, Ordering::Relaxed);
        let mut streaks = self.streaks.lock();
        let loses_all = streaks.since_heartbeat.extend(now, heartbeat_timeout);
        let loses_updates = repaired == Repaired::Updates && streaks.with_updates.extend(now, heartbeat_timeout);
        if !(loses_all || loses_updates) || events.has_address_problem() {
            return;
        }
        let text = "this node gets updates only by push/pull; no broadcasts arrive. The node sees all changes late, \
             and heartbeats may look stale. Either all packets to it are lost, or only the large ones. Open its gossip \
             port for UDP and check the path MTU (to make packets smaller, lower memberlist.udp_buffer_size on the \
             other nodes)";
        let lasts = heartbeat_timeout.saturating_mul(2);
        events.raise_for(lasts, ProblemCode::BroadcastsLost, &self.own, Severity::Warning, text);
    }

    fn end(&self, streaks: &mut Streaks, events: &EventHub) {
        let ended = std::mem::take(streaks);
        if ended.with_updates.is_long() || ended.since_heartbeat.is_long() {
            events.clear(ProblemCode::BroadcastsLost, &self.own);
        }
    }

    /// Returns how often remote updates changed local values, by broadcast and by push/pull.
    pub(crate) fn counts(&self) -> [(&'static str, u64); 2] {
        [("broadcast", self.broadcasts.load(Ordering::Relaxed)), ("push_pull", self.push_pulls.load(Ordering::Relaxed))]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(60);

    #[test]
    fn updates_only_via_push_pull_raise_a_problem_that_a_broadcast_clears() {
        let events = EventHub::default();
        let news = UpdateSources::new("me");
        let now = events.env().instant();
        let is_told = || !events.current_problems().is_empty();
        for _ in 0..10 {
            news.record_expected_push_pull();
        }
        assert!(!is_told(), "updates from joins do not count");
        for _ in 0..3 {
            for _ in 0..MAX_CONSECUTIVE_PUSH_PULLS - 1 {
                news.record_push_pull(now, Repaired::Updates, TIMEOUT, &events);
            }
            assert!(!is_told());
            news.record_broadcast(&events);
        }
        for _ in 0..MAX_CONSECUTIVE_PUSH_PULLS {
            news.record_push_pull(now, Repaired::Updates, TIMEOUT, &events);
        }
        assert!(is_told());
        news.record_broadcast(&events);
        assert!(!is_told());
        assert_eq!(
            news.counts(),
            [
                ("broadcast", 4),
                ("push_pull", u64::from(10 + 3 * (MAX_CONSECUTIVE_PUSH_PULLS - 1) + MAX_CONSECUTIVE_PUSH_PULLS))
            ]
        );
    }
}
