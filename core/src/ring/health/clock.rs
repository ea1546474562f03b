//! The clock against which heartbeats are evaluated, so that a store outage does not make instances appear dead.
//!
//! Heartbeats arrive through the store. During an outage none arrive, and by the wall clock every instance would become
//! unhealthy at once. The health clock therefore stops while the store is unreachable. It then resumes from where it
//! stopped, for a grace period in which every live instance can write a heartbeat, and finally returns to wall-clock
//! time. Instances that were dead before the outage stay dead. One that dies during the outage is detected after the
//! grace period.
//!
//! A store that serves reads but rejects writes counts as an outage; see `write_stall`. So does a watch that stays
//! silent. Its timeout derives from the heartbeat settings, so that the clock stops before a heartbeat expires.
//!
//! The same applies when this node was paused: the process was stopped, the machine was suspended, or the wall clock
//! was set forward. No heartbeats were processed in that time, and the backlog takes a while to read.

use std::time::{Duration, Instant};

use super::write_stall::WriteStallDetector;
use crate::clock::Now;

/// The longest expected gap between calls to [`HealthClock::detect_pause`]. The snapshot publisher calls it every
/// second.
const MAX_POLL_GAP: Duration = Duration::from_secs(4);

/// The health clock for one store.
#[derive(Clone, Debug)]
pub struct HealthClock {
    grace: Duration,
    /// When the store was last reachable.
    contact: Option<Now>,
    /// The time at which the clock is stopped during an outage.
    frozen: Option<Duration>,
    /// How far the clock lags the wall clock, and when the lag ends.
    lag: Option<(Duration, Instant)>,
    /// Tracks whether the store accepts heartbeats.
    writes: WriteStallDetector,
    /// The time of the last call to `detect_pause`.
    last_poll: Option<Now>,
}

impl HealthClock {
    /// Creates a health clock. `grace` is how long it keeps lagging after an outage. It must be at least the heartbeat
    /// timeout, or live instances become unhealthy when it ends.
    #[must_use]
    pub fn new(grace: Duration) -> Self {
        Self {
            grace,
            contact: None,
            frozen: None,
            lag: None,
            last_poll: None,
            writes: WriteStallDetector::new(grace / 3),
        }
    }

    /// Sets how long the clock keeps running while local heartbeats fail and no others arrive. This must exceed the
    /// heartbeat period, and be at least one period shorter than the heartbeat timeout. The default is a third of the
    /// grace period.
    #[must_use]
    pub const fn with_write_timeout(mut self, timeout: Duration) -> Self {
        self.writes.set_timeout(timeout);
        self
    }

    /// Detects a pause and returns its length. Call this before evaluating heartbeats, at least once a second. A long
    /// gap on either clock means that the process was suspended or the wall clock was set forward. The health clock
    /// then resumes from its earlier time for the grace period.
    pub fn detect_pause(&mut self, now: Now) -> Option<Duration> {
        let last = self.last_poll.replace(now)?;
        let pause = now.mono.saturating_duration_since(last.mono).max(now.unix.saturating_sub(last.unix));
        if pause <= MAX_POLL_GAP {
            return None;
        }
        if self.frozen.is_none() {
            self.resume_from(self.health_at(last), now);
            // If writes were failing before the pause, restart their timeout too.
            self.writes.record_progress(now);
        }
        Some(pause)
    }

    /// Records that the store responded.
    pub fn store_seen(&mut self, now: Now) {
        if let Some(frozen) = self.frozen.take() {
            self.resume_from(frozen, now);
            self.writes.record_progress(now);
        }
        self.contact = Some(now);
    }

    /// Records whether the local heartbeat was written (`taken`), or was refused or timed out.
    pub fn own_heartbeat(&mut self, taken: bool, now: Now) {
        if taken {
            self.resume(now);
        }
        self.writes.record_local_write(taken, now);
    }

    /// Records that a new heartbeat from any instance arrived through the store.
    pub fn heartbeat_seen(&mut self, now: Now) {
        self.resume(now);
        self.writes.record_progress(now);
    }

    /// Returns `true` if the clock is stopped because the store is reachable but accepts no heartbeats.
    #[must_use]
    pub fn writes_stalled(&self, now: Now) -> bool {
        self.frozen.is_none() && self.writes.stalled_since(now).is_some()
    }

    /// Returns `true` if the store is reachable but heartbeats have stopped. This becomes true early enough to find the
    /// cause before the clock would have to stop.
    #[must_use]
    pub fn heartbeats_overdue(&self, now: Now) -> bool {
        self.frozen.is_none() && self.writes.is_overdue(now)
    }

    /// Resumes the clock if it was stopped for lack of writes.
    fn resume(&mut self, now: Now) {
        if self.frozen.is_none()
            && let Some(stopped) = self.writes.stalled_since(now)
        {
            self.resume_from(self.lagged_time(stopped), now);
        }
    }

