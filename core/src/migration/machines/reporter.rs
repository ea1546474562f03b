//! Emits an event when the migration's phase, gates or outbox length change.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use crate::clock::Now;
use crate::migration::model::event::MigrationEvent;
use crate::migration::model::status::Gate;
use crate::migration::model::view::Phase;
use crate::migration::shared::Shared;

/// Interval between gate checks. A change is reported only if two consecutive checks see it.
const GATE_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The smallest outbox length that is reported.
const FIRST_HIGH_WATER: usize = 16;

/// The last reported state.
#[derive(Debug, Default)]
pub(crate) struct Reporter {
    phase: Option<Phase>,
    /// For each gate: whether it was open when last reported, and whether it was open at the last check.
    gates: BTreeMap<Cow<'static, str>, (bool, bool)>,
    checked_at: Option<Instant>,
    /// The maximum outbox length so far.
    pub(crate) high_water: usize,
    /// The last reported maximum.
    reported: usize,
}

impl Reporter {
    /// Reports a phase change or a new maximum outbox length.
    pub(crate) fn step(&mut self, shared: &mut Shared, now: Now) {
        let to = shared.view().phase;
        if let Some(from) = self.phase.replace(to).filter(|from| *from != to) {
            shared.event(MigrationEvent::Phase { from, to });
        }
        let keys = shared.durable.outbox_len();
        self.high_water = self.high_water.max(keys);
        if keys >= (self.reported * 2).max(FIRST_HIGH_WATER) {
            self.reported = keys;
            let oldest = shared.durable.oldest_write(now).unwrap_or_default();
            shared.event(MigrationEvent::OutboxHighWater { keys, oldest });
        }
    }

    /// Returns whether a gate check is due. Gates are checked only while mirroring is on or a flip is pending.
    pub(crate) fn is_gate_check_due(&mut self, shared: &Shared, now: Now) -> bool {
        if !shared.durable.mirror && shared.durable.pending.is_none() {
            self.gates.clear();
            return false;
        }
        let is_due = self.checked_at.is_none_or(|at| now.mono.saturating_duration_since(at) >= GATE_CHECK_INTERVAL);
        if is_due {
            self.checked_at = Some(now.mono);
        }
        is_due
    }

    /// Reports gate changes that have lasted for two checks.
    pub(crate) fn gates(&mut self, shared: &mut Shared, gates: Vec<Gate>) {
        for Gate { name, open, reason, .. } in gates {
            // Gates start as open, so one that never closes is never reported.
            let (reported, seen) = self.gates.entry(name.clone()).or_insert((true, true));
            let lasts = std::mem::replace(seen, open) == open;
            if lasts && *reported != open {
                *reported = open;
                let gate = name.into_owned();
                shared.event(if open {
                    MigrationEvent::GateOpened { gate, reason }
                } else {
                    MigrationEvent::GateClosed { gate, reason }
                });
            }
        }
    }
}
