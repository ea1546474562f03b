//! Finds the flipped nodes that have vanished, and lets the operator declare them gone.
//!
//! Such a node may only be cut off and still write to the new store, so its report keeps repair off.

use std::collections::BTreeSet;

use crate::clock::Now;
use crate::kv::Value;
use crate::migration::gates::facts::Facts;
use crate::migration::model::config::side::Side;
use crate::migration::model::problem::{MigrationFault, MigrationProblem};
use crate::migration::model::status::summarize_names;
use crate::plural::counted;
use crate::ring::fleet::without_random_suffix;

impl Facts<'_> {
    /// Returns the change of the migration record that declares `node` gone. `stored` is the primary's record.
    pub(crate) fn change_declaring_gone(&self, node: &str, stored: Option<&Value>, now: Now) -> Result<Value, String> {
        if self.running_nodes(now).contains(node) {
            return Err(format!(
                "{node} is still a gossip member or has a recent heartbeat. Stop it, and wait for its heartbeat timeout"
            ));
        }

        let mut state = self.shared.durable.record.clone();
        if let Some(record) = stored {
            state.learn(record, now);
        }
        let unknown =
            || format!("the migration record has no node {node:?}; `annulus problems` names the missing nodes");
        state.known.change_marking_left(node).map(Value::new).ok_or_else(unknown)
    }

    /// Reports the flipped nodes that are no longer seen, if this node reads the old store.
    pub(crate) fn flipped_node_missing(&self, now: Now) -> Option<MigrationProblem> {
        let shared = self.shared;
        if !shared.durable.mirror || shared.durable.primary == Side::B || shared.fleet_reads(shared.primary_name()) {
            return None;
        }

        let new = shared.other_name();
        let running = self.running_nodes(now);
        let reports = shared.durable.record.known.nodes.iter();
        let flipped = reports.filter(|(_, report)| report.primary == new && !report.has_left());
        let (count, names) = summarize_names(flipped.map(|(id, _)| id.as_str()).filter(|id| !running.contains(id)))?;
        let text = format!(
            "{} missing after a flip to {new} ({names}). Values are neither copied nor repaired, because a node that \
             is only cut off may still write there. If a node has stopped for good, run `annulus migrate forget NODE`",
            counted(count, "node is", "nodes are")
        );
        Some(MigrationProblem { code: MigrationFault::FlippedNodeMissing, subject: new.to_string(), text })
    }

    /// Returns whether the record shows a running node that reads the store `side`.
    pub(crate) fn has_running_reader(&self, side: Side, now: Now) -> bool {
        let store = self.shared.config.name(side);
        let running = self.running_nodes(now);
        let mut reports = self.shared.durable.record.known.nodes.iter();
        reports.any(|(id, report)| report.primary == store && !report.has_left() && running.contains(id.as_str()))
    }

    /// Returns the ids of this node, the live members and the live instances.
    fn running_nodes(&self, now: Now) -> BTreeSet<&str> {
        let mut running = BTreeSet::from([self.shared.config.own.as_str()]);
        for peer in self.members.into_iter().flatten() {
            running.insert(peer.name.as_str());
            running.extend(without_random_suffix(&peer.name));
        }
        for (_, instances) in self.heartbeats.live(self.shared, now) {
            running.extend(instances.into_iter().map(|(id, _)| id));
        }
        running
    }
}
