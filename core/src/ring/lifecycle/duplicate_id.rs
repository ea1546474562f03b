//! Detects a rival, which is another process with the same instance id, and decides which of the two yields.
//!
//! A single foreign entry is normal when an instance restarts at a new address, or when an old copy overwrites the
//! entry. Such a copy is older or LEFT, and is [repaired](super::repair) silently. Two different entries that are newer
//! than the local writes show that another writer is alive.
//!
//! The process that came later yields at once. The conflict lasts if neither knows that it came later, or if the later
//! one runs a program that never yields. The process with the greater address then yields, and finally any process.

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::edit::Foreign;
use crate::ring::desc::Instance;

/// How many distinct writes by another process show that a rival is running.
const MIN_FOREIGN_WRITES: u32 = 2;
/// If registration replaced an entry with another address, a writer at that address counts as the earlier process for
/// this many times `window`. The factor exceeds one because a new member's first updates may be delayed.
const FOUND_WINDOWS: u32 = 3;
/// The length of a conflict, in multiples of `window`, at which a process yields unless it has the smaller address.
const GREATER_ADDRESS_WINDOWS: u32 = 2;
/// The length of a conflict, in multiples of `window`, at which any process yields.
const MAX_CONFLICT_WINDOWS: u32 = 4;

/// The conclusions drawn from another process's write to this instance's entry.
#[derive(Clone, Copy, Debug)]
pub(super) struct DuplicateVerdict {
    /// Whether enough writes have been seen to show that the other process is running.
    pub(super) confirmed: bool,
    /// Whether the other process keeps the entry if it is running.
    pub(super) yields: bool,
}

/// A series of foreign writes.
#[derive(Clone, Copy, Debug)]
struct Conflict {
    writes: u32,
    first_seen: Instant,
    last_seen: Instant,
    /// The heartbeat of the last write.
    timestamp: i64,
}

#[derive(Debug)]
pub(super) struct DuplicateIdDetector {
    /// Foreign writes further apart than this are unrelated.
    window: Duration,
    conflict: Option<Conflict>,
    /// The address in the entry that registration replaced, and the time until which a writer at that address counts as
    /// the earlier process. The age of that entry's heartbeat is ignored, because the update may have been delayed.
    found: Option<(Arc<str>, Instant)>,
}

impl DuplicateIdDetector {
    pub(super) fn new(window: Duration) -> Self {
        Self { window, conflict: None, found: None }
    }

    /// Forgets all evidence.
    pub(super) fn reset(&mut self) {
        *self = Self::new(self.window);
    }

    /// Records that registration replaced an entry with another address, from a previous run or a live process.
    pub(super) fn found(&mut self, now: Instant, addr: Arc<str>) {
        self.found = Some((addr, now + self.window * FOUND_WINDOWS));
    }

    /// Records that another process wrote a newer entry for this instance.
    pub(super) fn record_foreign_write(&mut self, now: Instant, foreign: &Foreign, own: &Instance) -> DuplicateVerdict {
        let was_found = match &mut self.found {
            Some((addr, until)) if now <= *until && *addr == foreign.addr => {
                *until = (*until).max(now + self.window);
                true
            }
            _ => false,
        };
        let recent = self.conflict.filter(|known| now.saturating_duration_since(known.last_seen) <= self.window);
        let conflict = Conflict {
            writes: recent.map_or(1, |known| known.writes + u32::from(known.timestamp != foreign.timestamp)),
            first_seen: recent.map_or(now, |known| known.first_seen),
            last_seen: now,
            timestamp: foreign.timestamp,
        };
        self.conflict = Some(conflict);

        let came_later = was_found || own.registered_timestamp > foreign.registered_timestamp;
        let windows = if own.addr < foreign.addr { MAX_CONFLICT_WINDOWS } else { GREATER_ADDRESS_WINDOWS };
        let has_lasted = now.saturating_duration_since(conflict.first_seen) >= self.window * windows;
        DuplicateVerdict { confirmed: conflict.writes >= MIN_FOREIGN_WRITES, yields: came_later || has_lasted }
    }
}
