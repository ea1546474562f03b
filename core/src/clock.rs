//! The time input of the state machines.
//!
//! State machines never read a clock. The caller passes a [`Now`] with every input. In production the actors read the
//! real clocks, while tests and simulations create a [`Now`] and advance it freely.
//!
//! ```
//! use annulus_core::clock::Now;
//! use std::time::Duration;
//!
//! let start = Now::read();
//! let later = start + Duration::from_secs(90);
//! assert_eq!(later.unix_secs(), start.unix_secs() + 90);
//! ```

use std::ops::Add;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

/// A point in time on both the monotonic clock and the wall clock.
///
/// `mono` never decreases and drives all timers. `unix` may jump, and is used only where the protocols carry wall-clock
/// time, such as heartbeats and tombstones.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Now {
    /// Monotonic time, for deadlines and durations.
    pub mono: Instant,
    /// Time since the Unix epoch, for values that other nodes compare.
    pub unix: Duration,
}

impl Now {
    /// Reads both clocks. For actors and tests; state machines receive a `Now` from their caller.
    #[must_use]
    #[allow(clippy::disallowed_methods, reason = "the only place that reads the clocks")]
    pub fn read() -> Self {
        Self {
            mono: Instant::now(),
            // Clamp a wall clock before 1970 to the epoch, so that comparisons stay defined.
            unix: SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default(),
        }
    }

    /// Returns whole seconds since the Unix epoch, the unit of ring heartbeats.
    #[must_use]
    pub fn unix_secs(&self) -> i64 {
        i64::try_from(self.unix.as_secs()).unwrap_or(i64::MAX)
    }

    /// Returns milliseconds since the Unix epoch, the unit of key tombstones on the wire.
    #[must_use]
    pub fn unix_millis(&self) -> i64 {
        i64::try_from(self.unix.as_millis()).unwrap_or(i64::MAX)
    }
}

impl Add<Duration> for Now {
    type Output = Self;

    /// Advances both clocks by `by`.
    fn add(self, by: Duration) -> Self {
        Self { mono: self.mono + by, unix: self.unix + by }
    }
}
