//! Evaluates whether this node can safely flip, and whether it could roll back.

pub(super) mod evidence;
pub(super) mod heartbeats;
pub(super) mod objection;
pub(super) mod peers;
pub(super) mod verdict;

use std::time::Duration;

use self::objection::Objection;
use super::config::side::Side;
use super::core::MultiCore;
use super::shared::Shared;
use super::status::{Gate, Rollback, millis};
use crate::clock::Now;
use crate::kv::StoreKind;
use crate::kv::beacons::Arrival;
use crate::plural::counted;

/// The gate that closes when the primary rejects writes.
pub(crate) const PRIMARY: &str = "primary";

/// The gate that closes when this node does not mirror.
pub(crate) const MIRROR: &str = "mirror";

/// The gate that closes when the secondary cannot store a key.
pub(crate) const KEYS: &str = "keys";

/// The gate that closes when a value is too large for the secondary.
pub(crate) const SIZE: &str = "size";

/// The gate that is closed until the existing keys have been copied to the secondary.
pub(crate) const BACKFILL: &str = "backfill";

/// The gate that closes when mirrored writes are stuck.
pub(crate) const OUTBOX: &str = "outbox";

/// The gate that closes when the mirror is too far behind.
pub(crate) const LAG: &str = "lag";

/// The gate that closes when the stores differ.
pub(crate) const PARITY: &str = "parity";

/// The gate that closes when a live instance is not a gossip member.
pub(crate) const MEMBERS: &str = "members";

/// The gate that closes when a member runs an old Annulus version whose flip can bring back removed data.
pub(crate) const VERSIONS: &str = "versions";

/// The gate that closes when a live instance's heartbeats do not reach the secondary.
pub(crate) const HEARTBEATS: &str = "heartbeats";

/// The gate that closes when a live instance reports that it does not mirror.
pub(crate) const MIRRORING: &str = "mirroring";

/// The gate that checks whether this node mirrors every key under `shared_prefix` in the primary. Its state is
/// `Unknown` if some keys are not mirrored, or if no listing of the keys has succeeded yet.
pub(crate) const PREFIX: &str = "prefix";

/// The fleet-wide gate that requires every member to have been checked. Its state is `Unknown` while some have not.
pub(crate) const OTHERS: &str = "others";

/// The gate that marks an observer. It is always open, and replaces the gates about this node's own writes.
pub(crate) const OBSERVER: &str = "observer";

/// The gate that closes when gossip is slow or does not arrive.
pub(crate) const PROPAGATION: &str = "propagation";

/// Upper limit on beacon delay, however long the heartbeat timeout is.
const MAX_BEACON_DELAY: Duration = Duration::from_secs(5);

/// Minimum interval between checks of whether a rollback is safe.
const ROLLBACK_CHECK_INTERVAL: Duration = Duration::from_millis(500);

impl MultiCore {
    /// Returns all gates for a flip to the secondary store, whatever their state.
    #[must_use]
    pub fn gates(&self, now: Now) -> Vec<Gate> {
        let mut gates = self.store_gates(now);
        gates.push(match self.shared.config.observer {
            true => self.shared.gate(OBSERVER, Ok("this node writes to no store (node.observer)".to_owned())),
            false => self.shared.gate(PRIMARY, self.shared.primary_gate(now)),
        });
        gates.extend(self.evidence_gates(now));
        if self.uses_gossip() {
            gates.extend(self.propagation_gate().map(|state| self.shared.gate(PROPAGATION, state)));
        }
        gates
    }

    pub(super) fn uses_gossip(&self) -> bool {
        [self.shared.primary_name(), self.shared.other_name()].contains(&StoreKind::Memberlist.into())
    }

    /// Returns the gates that show whether the secondary has all of the primary's data.
    fn store_gates(&self, now: Now) -> Vec<Gate> {
        let shared = &self.shared;
        let mut parity =
            self.parity.gate(shared, &self.sweep, self.sweep.objection(shared, || self.circumstances(now), now), now);
        if let Some(objection) =
            self.restore.parity_objection(shared).or_else(|| shared.durable.absences.objection(shared))
        {
            parity = Gate { warning: parity.warning, ..shared.gate(PARITY, Err(objection)) };
        }
        let mirror = if shared.durable.mirror { Ok("on".to_owned()) } else { Err(Objection::MirrorOff) };
        let mut gates = vec![shared.gate(MIRROR, mirror)];
        gates.extend(shared.keys_gate());
        gates.extend(self.sizes.gate(shared));
        if !shared.config.observer {
            gates.extend([self.backfill.gate(shared), outbox_gate(shared, now), lag_gate(shared, now)]);
        }
        gates.push(parity);
        gates
    }

