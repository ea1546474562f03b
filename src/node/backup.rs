//! The node's part of `annulus kv export` and `annulus kv import`.

mod coverage;
pub(crate) mod export;
pub(crate) mod import;
mod requests;

use annulus_core::kv::gossip::Contents;
use annulus_core::kv::{SharedStore, StoreError, StoreKind, Visibility};
use annulus_core::migration::{Side, View};

use super::Node;
use crate::actors::gossip::catch_up::Keys;
use crate::task;

/// Why an export, or the import of a key, failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum BackupFailure {
    /// The node cannot do this until the operator changes something.
    #[error("{0}")]
    Refused(String),
    /// The node cannot do this at the moment.
    #[error("{0}")]
    Unavailable(String),
    #[error(transparent)]
    Store(#[from] StoreError),
}

impl Node {
    /// Returns `true` if the primary store's access rules may hide keys under `prefix` from this node.
    pub(crate) async fn may_hide_keys(&self, prefix: &str) -> Result<bool, StoreError> {
        let primary = self.primary_side();
        if !primary.name().is_remote() {
            return Ok(false);
        }
        let closed = StoreError::Closed(primary.name());
        let prefix = prefix.to_owned();
        let listing = task::spawn_on(&self.system.handle, async move { primary.list_visible(&prefix).await });
        Ok(listing.await.unwrap_or(Err(closed))?.visibility != Visibility::Complete)
    }

    fn primary_side(&self) -> SharedStore {
        match &self.system.mirror {
            Some(mirror) => mirror.side(mirror.view.load().primary),
            None => self.system.store.clone(),
        }
    }
}

/// The stores that a node uses at one moment. Backups use them directly, because the multi store can neither replace a
/// value nor read one with undecodable entries.
#[derive(Clone)]
struct Stores {
    node: Node,
    primary: SharedStore,
    /// The routing of a node with two stores.
    view: Option<View>,
}

impl Stores {
    fn of(node: &Node) -> Result<Self, BackupFailure> {
        let Some(mirror) = &node.system.mirror else {
            return Ok(Self { node: node.clone(), primary: node.system.store.clone(), view: None });
        };
        let view = mirror.view.load();
        if view.waiting_for_runtime || !mirror.is_restored(Keys::Prefix("")) {
            let reason = "this node is waiting for its runtime configuration, or is restoring its primary store";
            return Err(BackupFailure::Unavailable(reason.to_owned()));
        }
        Ok(Self { node: node.clone(), primary: mirror.side(view.primary), view: Some(view) })
    }

    /// Fails if the node now reads or writes other stores.
    fn check_unchanged(&self) -> Result<(), BackupFailure> {
        if Self::of(&self.node)?.view == self.view {
            return Ok(());
        }
        Err(BackupFailure::Unavailable("the migration moved to another stage meanwhile".to_owned()))
    }

    fn is_gossip(&self) -> bool {
        self.primary.name() == StoreKind::Memberlist
    }

    /// Returns the secondary's side while writes are mirrored to it.
    fn mirrored_side(&self) -> Option<Side> {
        self.view.filter(|view| view.mirror_enabled).map(|view| view.primary.other())
    }

    /// Returns the stores that an import writes, starting with the primary.
    fn written(&self) -> Vec<SharedStore> {
        let secondary = self.node.system.mirror.as_ref().and_then(|mirror| Some(mirror.side(self.mirrored_side()?)));
        std::iter::once(self.primary.clone()).chain(secondary).collect()
    }

    /// Returns the contents of the gossip store, if an import writes it.
    fn written_gossip(&self) -> Option<&Contents> {
        let gossip = self.node.system.gossip_store()?;
        self.written().iter().any(|store| store.name() == StoreKind::Memberlist).then_some(&gossip.contents)
    }

    /// Runs `work` on the node's runtime. It runs to its end even if the caller is dropped.
    async fn run<T, F>(self, work: impl FnOnce(Self) -> F) -> Result<T, BackupFailure>
    where
        F: Future<Output = Result<T, BackupFailure>> + Send + 'static,
        T: Send + 'static,
    {
        let closed = StoreError::Closed(self.primary.name());
        let runtime = self.node.system.handle.clone();
        task::spawn_on(&runtime, work(self)).await.unwrap_or(Err(closed.into()))
    }
}
