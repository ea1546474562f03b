//! Which time heartbeats are judged by, so that a store that is out of reach does not make instances look dead.
//!
//! Heartbeats arrive through the store. When the store is gone none arrive, and by the wall clock everybody would turn
//! unhealthy at once although nobody failed. So time stands still, for this judgement only, while the store is lost;
//! when it is back, time goes on from where it stood until every living instance had the chance to write a heartbeat;
//! then it is the wall clock again. Instances that were dead before the outage stay dead, and one that dies during it
//! is found out after the grace.
//!
//! A store that answers reads and takes no writes is as good as gone for heartbeats: see `writes`.
//!
//! The same holds when it is this node that was away: a process that was stopped, a machine that was suspended, a wall
//! clock that was set forward. Nobody's heartbeats were taken in meanwhile, and those that wait are read one after the
//! other.

use std::time::{Duration, Instant};

use super::writes::Writes;
use crate::clock::Now;

/// The longest time between two looks of a process that runs: who publishes snapshots looks once a second.
const LONGEST_PAUSE: Duration = Duration::from_secs(4);

/// The core that keeps this time. One for each store.
#[derive(Clone, Debug)]
pub struct HealthClock {
    grace: Duration,
    /// When the store was last in reach.
    contact: Option<Now>,
    /// Where time stands, during an outage.
    frozen: Option<Duration>,
    /// How far time lags behind the wall clock, and until when.
    lag: Option<(Duration, Instant)>,
    /// Whether the store takes heartbeats.
    writes: Writes,
    /// When somebody looked last.
    looked: Option<Now>,
}

impl HealthClock {
    /// `grace` is how long after an outage heartbeats are judged leniently. It must be at least the heartbeat timeout,
    /// or living instances turn unhealthy when it ends.
    #[must_use]
    pub fn new(grace: Duration) -> Self {
        Self { grace, contact: None, frozen: None, lag: None, looked: None, writes: Writes::new(grace / 3) }
    }

    /// How long nobody's heartbeat may arrive, while our own is refused, before time stands still: longer than the
    /// period of heartbeats, and shorter than their timeout by at least that. Default: a third of the grace.
    #[must_use]
    pub const fn with_write_patience(mut self, patience: Duration) -> Self {
        self.writes.set_patience(patience);
        self
    }

    /// Somebody is about to judge. To be called at least once a second: a longer pause, by either clock, means that
    /// this process did not run or that the wall clock was set forward, and time goes on from where it stood before,
    /// for the grace. Returns how long the pause was, if it was one.
    pub fn look(&mut self, now: Now) -> Option<Duration> {
        let last = self.looked.replace(now)?;
        let pause = now.mono.saturating_duration_since(last.mono).max(now.unix.saturating_sub(last.unix));
        if pause <= LONGEST_PAUSE {
            return None;
        }
        if self.frozen.is_none() {
            self.go_on_from(self.health_at(last), now);
            // Where writes were refused before the pause, they get another chance as well.
            self.writes.moved(now);
        }
        Some(pause)
    }

    /// The store answered.
    pub fn store_seen(&mut self, now: Now) {
        if let Some(frozen) = self.frozen.take() {
            self.go_on_from(frozen, now);
            self.writes.moved(now);
        }
        self.contact = Some(now);
    }

    /// Our own heartbeat was written (`taken`), or the store refused it or left it unanswered.
    pub fn own_heartbeat(&mut self, taken: bool, now: Now) {
        if taken {
            self.go_on(now);
        }
        self.writes.own(taken, now);
    }

    /// The store showed somebody's heartbeat that was not there before.
    pub fn heartbeat_seen(&mut self, now: Now) {
        self.go_on(now);
        self.writes.moved(now);
    }

    /// Whether time stands still because the store, though in reach, takes nobody's heartbeat.
    #[must_use]
    pub fn takes_no_writes(&self, now: Now) -> bool {
        self.frozen.is_none() && self.writes.stopped(now).is_some()
    }

    /// Writes arrive again: if time stood still for want of them, it goes on from there.
    fn go_on(&mut self, now: Now) {
        if self.frozen.is_none()
            && let Some(stopped) = self.writes.stopped(now)
        {
            self.go_on_from(self.judged(stopped), now);
        }
    }

    fn go_on_from(&mut self, stood: Duration, now: Now) {
        self.lag = Some((now.unix.saturating_sub(stood), now.mono + self.grace));
    }

    /// The store is out of reach. Time stands still at the last contact; before the first contact, now.
    pub fn store_lost(&mut self, now: Now) {
        if self.frozen.is_none() {
            // An outage in the grace of the one before: what that lagged, this one lags as well.
            let contact = self.contact.unwrap_or(now);
            let contact = self.writes.stopped(now).unwrap_or(contact);
            self.frozen = Some(self.judged(contact));
        }
    }

    /// The time since the Unix epoch to judge heartbeats by.
    #[must_use]
    pub fn health_at(&self, now: Now) -> Duration {
        self.frozen.unwrap_or_else(|| self.judged(self.writes.stopped(now).unwrap_or(now)))
    }

    /// Whether the store is out of reach.
    #[must_use]
    pub fn is_lost(&self) -> bool {
        self.frozen.is_some()
    }

