//! The public API for migrations between two stores.

use std::collections::BTreeMap;
use std::sync::Arc;

use annulus_core::kv::{StoreError, StoreName};
use annulus_core::migration::{MigrationStatus, ParityReport};

use super::resolve::ResolveError;
use super::{CompareError, Exit, Node, wait};
use crate::actors::migration::mirror::history::MigrationHistory;
use crate::actors::migration::mirror::progress::MigrationProgress;
use crate::actors::protocol::{CompareStores, OverrideGates, RestoreNow};
use crate::actors::ring::watcher::shadow::ShadowStatus;
use crate::actors::supervision::ask::{AskError, ask_once};
use crate::task;

impl Node {
    /// Returns the name of the store that this node reads: its only store, or the current primary.
    #[must_use]
    pub fn primary_store(&self) -> StoreName {
        self.migration().map_or_else(|| self.system.config.kv.store_name(), |status| status.primary)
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
    #[doc(hidden)]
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
    #[doc(hidden)]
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
    #[doc(hidden)]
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

    /// Lets the flip or rollback that the runtime file requests pass closed gates on this node. **That can hide or lose
    /// data.** `reasons` maps each gate's name to a reason for the log.
    ///
    /// The override ends with that flip. Returns the names of the gates that still block it.
    ///
    /// # Errors
    /// Returns [`ResolveError`] if this node has one store, a name is not a gate, or no flip waits for gates.
    pub async fn override_gates(&self, reasons: BTreeMap<String, String>) -> Result<Vec<String>, ResolveError> {
        let Some(mirror) = &self.system.mirror_actor else {
            return Err(ResolveError::Refused("this node has only one store (kv.store is not multi)".to_owned()));
        };
        let response = mirror.send(OverrideGates(reasons)).await.map_err(|_| StoreError::Closed(StoreName::MULTI))?;
        response.map_err(ResolveError::Refused)
    }

    /// Lists the keys under `kv.prefix` in the primary store that this node neither mirrors nor compares, because it
    /// has no ring or codec for them. Omits the keys of its rings' shard tables and leases. Returns `None` if
    /// `kv.store` is not `multi`.
    ///
    /// # Errors
    /// Returns the store's error if the listing fails.
    #[doc(hidden)]
    pub async fn unmirrored_keys(&self) -> Option<Result<Vec<String>, StoreError>> {
        let shared = self.system.mirror.as_ref()?;
        let primary = shared.view.load().primary;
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
