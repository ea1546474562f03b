//! Evaluates whether this node can safely flip, and whether it could roll back.

mod access;
pub(super) mod evidence;
pub(super) mod facts;
mod parity;
pub(crate) mod rings;
mod rollback;
pub mod table;
pub(super) mod verdict;

use std::time::Duration;

use self::facts::Facts;
pub(crate) use self::table::*;
use super::model::config::side::Side;
use super::model::objection::Objection;
use super::model::status::{Gate, Rollback, millis};
use crate::clock::Now;
use crate::kv::StoreKind;
use crate::kv::beacons::Arrival;
use crate::plural::counted;

/// Upper limit on beacon delay, however long the heartbeat timeout is.
const MAX_BEACON_DELAY: Duration = Duration::from_secs(5);

impl Facts<'_> {
    /// Returns all gates for a flip to the secondary store, whatever their state.
    pub(crate) fn gates(&self, now: Now) -> Vec<Gate> {
        self.evaluate(GATES.iter(), now)
    }

    /// Evaluates those of `rules` that the multi store is the source of.
    fn evaluate<'a>(&self, rules: impl Iterator<Item = &'a Rule>, now: Now) -> Vec<Gate> {
        let gate = |rule: &Rule| match rule.source {
            Source::Stores(check) => check(self, now),
            Source::Writes(check) => (!self.shared.config.observer).then(|| check(self, now)),
            Source::Instances(..) => self.evidence_gate(rule.name, now),
            _ => None,
        };
        rules.filter_map(gate).collect()
    }

    fn gates_of(&self, transition: Transition, now: Now) -> Vec<Gate> {
        self.evaluate(GATES.iter().filter(|rule| rule.blocks.contains(&transition)), now)
    }

    const fn mirrors(&self) -> bool {
        self.shared.durable.mirror
    }

    pub(super) fn uses_gossip(&self) -> bool {
        [self.shared.primary_name(), self.shared.other_name()].contains(&StoreKind::Memberlist.into())
    }

    /// Returns the gates that a flip waits for if `require_parity` is set.
    pub(super) fn closed_gates(&self, now: Now) -> Vec<Gate> {
        let mut gates = self.gates_of(Transition::RequireParity, now);
        match self.shared.durable.primary {
            Side::A => {
                gates.retain(|gate| gate.objection.as_ref().is_some_and(require_parity_waits));
                gates.extend(self.shared.disks.flip.clone().map(|objection| Gate::new(DISKS, Err(objection))));
                gates
            }
            Side::B => self.file_rollback_blockers(gates, now),
        }
    }

    /// Returns the gate that keeps the runtime file from turning the mirror on, or from sealing.
    ///
    /// A starting node must mirror like its peers, so it does not wait if they have begun.
    pub(crate) fn mirror_change_blocker(&self, now: Now) -> Option<Gate> {
        let durable = &self.shared.durable;
        let gate = match durable.primary {
            Side::A if !durable.mirror && !durable.record.known.is_current(now) => {
                Gate::new(DELETES, Err(self.deletes_objection()?))
            }
            Side::B if durable.mirror => Gate::new(DISKS, Err(self.shared.disks.seal.clone()?)),
            Side::A | Side::B => return None,
        };
        self.shared.checks_gates().then_some(gate)
    }

    /// Returns whether a running node has yet to pass its gates to `side`. They open only while every node mirrors, so
    /// an earlier end of mirroring would leave that node on an abandoned store.
    pub(crate) fn flips_need_mirror(&self, side: Side, now: Now) -> bool {
        let durable = &self.shared.durable;
        let is_gated = self.shared.checks_gates() && durable.mirror && !durable.waiting;
        is_gated && (durable.primary != side || self.has_running_reader(side.other(), now))
    }

    /// Returns the gate for which a change of the mirror setting waits, if it waits for nothing else.
    pub(crate) fn held_mirror_change(&self, now: Now) -> Option<Gate> {
        let durable = &self.shared.durable;
        let is_due = durable.is_mirror_changing && !self.flips_need_mirror(durable.heads_for(), now);
        is_due.then(|| self.mirror_change_blocker(now))?
    }

    /// Returns the `parity` gate's objection if application values differ, or may differ by now.
    pub(crate) fn values_objection(&self, now: Now) -> Option<Objection> {
        self.sweep.objection(self.shared, || self.circumstances(now), now)
    }

    /// Returns whether the secondary is unreachable, or too slow for this node's requests.
    pub(super) fn secondary_fails(&self) -> bool {
        let side = self.shared.other();
        self.sweep.cannot_read(side) || self.shared.durable.outbox[side.index()].has_outage()
    }

    /// Returns the objection of the `deletes` gate, which exists only while it is closed.
    pub(crate) fn deletes_objection(&self) -> Option<Objection> {
        let side = [Side::A, Side::B].into_iter().find(|side| self.shared.lacks_atomic_delete[side.index()])?;
        let reason = format!(
            "deletes cannot be mirrored to {}, because its backend does not implement `Backend::delete_if`",
            self.shared.config.name(side)
        );
        Some(Objection::Violated { reason })
    }

    /// Returns whether a rollback to the original primary is safe.
    pub(crate) fn rollback(&self, now: Now) -> Rollback {
        let shared = self.shared;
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
    pub(super) fn can_roll_back(&self, now: Now) -> bool {
        !self.heartbeats.any_stalled() && self.gates_of(Transition::Rollback, now).iter().all(|gate| gate.open)
    }
}

