//! The public API for migrations between two stores.

use std::collections::BTreeMap;
use std::sync::Arc;

use annulus_core::guide::Stage;
use annulus_core::kv::StoreKind;
use annulus_core::migration::{Gate, MigrationStatus, ParityReport, PendingFlip, Phase, Rollback};
use serde::{Deserialize, Serialize};

use super::{CompareError, Exit, Node, wait};
use crate::actors::ask::{Unanswered, ask_once};
use crate::actors::mirror::history::MigrationHistory;
use crate::actors::protocol::{CompareStores, RestoreNow};
use crate::actors::shadow::ShadowStatus;

/// One node's readiness to flip, that is, to switch its reads to the other store.
///
/// Collect one from every node to see whether the whole fleet is ready.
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
    /// Whether every gate is open.
    pub safe: bool,
    /// The gates: conditions that must hold before a flip.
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
    /// Live members of the gossip cluster.
    pub members: Vec<String>,
}

impl Node {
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
    /// # Errors
    /// Returns [`CompareError`] if a store cannot be read or the comparison is interrupted.
    pub async fn parity(&self) -> Option<Result<Arc<ParityReport>, CompareError>> {
        Some(match ask_once(self.system.mirror_actor.clone()?, CompareStores).await {
            Ok(compared) => compared.map_err(CompareError::Unreadable),
            Err(Unanswered::Died) => Err(CompareError::Interrupted),
            Err(Unanswered::Closed) => Err(CompareError::Closed),
        })
    }

    /// Merges the keys and instances of the secondary store into the primary store.
    ///
    /// Use this when a crash of the whole fleet emptied gossip and the data was not restored at startup. (A node that
    /// starts with empty gossip and mirroring enabled restores automatically.) By calling it, you assert that
    /// everything in the secondary store belongs to this cluster. Nothing is removed or replaced by an older version.
    ///
    /// Returns `true` once the restore has started, and [`MigrationStatus::restore`] shows its progress. Returns
    /// `false` if `kv.store` is not `multi` or the node has shut down.
    pub async fn restore(&self) -> bool {
        let Some(mirror) = &self.system.mirror_actor else { return false };
        mirror.send(RestoreNow).await.is_ok()
    }

    /// Returns whether this node could flip to the other store now, with any blockers. Returns `None` if `kv.store` is
    /// not `multi`.
    #[must_use]
    pub fn preflight(&self) -> Option<Preflight> {
        let status = self.migration()?;
        let runtime = self.runtime_config();
        let members = self.members();
        Some(Preflight {
            // The member name, because callers compare it with `members`.
            node: self.gossip_name().to_owned(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            phase: status.phase,
            stage: self.stage(),
            primary: status.primary,
            to: status.secondary,
            safe: status.gates.iter().all(|gate| gate.open),
            gates: status.gates.clone(),
            pending_flip: status.pending_flip.clone(),
            rollback: status.rollback,
            runtime_config_hash: runtime.as_ref().map(|view| view.hash.clone()).unwrap_or_default(),
            runtime_config_healthy: runtime.is_none_or(|view| view.healthy),
            rings: self
                .rings()
                .iter()
                .map(|ring| (ring.name().to_owned(), format!("{:032x}", ring.snapshot().digest())))
                .collect(),
            members: members.list.iter().filter(|one| one.is_live()).map(|one| one.name.to_string()).collect(),
        })
    }

    /// Returns the results of shadow lookups for each ring. A shadow lookup repeats a lookup against the secondary
    /// store and compares the owners. The list is empty unless `migration.shadow_lookups` is enabled.
    #[must_use]
    pub fn shadow_lookups(&self) -> Vec<ShadowStatus> {
        let rings = self.system.rings.iter();
        rings.filter_map(|ring| Some(ring.shadow.as_ref()?.status(&ring.config.name))).collect()
    }
}
