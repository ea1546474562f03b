//! Estimates the local clock's error from other instances' heartbeats.
//!
//! A heartbeat carries its writer's time and arrives shortly afterwards, so it shows the offset between two clocks.
//! Only advancing heartbeats count: the timestamp of a dead instance or a newly read entry proves nothing. Delay makes
//! a clock appear behind, so the greatest of an instance's last three samples is used. The estimate is the median over
//! all instances, so that one wrong clock cannot decide it.
//!
//! A timestamp cannot go back. After its clock was set back, an instance adds one second per heartbeat until the clock
//! has caught up. Such a *held* timestamp shows no clock, so it counts as no offset.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::clock::Now;
use crate::ring::desc::Desc;
use crate::shared_map::Change;

/// Number of samples kept per instance.
const MAX_SAMPLES: usize = 8;
/// Number of an instance's latest samples on which estimates are based.
pub(super) const RECENT_SAMPLES: usize = 3;
/// A timestamp in the future is held if it advances by less than this share of the time that passes.
const MAX_HELD_RATE: f64 = 0.75;
/// If the wall clock and the monotonic clock diverge by more than this, the clock was set.
const CLOCK_STEP_THRESHOLD: Duration = Duration::from_secs(2);

/// Clock offset samples from the instances of one ring.
#[derive(Clone, Debug, Default)]
pub struct Offsets {
    others: BTreeMap<Arc<str>, PeerSamples>,
    /// The last ring observed.
    seen: Desc,
    last: Option<Now>,
}

#[derive(Clone, Debug)]
struct PeerSamples {
    timestamp: i64,
    /// Oldest first.
    samples: Vec<Sample>,
}

/// The arrival of one heartbeat.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sample {
    /// The heartbeat's timestamp minus the local time.
    pub(super) offset_secs: i64,
    /// The heartbeat's timestamp minus that of the previous one.
    pub(super) gap_secs: i64,
    pub(super) arrived: Instant,
}

/// Iterates over the intervals between an instance's recent heartbeats.
fn recent_intervals(samples: &[Sample]) -> impl Iterator<Item = Interval> {
    let pairs = samples.iter().zip(samples.iter().skip(1));
    pairs.rev().take(RECENT_SAMPLES - 1).map(|(earlier, later)| Interval {
        written: Duration::from_secs(later.gap_secs.unsigned_abs()),
        arrived: later.arrived.saturating_duration_since(earlier.arrived),
    })
}

/// The time between two heartbeats.
struct Interval {
    /// The difference between their timestamps.
    written: Duration,
    /// The time between their arrivals.
    arrived: Duration,
}

/// Returns an instance's heartbeat period, or `None` without two samples. One outage or backlog does not distort it.
pub(super) fn period_of(samples: &[Sample]) -> Option<Duration> {
    recent_intervals(samples).map(|interval| interval.written.max(interval.arrived)).min()
}

/// Returns the offset of an instance's clock, or `None` if it has too few samples or has stopped.
fn offset_of(samples: &[Sample], timeout: Duration, now: Now) -> Option<i64> {
    let period = period_of(samples)?;
    let silence = now.mono.saturating_duration_since(samples.last()?.arrived);
    if silence > period.saturating_add(timeout.max(period)) {
        return None;
    }
    let greatest = samples.iter().rev().take(RECENT_SAMPLES).map(|sample| sample.offset_secs).max()?;
    let is_held = recent_intervals(samples).all(|interval| interval.written < interval.arrived.mul_f64(MAX_HELD_RATE));
    Some(if is_held { greatest.min(0) } else { greatest })
}

/// An estimate of the local clock's error.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClockEstimate {
    /// Remote time minus local time, in seconds. Positive if the local clock is behind.
    pub offset_secs: i64,
    /// The number of instances that the estimate is based on.
    pub others: usize,
    /// The id of one of those instances, for diagnostics.
    pub example: Arc<str>,
}

