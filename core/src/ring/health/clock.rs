//! Measures the time in which this node could have received heartbeats.
//!
//! Only that time ages a heartbeat. It excludes:
//!
//! - An outage of the store, from the last contact on. The timeout of a silent watch derives from the heartbeat
//!   settings, so that the outage is detected before a heartbeat expires. A brief failure counts only from when it was
//!   noticed, because a quiet ring would otherwise gain a heartbeat period from each failed request.
//! - The time in which the store serves reads but rejects writes, for example because its disk is full. A rejected local
//!   heartbeat alone is no proof of that, because the local credentials may be at fault. The clock therefore stops, at
//!   the last write seen, only if local heartbeats fail *and* no others have arrived for a while.
//! - A pause of this process, a suspension of its machine, and a step of its wall clock.
//!
//! The clock only adds up the excluded time. [`Sightings`](crate::ring::Sightings) credits each addition to the
//! heartbeats that the node had then, so a fault excuses no later heartbeat.

#[cfg(test)]
mod tests;

use std::time::Duration;

use super::late_heartbeats::max_heartbeat_age;
use crate::clock::Now;

/// The longest interval at which the caller reads the clock.
pub const READ_INTERVAL: Duration = Duration::from_secs(1);

/// A longer gap between two calls means that the process was paused.
const MAX_CALL_GAP: Duration = Duration::from_secs(4);

/// The largest difference between the progress of the wall clock and the monotonic clock that is not a step.
const MAX_DRIFT: Duration = Duration::from_secs(1);

/// A reading of a [`HealthClock`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HealthTime {
    /// The time of the reading.
    pub now: Now,
    /// The time since the Unix epoch against which to evaluate heartbeats. It stands still during an outage.
    pub at: Duration,
    /// How far `at` has jumped in total, in milliseconds. A wall clock that is set back lowers it.
    pub skipped_ms: i64,
}

/// The beginning of an outage.
#[derive(Clone, Copy, Debug)]
struct Outage {
    /// When the store was last known to work.
    contact: Duration,
    noticed: Duration,
}

/// The health clock for one store. Its own times are values of `running`.
#[derive(Clone, Debug)]
pub struct HealthClock {
    /// How long the ring must go without any heartbeat before writes count as stalled.
    write_timeout: Duration,
    /// The longest time without contact that is a brief failure. Live instances have that much time to spare.
    brief_failure: Duration,
    /// The time of the last call.
    last_call: Option<Now>,
    /// How long the process has run, without its pauses.
    running: Duration,
    skipped_ms: i64,
    /// The last pause or forward step, until the caller takes it.
    pause: Option<Duration>,
    /// When the store last responded.
    contact: Option<Duration>,
    outage: Option<Outage>,
    /// When a write from any instance was last seen.
    last_write: Option<Duration>,
    /// Whether the last local heartbeat failed.
    is_refused: bool,
}

impl HealthClock {
    /// Creates a health clock for a ring with this heartbeat period and timeout.
    #[must_use]
    pub fn new(period: Duration, timeout: Duration) -> Self {
        Self {
            // Longer than a period, but over before any heartbeat could expire.
            write_timeout: (timeout / 2).min(timeout.saturating_sub(period)).max(period.mul_f64(1.5)),
            brief_failure: timeout.saturating_sub(max_heartbeat_age(period)) / 2,
            last_call: None,
            running: Duration::ZERO,
            skipped_ms: 0,
            pause: None,
            contact: None,
            outage: None,
            last_write: None,
            is_refused: false,
        }
    }

    /// Reads the clock. Call this at least once in each [`READ_INTERVAL`], or the gap counts as a pause.
    pub fn read(&mut self, now: Now) -> HealthTime {
        self.advance(now);
        let at = now.unix.saturating_sub(self.stopped_for().unwrap_or_default());
        HealthTime { now, at, skipped_ms: self.skipped_ms }
    }

