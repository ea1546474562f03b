//! State that survives restarts of the mirror actor.

use std::sync::atomic::AtomicU64;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use actix::{Recipient, WeakRecipient};
use annulus_core::kv::{Codecs, SharedStore, StoreError, StoreKind, Value};
use annulus_core::migration::{
    Admission, Corrections, Durable, MigrationStatus, MultiConfig, MultiCore, Progress, Side, View,
};
use arc_swap::ArcSwap;
use parking_lot::Mutex;

use super::history::HistoryRecorder;
use super::progress::InventoryState;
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
    gossip_writer: Option<Arc<GossipClient>>,
    pub(crate) views: watch::Sender<View>,
    /// The time of the last flip.
    pub(crate) flipped_at: Mutex<Option<Instant>>,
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

/// The mirror's connections to gossip. See the fields of the same names in [`MirrorShared`].
#[derive(Default)]
pub(crate) struct MirrorLinks {
    pub(crate) members: Option<Arc<ArcSwap<Members>>>,
    pub(crate) announce: Option<Recipient<SetMeta>>,
    pub(crate) propagation: Option<Arc<Propagation>>,
    pub(crate) gossip: Option<Arc<GossipShared>>,
    pub(crate) gossip_writer: Option<Arc<GossipClient>>,
}

impl MirrorShared {
    /// Creates the initial state.
    pub(crate) fn new(
        config: MultiConfig,
        codecs: Arc<Codecs>,
        sides: [SharedStore; 2],
        MirrorLinks { members, announce, propagation, gossip, gossip_writer }: MirrorLinks,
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
            views: watch::Sender::new(core.view()),
            flipped_at: Mutex::default(),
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

    /// Reads a key as a write would see it. A key that the store cannot hold is absent.
    pub(crate) async fn read(&self, side: Side, key: &str) -> Result<Option<Value>, StoreError> {
        let store = self.side(side);
        if store.refuses_key(key).is_some() {
            return Ok(None);
        }
        Ok(store.get_latest(key).await?.map(|entry| entry.value))
    }

    /// Returns whether `key` marks a folder in the store `side`. Such a key reads as absent, but can be deleted.
    pub(crate) async fn has_folder(&self, side: Side, key: &str) -> Result<bool, StoreError> {
        let store = self.side(side);
        if !key.ends_with('/') || store.name() == StoreKind::Memberlist || store.refuses_key(key).is_some() {
            return Ok(false);
        }
        Ok(store.get_bytes(key).await?.is_some_and(|bytes| bytes.is_empty()))
    }

    /// Like [`Self::read`] for as many keys as the store reads in one request, within the mirror timeout.
    pub(crate) async fn read_many(
        &self,
        side: Side,
        keys: &[Arc<str>],
    ) -> Result<Vec<Result<Option<Value>, StoreError>>, StoreError> {
        let store = self.side(side);
        let storable: Vec<_> = keys.iter().filter(|key| store.refuses_key(key).is_none()).cloned().collect();
        let entries = self.within_timeout(side, store.get_many(&storable)).await?;

        let mut found = storable.iter().zip(entries).peekable();
        let value_of = |key: &Arc<str>| match found.next_if(|(read, _)| *read == key) {
            Some((_, entry)) => Ok(entry?.map(|entry| entry.value)),
            None => Ok(None),
        };
        Ok(keys.iter().map(value_of).collect())
    }

    /// Runs `work` on the store `side` within the mirror timeout.
    pub(super) async fn within_timeout<T>(
        &self,
        side: Side,
        work: impl Future<Output = Result<T, StoreError>>,
    ) -> Result<T, StoreError> {
        self.within(side, self.config.request_timeout(), work).await
    }

    /// Runs `work` on the store `side` within `limit`.
    pub(crate) async fn within<T>(
        &self,
        side: Side,
        limit: Duration,
        work: impl Future<Output = Result<T, StoreError>>,
    ) -> Result<T, StoreError> {
        tokio::time::timeout(limit, work)
            .await
            .unwrap_or_else(|_| Err(StoreError::timeout(self.config.name(side), limit)))
    }

    /// Waits until `kv.multi.request_rate` allows this many background requests to the store `side`.
    pub(crate) async fn pace(&self, side: Side, requests: u32) {
        let Some(budget) = self.budget.get().and_then(WeakRecipient::upgrade) else { return };
        if let Ok(at) = budget.send(ReserveRequests { side, requests }).await {
            tokio::time::sleep(at.saturating_duration_since(self.env.instant())).await;
        }
    }

    /// Fails if `side` is gossip and a write of `key` would wait for its catch-up. A timeout would count as an outage of
    /// the whole store, and hold back the mirrored heartbeats.
    pub(super) fn check_caught_up(&self, side: Side, key: &str) -> Result<(), StoreError> {
        let gossip = self.gossip.as_ref().filter(|_| self.is_gossip(side));
        if gossip.is_some_and(|gossip| gossip.catch_up.is_far_behind(key)) {
            return Err(StoreError::Aborted(format!("gossip is still catching up on {key:?}")));
        }
        Ok(())
    }

    /// Returns the writer of the store `side`, if that is gossip and orders the mirrored changes of `key` by their
    /// original times. `sample` is any value of the key.
    pub(super) fn ordering_gossip(&self, side: Side, key: &str, sample: Option<&Value>) -> Option<&GossipClient> {
        let gossip = self.gossip.as_ref().filter(|_| self.is_gossip(side))?;
        self.gossip_writer.as_deref().filter(|_| gossip.read(|store| store.orders_mirrored(key, sample)))
    }

    pub(super) fn is_gossip(&self, side: Side) -> bool {
        self.config.name(side) == StoreKind::Memberlist
    }

    /// Like [`Self::read`], within a third of the mirror timeout, which leaves time for the write that depends on it.
    pub(super) async fn peek(&self, side: Side, key: &str) -> Result<Option<Value>, StoreError> {
        self.within(side, self.config.request_timeout() / 3, self.read(side, key)).await
    }

    pub(crate) fn side(&self, side: Side) -> SharedStore {
        match side {
            Side::A => self.sides[0].clone(),
            Side::B => self.sides[1].clone(),
        }
    }
}