    /// Returns the gates that a flip waits for if `require_parity` is set.
    ///
    /// The runtime file cannot override a gate, so the flip ignores the gates that only an operator can resolve. The
    /// `heartbeats` gate still blocks the flip until every live instance writes to the secondary.
    pub(super) fn closed_gates(&self, now: Now) -> Vec<Gate> {
        let waits_for = |gate: &Gate| match (&*gate.name, &gate.objection) {
            // Do not wait for these gates. A failing primary is a reason to flip. Members with an outdated version flip
            // without waiting, so waiting for `versions` would split the fleet.
            (PRIMARY | VERSIONS | PREFIX, _) | (_, Some(Objection::PrimaryLostEntries { .. })) => false,
            (_, Some(Objection::MirroringUnknown { .. } | Objection::MembersAmbiguous { .. })) => false,
            // A rollback is the remedy for a failed flip, so it does not wait for the operator.
            (_, Some(Objection::ValuesDiffer { .. } | Objection::ExtraKeys { .. })) => {
                self.shared.durable.primary == Side::A
            }
            _ => !gate.open,
        };
        self.gates(now).into_iter().filter(waits_for).collect()
    }

    /// Checks gossip delay. Returns `None` if the delay is not measured or there are no other members.
    fn propagation_gate(&self) -> Option<Result<String, Objection>> {
        let Arrival { worst, silent, overdue } =
            self.arrival.filter(|_| self.members.as_ref().is_some_and(|members| members.len() > 1))?;
        let limit_ms = millis(MAX_BEACON_DELAY.min(self.shared.config.heartbeat_timeout / 4));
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
        if shared.config.teardown || shared.retired {
            return Rollback::Impossible;
        }
        // Before the flip, rollback is trivially safe, unless the original primary rejects writes.
        let refused = shared.refused(now).filter(|refused| refused.side == Side::A);
        let before = shared.durable.primary == Side::A;
        if refused.is_none() && (before || self.can_roll_back(now)) {
            return Rollback::Safe;
        }
        let since = refused.map(|refused| refused.since).or(shared.durable.safe_at).unwrap_or(now.mono);
        Rollback::Stale { age_ms: millis(now.mono.saturating_duration_since(since)) }
    }

    /// Returns whether the secondary has all the data and no live instance has stopped writing to it. A lack of
    /// evidence about other members does not prevent a rollback, because a rollback is the remedy for a failed flip.
    fn can_roll_back(&self, now: Now) -> bool {
        !self.heartbeats.any_stalled() && self.store_gates(now).iter().all(|gate| gate.open)
    }

    /// Records the last time at which rollback was safe. Checks are throttled because the age is shown in seconds.
    pub(super) fn record_rollback_safe(&mut self, now: Now) {
        let at = self.shared.durable.safe_at;
        let recently_checked = at.is_some_and(|at| now.mono.saturating_duration_since(at) < ROLLBACK_CHECK_INTERVAL);
        if self.shared.durable.primary == Side::B && !recently_checked && self.can_roll_back(now) {
            self.shared.durable.safe_at = Some(now.mono);
        }
    }
}

fn outbox_gate(shared: &Shared, now: Now) -> Gate {
    // Writes that are merely in flight do not close the gate.
    let outbox = &shared.durable.outbox[shared.other().index()];
    let age = outbox.oldest().map_or(Duration::ZERO, |oldest| now.mono.saturating_duration_since(oldest));
    let store = shared.other_kind();
    let state = if age > shared.config.request_timeout() {
        Err(Objection::OutboxWaits { store, keys: outbox.len(), oldest_ms: millis(age) })
    } else if outbox.len() == 0 {
        Ok("empty".to_owned())
    } else {
        Ok(format!(
            "{} being sent to {store}",
            counted(outbox.len(), "key is", "keys are"),
            store = shared.other_name()
        ))
    };
    let mut gate = shared.gate(OUTBOX, state);
    // Append the store's error, which may name a key that the store keeps rejecting.
    if let Some(error) = outbox.error().filter(|_| !gate.open) {
        gate.reason = format!("{}: {error}", gate.reason);
    }
    gate
}

fn lag_gate(shared: &Shared, now: Now) -> Gate {
    let (lag_ms, limit_ms) = (millis(shared.mirror_lag(now)), millis(shared.config.heartbeat_timeout / 4));
    let text = format!("{lag_ms} ms (limit {limit_ms} ms)");
    shared.gate(LAG, if lag_ms < limit_ms { Ok(text) } else { Err(Objection::MirrorLags { lag_ms, limit_ms }) })
}
