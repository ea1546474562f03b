//! Evaluates whether this node can safely flip, and whether it could roll back.

use std::time::Duration;

use super::core::MultiCore;
use super::objection::Objection;
use super::shared::Shared;
use super::side::Side;
use super::status::{Gate, Rollback, millis};
use crate::clock::Now;
use crate::kv::StoreKind;
use crate::kv::beacons::Arrival;

/// The gate that closes when the primary rejects writes.
const PRIMARY: &str = "primary";

/// The gate that closes when the gossip cluster is too small.
const MEMBERS: &str = "members";

/// The gate that closes when gossip is slow or does not arrive.
const PROPAGATION: &str = "propagation";

/// Upper limit on beacon delay, however long the heartbeat timeout is.
const SLOWEST_BEACON: Duration = Duration::from_secs(5);

/// Resolution of the time at which rollback was last safe.
const NOTED_EVERY: Duration = Duration::from_millis(500);

impl MultiCore {
    /// Returns all gates for a flip to the secondary store, both open and closed.
    #[must_use]
    pub fn gates(&self, now: Now) -> Vec<Gate> {
        let shared = &self.shared;
        let mut parity = self.parity.gate(shared, now);
        if let Some(objection) = self.restore.keeps_apart(shared).or_else(|| shared.durable.absences.objection(shared))
        {
            parity = Gate { warning: parity.warning, ..Gate::new("parity", Err(objection)) };
        }
        let mirror = if shared.durable.mirror { Ok("on".to_owned()) } else { Err(Objection::MirrorOff) };
        let mut gates = vec![Gate::new("mirror", mirror)];
        gates.extend(shared.keys_gate());
        gates.extend(self.sizes.gate(shared));
        gates.extend([
            self.backfill.gate(shared),
            outbox_gate(shared, now),
            lag_gate(shared, now),
            parity,
            Gate::new(PRIMARY, shared.primary_gate(now)),
        ]);
        if [shared.config.primary, shared.config.secondary].contains(&StoreKind::Memberlist) {
            gates.push(Gate::new(MEMBERS, self.members_gate()));
            gates.extend(self.propagation_gate().map(|state| Gate::new(PROPAGATION, state)));
        }
        gates
    }

    /// Returns the closed gates that block a flip. `primary` is excluded: a failing primary is a reason to flip.
    pub(super) fn closed_gates(&self, now: Now) -> Vec<Gate> {
        self.gates(now).into_iter().filter(|gate| !gate.open && gate.name != PRIMARY).collect()
    }

    fn members_gate(&self) -> Result<String, Objection> {
        let Some(members) = self.members else { return Err(Objection::MembersUnknown) };
        // Even a ring that many nodes share has at most one instance per node.
        let instances = self.shared.durable.known_instances();
        let text = format!("{members} members for {instances} instances");
        if members * 100 >= instances * 95 { Ok(text) } else { Err(Objection::FewMembers { members, instances }) }
    }

    /// Checks gossip delay. Returns `None` if the delay is not measured or there are no other members.
    fn propagation_gate(&self) -> Option<Result<String, Objection>> {
        let Arrival { worst, silent, overdue } = self.arrival.filter(|_| self.members > Some(1))?;
        let limit_ms = millis(SLOWEST_BEACON.min(self.shared.config.heartbeat_timeout / 4));
        Some(match worst.map(millis) {
            None => Err(Objection::NoBeacon),
            Some(_) if overdue => Err(Objection::BeaconsOverdue { since_ms: millis(silent) }),
            Some(worst_ms) if worst_ms >= limit_ms => Err(Objection::SlowBeacons { worst_ms, limit_ms }),
            Some(worst_ms) => Ok(format!("gossip beacons take up to {worst_ms} ms (limit {limit_ms} ms)")),
        })
    }

    /// Returns whether a rollback to the original primary is safe.
    #[must_use]
    pub fn rollback(&self, now: Now) -> Rollback {
        let shared = &self.shared;
        if shared.config.teardown || shared.given_up {
            return Rollback::Impossible;
        }
        // Before the flip, rollback is trivially safe, unless the original primary rejects writes.
        let refused = shared.refused(now).filter(|refused| refused.side == Side::A);
        let before = shared.durable.primary == Side::A;
        if refused.is_none() && (before || self.returnable(now)) {
            return Rollback::Safe;
        }
        let since = refused.map(|refused| refused.since).or(shared.durable.safe_at).unwrap_or(now.mono);
        Rollback::Stale { age_ms: millis(now.mono.saturating_duration_since(since)) }
    }

    /// Returns whether the secondary has all the data: every gate is open except those about gossip or the primary.
    fn returnable(&self, now: Now) -> bool {
        self.gates(now)
            .iter()
            .filter(|gate| ![PRIMARY, MEMBERS, PROPAGATION].contains(&&*gate.name))
            .all(|gate| gate.open)
    }

    /// Records the last time at which rollback was safe. Checks are throttled because the age is shown in seconds.
    pub(super) fn note_rollback(&mut self, now: Now) {
        let at = self.shared.durable.safe_at;
        let looked = at.is_some_and(|at| now.mono.saturating_duration_since(at) < NOTED_EVERY);
        if self.shared.durable.primary == Side::B && !looked && self.returnable(now) {
            self.shared.durable.safe_at = Some(now.mono);
        }
    }
}

fn outbox_gate(shared: &Shared, now: Now) -> Gate {
    // Writes that are merely in flight do not close the gate.
    let outbox = &shared.durable.outbox[shared.other().index()];
    let age = outbox.oldest().map_or(Duration::ZERO, |oldest| now.mono.saturating_duration_since(oldest));
    let store = shared.other_kind();
    let state = if age > shared.config.patience() {
        Err(Objection::OutboxWaits { store, keys: outbox.len(), oldest_ms: millis(age) })
    } else if outbox.len() == 0 {
        Ok("empty".to_owned())
    } else {
        Ok(format!("{} keys are being sent to {store}", outbox.len()))
    };
    Gate::new("outbox", state)
}

fn lag_gate(shared: &Shared, now: Now) -> Gate {
    let (lag_ms, limit_ms) = (millis(shared.mirror_lag(now)), millis(shared.config.heartbeat_timeout / 4));
    let text = format!("{lag_ms} ms (limit {limit_ms} ms)");
    Gate::new("lag", if lag_ms < limit_ms { Ok(text) } else { Err(Objection::MirrorLags { lag_ms, limit_ms }) })
}
