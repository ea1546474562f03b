//! Counts a run's load and progress. The node's thread samples the counts, so a blocked shard is noticed too.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};

use annulus_core::sharding::Sample;

use super::run::Entry;

#[derive(Default)]
pub(crate) struct Meter {
    routed: AtomicU64,
    handle_uses: AtomicU64,
    pub(super) messages: AtomicU64,
    cost: AtomicU64,
    has_charged: AtomicBool,
    /// Odd while the shard's task is being polled.
    polls: AtomicU64,
    progress: AtomicU64,
    is_working: AtomicBool,
}

impl Meter {
    pub(super) fn count(&self, entry: Entry) {
        let counter = if entry == Entry::Routed { &self.routed } else { &self.handle_uses };
        counter.fetch_add(1, Relaxed);
    }

    pub(crate) fn charge(&self, cost: u64) {
        self.has_charged.store(true, Relaxed);
        let _ = self.cost.try_update(Relaxed, Relaxed, |sum| Some(sum.saturating_add(cost)));
    }

    /// Calls the shard's code, which must not panic.
    pub(super) fn execute<T>(&self, poll: impl FnOnce() -> T) -> T {
        increment(&self.polls);
        let result = poll();
        increment(&self.polls);
        result
    }

    /// Records that the shard has begun or finished a message.
    pub(crate) fn advance(&self) {
        increment(&self.progress);
    }

    /// Records whether the shard has unfinished work.
    pub(crate) fn set_working(&self, is_working: bool) {
        self.is_working.store(is_working, Relaxed);
        if !is_working {
            self.advance();
        }
    }

    pub(super) fn is_working(&self) -> bool {
        self.is_working.load(Relaxed)
    }

    pub(super) fn sample(&self) -> Sample {
        let [routed, handle_uses, messages] =
            [&self.routed, &self.handle_uses, &self.messages].map(|count| count.swap(0, Relaxed));
        Sample {
            // A routed request usually uses the handle too.
            requests: routed.max(handle_uses) + messages,
            cost: self.has_charged.load(Relaxed).then(|| self.cost.swap(0, Relaxed)),
            working: self.is_working().then(|| self.progress.load(Relaxed)),
            executing: Some(self.polls.load(Relaxed)).filter(|polls| polls % 2 == 1),
        }
    }
}

/// Increments a counter that only the shard's task writes.
fn increment(counter: &AtomicU64) {
    counter.store(counter.load(Relaxed) + 1, Relaxed);
}
