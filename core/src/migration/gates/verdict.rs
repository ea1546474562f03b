//! Combines the gates of all nodes into one verdict on a flip.

use std::collections::BTreeSet;
use std::fmt;

use serde::Serialize;

use super::{HEARTBEATS, MIRROR, OTHERS, blocks_flip, is_mandatory};
use crate::migration::model::objection::Objection;
use crate::migration::model::status::{Gate, GateState, summarize_names};

/// Whether a fleet can flip safely.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct FlipVerdict {
    /// The closed and unknown gates that block the flip.
    pub blockers: Vec<Blocker>,
    /// The closed and unknown gates that the operator has overridden.
    pub overridden: Vec<Blocker>,
}

/// A gate that is not open.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct Blocker {
    /// The node that evaluated the gate, or `None` if the gate concerns the whole fleet.
    pub node: Option<String>,
    /// The gate's name.
    pub gate: String,
    /// Whether the gate is closed or unknown.
    pub state: GateState,
    /// A human-readable reason.
    pub reason: String,
}

impl FlipVerdict {
    /// Combines the gates of `nodes`, given by name.
    ///
    /// Every name in `members` must be among the nodes; otherwise the gate `others` is unknown. Gates named in
    /// `overrides` do not block.
    #[must_use]
    pub fn of(nodes: &[(&str, &[Gate])], members: &[&str], overrides: &[&str]) -> Self {
        let mut found = Vec::new();
        for (node, gates) in nodes {
            let gate = |name: &str| gates.iter().find(|gate| gate.name == name);
            // Every node that mirrors reports this gate, so a report without it is incomplete.
            let is_incomplete = gate(MIRROR).is_some_and(|gate| gate.open) && gate(HEARTBEATS).is_none();
            let unreported = is_incomplete.then(|| {
                let reason = "the node does not report this gate; check its version".to_owned();
                Gate::new(HEARTBEATS, Err(Objection::Unchecked { reason }))
            });
            let blocking = gates.iter().chain(&unreported).filter(|gate| blocks_flip(gate));
            found.extend(blocking.map(|gate| Blocker::of_node(node, gate)));
        }
        let asked: BTreeSet<&str> = nodes.iter().map(|(node, _)| *node).collect();
        if let Some((_, names)) = summarize_names(members.iter().copied().filter(|member| !asked.contains(member))) {
            let reason = format!("cluster members not checked: {names}");
            found.push(Blocker::of_fleet(OTHERS, GateState::Unknown, reason));
        }
        let mut verdict = verdict_of(found, overrides);
        if nodes.is_empty() {
            verdict.blockers.push(Blocker::of_fleet(OTHERS, GateState::Unknown, "no node was checked".to_owned()));
        }
        verdict
    }

    /// Returns `true` if nothing blocks the flip.
    #[must_use]
    pub const fn is_safe(&self) -> bool {
        self.blockers.is_empty()
    }
}

/// Combines the blockers of a step. Gates named in `overrides` do not block, unless the table forbids the override.
#[must_use]
pub fn verdict_of(found: Vec<Blocker>, overrides: &[&str]) -> FlipVerdict {
    let is_overridden = |blocker: &Blocker| overrides.contains(&&*blocker.gate) && !is_mandatory(&blocker.gate);
    let (overridden, blockers) = found.into_iter().partition(is_overridden);
    FlipVerdict { blockers, overridden }
}

/// Returns the part of a version that all nodes must share. Patch versions are compatible.
#[must_use]
pub fn minor_version(version: &str) -> &str {
    version.match_indices('.').nth(1).map_or(version, |(end, _)| &version[..end])
}

impl Blocker {
    pub(crate) fn of_node(node: &str, gate: &Gate) -> Self {
        Self { node: Some(node.to_owned()), ..Self::of_fleet(&gate.name, gate.state(), gate.reason.clone()) }
    }

    /// Creates a blocker that concerns the whole fleet.
    #[must_use]
    pub fn of_fleet(gate: &str, state: GateState, reason: String) -> Self {
        Self { node: None, gate: gate.to_owned(), state, reason }
    }
}

impl fmt::Display for Blocker {
    /// Writes the node, if any, and the reason.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.node {
            Some(node) => write!(f, "{node}: {}", self.reason),
            None => f.write_str(&self.reason),
        }
    }
}
