//! Facts about a node that the verdict on a fleet compares.
//!
//! The facts travel as gates that are always open, because nodes and commands of release 0.1.6 read them from there.
//! The gates' reasons are parsed, and must therefore not be reworded.

use annulus_core::kv::StoreName;
use annulus_core::migration::Gate;
use annulus_core::migration::gate_table::{RUNTIME, STORES};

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
        open_gate(RUNTIME, format!("{RUNTIME_PREFIX}{}", self.hash))
    }
}

/// Returns the gate that names a node's two stores, in alphabetical order. 0.1.6 compares it, because it sees only
/// placeholders for custom stores in the other fields.
pub(super) fn stores_gate(one: StoreName, other: StoreName) -> Gate {
    open_gate(STORES, format!("{} and {}", one.min(other), one.max(other)))
}

fn open_gate(name: &'static str, reason: String) -> Gate {
    Gate { name: name.into(), open: true, reason, objection: None, warning: None }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn facts_travel_as_the_sentences_that_other_nodes_parse() {
        let content = RuntimeContent { hash: "00ff".to_owned() };
        let [redis, postgres] = ["redis", "postgres"].map(|name| name.parse().expect("a valid name"));
        let gates = [content.to_gate(), stores_gate(redis, postgres)];

        let written = gates.each_ref().map(|gate| format!("{}: {}", gate.name, gate.reason));
        assert_eq!(written, ["runtime: loaded content 00ff", "stores: postgres and redis"]);
        assert!(gates.iter().all(|gate| gate.open));

        let expected = Facts { is_observer: false, runtime_content: Some(content) };
        assert_eq!(Facts::from_gates(&gates), expected);
    }
}
