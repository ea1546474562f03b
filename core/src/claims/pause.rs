//! The operator's latest decision to pause or resume balancing.

use std::time::Duration;

/// The Unix time of a decision in milliseconds, followed by a bit that is set for a pause. The greater stamp counts, so
/// the later decision wins even if the two sides of a partition made one each. This is a wire format.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct PauseStamp(pub(crate) u64);

impl PauseStamp {
    pub(crate) const BITS: u32 = 46;

    pub(crate) const fn is_paused(self) -> bool {
        self.0 % 2 == 1
    }

    /// Returns a stamp that overrides this one, even if the local clock is behind.
    pub(crate) fn next(self, unix_time: Duration, paused: bool) -> Self {
        let latest = (1 << (Self::BITS - 1)) - 1;
        let millis = (unix_time.as_millis() as u64).max(self.0 / 2 + 1).min(latest);
        Self(2 * millis + u64::from(paused))
    }
}