    fn resume_from(&mut self, stood: Duration, now: Now) {
        self.lag = Some((now.unix.saturating_sub(stood), now.mono + self.grace));
    }

    /// Records that the store is unreachable. The clock stops at the last contact, or at `now` if there was none.
    pub fn store_lost(&mut self, now: Now) {
        if self.frozen.is_none() {
            // If the outage starts during the previous outage's grace period, the clock stops at its lagged time.
            let contact = self.contact.unwrap_or(now);
            let contact = self.writes.stalled_since(now).unwrap_or(contact);
            self.frozen = Some(self.lagged_time(contact));
        }
    }

    /// Returns the time since the Unix epoch against which to evaluate heartbeats.
    #[must_use]
    pub fn health_at(&self, now: Now) -> Duration {
        self.frozen.unwrap_or_else(|| self.lagged_time(self.writes.stalled_since(now).unwrap_or(now)))
    }

    /// Returns `true` if the store is unreachable.
    #[must_use]
    pub fn is_lost(&self) -> bool {
        self.frozen.is_some()
    }

    /// Returns when the grace period ends and [`HealthClock::health_at`] jumps to the wall clock.
    #[must_use]
    pub fn next_deadline(&self) -> Option<Instant> {
        let (_, until) = self.lag.filter(|_| self.frozen.is_none())?;
        Some(until)
    }

