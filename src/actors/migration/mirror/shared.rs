//! State that survives restarts of the mirror actor.

use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use actix::Recipient;
use annulus_core::kv::{Codecs, SharedStore, StoreError, Value};
use annulus_core::migration::{Admission, Corrections, Durable, MigrationStatus, MultiConfig, MultiCore, Side, View};
use arc_swap::ArcSwap;
use parking_lot::Mutex;
use tokio::sync::watch;

use super::history::HistoryRecorder;
use crate::actors::diagnostics::events::EventHub;
use crate::actors::gossip::propagation::Propagation;
use crate::actors::gossip::shared::GossipShared;
use crate::actors::membership::members::Members;
use crate::actors::protocol::SetMeta;
use crate::env::Env;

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
    pub(crate) views: watch::Sender<View>,
    pub(super) admission: watch::Sender<Admission>,
    pub(crate) corrections: watch::Sender<Corrections>,
    pub(crate) status: ArcSwap<MigrationStatus>,
    /// Notified after each publication of the status.
    pub(crate) published: watch::Sender<()>,
    pub(crate) history: HistoryRecorder,
    pub(crate) events: EventHub,
    pub(crate) durable: Mutex<Option<Durable>>,
    /// See [`MultiCore::held_reads`].
    pub(crate) held_reads: watch::Sender<Vec<Arc<str>>>,
    /// The id of the next operation. Ids are never reused, even across restarts: a callback queued in a store can
    /// outlive this actor, and then sends its `WriteIntent` to the restarted actor.
    pub(crate) next_op: AtomicU64,
    pub(crate) drained: watch::Sender<bool>,
}

/// The mirror's connections to gossip. See the fields of the same names in [`MirrorShared`].
#[derive(Default)]
pub(crate) struct MirrorLinks {
    pub(crate) members: Option<Arc<ArcSwap<Members>>>,
    pub(crate) announce: Option<Recipient<SetMeta>>,
    pub(crate) propagation: Option<Arc<Propagation>>,
    pub(crate) gossip: Option<Arc<GossipShared>>,
}

impl MirrorShared {
    /// Creates the initial state.
    pub(crate) fn new(
        config: MultiConfig,
        codecs: Arc<Codecs>,
        sides: [SharedStore; 2],
        MirrorLinks { members, announce, propagation, gossip }: MirrorLinks,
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
            views: watch::Sender::new(core.view()),
            admission: watch::Sender::new(core.admission()),
            corrections: watch::Sender::default(),
            status: ArcSwap::from_pointee(core.status(now)),
            published: watch::Sender::new(()),
            history: HistoryRecorder::default(),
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

    /// Reads a key as a write would see it. A key that the store cannot hold is absent.
    pub(crate) async fn read(&self, side: Side, key: &str) -> Result<Option<Value>, StoreError> {
        let store = self.side(side);
        if store.refuses_key(key).is_some() {
            return Ok(None);
        }
        Ok(store.get_latest(key).await?.map(|entry| entry.value))
    }

    /// Like [`Self::read`], within a third of the mirror timeout, which leaves time for the write that depends on it.
    pub(super) async fn peek(&self, side: Side, key: &str) -> Result<Option<Value>, StoreError> {
        let limit = self.config.request_timeout() / 3;
        tokio::time::timeout(limit, self.read(side, key))
            .await
            .unwrap_or_else(|_| Err(StoreError::timeout(self.config.name(side), limit)))
    }

    pub(crate) fn side(&self, side: Side) -> SharedStore {
        match side {
            Side::A => self.sides[0].clone(),
            Side::B => self.sides[1].clone(),
        }
    }
}
