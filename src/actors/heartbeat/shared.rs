//! What outlives a heartbeat actor.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use annulus_core::kv::SharedStore;
use annulus_core::ring::lifecycle::{LifecycleConfig, LifecycleDurable};
use annulus_core::ring::{InstanceState, Snapshot};
use arc_swap::ArcSwap;
use futures_util::future::{AbortHandle, BoxFuture};
use parking_lot::Mutex;
use tokio::sync::watch;

use super::range_change::RangeChange;
use crate::actors::events::EventHub;
use crate::actors::exit::Exit;
use crate::actors::members::Members;
use crate::actors::mirror::shared::MirrorShared;
use crate::actors::ring_watcher::shared::RingShared;
use crate::env::Env;
use crate::histogram::Histogram;

/// The application's code that fetches and gives away data.
pub(crate) type HandOver = Arc<dyn Fn(RangeChange) -> BoxFuture<'static, ()> + Send + Sync>;

/// How this node's instance is doing in a ring.
#[derive(Clone, Debug, serde::Serialize, serde::Deserialize)]
pub struct OwnInstance {
    /// Its state; PENDING before it was registered.
    pub state: InstanceState,
    /// How many tokens it holds.
    pub tokens: usize,
    /// Why it is not ready to serve; absent when it is.
    pub not_ready: Option<String>,
    /// Heartbeats that the store acknowledged.
    pub heartbeats: u64,
    /// What the store said last, when that was an error.
    pub last_error: Option<String>,
}

/// The upper ends of the buckets in which dskit counts how long an instance takes to leave, in seconds.
const SHUTDOWNS: &[f64] = &[10.0, 20.0, 40.0, 80.0, 160.0, 320.0, 640.0, 1280.0];

/// What is counted of an instance's life.
pub(crate) struct LifeCounts {
    /// Heartbeats that were tried, whether the store took them or not.
    pub(crate) tried: AtomicU64,
    /// How long the application took to give its data away before the instance left: where it was ready, and where not.
    pub(crate) gave_away: [Histogram; 2],
}

impl Default for LifeCounts {
    fn default() -> Self {
        Self { tried: AtomicU64::new(0), gave_away: [Histogram::new(SHUTDOWNS), Histogram::new(SHUTDOWNS)] }
    }
}

/// What outlives the actor.
pub(crate) struct HeartbeatShared {
    pub(crate) env: Env,
    pub(crate) ring: String,
    pub(crate) key: String,
    /// The ring as lookups see it, and the time by which it is judged.
    pub(crate) view: Arc<RingShared>,
    pub(crate) config: LifecycleConfig,
    pub(crate) tokens_file: Option<PathBuf>,
    /// Tokens that are not in the file yet.
    pub(crate) unsaved: Mutex<Option<Vec<u32>>>,
    /// The members of the gossip cluster, if there is one: what it knows of the dead.
    pub(crate) members: Option<Arc<ArcSwap<Members>>>,
    pub(crate) store: SharedStore,
    /// What holds writes back while it is not known which of two stores is primary; `None` with one store.
    pub(crate) mirror: Option<Arc<MirrorShared>>,
    /// Whether there is a runtime file that says so.
    pub(crate) has_runtime_file: bool,
    pub(crate) own: ArcSwap<OwnInstance>,
    pub(crate) events: EventHub,
    pub(crate) durable: Mutex<Option<LifecycleDurable>>,
    /// What the application does while the instance joins and leaves.
    pub(crate) hand_over: Option<HandOver>,
    /// The ring that the application was last told of. Locked while it is being told.
    pub(crate) held: tokio::sync::Mutex<Option<Arc<Snapshot>>>,
    /// Ends what it does now.
    pub(crate) handing_over: Mutex<Option<AbortHandle>>,
    /// How the node ended, once it has.
    pub(crate) exit: watch::Receiver<Option<Exit>>,
    /// How the goodbye ended, once it has: what could not be written, and why.
    pub(crate) finished: watch::Sender<Option<Result<(), String>>>,
    pub(crate) counts: LifeCounts,
}

impl HeartbeatShared {
    /// This, or 0 once our instance has said goodbye.
    pub(crate) fn unless_left(&self, count: usize) -> usize {
        if self.finished.borrow().is_some() { 0 } else { count }
    }

    /// Whether our instance takes reads only.
    pub(crate) fn is_read_only(&self) -> bool {
        self.finished.borrow().is_none()
            && self.durable.lock().as_ref().is_some_and(|durable| durable.entry().read_only)
    }
}
