//! The check before a flip: each node's result, and the verdict on the whole fleet.

mod facts;

use std::collections::{BTreeMap, BTreeSet};

use annulus_core::guide::Stage;
use annulus_core::kv::StoreName;
use annulus_core::migration::gate_table::{self, AGREEMENT, RESPONSE, VERSIONS, blocks_flip};
use annulus_core::migration::{
    Blocker, FlipVerdict, Gate, GateState, PendingFlip, Phase, Rollback, minor_version, verdict_of,
};
use serde::{Deserialize, Serialize};

use self::facts::{Facts, RuntimeContent};
use super::Node;

/// One node's readiness to flip, that is, to switch its reads to the other store.
///
/// Pass one from every node to [`Preflight::verdict`] to see whether the whole fleet is ready.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Preflight {
    /// The node's member name.
    pub node: String,
    /// The node's Annulus version.
    pub version: String,
    /// How the node currently uses its two stores.
    pub phase: Phase,
    /// The node's [stage](Node::stage).
    pub stage: Stage,
    /// The store that the node reads.
    pub primary: StoreName,
    /// The store that the node would flip to.
    pub to: StoreName,
    /// Whether every gate of this node that a flip waits for is open. An unknown gate is not open.
    pub safe: bool,
    /// The node's gates. With `migration.enabled`, they include those of a guided flip until the node has flipped.
    pub gates: Vec<Gate>,
    /// A requested flip that is still waiting.
    pub pending_flip: Option<PendingFlip>,
    /// Whether a rollback is safe.
    pub rollback: Rollback,
    /// Hash of the active runtime configuration, or empty if there is none.
    pub runtime_config_hash: String,
    /// Whether the last reload of the runtime configuration succeeded.
    pub runtime_config_healthy: bool,
    /// The digest of each ring as this node sees it, excluding heartbeats.
    pub rings: BTreeMap<String, String>,
    /// The nodes that a verdict must cover: the live members of the gossip cluster except observers or, if neither
    /// store is gossip, the live instances of this node's rings.
    pub members: Vec<String>,
}

/// Returns a blocker if the nodes differ in `value`.
fn differ<'a, T: Ord>(
    nodes: &[&'a Preflight],
    gate: &str,
    what: &str,
    value: fn(&'a Preflight) -> T,
) -> Option<Blocker> {
    let mut by_value = BTreeMap::<T, Vec<&str>>::new();
    for node in nodes {
        by_value.entry(value(node)).or_default().push(&node.node);
    }
    let groups: Vec<String> = by_value.values().map(|names| names.join(", ")).collect();
    (groups.len() > 1)
        .then(|| Blocker::of_fleet(gate, GateState::Closed, format!("the nodes {what}: {}", groups.join(" / "))))
}

/// Evaluates the gates that compare the nodes with each other.
fn disagreements(nodes: &[&Preflight]) -> Vec<Blocker> {
    let mut found = Vec::from_iter(differ(nodes, AGREEMENT, "have different stores", |node| {
        (node.primary.min(node.to), node.primary.max(node.to))
    }));
    found.extend(differ(nodes, VERSIONS, "run different versions", |node| minor_version(&node.version)));
    // Only a guided migration has this stage. Its decisions overrule the runtime files, and `steady` covers the rings.
    if nodes.iter().any(|node| node.stage == Stage::Shadow) {
        found.extend(differ(nodes, RESPONSE, "are at different stages", |node| node.stage));
        return found;
    }
    found.extend(differ(nodes, AGREEMENT, "read different stores", |node| node.primary));
    found.extend(differ(nodes, AGREEMENT, "see different rings", |node| &node.rings));
    // The hash also covers the files' paths, so it decides only if a node reports no content.
    let what = "have different runtime configurations";
    found.extend(match nodes.iter().all(|node| node.facts().runtime_content.is_some()) {
        true => differ(nodes, AGREEMENT, what, |node| node.facts().runtime_content),
        false => differ(nodes, AGREEMENT, what, |node| &node.runtime_config_hash),
    });
    for node in nodes.iter().filter(|node| !node.runtime_config_healthy) {
        let reason =
            format!("{}: its runtime configuration cannot be read, so the node would miss the flip", node.node);
        found.push(Blocker::of_fleet(AGREEMENT, GateState::Closed, reason));
    }
    found
}

impl Preflight {
    /// Combines the nodes' results into the fleet's verdict, as `annulus migrate preflight` does.
    ///
    /// A closed or unknown gate blocks the flip unless `overrides` names it. Members that are missing from `nodes` make
    /// the gate `others` unknown. Nodes whose settings differ close `agreement`. The results of observers count only if
    /// all of `nodes` are observers.
    ///
    /// The command also compares the stores once more. To do the same, call [`Node::parity`] on one
    /// node before you collect the results.
    #[must_use]
    pub fn verdict(nodes: &[&Self], overrides: &[&str]) -> FlipVerdict {
        let (observers, writers): (Vec<&Self>, Vec<&Self>) =
            nodes.iter().copied().partition(|node| node.facts().is_observer);
        let nodes = if writers.is_empty() { &observers } else { &writers };
        let gates: Vec<_> = nodes.iter().map(|node| (&*node.node, &*node.gates)).collect();
        let mut members: Vec<_> = nodes.iter().flat_map(|node| &node.members).map(String::as_str).collect();
        // A node lists an observer among the members to check if the observer's metadata has no trailer.
        members.retain(|member| observers.iter().all(|observer| observer.node != *member));
        let mut verdict = FlipVerdict::of(&gates, &members, overrides);
        let of_fleet = verdict_of(disagreements(nodes), overrides);
        verdict.blockers.extend(of_fleet.blockers);
        verdict.overridden.extend(of_fleet.overridden);
        verdict
    }

    fn facts(&self) -> Facts {
        Facts::from_gates(&self.gates)
    }

    /// Returns the names of all gates that [`Preflight::verdict`] or a guided migration can override.
    pub fn gate_names() -> impl Iterator<Item = &'static str> {
        gate_table::overridable()
    }
}