    /// Returns the health time while the store is reachable: the wall clock minus any current lag.
    fn lagged_time(&self, now: Now) -> Duration {
        match self.lag {
            Some((lag, until)) if now.mono < until => now.unix.saturating_sub(lag),
            _ => now.unix,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MINUTE: Duration = Duration::from_secs(60);
    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn health_clock_follows_wall_time_while_the_store_is_reachable() {
        let start = Now::read();
        let mut health_clock = HealthClock::new(MINUTE);
        assert_eq!(health_clock.health_at(start), start.unix);
        health_clock.store_seen(start);
        assert_eq!(health_clock.health_at(start + MINUTE * 9), start.unix + MINUTE * 9);
        assert_eq!(health_clock.next_deadline(), None);
    }

    #[test]
    fn health_clock_freezes_at_the_last_contact_during_an_outage() {
        let start = Now::read();
        let mut health_clock = HealthClock::new(MINUTE);
        health_clock.store_seen(start);
        health_clock.store_lost(start + SECOND * 5);
        health_clock.store_lost(start + SECOND * 9);
        assert!(health_clock.is_lost());
        for minutes in [1, 10, 1000] {
            assert_eq!(health_clock.health_at(start + MINUTE * minutes), start.unix);
        }
    }

    #[test]
    fn health_clock_resumes_from_the_frozen_time_until_the_grace_period_ends() {
        let start = Now::read();
        let mut health_clock = HealthClock::new(MINUTE);
        health_clock.store_seen(start);
        health_clock.store_lost(start + SECOND);
        let back = start + MINUTE * 10;
        health_clock.store_seen(back);
        assert!(!health_clock.is_lost());
        assert_eq!(health_clock.health_at(back), start.unix);
        // Further contact does not change the length of the grace period.
        health_clock.store_seen(back + SECOND * 30);
        assert_eq!(health_clock.health_at(back + SECOND * 59), start.unix + SECOND * 59);
        assert_eq!(health_clock.next_deadline(), Some((back + MINUTE).mono));
        assert_eq!(health_clock.health_at(back + MINUTE), (back + MINUTE).unix);
    }

    #[test]
    fn health_clock_skips_a_suspension_or_wall_clock_step() {
        let start = Now::read();
        let suspended = start + MINUTE;
        // If the process is stopped, both the monotonic and the wall clock advance. If the host is suspended or its
        // clock is set forward, only the wall clock does.
        let set = Now { unix: suspended.unix, ..start + SECOND };
        for back in [suspended, set] {
            let mut health_clock = HealthClock::new(MINUTE);
            health_clock.store_seen(start);
            assert_eq!(health_clock.detect_pause(start), None);
            assert_eq!(health_clock.detect_pause(back), Some(MINUTE));
            assert_eq!(health_clock.health_at(back), start.unix);
            health_clock.store_seen(back);
            assert_eq!(health_clock.detect_pause(back + SECOND * 3), None);
            assert_eq!(health_clock.health_at(back + SECOND * 3), start.unix + SECOND * 3);
            assert_eq!(health_clock.health_at(back + MINUTE), (back + MINUTE).unix);
        }
        // Setting the clock back does not age any heartbeat.
        let mut health_clock = HealthClock::new(MINUTE);
        health_clock.detect_pause(suspended);
        let back = Now { unix: start.unix, ..suspended + SECOND };
        assert_eq!((health_clock.detect_pause(back), health_clock.health_at(back)), (None, start.unix));
    }

    #[test]
    fn a_second_outage_in_the_grace_adds_to_the_first() {
        let start = Now::read();
        let mut health_clock = HealthClock::new(MINUTE);
        health_clock.store_seen(start);
        health_clock.store_lost(start + SECOND);
        let back = start + MINUTE * 10;
        health_clock.store_seen(back);
        health_clock.store_lost(back + SECOND * 20);
        assert_eq!(health_clock.health_at(back + MINUTE * 5), start.unix);
        let again = back + MINUTE * 6;
        health_clock.store_seen(again);
        // The outages lasted sixteen minutes in total. That time must not count towards the age of a heartbeat from
        // just before the first outage.
        assert_eq!(health_clock.health_at(again + SECOND * 30), start.unix + SECOND * 30);
        assert_eq!(health_clock.health_at(again + MINUTE), (again + MINUTE).unix);
    }

    #[test]
    fn heartbeating_instance_stays_healthy_during_and_after_an_outage() {
        // The instance writes every 15 s, but no write succeeds between 100 s and 700 s.
        let start = Now::read();
        let mut health_clock = HealthClock::new(MINUTE);
        let mut heartbeat = start.unix;
        for second in 0..1000 {
            let now = start + SECOND * second;
            let reachable = !(100..700).contains(&second);
            if reachable {
                health_clock.store_seen(now);
                if second % 15 == 0 {
                    heartbeat = now.unix;
                }
            } else {
                health_clock.store_lost(now);
            }
            let age = health_clock.health_at(now).saturating_sub(heartbeat);
            assert!(age <= MINUTE, "{age:?} old at {second} s");
        }
    }

    /// Simulates three instances (the local one first) that try to write every 15 s. `check` receives the ages of their
    /// heartbeats.
    fn run(taken: impl Fn(usize, u64) -> bool, check: impl Fn(u64, [Duration; 3], bool)) {
        let start = Now::read();
        let mut health_clock = HealthClock::new(MINUTE + SECOND * 15).with_write_timeout(SECOND * 30);
        let mut last = [start.unix; 3];
        for (second, number) in (0_u64..2000).zip(0_u32..) {
            let now = start + SECOND * number;
            health_clock.store_seen(now);
            for (n, last) in last.iter_mut().enumerate() {
                if !(second + 4 * n as u64).is_multiple_of(15) {
                    continue;
                }
                let taken = taken(n, second);
                if taken {
                    *last = now.unix;
                }
                if n == 0 {
                    health_clock.own_heartbeat(taken, now);
                } else if taken {
                    health_clock.heartbeat_seen(now);
                }
            }
            let ages = last.map(|at| health_clock.health_at(now).saturating_sub(at));
            check(second, ages, health_clock.writes_stalled(now));
        }
    }

    #[test]
    fn no_instance_expires_while_all_heartbeat_writes_fail_or_right_after() {
        run(
            |_, second| !(100..1000).contains(&second),
            |second, ages, stopped| {
                assert!(ages.iter().all(|age| *age <= MINUTE), "{ages:?} at {second} s");
                // The last write was at 97 s, the next one is at 1001 s.
                assert_eq!(stopped, (128..1001).contains(&second), "at {second} s");
            },
        );
    }

    #[test]
    fn heartbeats_age_normally_when_only_local_writes_fail() {
        // Local writes fail from 100 s on. The second instance dies at 300 s, and the third stays alive.
        run(
            |n, second| [second < 100, second < 300, true][n],
            |second, ages, stopped| {
                assert!(!stopped);
                assert_eq!(ages[0] > MINUTE, second > 90 + 60, "local instance at {second} s: {:?}", ages[0]);
                assert_eq!(ages[1] > MINUTE, second > 296 + 60, "dead instance at {second} s: {:?}", ages[1]);
                assert!(ages[2] <= SECOND * 15, "live instance at {second} s: {:?}", ages[2]);
            },
        );
    }

    #[test]
    fn outage_between_periods_of_rejected_writes_does_not_expire_heartbeats() {
        let start = Now::read();
        let mut health_clock = HealthClock::new(MINUTE + SECOND * 15).with_write_timeout(SECOND * 30);
        health_clock.store_seen(start);
        health_clock.own_heartbeat(true, start);
        for second in 1..3000_u32 {
            let now = start + SECOND * second;
            match second {
                0..500 | 900.. => health_clock.store_seen(now),
                _ => health_clock.store_lost(now),
            }
            health_clock.own_heartbeat(false, now);
            let age = health_clock.health_at(now).saturating_sub(start.unix);
            assert!(age <= MINUTE, "{age:?} old at {second} s");
        }
    }
}