    /// When the grace ends and [`HealthClock::health_at`] jumps to the wall clock.
    #[must_use]
    pub fn next_deadline(&self) -> Option<Instant> {
        let (_, until) = self.lag.filter(|_| self.frozen.is_none())?;
        Some(until)
    }

    /// The time that connected instances go by.
    fn judged(&self, now: Now) -> Duration {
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
    fn time_is_the_wall_clock_while_the_store_is_in_reach() {
        let start = Now::read();
        let mut health_clock = HealthClock::new(MINUTE);
        assert_eq!(health_clock.health_at(start), start.unix);
        health_clock.store_seen(start);
        assert_eq!(health_clock.health_at(start + MINUTE * 9), start.unix + MINUTE * 9);
        assert_eq!(health_clock.next_deadline(), None);
    }

    #[test]
    fn time_stands_at_the_last_contact_while_the_store_is_lost() {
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
    fn after_an_outage_time_goes_on_from_where_it_stood_until_the_grace_is_over() {
        let start = Now::read();
        let mut health_clock = HealthClock::new(MINUTE);
        health_clock.store_seen(start);
        health_clock.store_lost(start + SECOND);
        let back = start + MINUTE * 10;
        health_clock.store_seen(back);
        assert!(!health_clock.is_lost());
        assert_eq!(health_clock.health_at(back), start.unix);
        // Contact goes on; it does not shorten or lengthen the grace.
        health_clock.store_seen(back + SECOND * 30);
        assert_eq!(health_clock.health_at(back + SECOND * 59), start.unix + SECOND * 59);
        assert_eq!(health_clock.next_deadline(), Some((back + MINUTE).mono));
        assert_eq!(health_clock.health_at(back + MINUTE), (back + MINUTE).unix);
    }

    #[test]
    fn after_a_suspension_or_a_step_of_the_wall_clock_time_goes_on_from_where_it_stood() {
        let start = Now::read();
        let suspended = start + MINUTE;
        // A stopped process: both clocks went on. A suspended machine, or a clock that was set: only one did.
        let set = Now { unix: suspended.unix, ..start + SECOND };
        for back in [suspended, set] {
            let mut health_clock = HealthClock::new(MINUTE);
            health_clock.store_seen(start);
            assert_eq!(health_clock.look(start), None);
            assert_eq!(health_clock.look(back), Some(MINUTE));
            assert_eq!(health_clock.health_at(back), start.unix);
            health_clock.store_seen(back);
            assert_eq!(health_clock.look(back + SECOND * 3), None);
            assert_eq!(health_clock.health_at(back + SECOND * 3), start.unix + SECOND * 3);
            assert_eq!(health_clock.health_at(back + MINUTE), (back + MINUTE).unix);
        }
        // One that is set back makes nobody older.
        let mut health_clock = HealthClock::new(MINUTE);
        health_clock.look(suspended);
        let back = Now { unix: start.unix, ..suspended + SECOND };
        assert_eq!((health_clock.look(back), health_clock.health_at(back)), (None, start.unix));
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
        // Sixteen minutes of outage in all: nobody who wrote just before the first one looks older than that.
        assert_eq!(health_clock.health_at(again + SECOND * 30), start.unix + SECOND * 30);
        assert_eq!(health_clock.health_at(again + MINUTE), (again + MINUTE).unix);
    }

    #[test]
    fn an_instance_that_kept_beating_is_fresh_at_every_moment_of_an_outage_and_after() {
        // It writes every 15 s, but nothing gets through between 100 s and 700 s.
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

    /// Three instances, ours first, that write every 15 s, when the store takes it; `check` is shown how old they look.
    fn run(taken: impl Fn(usize, u64) -> bool, check: impl Fn(u64, [Duration; 3], bool)) {
        let start = Now::read();
        let mut health_clock = HealthClock::new(MINUTE + SECOND * 15).with_write_patience(SECOND * 30);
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
            check(second, ages, health_clock.takes_no_writes(now));
        }
    }

    #[test]
    fn while_nobodys_heartbeat_is_taken_nobody_grows_old_and_not_at_once_afterwards() {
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
    fn while_only_our_own_heartbeat_is_refused_the_dead_are_found_out_and_we_grow_old_as_the_others_see_us() {
        // Ours is refused from 100 s on, the second one dies at 300 s, the third one lives.
        run(
            |n, second| [second < 100, second < 300, true][n],
            |second, ages, stopped| {
                assert!(!stopped);
                assert_eq!(ages[0] > MINUTE, second > 90 + 60, "ours at {second} s: {:?}", ages[0]);
                assert_eq!(ages[1] > MINUTE, second > 296 + 60, "the dead one at {second} s: {:?}", ages[1]);
                assert!(ages[2] <= SECOND * 15, "the living one at {second} s: {:?}", ages[2]);
            },
        );
    }

    #[test]
    fn a_store_that_goes_away_after_it_refused_and_comes_back_refusing_ages_nobody() {
        let start = Now::read();
        let mut health_clock = HealthClock::new(MINUTE + SECOND * 15).with_write_patience(SECOND * 30);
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
