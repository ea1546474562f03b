//! The migration as the users of a node see it.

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

/// What a node says before a flip. Several of these, one of each node, show whether the fleet is ready.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Preflight {
    /// The node.
    pub node: String,
    /// Its version.
    pub version: String,
    /// What it does with its stores.
    pub phase: Phase,
    /// Where it is, as [`Node::stage`]; absent of nodes that do not say so yet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stage: Option<Stage>,
    /// The store that it reads.
    pub primary: StoreKind,
    /// The store that it would flip to.
    pub to: StoreKind,
    /// Whether every gate is open.
    pub safe: bool,
    /// The conditions.
    pub gates: Vec<Gate>,
    /// A flip that was asked for and waits.
    pub pending_flip: Option<PendingFlip>,
    /// The way back.
    pub rollback: Rollback,
    /// Hash of the runtime configuration in force; empty when none is.
    pub runtime_config_hash: String,
    /// Whether the last reading of it succeeded.
    pub runtime_config_healthy: bool,
    /// Fingerprint of each ring as this node reads it, heartbeats left out.
    pub rings: BTreeMap<String, String>,
    /// Live members of the gossip cluster.
    pub members: Vec<String>,
}

impl Node {
    /// Where the migration stands on this node, or `None` when its store is not `multi`.
    #[must_use]
    pub fn migration(&self) -> Option<Arc<MigrationStatus>> {
        self.system.mirror.as_ref().map(|shared| shared.status.load_full())
    }

    /// Waits until the migration stands as wanted on this node, and returns its status then. The condition is asked
    /// again whenever that changes, at least twice a second. `None` when the store is not `multi`. Bound it with a
    /// timeout.
    ///
    /// ```no_run
    /// # use annulus::{Exit, Node, config::StoreKind};
    /// # async fn example(node: Node) -> Result<(), Exit> {
    /// node.wait_for_migration(|status| status.primary == StoreKind::Memberlist).await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// [`Exit`], when the node has ended, so that the condition cannot come true any more.
    pub async fn wait_for_migration(
        &self,
        condition: impl Fn(&MigrationStatus) -> bool,
    ) -> Result<Option<Arc<MigrationStatus>>, Exit> {
        let Some(shared) = &self.system.mirror else { return Ok(None) };
        let look = move || Some(shared.status.load_full()).filter(|status| condition(status));
        wait::until(shared.published.subscribe(), self.system.tree.exit(), look).await.map(Some)
    }

    /// How the migration went since this node started: its latest steps, and how far the other store was behind. `None`
    /// when its store is not `multi`.
    #[must_use]
    pub fn migration_history(&self) -> Option<MigrationHistory> {
        self.system.mirror.as_ref().map(|shared| shared.history.read())
    }

    /// Compares both stores thoroughly: lists and reads them, the primary twice. `None` when the store is not `multi`.
    ///
    /// # Errors
    /// [`CompareError`]: which store could not be read.
    pub async fn parity(&self) -> Option<Result<Arc<ParityReport>, CompareError>> {
        Some(match ask_once(self.system.mirror_actor.clone()?, CompareStores).await {
            Ok(compared) => compared.map_err(CompareError::Unreadable),
            Err(Unanswered::Died) => Err(CompareError::Interrupted),
            Err(Unanswered::Closed) => Err(CompareError::Closed),
        })
    }

    /// Says that what the other store has and the primary lacks is ours: all of it is joined into the primary, keys and
    /// instances. For what a crash of the whole fleet took from gossip, where that was not taken over at the start (a
    /// node that starts with nothing in gossip and with the mirror on does it by itself). Nothing is removed or made
    /// older. Returns as soon as it has begun; [`MigrationStatus::restore`] shows how far it is. `false` when the store
    /// is not `multi`, or the node has ended.
    pub async fn restore(&self) -> bool {
        let Some(mirror) = &self.system.mirror_actor else { return false };
        mirror.send(RestoreNow).await.is_ok()
    }

    /// Whether this node could flip to the other store now, and what stands in the way. `None` when its store is not
    /// `multi`.
    #[must_use]
    pub fn preflight(&self) -> Option<Preflight> {
        let status = self.migration()?;
        let runtime = self.runtime_config();
        let members = self.members();
        Some(Preflight {
            // Compared with the names of the members.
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

    /// Lookups that were answered from both stores and compared (`migration.shadow_lookups`), by ring; none when that
    /// is off.
    #[must_use]
    pub fn shadow_lookups(&self) -> Vec<ShadowStatus> {
        let rings = self.system.rings.iter();
        rings.filter_map(|ring| Some(ring.shadow.as_ref()?.status(&ring.config.name))).collect()
    }
}