impl Offsets {
    /// Samples a newly delivered ring. `own` is the id of this node's instance, which is skipped.
    pub fn observe(&mut self, desc: &Desc, own: Option<&str>, now: Now) {
        if self.last.replace(now).is_some_and(|last| was_clock_set(last, now)) {
            for other in self.others.values_mut() {
                other.samples.clear();
            }
        }
        let seen = std::mem::replace(&mut self.seen, desc.clone());
        for Change { key: id, after, .. } in desc.changes_since(&seen).filter(|change| own != Some(&**change.key)) {
            let Some(entry) = after.filter(|entry| !entry.state.is_left()) else {
                self.others.remove(id);
                continue;
            };
            let Some(other) = self.others.get_mut(id) else {
                self.others.insert(
                    id.clone(),
                    PeerSamples { timestamp: entry.timestamp, samples: Vec::with_capacity(MAX_SAMPLES) },
                );
                continue;
            };
            if entry.timestamp > other.timestamp {
                if other.samples.len() == MAX_SAMPLES {
                    other.samples.remove(0);
                }
                other.samples.push(Sample {
                    offset_secs: entry.timestamp.saturating_sub(now.unix_secs()),
                    gap_secs: entry.timestamp.saturating_sub(other.timestamp),
                    arrived: now.mono,
                });
            }
            other.timestamp = entry.timestamp;
        }
    }

    /// Returns each instance's id and samples, oldest sample first.
    pub(super) fn samples(&self) -> impl Iterator<Item = (&Arc<str>, &[Sample])> {
        self.others.iter().map(|(id, other)| (id, other.samples.as_slice()))
    }

    /// Returns the current estimate, or `None` if no running instance has two samples. `timeout` is this node's
    /// heartbeat timeout.
    #[must_use]
    pub fn estimate(&self, timeout: Duration, now: Now) -> Option<ClockEstimate> {
        let mut offsets: Vec<(i64, &Arc<str>)> =
            self.samples().filter_map(|(id, samples)| Some((offset_of(samples, timeout, now)?, id))).collect();
        offsets.sort_unstable();
        // If there are two middle values, use the one closer to zero.
        let low = offsets.len().saturating_sub(1) / 2;
        let high = offsets.len() / 2;
        let (offset_secs, example) =
            [offsets.get(low)?, offsets.get(high)?].into_iter().min_by_key(|(offset, _)| offset.unsigned_abs())?;
        Some(ClockEstimate { offset_secs: *offset_secs, others: offsets.len(), example: (*example).clone() })
    }
}

fn was_clock_set(earlier: Now, now: Now) -> bool {
    let passed = earlier.unix + now.mono.saturating_duration_since(earlier.mono);
    passed.abs_diff(now.unix) > CLOCK_STEP_THRESHOLD
}

/// A shared handle to the local clock's estimated error. It corrects the timestamps of removals and in partition rings,
/// but never of heartbeats: peers base their estimates on heartbeats, so two wrong clocks would reinforce each other.
#[derive(Clone, Debug, Default)]
pub struct ClockOffset(Arc<SharedOffset>);

#[derive(Debug, Default)]
struct SharedOffset {
    offset_secs: AtomicI64,
    /// The corrected time at which the other nodes' clocks last agreed with it.
    confirmed: Mutex<Option<Now>>,
}

impl ClockOffset {
    /// Sets the offset: remote time minus local time, in seconds. Use 0 if the local clock is accurate.
    pub fn set(&self, offset_secs: i64) {
        self.0.offset_secs.store(offset_secs, Ordering::Relaxed);
    }

    /// Returns `now` according to the other nodes' clocks, in Unix seconds.
    #[must_use]
    pub fn theirs(&self, now: Now) -> i64 {
        now.unix_secs().saturating_add(self.0.offset_secs.load(Ordering::Relaxed))
    }

    /// Returns `now` with the wall-clock time of the other nodes, in whole seconds.
    #[must_use]
    pub fn corrected(&self, now: Now) -> Now {
        Now { unix: Duration::from_secs(u64::try_from(self.theirs(now)).unwrap_or_default()), ..now }
    }

    /// Records that the other nodes' clocks agree with the corrected time.
    pub fn confirm(&self, now: Now) {
        *self.0.confirmed.lock() = Some(self.corrected(now));
    }

