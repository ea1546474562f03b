//! State that survives restarts of a heartbeat actor.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use annulus_core::kv::{SharedStore, StoreKind};
use annulus_core::ring::InstanceState;
use annulus_core::ring::lifecycle::{LifecycleConfig, LifecycleDurable};
use arc_swap::ArcSwap;
use parking_lot::Mutex;

use super::hand_over::HandOvers;
use super::read_only::ReadOnlyFile;
use crate::actors::diagnostics::events::EventHub;
#[cfg(feature = "messages")]
use crate::actors::instances::{OwnActors, registration::Registration};
use crate::actors::membership::members::Members;
use crate::actors::membership::shared::JoinState;
use crate::actors::migration::mirror::shared::MirrorShared;
use crate::actors::ring::watcher::shared::RingShared;
use crate::env::Env;
use crate::histogram::Histogram;
use crate::task::watch;

/// The status of this node's instance in a ring.
#[derive(Clone, Debug, serde::Serialize, serde::Deserialize)]
#[non_exhaustive]
pub struct OwnInstance {
    /// The instance's state; `PENDING` until it is registered.
    pub state: InstanceState,
    /// Number of tokens that the instance holds.
    pub tokens: usize,
    /// The reason why the instance is not ready to serve, or `None` if it is ready.
    pub not_ready: Option<String>,
    /// Number of heartbeats that the store acknowledged.
    pub heartbeats: u64,
    /// The error of the last write to the store, if it failed.
    pub last_error: Option<String>,
}

/// Upper bounds of dskit's histogram buckets for an instance's shutdown duration, in seconds.
const SHUTDOWN_BUCKETS: &[f64] = &[10.0, 20.0, 40.0, 80.0, 160.0, 320.0, 640.0, 1280.0];

/// Lifecycle metrics of an instance.
pub(crate) struct LifecycleMetrics {
    /// Attempted heartbeats, including failed ones.
    pub(crate) tried: AtomicU64,
    /// Duration of the final hand-over: index 0 if it completed, index 1 if it did not.
    pub(crate) hand_over_durations: [Histogram; 2],
}

impl Default for LifecycleMetrics {
    fn default() -> Self {
        Self {
            tried: AtomicU64::new(0),
            hand_over_durations: [Histogram::new(SHUTDOWN_BUCKETS), Histogram::new(SHUTDOWN_BUCKETS)],
        }
    }
}

/// State that survives restarts of the actor.
pub(crate) struct HeartbeatShared {
    pub(crate) env: Env,
    pub(crate) ring: String,
    pub(crate) key: String,
    /// The ring snapshot used by lookups, and its health clock.
    pub(crate) view: Arc<RingShared>,
    pub(crate) config: LifecycleConfig,
    pub(crate) tokens_file: Option<PathBuf>,
    /// Tokens that have not been saved to the file yet.
    pub(crate) unsaved: Mutex<Option<Vec<u32>>>,
    /// `None` if the node has neither a tokens file nor a data directory.
    pub(crate) read_only_file: Option<ReadOnlyFile>,
    /// The gossip members, if the node gossips. Auto-forget uses them to confirm that an instance is dead.
    pub(crate) members: Option<Arc<ArcSwap<Members>>>,
    /// The state of the first join, if the node gossips.
    pub(crate) joined: Option<watch::Receiver<JoinState>>,
    pub(crate) store: SharedStore,
    /// The mirror, which holds writes back until the primary is known; `None` with a single store.
    pub(crate) mirror: Option<Arc<MirrorShared>>,
    /// Whether a runtime file is configured, which can select the primary.
    pub(crate) has_runtime_file: bool,
    pub(crate) own: ArcSwap<OwnInstance>,
    pub(crate) events: EventHub,
    pub(crate) durable: Arc<Mutex<Option<LifecycleDurable>>>,
    /// Whether the next shutdown removes the instance from the ring.
    pub(crate) unregisters: AtomicBool,
    /// Whether the instance may have replicated rows, which keep it in the ring. Only a leave that moves them ends
    /// that.
    #[cfg(feature = "messages")]
    pub(crate) holds_rows: AtomicBool,
    /// The callback from `NodeBuilder::try_hand_over`, with its progress.
    pub(crate) hand_overs: Option<Arc<HandOvers>>,
    /// The result of leaving the ring, once finished. An error names the write that failed and the cause.
    pub(crate) finished: watch::Sender<Option<Result<(), String>>>,
    pub(crate) counts: LifecycleMetrics,
    /// The application's actors on this instance.
    #[cfg(feature = "messages")]
    pub(crate) actors: Arc<OwnActors>,
}

impl HeartbeatShared {
    /// Returns whether gossip is the node's only or primary store.
    pub(super) fn is_in_gossip(&self) -> bool {
        let primary = self.mirror.as_ref().map_or_else(|| self.store.name(), |mirror| mirror.status.load().primary);
        primary == StoreKind::Memberlist
    }

    /// Returns whether writes are waiting for the first join, and so have not reached a store.
    pub(super) fn awaits_seeds(&self) -> bool {
        self.is_in_gossip() && self.joined.as_ref().is_some_and(|joined| *joined.borrow() == JoinState::Trying)
    }

    /// Returns the reason why the lifecycle must not begin: an actor of the application has not started, or the node
    /// has shut down before that.
    #[cfg(feature = "messages")]
    pub(super) fn start_blocker(&self) -> Option<String> {
        if self.durable.lock().is_some() {
            return None;
        }
        if self.finished.borrow().is_some() {
            return Some("the node shut down before the instance had registered".to_owned());
        }
        self.actors.missing().map(|name| format!("the application has not started the actor {name:?} yet"))
    }

    /// Returns the instance as its actors need it.
    #[cfg(feature = "messages")]
    pub(crate) fn registration(&self) -> Registration {
        Registration {
            id: self.config.id.clone(),
            addr: self.config.addr.clone(),
            lifecycle: self.durable.clone(),
            actors: self.actors.clone(),
        }
    }

    /// Returns `count`, or 0 once the instance has left.
    pub(crate) fn unless_left(&self, count: usize) -> usize {
        if self.finished.borrow().is_some() { 0 } else { count }
    }

    /// Returns a warning if an ordinary restart would lose the last change of the read-only flag.
    pub(crate) fn read_only_warning(&self) -> Option<String> {
        match &self.read_only_file {
            Some(file) => file.saved.borrow().error.clone(),
            None => (self.unregisters.load(Ordering::Relaxed) && self.is_read_only()).then(|| {
                "the instance accepts writes again after a restart, because the node cannot save the read-only flag. \
                 To keep the flag, set node.data_dir or rings[].tokens_file_path"
                    .to_owned()
            }),
        }
    }

    /// Returns whether the instance is read-only.
    pub(crate) fn is_read_only(&self) -> bool {
        self.finished.borrow().is_none()
            && self.durable.lock().as_ref().is_some_and(|durable| durable.entry().read_only)
    }
}