    /// Returns the length of the last pause or forward step of the wall clock, once.
    pub const fn take_pause(&mut self) -> Option<Duration> {
        self.pause.take()
    }

    /// Records that the store responded.
    pub fn store_seen(&mut self, now: Now) {
        self.advance(now);
        if let Some(since) = self.lost_since() {
            self.outage = None;
            self.resume(since);
        }
        self.contact = Some(self.running);
    }

    /// Records that the store is unreachable.
    pub fn store_lost(&mut self, now: Now) {
        self.advance(now);
        let noticed = self.stalled_since().unwrap_or(self.running);
        let contact = self.stalled_since().or(self.contact).unwrap_or(noticed);
        self.outage.get_or_insert(Outage { contact, noticed });
    }

    /// Records whether the local heartbeat was written (`taken`), or was refused or timed out.
    pub fn own_heartbeat(&mut self, taken: bool, now: Now) {
        self.advance(now);
        if taken || self.last_write.is_none() {
            self.heartbeat_seen(now);
        }
        self.is_refused = !taken;
    }

    /// Records that a new heartbeat from any instance arrived through the store.
    pub fn heartbeat_seen(&mut self, now: Now) {
        self.advance(now);
        if let Some(since) = self.stalled_since() {
            self.resume(since);
        }
        self.last_write = Some(self.running);
    }

    /// Returns `true` if the store is unreachable.
    #[must_use]
    pub const fn is_lost(&self) -> bool {
        self.outage.is_some()
    }

    /// Returns how long the clock has stood still, if the store is unreachable or accepts no heartbeats.
    #[must_use]
    pub fn stopped_for(&self) -> Option<Duration> {
        self.stopped_since().map(|since| self.running.saturating_sub(since))
    }

    /// Returns `true` if the store is reachable but heartbeats have stopped. This becomes true early enough to find the
    /// cause before the clock would have to stop.
    #[must_use]
    pub fn heartbeats_overdue(&self) -> bool {
        self.is_silent_for(self.write_timeout / 3 * 2)
    }

    fn is_silent_for(&self, time: Duration) -> bool {
        !self.is_lost() && self.last_write.is_some_and(|write| self.running.saturating_sub(write) > time)
    }

    fn stalled_since(&self) -> Option<Duration> {
        self.last_write.filter(|_| self.is_refused && self.is_silent_for(self.write_timeout))
    }

    fn lost_since(&self) -> Option<Duration> {
        let Outage { contact, noticed } = self.outage?;
        Some(if self.running.saturating_sub(contact) > self.brief_failure { contact } else { noticed })
    }

    fn stopped_since(&self) -> Option<Duration> {
        self.lost_since().or_else(|| self.stalled_since())
    }

    /// Ends an outage or a stall. The next one cannot begin before this moment.
    fn resume(&mut self, since: Duration) {
        self.skipped_ms = self.skipped_ms.saturating_add(millis(self.running.saturating_sub(since)));
        self.contact = Some(self.running);
        self.last_write = Some(self.running);
    }

    /// Accounts for the time since the last call.
    fn advance(&mut self, now: Now) {
        let Some(last) = self.last_call.replace(now).filter(|last| *last != now) else { return };
        let gap = now.mono.saturating_duration_since(last.mono);
        let ran = if gap > MAX_CALL_GAP { READ_INTERVAL } else { gap };
        self.running += ran;
        let expected = last.unix.saturating_add(ran);
        if now.unix.abs_diff(expected) > MAX_DRIFT {
            self.skipped_ms = self.skipped_ms.saturating_add(millis(now.unix) - millis(expected));
            self.pause = Some(now.unix.saturating_sub(last.unix)).filter(|pause| *pause > MAX_CALL_GAP);
        }
    }
}

fn millis(time: Duration) -> i64 {
    i64::try_from(time.as_millis()).unwrap_or(i64::MAX)
}
