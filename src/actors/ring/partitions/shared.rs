//! State that survives restarts of a partition ring actor, and edits of the ring.

use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use annulus_core::kv::{CasAction, CasOutcome, SharedStore, StoreError, Value};
use annulus_core::ring::name::NameGuard;
use annulus_core::ring::partition::{
    PartitionConfig, PartitionError, PartitionLifecycler, PartitionMonitor, PartitionRing, PartitionRingDesc,
    with_future_timestamps_reset,
};
use annulus_core::ring::{ClockOffset, Snapshot};
use parking_lot::Mutex;

use super::state_file::PartitionsFile;
use crate::actors::diagnostics::events::EventHub;
use crate::actors::ring::published::Published;
use crate::env::Env;
use crate::task::watch;

/// Timeout for an edit in the store.
const EDIT_TIMEOUT: Duration = Duration::from_secs(10);

/// The error returned when a partition ring cannot be changed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum PartitionRingError {
    /// The change is not allowed in the ring's current state.
    #[error(transparent)]
    Refused(#[from] PartitionError),
    /// The store failed.
    #[error(transparent)]
    Store(#[from] StoreError),
}

pub(crate) struct PartitionRingShared {
    pub(crate) env: Env,
    /// Corrects the time of this node's edits.
    pub(crate) clock: ClockOffset,
    /// The ring's name in configuration, metrics and URLs.
    pub(crate) name: String,
    /// The ring's key in the store, including the prefix.
    pub(crate) key: String,
    pub(crate) store: SharedStore,
    pub(crate) ring: Published<PartitionRing>,
    /// Incremented on each publication, so that tasks can wait for the next one.
    pub(crate) published: watch::Sender<u64>,
    /// Whether the published ring comes from a read of the store. Until then it is empty.
    pub(crate) is_read: AtomicBool,
    pub(crate) events: EventHub,
    /// The ring whose instances own the partitions, if the node has one.
    pub(crate) instances: Option<Arc<Published<Snapshot>>>,
    /// The initial state of the actor's monitor.
    pub(crate) monitor: PartitionMonitor,
    /// The partitions that this node owns; `None` if it only reads the ring.
    pub(crate) own: Option<PartitionConfig>,
    /// Keeps the ring's entries for this node's partitions up to date. Set once their tokens have been computed.
    pub(crate) keeper: OnceLock<PartitionLifecycler>,
    /// Follows the stored ring's name, if the ring has the default key.
    pub(crate) name_guard: Option<Mutex<NameGuard>>,
    /// The states of this node's partitions; `None` without partitions or without a data directory.
    pub(crate) file: Option<PartitionsFile>,
    pub(crate) remove_owner: bool,
    /// The result of leaving the ring, once finished.
    pub(crate) finished: watch::Sender<Option<Result<(), String>>>,
    /// Number of reconciliations.
    pub(crate) reconciles: AtomicU64,
    /// Number of reconciliations whose write failed.
    pub(crate) reconciles_failed: AtomicU64,
}

impl PartitionRingShared {
    /// If the node must not use the stored ring, returns the owner that gave it another name.
    pub(super) fn refusal(&self) -> Option<Arc<str>> {
        self.name_guard.as_ref()?.lock().refusal().cloned()
    }

    /// Returns the ring after this node has given up its partitions at `now` (Unix seconds).
    pub(super) fn left(&self, ring: Option<&PartitionRingDesc>, now: i64) -> Option<PartitionRingDesc> {
        let own = self.own.as_ref()?;
        if self.refusal().is_some() || own.refuses(ring) { own.withdraw(ring) } else { Some(own.leave(ring, now)) }
    }

    /// Returns the ring as this node's partitions need it at `now` (Unix seconds), or `None` if it needs no change. If
    /// other nodes confirm the time, also resets the timestamps that are in the future.
    pub(super) fn reconciled(&self, ring: Option<&PartitionRingDesc>, now: i64) -> Option<PartitionRingDesc> {
        let keeper = self.keeper.get()?;
        let own = self.own.as_ref()?;
        if self.refusal().is_some() || own.refuses(ring) {
            return own.withdraw(ring);
        }
        let restored = self.file.as_ref().and_then(|file| keeper.restore(ring, &file.latest.lock(), now));
        let ring = restored.as_ref().or(ring);
        let is_confirmed = self.clock.is_confirmed(self.env.now());
        let reset = ring.filter(|_| is_confirmed).and_then(|ring| with_future_timestamps_reset(ring, now));
        keeper.reconcile(reset.as_ref().or(ring), now).or(reset).or(restored)
    }

    /// Edits the ring in this node's store. `edit` receives the ring, including removed entries, and the corrected
    /// time in Unix seconds. It returns the new ring, or `None` for no change, and may be called several times.
    pub(crate) async fn edit<F>(&self, edit: F) -> Result<CasOutcome, PartitionRingError>
    where
        F: Fn(Option<&PartitionRingDesc>, i64) -> Result<Option<PartitionRingDesc>, PartitionError> + Send,
    {
        self.edit_in(&self.store, edit).await
    }

    /// Like `edit`, but through the caller's handle to the store.
    pub(crate) async fn edit_in<F>(&self, store: &SharedStore, edit: F) -> Result<CasOutcome, PartitionRingError>
    where
        F: Fn(Option<&PartitionRingDesc>, i64) -> Result<Option<PartitionRingDesc>, PartitionError> + Send,
    {
        let refused = Arc::<Mutex<Option<PartitionError>>>::default();
        let told = refused.clone();
        let env = self.env.clone();
        let clock = self.clock.clone();
        let callback = move |current: Option<&Value>| {
            let ring = match current.map(|value| value.downcast_ref::<PartitionRingDesc>()) {
                None => None,
                Some(Some(ring)) => Some(ring),
                Some(None) => return CasAction::Abort("the value under the ring's key is not a partition ring".into()),
            };
            match edit(ring, clock.theirs(env.now())) {
                Ok(Some(ring)) => CasAction::Write(Value::new(ring)),
                Ok(None) => CasAction::Keep,
                Err(error) => {
                    let text = error.to_string();
                    *told.lock() = Some(error);
                    CasAction::Abort(text)
                }
            }
        };
        let late = StoreError::timeout(store.name(), EDIT_TIMEOUT);
        let written = annulus_core::kv::cas_here(&**store, &self.key, callback);
        let written = tokio::time::timeout(EDIT_TIMEOUT, written).await.unwrap_or(Err(late));
        match refused.lock().take() {
            Some(error) => Err(error.into()),
            None => Ok(written?),
        }
    }
}
