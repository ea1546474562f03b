//! Detects wrong clocks, local or remote, from the heartbeat timestamps in a ring.

use std::time::Duration;

use annulus_core::clock::Now;
use annulus_core::escape::shell_command;
use annulus_core::ring::health::late_heartbeats::max_heartbeat_age;
use annulus_core::ring::{ClockEstimate, ClockOffset, Desc, Offsets, Snapshot};

use super::shared::RingShared;
use crate::actors::diagnostics::events::EventHub;
use crate::actors::diagnostics::problem_code::ProblemCode;
use crate::actors::diagnostics::problems::Severity;

/// An offset up to this size is never reported, because a delay of the heartbeats could explain it.
const MAX_UNREPORTED_OFFSET: Duration = Duration::from_secs(5);

/// Removals are corrected for an offset only if it exceeds both this limit and the heartbeat timeout.
const MAX_UNCORRECTED_OFFSET: Duration = Duration::from_secs(60);

/// Maximum instances per ring that are reported individually.
const MAX_REPORTED_INSTANCES: usize = 16;

/// Lifetime of `future_heartbeat`. The problem is raised every second while the timestamp is in the future.
const FUTURE_HEARTBEAT_TTL: Duration = Duration::from_secs(3);

/// Tracks the timestamps of one ring.
pub(super) struct ClockSkewDetector {
    ring: String,
    own: Option<String>,
    heartbeat_period: Duration,
    clock: ClockOffset,
    events: EventHub,
    offsets: Offsets,
}

impl ClockSkewDetector {
    pub(super) fn new(shared: &RingShared) -> Self {
        Self {
            ring: shared.name.clone(),
            own: shared.own.clone(),
            heartbeat_period: shared.heartbeat_period,
            clock: shared.clock.clone(),
            events: shared.events.clone(),
            offsets: Offsets::default(),
        }
    }

    /// Records the timestamps of a newly delivered ring.
    pub(super) fn observe(&mut self, desc: &Desc, now: Now) {
        self.offsets.observe(desc, self.own.as_deref(), now);
    }

    /// Returns the samples of the other instances' heartbeats.
    pub(super) const fn offsets(&self) -> &Offsets {
        &self.offsets
    }

    /// Raises and clears the clock problems.
    pub(super) fn report(&self, snapshot: &Snapshot, now: Now) {
        self.report_ahead(snapshot, now);
        self.report_clock(snapshot, now);
    }

    fn report_ahead(&self, snapshot: &Snapshot, now: Now) {
        let all = snapshot.dated_ahead().len();
        for (one, timestamp) in snapshot.dated_ahead().take(MAX_REPORTED_INSTANCES) {
            let ahead = format_offset(timestamp.saturating_sub(now.unix_secs()));
            let more = if all > MAX_REPORTED_INSTANCES {
                format!(" The same applies to {} other instances.", all - 1)
            } else {
                String::new()
            };
            let text = format!(
                "the heartbeat of instance {} in ring {} is {ahead} ahead of this node's clock, so the instance's \
                 clock is or was wrong. This node counts the instance as unhealthy; Mimir, Loki and Tempo nodes \
                 count it as healthy until it is forgotten. If the instance is running, correct its clock; the \
                 timestamp is then reset automatically. Otherwise run `{}`.{more}",
                one.id,
                self.ring,
                shell_command("annulus ring forget", &[&self.ring, &one.id]),
            );
            let subject = format!("{}/{}", self.ring, one.id);
            self.events.raise_for(
                FUTURE_HEARTBEAT_TTL,
                ProblemCode::FutureHeartbeat,
                &subject,
                Severity::Warning,
                text,
            );
        }
    }

    fn report_clock(&self, snapshot: &Snapshot, now: Now) {
        let timeout = snapshot.options().heartbeat_timeout;
        let exceeds = |estimate: &ClockEstimate, limit: Duration| estimate.offset_secs.unsigned_abs() > limit.as_secs();
        // A larger offset lets a heartbeat expire before the next one arrives.
        let tolerated = timeout.saturating_sub(max_heartbeat_age(self.heartbeat_period)).max(MAX_UNREPORTED_OFFSET);
        let estimate = self.offsets.estimate(timeout, now);
        let is_accurate = estimate.as_ref().is_some_and(|estimate| !exceeds(estimate, tolerated));
        // Correct for the offset only if it was estimated from at least two other nodes' clocks. With only one, either
        // clock could be the wrong one, so the offset is only reported.
        let followed = estimate
            .as_ref()
            .filter(|estimate| estimate.others > 1 && exceeds(estimate, MAX_UNCORRECTED_OFFSET.max(timeout)));
        self.clock.set(followed.map_or(0, |estimate| estimate.offset_secs));
        if is_accurate || followed.is_some() {
            self.clock.confirm(now);
        }
        if is_accurate {
            return self.events.clear(ProblemCode::ClockOff, &self.ring);
        }
        let text = match &estimate {
            Some(ClockEstimate { offset_secs, others, example }) => {
                let apart = format_offset(*offset_secs);
                let is = if *offset_secs < 0 { "ahead of" } else { "behind" };
                let whom = match others {
                    1 => format!("the clock of instance {example} (no other instance is available for comparison)"),
                    others => {
                        format!("the clocks of most of {others} other instances, such as {example}")
                    }
                };
                let more = if *others == 1 { " The other instance's clock may be the wrong one." } else { "" };
                format!(
                    "this node's clock is {apart} {is} {whom}, based on heartbeats in ring {}. Running instances \
                     can look dead, and other nodes may reject this node's writes. Correct this node's clock.{more}",
                    self.ring
                )
            }
            None if snapshot.own_clock_behind() => format!(
                "most heartbeats in ring {} are more than half an hour ahead of this node's clock. Either this \
                 clock is behind, or the writers' clocks were wrong. These instances are not marked unhealthy \
                 because of their timestamps. Compare the nodes' clocks",
                self.ring
            ),
            None => return self.events.clear(ProblemCode::ClockOff, &self.ring),
        };
        self.events.raise(ProblemCode::ClockOff, &self.ring, Severity::Warning, text);
    }
}

/// Formats the magnitude of a clock offset.
fn format_offset(seconds: i64) -> String {
    humantime::format_duration(Duration::from_secs(seconds.unsigned_abs())).to_string()
}
