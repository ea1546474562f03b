//! Detects a rival: another process that uses the same instance id, from any address.
//!
//! A single foreign entry is normal when an instance restarts at a new address, or when an old copy overwrites the
//! entry. Such a copy is older or LEFT, and is [repaired](super::repair) silently. Two different entries that are newer
//! than the local writes show that another writer is alive.

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::edit::Foreign;
use crate::ring::desc::Instance;

/// How many distinct writes by another process show that a rival is running.
const MIN_FOREIGN_WRITES: u32 = 2;
/// If registration replaced an entry with another address, a writer at that address counts as the earlier process for
/// this many times `window`. The factor exceeds one because a new member's first updates may be delayed.
const FOUND_WINDOWS: u32 = 3;

/// The conclusions drawn from another process's write to this instance's entry.
#[derive(Clone, Copy, Debug)]
pub(super) struct DuplicateVerdict {
    /// Whether enough writes have been seen to show that the other process is running.
    pub(super) confirmed: bool,
    /// Whether the other process registered before this one.
    pub(super) earlier: bool,
}

#[derive(Debug)]
pub(super) struct DuplicateIdDetector {
    /// Foreign writes further apart than this are unrelated.
    window: Duration,
    signs: u32,
    /// The heartbeat of the last foreign write, and when it was seen.
    last: Option<(i64, Instant)>,
    /// The address in the entry that registration replaced, and the time until which a writer at that address counts as
    /// the earlier process. The age of that entry's heartbeat is ignored, because the update may have been delayed.
    found: Option<(Arc<str>, Instant)>,
}

impl DuplicateIdDetector {
    pub(super) fn new(window: Duration) -> Self {
        Self { window, signs: 0, last: None, found: None }
    }

    /// Records that registration replaced an entry with another address, from a previous run or a live process.
    pub(super) fn found(&mut self, now: Instant, addr: Arc<str>) {
        self.found = Some((addr, now + self.window * FOUND_WINDOWS));
    }

    /// Records that another process wrote a newer entry for this instance.
    pub(super) fn record_foreign_write(&mut self, now: Instant, foreign: &Foreign, own: &Instance) -> DuplicateVerdict {
        let recent = |at: Instant| now.saturating_duration_since(at) <= self.window;
        let earlier = match &mut self.found {
            Some((addr, until)) if now <= *until && *addr == foreign.addr => {
                *until = (*until).max(now + self.window);
                true
            }
            _ => false,
        };
        match self.last {
            Some((timestamp, at)) if recent(at) => self.signs += u32::from(timestamp != foreign.timestamp),
            _ => self.signs = 1,
        }
        self.last = Some((foreign.timestamp, now));
        DuplicateVerdict { confirmed: self.signs >= MIN_FOREIGN_WRITES, earlier: earlier || comes_later(own, foreign) }
    }
}

/// Returns `true` if this process registered after its rival. Used when this process did not find the rival's entry at
/// registration.
///
/// If the registration times are equal, the process with the greater address counts as later. The exception is when the
/// tokens are equal too: one process then inherited the other's entry, so this returns `false`.
fn comes_later(own: &Instance, foreign: &Foreign) -> bool {
    match own.registered_timestamp.cmp(&foreign.registered_timestamp) {
        std::cmp::Ordering::Greater => true,
        std::cmp::Ordering::Less => false,
        std::cmp::Ordering::Equal => !foreign.same_tokens && own.addr > foreign.addr,
    }
}
