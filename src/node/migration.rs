//! The public API for migrations between two stores.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use annulus_core::guide::Stage;
use annulus_core::kv::{StoreError, StoreKind, StoreName, StoreNames};
use annulus_core::migration::gate_table::{self, AGREEMENT, RESPONSE, RUNTIME, VERSIONS, blocks_flip};
use annulus_core::migration::{
    Blocker, FlipVerdict, Gate, GateState, MigrationStatus, ParityReport, PendingFlip, Phase, Rollback, minor_version,
    verdict_of,
};
use serde::{Deserialize, Serialize};

use super::{CompareError, Exit, Node, wait};
use crate::actors::migration::mirror::history::MigrationHistory;
use crate::actors::migration::mirror::progress::MigrationProgress;
use crate::actors::protocol::{CompareStores, RestoreNow};
use crate::actors::ring::watcher::shadow::ShadowStatus;
use crate::actors::supervision::ask::{AskError, ask_once};
use crate::task;

/// One node's readiness to flip, that is, to switch its reads to the other store.
///
/// Pass one from every node to [`Preflight::verdict`] to see whether the whole fleet is ready.
///
/// Fields of type `StoreKind` cannot name a custom store and hold a placeholder instead. Use [`Node::store_names`] to
/// get the real name. A node with a custom store also reports an extra gate, `stores`. That gate is always open. Its
/// reason names both stores, so that the verdict can check that all nodes use the same ones.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Preflight {
    /// The node's member name.
    pub node: String,
    /// The node's Annulus version.
    pub version: String,
    /// How the node currently uses its two stores.
    pub phase: Phase,
    /// The node's [stage](Node::stage). `None` from older versions that do not report it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stage: Option<Stage>,
    /// The store that the node reads.
    pub primary: StoreKind,
    /// The store that the node would flip to.
    pub to: StoreKind,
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

/// The name of an extra, always open gate that a node with a custom store reports. Its reason lists both stores.
const STORES_GATE: &str = "stores";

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
        (node.reason(STORES_GATE), BTreeSet::from([node.primary.to_string(), node.to.to_string()]))
    }));
    found.extend(differ(nodes, VERSIONS, "run different versions", |node| minor_version(&node.version)));
    // Only a guided migration has this stage. Its decisions overrule the runtime files, and `steady` covers the rings.
    if nodes.iter().any(|node| node.stage == Some(Stage::Shadow)) {
        found.extend(differ(nodes, RESPONSE, "are at different stages", |node| node.stage));
        return found;
    }
    found.extend(differ(nodes, AGREEMENT, "read different stores", |node| node.primary.to_string()));
    found.extend(differ(nodes, AGREEMENT, "see different rings", |node| &node.rings));
    // The hash also covers the files' paths, but earlier releases report nothing else.
    let what = "have different runtime configurations";
    found.extend(match nodes.iter().all(|node| node.reason(RUNTIME).is_some()) {
        true => differ(nodes, AGREEMENT, what, |node| node.reason(RUNTIME)),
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
    /// The command and a guided flip also compare the stores once more. To do the same, call [`Node::parity`] on one
    /// node before you collect the results.
    #[must_use]
    pub fn verdict(nodes: &[&Self], overrides: &[&str]) -> FlipVerdict {
        let (observers, writers): (Vec<&Self>, Vec<&Self>) =
            nodes.iter().copied().partition(|node| node.gates.iter().any(Gate::marks_observer));
        let nodes = if writers.is_empty() { &observers } else { &writers };
        let gates: Vec<_> = nodes.iter().map(|node| (&*node.node, &*node.gates)).collect();
        let mut members: Vec<_> = nodes.iter().flat_map(|node| &node.members).map(String::as_str).collect();
        // Earlier versions list observers among the members to check.
        members.retain(|member| observers.iter().all(|observer| observer.node != *member));
        let mut verdict = FlipVerdict::of(&gates, &members, overrides);
        let of_fleet = verdict_of(disagreements(nodes), overrides);
        verdict.blockers.extend(of_fleet.blockers);
        verdict.overridden.extend(of_fleet.overridden);
        verdict
    }

    fn reason(&self, gate: &str) -> Option<&str> {
        self.gates.iter().find(|one| one.name == gate).map(|one| one.reason.as_str())
    }

    /// Returns the names of all gates that [`Preflight::verdict`] or a guided migration can override.
    pub fn gate_names() -> impl Iterator<Item = &'static str> {
        gate_table::overridable()
    }
}

impl Node {
    /// Returns the name of the store that this node reads: its only store, or the current primary.
    #[must_use]
    pub fn primary_store(&self) -> StoreName {
        let kv = &self.system.config.kv;
        self.migration().map_or_else(|| kv.store_name(), |status| kv.store_names().of(status.primary))
    }

    /// Returns the table for converting a [`StoreKind`] reported by this node to the store's name.
    ///
    /// The table is needed only with custom stores. `StoreKind` has no variant for them, so status types and events use
    /// another variant, such as `Multi`, as a placeholder.
    #[must_use]
    pub fn store_names(&self) -> StoreNames {
        self.system.config.kv.store_names()
    }

    /// Returns this node's migration status, or `None` if `kv.store` is not `multi`.
    #[must_use]
    pub fn migration(&self) -> Option<Arc<MigrationStatus>> {
        self.system.mirror.as_ref().map(|shared| shared.status.load_full())
    }