fn mirror_gate(facts: &Facts<'_>, _: Now) -> Option<Gate> {
    Some(Gate::new(MIRROR, if facts.mirrors() { Ok("on".to_owned()) } else { Err(Objection::MirrorOff) }))
}

fn observer_gate(Facts { shared, .. }: &Facts<'_>, _: Now) -> Option<Gate> {
    shared.config.observer.then(|| Gate::new(OBSERVER, Ok("this node writes to no store (node.observer)".to_owned())))
}

fn parity_gate(facts: &Facts<'_>, now: Now) -> Option<Gate> {
    let Facts { shared, sweep, .. } = facts;
    let gate = facts.parity.gate(shared, sweep, facts.values_objection(now), now);
    let mut overruling = facts.restore.parity_objection(shared).or_else(|| shared.durable.absences.objection(shared));
    if shared.durable.primary == Side::B {
        overruling = facts.hidden_loss(overruling.as_ref().or(gate.objection.as_ref())).or(overruling);
    }

    Some(match overruling {
        Some(objection) => Gate { warning: gate.warning, ..Gate::new(PARITY, Err(objection)) },
        None => gate,
    })
}

/// Checks gossip delay. Returns `None` if the delay is not measured or there are no other members.
fn propagation_gate(facts: &Facts<'_>, _: Now) -> Option<Gate> {
    let has_peers = facts.uses_gossip() && facts.members.is_some_and(|members| members.len() > 1);
    let Arrival { worst, silent, overdue } = facts.arrival.filter(|_| has_peers)?;
    let limit_ms = millis(MAX_BEACON_DELAY.min(facts.shared.config.heartbeat_timeout / 4));
    let state = match worst.map(millis) {
        None => Err(Objection::NoBeacon),
        Some(_) if overdue => Err(Objection::BeaconsOverdue { since_ms: millis(silent) }),
        Some(worst_ms) if worst_ms >= limit_ms => Err(Objection::SlowBeacons { worst_ms, limit_ms }),
        Some(worst_ms) => Ok(format!("gossip beacons take up to {worst_ms} ms (limit {limit_ms} ms)")),
    };
    Some(Gate::new(PROPAGATION, state))
}

fn outbox_gate(Facts { shared, .. }: &Facts<'_>, now: Now) -> Gate {
    // Writes that are merely in flight do not close the gate.
    let outbox = &shared.durable.outbox[shared.other().index()];
    let age = outbox.oldest().map_or(Duration::ZERO, |oldest| now.mono.saturating_duration_since(oldest));
    let store = shared.other_name();
    let is_old = !shared.config.tombstone_ttl.is_zero() && age >= shared.config.tombstone_ttl;
    let state = if is_old && shared.refused(now).is_some() && outbox.waits_for_source() {
        Err(Objection::Unchecked { reason: format!("old queued writes wait for {}", shared.primary_name()) })
    } else if age > shared.config.request_timeout() {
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
    let mut gate = Gate::new(OUTBOX, state);
    // Append the store's error, which may name a key that the store keeps rejecting.
    if let Some(error) = outbox.error().filter(|_| !gate.open) {
        gate.reason = format!("{}: {error}", gate.reason);
    }
    gate
}

fn lag_gate(Facts { shared, .. }: &Facts<'_>, now: Now) -> Gate {
    let lag_ms = millis(shared.mirror_lag(now));
    let limit_ms = millis(shared.config.heartbeat_timeout / 4);
    let text = format!("{lag_ms} ms (limit {limit_ms} ms)");
    Gate::new(LAG, if lag_ms < limit_ms { Ok(text) } else { Err(Objection::MirrorLags { lag_ms, limit_ms }) })
}
