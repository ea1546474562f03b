//! Facts about a node that the verdict on a fleet compares.
//!
//! The facts travel as gates that are always open, and nodes and commands of 0.2.0 read them from there too.
//! The gates' reasons are parsed, and must therefore not be reworded.

use annulus_core::migration::Gate;
use annulus_core::migration::gate_table::RUNTIME;

const RUNTIME_PREFIX: &str = "loaded content ";

/// The facts in one node's gates.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Facts {
    pub(super) is_observer: bool,
    /// `None` if the node has loaded no runtime file.
    pub(super) runtime_content: Option<RuntimeContent>,
}

impl Facts {
    pub(super) fn from_gates(gates: &[Gate]) -> Self {
        let reason = |name: &str| gates.iter().find(|gate| gate.name == name).map(|gate| gate.reason.as_str());
        Self {
            is_observer: gates.iter().any(Gate::marks_observer),
            runtime_content: reason(RUNTIME).map(RuntimeContent::from_reason),
        }
    }
}

/// Identifies the content of a node's runtime files, whatever their paths.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct RuntimeContent {
    pub(super) hash: String,
}

impl RuntimeContent {
    fn from_reason(reason: &str) -> Self {
        Self { hash: reason.strip_prefix(RUNTIME_PREFIX).unwrap_or(reason).to_owned() }
    }

    pub(super) fn to_gate(&self) -> Gate {
        let reason = format!("{RUNTIME_PREFIX}{}", self.hash);
        Gate { name: RUNTIME.into(), open: true, reason, objection: None, warning: None }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn facts_travel_as_the_sentences_that_other_nodes_parse() {
        let content = RuntimeContent { hash: "00ff".to_owned() };
        let gates = [content.to_gate()];

        let written = gates.each_ref().map(|gate| format!("{}: {}", gate.name, gate.reason));
        assert_eq!(written, ["runtime: loaded content 00ff"]);
        assert!(gates.iter().all(|gate| gate.open));

        let expected = Facts { is_observer: false, runtime_content: Some(content) };
        assert_eq!(Facts::from_gates(&gates), expected);
    }
}