    /// Returns `true` if the corrected time was confirmed, and has not jumped since.
    #[must_use]
    pub fn is_confirmed(&self, now: Now) -> bool {
        self.0.confirmed.lock().is_some_and(|confirmed| !was_clock_set(confirmed, self.corrected(now)))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;
    use crate::ring::Instance;

    const SECOND: Duration = Duration::from_secs(1);
    const TIMEOUT: Duration = Duration::from_secs(60);

    /// Simulates a minute of heartbeats every five seconds, with the given clock errors and delays.
    fn after_a_minute(off: &[i64], delay: impl Fn(u32) -> u32) -> (Offsets, Now) {
        let mut now = Now { unix: SECOND * 1_700_000_000, ..Now::read() };
        let mut offsets = Offsets::default();
        for round in 0..12 {
            let written = now.unix_secs();
            let entry = |off: &i64| Instance { timestamp: written + off, ..Instance::default() };
            let entries =
                off.iter().enumerate().map(|(number, off)| (format!("i{number}").as_str().into(), entry(off)));
            let mut desc = Desc { instances: entries.collect(), ..Desc::default() };
            desc.instances.insert("dead".into(), Instance { timestamp: 1_600_000_000, ..Instance::default() });
            desc.instances.insert("me".into(), Instance { timestamp: written - 9999, ..Instance::default() });
            offsets.observe(&desc, Some("me"), now + SECOND * delay(round));
            now = now + SECOND * 5;
        }
        (offsets, now)
    }

    #[test]
    fn clock_offset_is_the_median_over_live_peers() {
        let estimate = |off: &[i64]| {
            let (offsets, now) = after_a_minute(off, |_| 0);
            offsets.estimate(TIMEOUT, now).map(|found| (found.offset_secs, found.others))
        };
        assert_eq!(estimate(&[]), None);
        assert_eq!(estimate(&[-7200, -7199, -7201]), Some((-7200, 3)));
        assert_eq!(estimate(&[0, 1, 34_560_000]), Some((1, 3)), "one skewed peer is outvoted");
        assert_eq!(estimate(&[0, 7200]), Some((0, 2)), "with two peers, the smaller offset wins");
        assert_eq!(estimate(&[7200]), Some((7200, 1)));
    }

    #[test]
    fn offset_estimate_ignores_one_late_sample_and_stale_or_pre_step_samples() {
        // Suspended for a minute before the last heartbeat.
        let (offsets, now) = after_a_minute(&[0, 0, 0], |round| if round == 11 { 60 } else { 0 });
        assert_eq!(offsets.estimate(TIMEOUT, now).unwrap().offset_secs, 0);
        let (mut offsets, now) = after_a_minute(&[7200], |_| 0);
        let set = Now { unix: now.unix + SECOND * 7200, ..now };
        offsets.observe(&Desc { instances: [("i0".into(), Instance::default())].into(), ..Desc::default() }, None, set);
        assert_eq!(offsets.estimate(TIMEOUT, set), None);
        let (offsets, now) = after_a_minute(&[7200], |_| 0);
        assert!(offsets.estimate(TIMEOUT, now + TIMEOUT).is_some());
        assert_eq!(offsets.estimate(TIMEOUT, now + TIMEOUT + SECOND), None, "the instance has stopped");
    }

    #[test]
    fn a_held_timestamp_counts_as_no_offset_but_a_delayed_one_is_not_held() {
        let estimate = |written: [i64; 4], arrived: [u32; 4]| {
            let start = Now { unix: SECOND * 1000, ..Now::read() };
            let mut offsets = Offsets::default();
            for (timestamp, arrived) in written.into_iter().zip(arrived) {
                let instances = [("a".into(), Instance { timestamp, ..Instance::default() })].into();
                offsets.observe(&Desc { instances, ..Desc::default() }, None, start + SECOND * arrived);
            }
            offsets.estimate(TIMEOUT, start + SECOND * arrived[3]).unwrap().offset_secs
        };
        assert_eq!(estimate([1600, 1601, 1602, 1603], [0, 5, 10, 15]), 0);
        assert_eq!(estimate([1600, 1605, 1610, 1615], [0, 5, 10, 19]), 600);
    }

    #[test]
    fn a_confirmation_ends_when_the_corrected_time_jumps() {
        let now = Now { unix: SECOND * 1_000_000, ..Now::read() };
        let clock = ClockOffset::default();
        assert!(!clock.is_confirmed(now));
        clock.confirm(now);
        assert!(clock.is_confirmed(now + TIMEOUT));
        let set_back = Now { unix: now.unix - SECOND * 7200, ..now };
        assert!(!clock.is_confirmed(set_back));
        clock.set(7200);
        assert!(clock.is_confirmed(set_back));
    }
}