    /// Waits until `condition` is true for this node's migration status, and returns that status.
    ///
    /// The condition is checked after each change and at least twice a second. There is no built-in timeout. Returns
    /// `None` if `kv.store` is not `multi`.
    ///
    /// ```no_run
    /// # use annulus::{Exit, Node, config::StoreKind};
    /// # async fn example(node: Node) -> Result<(), Exit> {
    /// node.wait_for_migration(|status| status.primary == StoreKind::Memberlist).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Returns the node's [`Exit`] if the node shuts down first.
    pub async fn wait_for_migration(
        &self,
        condition: impl Fn(&MigrationStatus) -> bool,
    ) -> Result<Option<Arc<MigrationStatus>>, Exit> {
        let Some(shared) = &self.system.mirror else { return Ok(None) };
        let look = move || Some(shared.status.load_full()).filter(|status| condition(status));
        wait::until(shared.published.subscribe(), self.system.tree.exit(), look).await.map(Some)
    }

    /// Returns the recent migration steps and mirror lag samples since this node started, or `None` if `kv.store` is
    /// not `multi`.
    #[must_use]
    pub fn migration_history(&self) -> Option<MigrationHistory> {
        self.system.mirror.as_ref().map(|shared| shared.history.read())
    }

    /// Runs a full comparison of both stores. It lists and reads their keys, and reads the primary store twice. Returns
    /// `None` if `kv.store` is not `multi`.
    ///
    /// There is no deadline while the comparison makes [progress](Node::migration_progress).
    ///
    /// # Errors
    /// Returns [`CompareError`] if a store cannot be read, or the comparison stalls or is interrupted.
    pub async fn parity(&self) -> Option<Result<Arc<ParityReport>, CompareError>> {
        self.compare(CompareStores { all_keys: false }).await
    }

    /// Like [`Node::parity`], but the report names every differing value rather than the first twenty, so that one
    /// comparison is enough to [resolve](Node::resolve) them all.
    ///
    /// # Errors
    /// Fails like [`Node::parity`].
    pub async fn parity_with_all_keys(&self) -> Option<Result<Arc<ParityReport>, CompareError>> {
        self.compare(CompareStores { all_keys: true }).await
    }

    async fn compare(&self, request: CompareStores) -> Option<Result<Arc<ParityReport>, CompareError>> {
        let shared = self.system.mirror.clone()?;
        let actor = self.system.mirror_actor.clone()?;
        let work = async move { shared.unless_stalled(ask_once(actor, request)).await };

        Some(match task::spawn_on(&self.system.handle, work).await {
            Ok(Some(Ok(compared))) => compared.map_err(CompareError::Unreadable),
            Ok(Some(Err(AskError::Died))) => Err(CompareError::Interrupted),
            Ok(None) => Err(CompareError::Stalled),
            Ok(Some(Err(AskError::Closed))) | Err(_) => Err(CompareError::Closed),
        })
    }

    /// Returns the progress of this node's work on all keys, or `None` if `kv.store` is not `multi`.
    #[must_use]
    pub fn migration_progress(&self) -> Option<MigrationProgress> {
        self.system.mirror.as_ref().map(|shared| shared.all_progress())
    }

    /// Merges the keys and instances of the secondary store into the primary store.
    ///
    /// Use this when a crash of the whole fleet emptied gossip and the data was not restored at startup. (A node that
    /// starts with empty gossip and mirroring enabled restores automatically.) By calling it, you assert that
    /// everything in the secondary store belongs to this cluster. Nothing is removed or replaced by an older version.
    ///
    /// Returns `true` once the restore has started, and [`MigrationStatus::restore`] shows its progress. Returns
    /// `false` if `kv.store` is not `multi`, the node is an observer, or it has shut down.
    pub async fn restore(&self) -> bool {
        let Some(mirror) = &self.system.mirror_actor else { return false };
        !self.is_observer() && mirror.send(RestoreNow).await.is_ok()
    }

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
            let reason = format!("loaded content {hash}");
            gates.push(Gate { name: RUNTIME.into(), open: true, reason, objection: None, warning: None });
        }
        let stage = self.stage();
        if let Some((guide, _)) =
            self.system.guide.as_ref().filter(|_| stage < Some(Stage::Flipped) && !self.is_observer())
        {
            gates.extend(guide.state.lock().flip_gates(&self.members().list));
        }
        if !self.store_names().is_empty() {
            let [one, other] = self.system.config.kv.multi.names();
            let reason = format!("{} and {}", one.min(other), one.max(other));
            gates.push(Gate { name: STORES_GATE.into(), open: true, reason, objection: None, warning: None });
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

    /// Lists the keys under `kv.prefix` in the primary store that this node neither mirrors nor compares, because it
    /// has no ring or codec for them. Omits the keys of its rings' shard tables and leases. Returns `None` if
    /// `kv.store` is not `multi`.
    ///
    /// # Errors
    /// Returns the store's error if the listing fails.
    pub async fn unmirrored_keys(&self) -> Option<Result<Vec<String>, StoreError>> {
        let shared = self.system.mirror.as_ref()?;
        let primary = shared.views.borrow().primary;
        Some(shared.unmirrored_keys(primary).await)
    }

    /// Returns the results of shadow lookups for each ring. A shadow lookup repeats a lookup against the secondary
    /// store and compares the owners. The list is empty unless `migration.shadow_lookups` is enabled.
    #[must_use]
    pub fn shadow_lookups(&self) -> Vec<ShadowStatus> {
        let rings = self.system.rings.iter();
        rings.filter_map(|ring| Some(ring.shadow.as_ref()?.status(&ring.config.name))).collect()
    }
}
