//! What outlives a partition ring actor, and how anybody changes the ring.

use std::sync::atomic::AtomicU64;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use annulus_core::kv::{CasAction, CasOutcome, SharedStore, StoreError, Value};
use annulus_core::ring::partition::{
    PartitionConfig, PartitionError, PartitionKeeper, PartitionRing, PartitionRingDesc,
};
use arc_swap::ArcSwap;
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::actors::events::EventHub;
use crate::env::Env;

/// Longest wait for the store.
const PATIENCE: Duration = Duration::from_secs(10);

/// Why a partition ring was not changed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum PartitionRingError {
    /// The ring does not allow it.
    #[error(transparent)]
    Refused(#[from] PartitionError),
    /// The store failed.
    #[error(transparent)]
    Store(#[from] StoreError),
}

pub(crate) struct PartitionRingShared {
    pub(crate) env: Env,
    /// The ring's name in configuration, metrics and URLs.
    pub(crate) name: String,
    /// Its key in the store, prefix included.
    pub(crate) key: String,
    pub(crate) store: SharedStore,
    pub(crate) ring: ArcSwap<PartitionRing>,
    /// Counts the rings that were published, for those who wait for the next one.
    pub(crate) published: watch::Sender<u64>,
    pub(crate) events: EventHub,
    /// What this node owns; `None` when it only reads the ring.
    pub(crate) own: Option<PartitionConfig>,
    /// Keeps that, once its tokens are worked out.
    pub(crate) keeper: OnceLock<PartitionKeeper>,
    pub(crate) remove_owner: bool,
    /// How the goodbye ended, once it has.
    pub(crate) finished: watch::Sender<Option<Result<(), String>>>,
    /// How often it was looked whether our partitions are as they should be.
    pub(crate) reconciles: AtomicU64,
    /// How often that could not be written.
    pub(crate) reconciles_failed: AtomicU64,
}

impl PartitionRingShared {
    /// Has the ring changed by the store that this node uses. `edit` is given the ring, removed entries included, and
    /// the time in Unix seconds; it returns the new ring, or `None` to leave it. It may be called several times.
    pub(crate) async fn edit<F>(&self, edit: F) -> Result<CasOutcome, PartitionRingError>
    where
        F: Fn(Option<&PartitionRingDesc>, i64) -> Result<Option<PartitionRingDesc>, PartitionError> + Send,
    {
        self.edit_in(&self.store, edit).await
    }

    /// The same in the store as whoever asks holds it.
    pub(crate) async fn edit_in<F>(&self, store: &SharedStore, edit: F) -> Result<CasOutcome, PartitionRingError>
    where
        F: Fn(Option<&PartitionRingDesc>, i64) -> Result<Option<PartitionRingDesc>, PartitionError> + Send,
    {
        let refused = Arc::<Mutex<Option<PartitionError>>>::default();
        let (told, env) = (refused.clone(), self.env.clone());
        let callback = move |current: Option<&Value>| {
            let ring = match current.map(|value| value.downcast_ref::<PartitionRingDesc>()) {
                None => None,
                Some(Some(ring)) => Some(ring),
                Some(None) => return CasAction::Abort("the value under the ring's key is not a partition ring".into()),
            };
            match edit(ring, env.now().unix_secs()) {
                Ok(Some(ring)) => CasAction::Write(Value::new(ring)),
                Ok(None) => CasAction::Keep,
                Err(error) => {
                    let text = error.to_string();
                    *told.lock() = Some(error);
                    CasAction::Abort(text)
                }
            }
        };
        let late = StoreError::Timeout { store: store.kind(), after: PATIENCE };
        let written = annulus_core::kv::cas_here(&**store, &self.key, callback);
        let written = tokio::time::timeout(PATIENCE, written).await.unwrap_or(Err(late));
        match refused.lock().take() {
            Some(error) => Err(error.into()),
            None => Ok(written?),
        }
    }
}
