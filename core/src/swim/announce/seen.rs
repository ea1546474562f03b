//! The ids of the updates that this node has recently received or queued.
//!
//! An id is remembered whatever the store did with the update, or each further announcement would fetch a rejected
//! update again. It expires, because the store may accept the same bytes later.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use crate::swim::effects::Effects;
use crate::swim::timers::Timer;

/// The interval of [`Timer::ExpireUpdates`]. An update can be requested for one to two intervals after its last
/// announcement.
const EXPIRY_INTERVAL: Duration = Duration::from_secs(5);

/// The number of intervals in a generation of ids. An id lasts for one to two minutes, which is about as long as the
/// announcements of a full queue.
const INTERVALS_PER_GENERATION: u32 = 12;

/// Maximum number of ids in a generation.
const MAX_IDS: usize = 65_536;

/// See the [module](self).
#[derive(Debug, Default)]
pub(crate) struct SeenUpdates {
    current: BTreeSet<u64>,
    previous: BTreeSet<u64>,
    /// The intervals since the current generation began.
    intervals: u32,
    has_timer: bool,
}

impl SeenUpdates {
    pub(crate) fn has(&self, id: u64) -> bool {
        self.current.contains(&id) || self.previous.contains(&id)
    }

    pub(crate) fn record(&mut self, now: Instant, id: u64, effects: &mut Effects) {
        if self.current.len() >= MAX_IDS {
            self.begin_generation();
        }
        self.current.insert(id);
        if !self.has_timer {
            self.schedule(now, effects);
        }
    }

    /// Handles [`Timer::ExpireUpdates`]. Sets it again if ids remain, or if the caller has updates left to expire.
    pub(crate) fn expiry_due(&mut self, now: Instant, has_updates: bool, effects: &mut Effects) {
        self.has_timer = false;
        self.intervals += 1;
        if self.intervals >= INTERVALS_PER_GENERATION {
            self.begin_generation();
        }
        if has_updates || !self.current.is_empty() || !self.previous.is_empty() {
            self.schedule(now, effects);
        }
    }

    fn begin_generation(&mut self) {
        self.previous = std::mem::take(&mut self.current);
        self.intervals = 0;
    }

    fn schedule(&mut self, now: Instant, effects: &mut Effects) {
        effects.timers.schedule(now + EXPIRY_INTERVAL, Timer::ExpireUpdates);
        self.has_timer = true;
    }
}
