//! Finds running instances whose heartbeats expire before the next one arrives.
//!
//! Such an instance alternates between healthy and unhealthy, or is never healthy. Its heartbeat period exceeds this
//! node's timeout, or its clock is behind. An outage or a restart also lets a heartbeat expire, so an instance counts
//! as late only if even the best of its recent heartbeats leave little time.

use std::sync::Arc;
use std::time::Duration;

use super::clock_offset::{Offsets, RECENT_SAMPLES, Sample, period_of};
use crate::clock::Now;

/// The share of the timeout that regular heartbeats must use up. It is below 1 because periods vary by 10 %.
const MIN_USED_SHARE: f64 = 0.8;

/// A late instance counts as stopped once its next heartbeat is overdue by this many periods or by a heartbeat timeout,
/// but not before `MIN_SILENCE` has passed since the last one.
const MAX_OVERDUE_PERIODS: u32 = 2;
const MIN_SILENCE: Duration = Duration::from_secs(10);

/// An age on arrival that rounding to whole seconds can explain.
const ROUNDING: Duration = Duration::from_secs(1);

/// The main reason why an instance's heartbeats expire.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lateness {
    /// The heartbeats are at least this far apart.
    Period(Duration),
    /// The heartbeats are at least this old when they arrive.
    Clock(Duration),
}

/// A running instance whose heartbeats expire.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LateInstance {
    /// The instance's id.
    pub id: Arc<str>,
    /// The reason.
    pub lateness: Lateness,
}

/// Returns the greatest age of a punctual instance's last heartbeat. Heartbeats can be a tenth of their period late, and
/// their timestamps are whole seconds.
#[must_use]
pub fn max_heartbeat_age(period: Duration) -> Duration {
    period.saturating_add(period / 10).saturating_add(ROUNDING)
}

/// Returns the late instances in id order. `timeout` is this node's heartbeat timeout.
#[must_use]
pub fn late_instances(offsets: &Offsets, timeout: Duration, now: Now) -> Vec<LateInstance> {
    offsets
        .samples()
        .filter_map(|(id, samples)| {
            lateness(samples, timeout, now).map(|lateness| LateInstance { id: id.clone(), lateness })
        })
        .collect()
}

fn lateness(samples: &[Sample], timeout: Duration, now: Now) -> Option<Lateness> {
    let recent @ [first, .., last] = samples.last_chunk::<RECENT_SAMPLES>()?;
    let period = seconds(recent.iter().map(|sample| sample.gap_secs).min()?);
    let offset_secs = recent.iter().map(|sample| sample.offset_secs).max()?;
    let age = seconds(offset_secs.saturating_neg());
    let leaves_little_time = period.saturating_add(age).as_secs_f64() >= timeout.as_secs_f64() * MIN_USED_SHARE;
    let has_expired =
        samples.iter().any(|sample| seconds(sample.gap_secs.saturating_sub(sample.offset_secs)) > timeout);

    // After a pause of this node, a backlog of old heartbeats arrives at once.
    let arrival_period = last.arrived.saturating_duration_since(first.arrived) / (RECENT_SAMPLES as u32 - 1);
    let is_backlog = arrival_period < period / 2;
    let silence = now.mono.saturating_duration_since(last.arrived);
    let interval = period_of(samples)?;
    let patience = timeout.clamp(interval / 2, interval.saturating_mul(MAX_OVERDUE_PERIODS));
    let has_stopped = silence > interval.saturating_add(patience).max(MIN_SILENCE);

    let is_clock = age > ROUNDING.max(period / 4);
    let lateness = if is_clock { Lateness::Clock(age) } else { Lateness::Period(period) };
    (leaves_little_time && has_expired && !is_backlog && !has_stopped).then_some(lateness)
}

/// Converts seconds to a duration, which is zero for a negative number.
fn seconds(seconds: i64) -> Duration {
    Duration::from_secs(u64::try_from(seconds).unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ring::{Desc, Instance};

    const SECOND: Duration = Duration::from_secs(1);
    const START: u32 = 1_000_000;

    /// Evaluates an instance at the time `at`, with a timeout of a minute. All times are seconds since the start.
    fn evaluate(written: &[u32], arrived: &[u32], at: u32) -> Option<Lateness> {
        let start = Now { unix: SECOND * START, ..Now::read() };
        let mut offsets = Offsets::default();
        for (written, arrived) in written.iter().zip(arrived) {
            let entry = Instance { timestamp: i64::from(START + written), ..Instance::default() };
            let desc = Desc { instances: [("a".into(), entry)].into(), ..Desc::default() };
            offsets.observe(&desc, None, start + SECOND * *arrived);
        }
        late_instances(&offsets, SECOND * 60, start + SECOND * at).pop().map(|late| late.lateness)
    }

    #[test]
    fn a_period_near_the_timeout_is_late_only_once_a_heartbeat_has_expired() {
        let in_time = [0, 52, 110, 165];
        assert_eq!(evaluate(&in_time, &in_time, 170), None);
        let expired_once = [0, 63, 118, 170, 228];
        assert_eq!(evaluate(&expired_once, &expired_once, 230), Some(Lateness::Period(SECOND * 52)));
        assert_eq!(evaluate(&expired_once, &expired_once, 500), None, "the instance has stopped");
    }

    #[test]
    fn heartbeats_that_always_arrive_old_point_at_the_clock() {
        let written = [0, 20, 40, 60];
        assert_eq!(evaluate(&written, &[45, 65, 86, 105], 110), Some(Lateness::Clock(SECOND * 45)));
        assert_eq!(evaluate(&written, &[30, 50, 70, 90], 95), None, "no heartbeat expires");
        assert_eq!(evaluate(&written, &[0, 200, 200, 200], 200), None, "a backlog");
    }

    #[test]
    fn an_earlier_outage_does_not_prolong_the_report_about_an_instance_that_has_stopped() {
        let times = [0, 80, 160, 3600];
        assert_eq!(evaluate(&times, &times, 3700), Some(Lateness::Period(SECOND * 80)));
        assert_eq!(evaluate(&times, &times, 3741), None);
    }

    #[test]
    fn repeated_outages_do_not_make_an_instance_late() {
        let times = [0, 5, 100, 105, 200, 300];
        assert_eq!(evaluate(&times, &times, 300), None);
    }
}