impl Node {
    /// Returns whether this node could flip to the other store now, with any blockers. Returns `None` if `kv.store` is
    /// not `multi`.
    #[must_use]
    pub fn preflight(&self) -> Option<Preflight> {
        let status = self.migration()?;
        let runtime = self.runtime_config();
        let members = if self.system.config.kv.uses_gossip() {
            let members = self.members();
            let writers = members.list.iter().filter(|one| one.is_live() && !one.is_observer());
            writers.map(|one| one.name.to_string()).collect()
        } else {
            self.live_instances()
        };
        let mut gates = status.gates.clone();
        if let Some(hash) = self.system.runtime_config.as_ref().and_then(|shared| shared.content_hash.lock().clone()) {
            gates.push(RuntimeContent { hash }.to_gate());
        }
        let stage = self.stage()?;
        if let Some((guide, _)) = self.system.guide.as_ref().filter(|_| stage < Stage::Flipped && !self.is_observer()) {
            gates.extend(guide.state.lock().flip_gates(&self.members().list));
        }
        Some(Preflight {
            // Use the gossip member name instead of the node id, because callers look it up in `members`.
            node: self.gossip_name().to_owned(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            phase: status.phase,
            stage,
            primary: status.primary,
            to: status.secondary,
            safe: !gates.iter().any(blocks_flip),
            gates,
            pending_flip: status.pending_flip.clone(),
            rollback: status.rollback,
            runtime_config_hash: runtime.as_ref().map(|view| view.hash.clone()).unwrap_or_default(),
            runtime_config_healthy: runtime.is_none_or(|view| view.healthy),
            rings: self
                .rings()
                .iter()
                .map(|ring| (ring.name().to_owned(), format!("{:032x}", ring.snapshot().digest())))
                .collect(),
            members,
        })
    }

    /// Returns the IDs of the instances with a fresh heartbeat in any of this node's rings.
    fn live_instances(&self) -> Vec<String> {
        let mut ids = BTreeSet::new();
        for ring in self.rings().iter() {
            let snapshot = ring.snapshot();
            ids.extend(snapshot.heartbeats().filter(|(_, beat)| beat.fresh).map(|(one, _)| one.id.to_string()));
        }
        ids.into_iter().collect()
    }
}
