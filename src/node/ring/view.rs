//! A cached view of a ring.

use std::sync::Arc;

use annulus_core::ring::{Operation, Replicas, RingError, RingInstance, Snapshot};
use arc_swap::{ArcSwap, Cache};

use crate::actors::ring::published::Published;
use crate::actors::ring::watcher::shadow::ShadowRing;

/// A per-task cached view of a ring, for lookups in hot loops.
///
/// A view returns borrowed results, which saves the reference counting of [`RingHandle::get`](super::RingHandle::get).
/// Create one per task or thread. Each lookup uses the latest snapshot. Unlike a handle, an idle view keeps the last
/// snapshot that it used in memory.
///
/// ```
/// # use annulus::{RingHandle, key_hash, ring::Operation};
/// # fn example(ring: &RingHandle, lines: &[String]) {
/// let mut view = ring.view();
/// for line in lines {
///     match view.get(key_hash(line), Operation::Write) {
///         Ok(owners) => println!("{line}: {}", owners.ids().next().unwrap_or_default()),
///         Err(error) => println!("{line}: {error}"),
///     }
/// }
/// # }
/// ```
#[derive(Clone)]
pub struct RingView {
    snapshot: Cache<Arc<ArcSwap<Snapshot>>, Arc<Snapshot>>,
    shadow: Option<Arc<ShadowRing>>,
}

impl RingView {
    pub(super) fn new(snapshot: &Published<Snapshot>, shadow: Option<Arc<ShadowRing>>) -> Self {
        Self { snapshot: snapshot.cache(), shadow }
    }

    /// Returns the healthy replicas of a key for an operation.
    ///
    /// # Errors
    /// Fails in the same cases as [`RingHandle::get`](super::RingHandle::get).
    #[inline]
    pub fn get(&mut self, key: u32, operation: Operation) -> Result<Replicas<'_>, RingError> {
        let answer = self.snapshot.load().replicas(key, operation);
        if let Some(shadow) = &self.shadow {
            shadow.record_lookup(key, operation, &answer);
        }
        answer
    }

    /// Returns a single owner for a key. See [`Snapshot::owner`].
    #[inline]
    pub fn owner(&mut self, key: u32, operation: Operation) -> Option<&RingInstance> {
        self.snapshot.load().owner(key, operation)
    }

    /// Returns the current snapshot. Use it when several lookups must see the same ring.
    pub fn snapshot(&mut self) -> &Arc<Snapshot> {
        self.snapshot.load()
    }
}

impl std::fmt::Debug for RingView {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RingView").finish_non_exhaustive()
    }
}
