//! Derives the request rates and loads of this node's shards from samples, and detects the shards that are stuck.

use std::collections::BTreeMap;
use std::time::Duration;

use super::ShardMachine;
use super::handoff::{Phase, Slot};
use crate::sharding::balance::Window;
use crate::wording::list;

const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);

/// The most time that one sample accounts for, so that a paused process does not consider its shards stuck.
const LONGEST_GAP: Duration = Duration::from_millis(1500);

/// The period over which a request rate is averaged.
const RATE_WINDOW: Duration = Duration::from_secs(10);

/// How long a shard may block its thread before that is reported.
const BLOCKING_LIMIT: Duration = Duration::from_secs(2);

/// The number of shards that a problem names.
const NAMED_SHARDS: usize = 8;

/// The settings for shards that make no progress.
#[derive(Clone, Copy, Debug)]
pub struct StuckPolicy {
    /// The time without progress after which a shard is stuck.
    pub after: Duration,
    /// Whether a stuck shard is cancelled and started again.
    pub restart: bool,
}

impl StuckPolicy {
    /// Reports a shard after 30 s, and leaves it running.
    pub const DEFAULT: Self = Self { after: Duration::from_secs(30), restart: false };
}

/// An observation of a running shard.
#[derive(Clone, Copy, Debug, Default)]
pub struct Sample {
    /// The number of requests since the previous sample.
    pub requests: u64,
    /// The cost that the shard has charged since the previous sample, or `None` if this run has never charged any.
    pub cost: Option<u64>,
    /// Set while the shard has unfinished work. The number changes whenever the shard makes progress.
    pub working: Option<u64>,
    /// Set while the shard's code is executing. The number changes whenever the shard yields its thread.
    pub executing: Option<u64>,
}

/// The history of this node's running shards.
#[derive(Debug, Default)]
pub(super) struct Activity {
    sampled_at: Duration,
    runs: BTreeMap<u32, History>,
}

#[derive(Debug, Default)]
struct History {
    /// The start of the run that this history describes.
    began: Duration,
    window_began: Duration,
    requests: u64,
    per_minute: u64,
    load: Option<Window>,
    working: Unchanged,
    executing: Unchanged,
}

/// Measures how long a sampled value has been set and the same.
#[derive(Debug, Default)]
struct Unchanged {
    value: Option<u64>,
    time: Duration,
}

impl Unchanged {
    fn update(&mut self, value: Option<u64>, gap: Duration) {
        self.time = if value.is_some() && value == self.value { self.time + gap } else { Duration::ZERO };
        self.value = value;
    }
}

impl History {
    fn count(&mut self, now: Duration, requests: u64) {
        self.requests = self.requests.saturating_add(requests);
        let window = now.saturating_sub(self.window_began).max(SAMPLE_INTERVAL);
        if window >= RATE_WINDOW || self.window_began == self.began {
            self.per_minute = (self.requests as f64 * 60.0 / window.as_secs_f64()).round() as u64;
        }
        if window >= RATE_WINDOW {
            self.window_began = now;
            self.requests = 0;
        }
    }
}

impl Activity {
    /// Returns the shards with their requests per minute, in order.
    pub(super) fn rates(&self) -> impl Iterator<Item = (u32, u64)> {
        self.runs.iter().map(|(shard, history)| (*shard, history.per_minute))
    }
}

impl ShardMachine {
    /// Samples the running shards if that is due. Call it before [`ShardMachine::step`].
    pub fn observe(&mut self, now: Duration, sample: impl Fn(u32) -> Sample) {
        let gap = now.saturating_sub(self.activity.sampled_at).min(LONGEST_GAP);
        if gap < SAMPLE_INTERVAL {
            return;
        }
        let mut previous = std::mem::replace(&mut self.activity, Activity { sampled_at: now, runs: BTreeMap::new() });
        for shard in 0..self.config.shards {
            let slot = &mut self.slots[shard as usize];
            let Some(run) = &slot.run else { continue };
            let history = previous.runs.remove(&shard).filter(|history| history.began == run.began);
            let mut history =
                history.unwrap_or(History { began: run.began, window_began: run.began, ..History::default() });
            let sample = sample(shard);
            history.count(now, sample.requests);
            if let Some(round) = self.config.balance_round {
                let window = history.load.get_or_insert_with(|| Window::new(run.began, round, slot.load));
                window.add(now, sample.cost.unwrap_or(sample.requests));
                slot.load = window.mean();
            }
            history.working.update(sample.working, gap);
            history.executing.update(sample.executing, gap);
            let StuckPolicy { after, restart } = self.config.stuck;
            if restart && run.phase == Phase::Running && history.working.time.max(history.executing.time) >= after {
                self.lose(now, shard);
            }
            self.activity.runs.insert(shard, history);
        }
    }

    /// Returns the requests per minute that a shard's owner has measured, if they are known.
    pub(super) fn rate(&self, shard: u32, slot: &Slot) -> Option<u64> {
        match slot.is_held() {
            true => self.activity.runs.get(&shard).map(|history| history.per_minute),
            false => self.participants.members.get(&slot.holder.as_ref()?.id)?.claim.rate(shard),
        }
    }

    /// Returns `true` if a shard's rate comes from a claim that its owner may have sent before measuring it. A claim
    /// does not distinguish such a shard from an idle one.
    pub(super) fn is_rate_premature(&self, slot: &Slot) -> bool {
        let holder = slot.holder.as_ref().and_then(|holder| self.participants.members.get(&holder.id));
        !slot.is_held() && holder.is_some_and(|holder| holder.changed_at < holder.holds_since + RATE_WINDOW)
    }

    /// Describes the shards that block their thread or make no progress.
    pub(super) fn stuck_problem(&self) -> Option<String> {
        let describe = |applies: &dyn Fn(&History) -> bool, limit: Duration, fault: &str| {
            let runs = self.activity.runs.iter().filter(|(_, history)| applies(history));
            let shards: Vec<_> = runs.map(|(shard, _)| format!("shard {shard}")).collect();
            let limit = humantime::format_duration(limit);
            (!shards.is_empty()).then(|| format!("{} {fault} for over {limit}", list(shards, NAMED_SHARDS)))
        };
        let after = self.config.stuck.after;
        let blocking = describe(&|run| run.executing.time >= BLOCKING_LIMIT, BLOCKING_LIMIT, "blocked a thread");
        let stalled = describe(&|run| run.working.time >= after, after, "made no progress");
        let faults = blocking.into_iter().chain(stalled).reduce(|first, second| format!("{first}; {second}"))?;
        Some(format!("{faults}. Look for a handler that blocks, or that waits for something that never happens"))
    }
}
