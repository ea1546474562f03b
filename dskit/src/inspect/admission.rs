//! Decides which unwired processes the advice may add to the gossip cluster, and with which label.

use std::collections::BTreeSet;

use super::fleet::{Fleet, Node};
use super::matching::gossiping;
use super::report::GateReport;
use super::stage::Stage;
use annulus_core::migration::gate_table::ISLANDS;

/// The conditions under which a process may start to gossip.
pub(super) struct Admission<'a> {
    /// The labels that the gossiping processes send, including the empty one.
    sent: BTreeSet<&'a str>,
    /// Whether a migrating ring uses gossip. Until then, a split has no effect, and the next inspection finds it.
    is_in_use: bool,
    /// Whether gossip is split, or a seed may lead to another cluster.
    is_split: bool,
}

impl<'a> Admission<'a> {
    /// Reads the state of gossip from the gate `islands` in `gates`.
    pub(super) fn of(fleet: &Fleet<'a>, gates: &[GateReport]) -> Self {
        Self {
            sent: gossiping(fleet).iter().map(|node| node.process.gossip.sent_label()).collect(),
            is_in_use: fleet.has_reached(Stage::Wired),
            is_split: gates.iter().any(|gate| gate.name == ISLANDS && gate.blocks()),
        }
    }

    /// Returns the label that every gossiping process sends, unless they send none or differ.
    pub(super) fn label(&self) -> Option<&'a str> {
        self.sent.first().copied().filter(|label| self.sent.len() == 1 && !label.is_empty())
    }

    /// Returns `true` if the process gossips already, or would reach the fleet and no other cluster.
    pub(super) fn admits(&self, node: Node<'_>) -> bool {
        let label = match node.process.gossip.label.as_deref() {
            // The advice fills in an empty label.
            Some("") => self.label(),
            own => own,
        };
        let is_compatible = self.sent.iter().all(|sent| *sent == label.unwrap_or_default());
        node.gossips() || (!self.is_split && (is_compatible || !self.is_in_use))
    }
}
