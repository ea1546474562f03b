//! Rate limits on accepting new member names and on reporting rejected announcements.

use std::time::{Duration, Instant};

use crate::rate::{Rate, TokenBucket};
use crate::wire::message::NodeName;

/// The burst limit for new member names. It exceeds realistic cluster sizes, so it never delays the start of a whole
/// cluster or a merge after a partition.
pub const NEW_NAMES_BURST: u32 = 8192;

/// The sustained limit for new member names, per second.
pub const NEW_NAMES_PER_SECOND: u32 = 100;

/// Each name is reported to the application at most once in this period.
const REPORT_PERIOD: Duration = Duration::from_secs(60);

/// Maximum names reported per period. All rejections are still counted.
const MAX_REPORTED: usize = 64;

/// The rate limiter for new member names.
#[derive(Debug, Default)]
pub(crate) struct NewNameLimiter(TokenBucket);

impl NewNameLimiter {
    /// Returns whether one more new name is allowed, and counts it if so.
    pub(crate) fn try_acquire(&mut self, now: Instant) -> bool {
        self.0.try_acquire(now, Rate { per_second: f64::from(NEW_NAMES_PER_SECOND), burst: NEW_NAMES_BURST })
    }
}

/// The names recently reported to the application. Reports need a limit because a rejected announcement recurs with
/// every gossip round, and an attacker can forge one in every packet.
#[derive(Debug, Default)]
pub(crate) struct ReportLimiter {
    /// When the period began.
    since: Option<Instant>,
    names: Vec<NodeName>,
}

impl ReportLimiter {
    /// Returns whether `name` should be reported now, and records it if so.
    pub(crate) fn is_due(&mut self, now: Instant, name: &NodeName) -> bool {
        if self.since.is_none_or(|since| now.saturating_duration_since(since) >= REPORT_PERIOD) {
            *self = Self { since: Some(now), names: Vec::new() };
        }
        let is_due = self.names.len() < MAX_REPORTED && !self.names.contains(name);
        if is_due {
            self.names.push(name.clone());
        }
        is_due
    }
}
