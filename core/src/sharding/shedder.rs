//! Decides which asks an overloaded shard refuses.
//!
//! In a queue that is longer than its deadlines, every ask starts too late to succeed. A mailbox therefore gets a
//! [`Shedder`] when an ask expires in it. Until then, it measures nothing.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

/// The number of messages over which the time of one is averaged.
const SAMPLES: usize = 32;

/// Shedding ends when the shard is idle, and no ask has been late for this long.
const CALM_TIME: Duration = Duration::from_secs(10);

/// Predicts from a shard's latest messages whether an ask can finish in time.
#[derive(Debug)]
pub struct Shedder {
    /// The times for which the latest messages kept the shard from taking the next.
    samples: VecDeque<Duration>,
    message_time: Duration,
    /// When the current message began.
    busy_since: Option<Instant>,
    late_at: Instant,
}

impl Shedder {
    /// Begins to shed after a missed deadline.
    #[must_use]
    pub const fn new(now: Instant) -> Self {
        Self { samples: VecDeque::new(), message_time: Duration::ZERO, busy_since: None, late_at: now }
    }

    /// Records that the shard begins a message.
    pub const fn record_start(&mut self, now: Instant) {
        self.busy_since = Some(now);
    }

    /// Records that the shard is ready for another message.
    pub fn record_ready(&mut self, now: Instant) {
        let Some(since) = self.busy_since.take() else { return };
        self.samples.push_front(now.saturating_duration_since(since));
        self.samples.truncate(SAMPLES);

        // One slow message does not predict the others.
        let longest = self.samples.iter().max().copied().unwrap_or_default();
        let others = self.samples.iter().sum::<Duration>().saturating_sub(longest);
        self.message_time = others.checked_div(self.samples.len() as u32 - 1).unwrap_or_default();
    }

    /// Returns `true` if the shard is known to be handling a message.
    #[must_use]
    pub const fn is_busy(&self) -> bool {
        self.busy_since.is_some()
    }

    /// Returns `true` if an ask behind `queued` messages can meet its deadline. A quarter is added to its expected
    /// time, for variation and for the reply.
    pub fn admits(&mut self, now: Instant, queued: usize, deadline: Instant) -> bool {
        let current = self.busy_since.map(|since| (since + self.message_time).saturating_duration_since(now));
        let expected = current.unwrap_or_default() + self.message_time * (queued as u32 + 1);
        let is_in_time = expected + expected / 4 < deadline.saturating_duration_since(now);
        if !is_in_time {
            self.late_at = now;
        }
        is_in_time
    }

    /// Returns `true` if the overload has ended.
    #[must_use]
    pub fn is_calm(&self, now: Instant) -> bool {
        now >= self.late_at + CALM_TIME
    }
}
