//! Applies a [`Disclosure`] to a node's readiness, actors and gates.
#![cfg_attr(not(feature = "http"), allow(dead_code, reason = "only HTTP has clients without the token"))]

use annulus_core::migration::gate_table::{
    HEARTBEATS, LAG, MEMBERS, MIRROR, MIRRORING, OBSERVER, PROPAGATION, RUNTIME, STEADY, VERSIONS,
};
use annulus_core::migration::{Gate, GateState, Objection, PendingFlip};

use super::{ActorStatus, NotReady, Preflight};
use crate::actors::diagnostics::disclosure::Disclosure;

/// The gates whose texts concern only members, rings or settings. The verdict on a fleet compares the text of
/// `runtime`.
const GATES_WITHOUT_VALUES: &[&str] =
    &[HEARTBEATS, LAG, MEMBERS, MIRROR, MIRRORING, OBSERVER, PROPAGATION, RUNTIME, STEADY, VERSIONS];

impl Disclosure {
    pub(crate) fn not_ready(self, reason: NotReady) -> NotReady {
        match reason {
            NotReady::Failed { actor, cause } => NotReady::Failed { actor, cause: self.text(cause) },
            NotReady::Problem(problem) => NotReady::Problem(self.problem(problem)),
            // The progress begins with a registered prefix, which may be a whole key.
            NotReady::CatchingUp { .. } if self.hides_values() => {
                NotReady::CatchingUp { progress: "values".to_owned() }
            }
            NotReady::CatchingUp { .. }
            | NotReady::Stopped
            | NotReady::Leaving
            | NotReady::Ring { .. }
            | NotReady::Joining
            | NotReady::Restoring { .. }
            | NotReady::AwaitingName => reason,
        }
    }

    /// Describes each reason why a node is not ready.
    pub(crate) fn describe_not_ready(self, reasons: Vec<NotReady>) -> Vec<String> {
        reasons.into_iter().map(|reason| self.not_ready(reason).to_string()).collect()
    }

    pub(crate) fn actor(self, actor: ActorStatus) -> ActorStatus {
        ActorStatus { last_death: actor.last_death.map(|death| self.death(death)), ..actor }
    }

    /// Hides texts, but keeps everything that [`Preflight::verdict`] decides by.
    pub(crate) fn preflight(self, preflight: Preflight) -> Preflight {
        let gates = preflight.gates.into_iter().map(|gate| self.gate(gate)).collect();
        let pending_flip = preflight.pending_flip.map(|flip| PendingFlip { reason: self.text(flip.reason), ..flip });
        Preflight { gates, pending_flip, ..preflight }
    }

    fn gate(self, gate: Gate) -> Gate {
        if !self.hides_values() || GATES_WITHOUT_VALUES.contains(&&*gate.name) {
            return gate;
        }
        let state = gate.state();
        let reason = format!("gate {} is {state}; {}", gate.name, self.text(gate.reason));
        let objection = match state {
            GateState::Open => None,
            GateState::Unknown => Some(Objection::Unchecked { reason: reason.clone() }),
            _ => Some(Objection::Violated { reason: reason.clone() }),
        };
        let warning = gate.warning.map(|warning| format!("gate {} has a warning; {}", gate.name, self.text(warning)));
        Gate { reason, objection, warning, ..gate }
    }
}
