//! State that survives restarts of the mirror actor.

use std::sync::atomic::AtomicU64;
use std::sync::{Arc, OnceLock};

use actix::{Recipient, WeakRecipient};
use annulus_core::kv::{Codecs, SharedStore, StoreError, Value};
use annulus_core::migration::procedures::{Host as _, requests};
use annulus_core::migration::{
    Admission, Corrections, Durable, MigrationStatus, MultiConfig, MultiCore, Progress, Side,
};
use arc_swap::ArcSwap;
use parking_lot::Mutex;

use super::history::HistoryRecorder;
use super::progress::InventoryState;
use super::view::PublishedView;
use crate::actors::config_watcher::RuntimeView;
use crate::actors::diagnostics::events::EventHub;
use crate::actors::gossip::client::GossipClient;
use crate::actors::gossip::propagation::Propagation;
use crate::actors::gossip::shared::GossipShared;
use crate::actors::membership::members::Members;
use crate::actors::protocol::{ReserveRequests, SetMeta};
use crate::env::Env;
use crate::task::watch;

/// State that survives restarts of the actor.
pub(crate) struct MirrorShared {
    pub(crate) env: Env,
    pub(crate) config: MultiConfig,
    /// Determines which keys are mirrored. Codecs may be registered at any time.
    pub(crate) codecs: Arc<Codecs>,
    pub(crate) sides: [SharedStore; 2],
    /// The members of the gossip cluster, when one of the stores is gossip.
    pub(crate) members: Option<Arc<ArcSwap<Members>>>,
    /// Announces the mirror setting to the members. `None` without gossip.
    pub(crate) announce: Option<Recipient<SetMeta>>,
    /// Measures the gossip propagation delay, if enabled.
    pub(crate) propagation: Option<Arc<Propagation>>,
    /// The gossip store, if it is one of the sides.
    pub(crate) gossip: Option<Arc<GossipShared>>,
    /// Writes to the gossip store. `None` on an observer.
    pub(super) gossip_writer: Option<Arc<GossipClient>>,
    /// The runtime configuration, which the config watcher swaps.
    pub(crate) runtime: Arc<ArcSwap<RuntimeView>>,
    pub(crate) view: PublishedView,
    pub(super) admission: watch::Sender<Admission>,
    pub(crate) corrections: watch::Sender<Corrections>,
    pub(crate) status: ArcSwap<MigrationStatus>,
    /// Notified after each publication of the status.
    pub(crate) published: watch::Sender<()>,
    /// The progress of the running comparison of all keys.
    pub(crate) progress: watch::Sender<Option<Progress>>,
    /// The actor, which keeps the request budget.
    pub(super) budget: OnceLock<WeakRecipient<ReserveRequests>>,
    pub(crate) history: HistoryRecorder,
    pub(crate) inventory: InventoryState,
    pub(crate) events: EventHub,
    pub(crate) durable: Mutex<Option<Durable>>,
    /// See [`MultiCore::held_reads`].
    pub(crate) held_reads: watch::Sender<Vec<Arc<str>>>,
    /// The id of the next operation. Ids are never reused, even across restarts: a callback queued in a store can
    /// outlive this actor, and then sends its `WriteIntent` to the restarted actor.
    pub(crate) next_op: AtomicU64,
    pub(crate) drained: watch::Sender<bool>,
}

/// The mirror's connections to gossip and to the config watcher. See the fields of the same names in [`MirrorShared`].
#[derive(Default)]
pub(crate) struct MirrorLinks {
    pub(crate) members: Option<Arc<ArcSwap<Members>>>,
    pub(crate) announce: Option<Recipient<SetMeta>>,
    pub(crate) propagation: Option<Arc<Propagation>>,
    pub(crate) gossip: Option<Arc<GossipShared>>,
    pub(crate) gossip_writer: Option<Arc<GossipClient>>,
    pub(crate) runtime: Arc<ArcSwap<RuntimeView>>,
}

impl MirrorShared {
    /// Creates the initial state.
    pub(crate) fn new(
        config: MultiConfig,
        codecs: Arc<Codecs>,
        sides: [SharedStore; 2],
        MirrorLinks { members, announce, propagation, gossip, gossip_writer, runtime }: MirrorLinks,
        events: EventHub,
    ) -> Arc<Self> {
        let env = events.env().clone();
        let now = env.now();
        let core = MultiCore::new(config.clone(), now);
        Arc::new(Self {
            env,
            announce,
            propagation,
            gossip,
            gossip_writer,
            runtime,
            view: PublishedView::new(core.view()),
            admission: watch::Sender::new(core.admission()),
            corrections: watch::Sender::default(),
            status: ArcSwap::from_pointee(core.status(now)),
            published: watch::Sender::new(()),
            progress: watch::Sender::default(),
            budget: OnceLock::new(),
            history: HistoryRecorder::default(),
            inventory: InventoryState::default(),
            config,
            codecs,
            sides,
            members,
            events,
            durable: Mutex::new(None),
            held_reads: watch::Sender::default(),
            next_op: AtomicU64::new(0),
            drained: watch::Sender::new(false),
        })
    }

    /// See [`requests::read`].
    pub(crate) async fn read(&self, side: Side, key: &str) -> Result<Option<Value>, StoreError> {
        requests::read(self.store(side), key).await
    }

    /// See [`requests::has_folder`].
    pub(crate) async fn has_folder(&self, side: Side, key: &str) -> Result<bool, StoreError> {
        requests::has_folder(self.store(side), key).await
    }

    /// Waits until `kv.multi.request_rate` allows this many background requests to the store `side`.
    pub(crate) async fn pace(&self, side: Side, requests: u32) {
        let Some(budget) = self.budget.get().and_then(WeakRecipient::upgrade) else { return };
        if let Ok(at) = budget.send(ReserveRequests { side, requests }).await {
            tokio::time::sleep(at.saturating_duration_since(self.env.instant())).await;
        }
    }

    pub(crate) fn side(&self, side: Side) -> SharedStore {
        match side {
            Side::A => self.sides[0].clone(),
            Side::B => self.sides[1].clone(),
        }
    }
}
