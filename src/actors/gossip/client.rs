//! The gossip store as everybody else sees it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use actix::Addr;
use annulus_core::clock::Now;
use annulus_core::kv::gossip::GossipStore;
use annulus_core::kv::{BoxFuture, CasFn, CasOutcome, Decide, Entry, Store, StoreError, StoreKind, Value, Watch};
use rand::RngExt as _;
use tokio::sync::watch;

use super::shared::{GossipShared, Written};
use super::{Gossip, sending};
use crate::actors::ask::ask;
use crate::actors::membership::shared::JoinState;
use crate::actors::protocol::{RebroadcastOwn, UpToHere};
use crate::env::Env;
use crate::stores::writers::{Turn, Writers};

/// How long a caller waits for the gossip actor before it is told that something is wrong.
const PATIENCE: Duration = Duration::from_secs(10);

/// How often a question is put to an actor that dies over it.
const ATTEMPTS: u32 = 3;

/// How often a compare-and-swap that is decided elsewhere is tried against other writers.
const CAS_ATTEMPTS: u32 = 100;

/// The longest pause before it is tried again, when it has lost several times.
const CAS_PAUSE: Duration = Duration::from_millis(50);

/// The gossip store as everybody else sees it. Reads are served from what was published; a write is merged in the
/// task of its caller, which then waits until the membership actor has handed it to the transport.
///
/// Writes wait until the first attempt to join is over, so that they are made on top of what the cluster knows. So do
/// reads by which another store is brought up to date: before, there is nothing here, and that would pass for
/// everything.
pub(crate) struct GossipClient {
    env: Env,
    actor: Addr<Gossip>,
    shared: Arc<GossipShared>,
    joined: watch::Receiver<JoinState>,
    /// Whether what the first attempt to join brought is merged.
    up_to_date: AtomicBool,
    writers: Writers,
}

impl GossipClient {
    pub(crate) fn new(
        env: Env,
        actor: Addr<Gossip>,
        shared: Arc<GossipShared>,
        joined: watch::Receiver<JoinState>,
    ) -> Arc<Self> {
        Arc::new(Self { env, actor, shared, joined, up_to_date: AtomicBool::new(false), writers: Writers::default() })
    }

    /// Waits until the first attempt to join is over, and what it brought is merged.
    async fn joined(&self) -> Result<(), StoreError> {
        if self.up_to_date.load(Ordering::Relaxed) {
            return if self.actor.connected() { Ok(()) } else { Err(CLOSED) };
        }
        let mut joined = self.joined.clone();
        joined.wait_for(|joined| *joined == JoinState::Done).await.map_err(|_| CLOSED)?;
        self.up_to_here().await?;
        self.up_to_date.store(true, Ordering::Relaxed);
        Ok(())
    }

    /// Waits until all is merged that others have sent.
    async fn up_to_here(&self) -> Result<(), StoreError> {
        match within(ask(self.actor.clone(), ATTEMPTS, || UpToHere)).await? {
            Ok(()) => Ok(()),
            Err(_) => Err(CLOSED),
        }
    }

    /// Writes in this thread, and waits until the others can hear of it. An error when there are others and none of
    /// them can be sent to.
    async fn write<T>(
        &self,
        operation: impl FnOnce(&mut GossipStore, Now) -> Result<T, StoreError>,
    ) -> Result<T, StoreError> {
        self.joined().await?;
        let Written { outcome, broadcasts, expires } = self.shared.write(operation);
        if expires {
            self.actor.do_send(UpToHere);
        }
        let mut sending = Sending { actor: &self.actor, over: false };
        let sent = within(sending::send(&self.shared, broadcasts)).await;
        sending.over = true;
        // An error of the store itself says more.
        let outcome = outcome?;
        match sent? {
            Ok(()) => Ok(outcome),
            Err(reason) => Err(StoreError::Unavailable { store: StoreKind::Memberlist, reason }),
        }
    }

    /// Counts a compare-and-swap of one attempt.
    async fn counted(
        &self,
        operation: impl Future<Output = Result<CasOutcome, StoreError>>,
    ) -> Result<CasOutcome, StoreError> {
        self.shared.cas.attempts.fetch_add(1, Ordering::Relaxed);
        let outcome = operation.await;
        self.shared.cas.ended(&outcome);
        outcome
    }

    /// Lets the callback decide on what is there, and has that written if it is still so; otherwise once more.
    async fn decide_and_write(&self, key: Arc<str>, mut decide: Decide) -> Result<CasOutcome, StoreError> {
        self.joined().await?;
        // In order, so that nobody starves; who has waited too long competes.
        let mut turn = self.writers.turn(&key, PATIENCE).await.unwrap_or(Turn::none());
        let mut pause = Duration::from_millis(1);
        for attempt in 1..=CAS_ATTEMPTS {
            let (current, version) = self.shared.contents.current(&key);
            self.shared.cas.attempts.fetch_add(1, Ordering::Relaxed);
            let action = turn.decide(&mut decide, current).await;
            if let Some(outcome) = self.write(|store, now| store.write_if(now, &key, version, action)).await? {
                return Ok(outcome);
            }
            if attempt > 3 {
                let share = self.env.rng().random::<f64>();
                tokio::time::sleep(pause.mul_f64(share)).await;
                pause = (pause * 2).min(CAS_PAUSE);
            }
        }
        Err(StoreError::Conflict { key: key.to_string(), attempts: CAS_ATTEMPTS })
    }
}

const CLOSED: StoreError = StoreError::Closed(StoreKind::Memberlist);

/// Updates that are on their way to the membership actor. Whoever stops waiting for that may take the only copy along:
/// they are broadcast again then.
struct Sending<'a> {
    actor: &'a Addr<Gossip>,
    over: bool,
}

impl Drop for Sending<'_> {
    fn drop(&mut self) {
        if !self.over {
            self.actor.do_send(RebroadcastOwn);
        }
    }
}

/// Waits for an actor, but not for ever.
async fn within<T>(answer: impl Future<Output = T>) -> Result<T, StoreError> {
    let late = |_| StoreError::Timeout { store: StoreKind::Memberlist, after: PATIENCE };
    tokio::time::timeout(PATIENCE, answer).await.map_err(late)
}

impl Store for GossipClient {
    fn kind(&self) -> StoreKind {
        StoreKind::Memberlist
    }

    fn refuses_key(&self, key: &str) -> Option<String> {
        annulus_core::kv::pair::check_key(key).err().map(|error| error.to_string())
    }

    fn get(&self, key: &str) -> BoxFuture<'_, Result<Option<Entry>, StoreError>> {
        let entry = self.shared.hub.get(key);
        Box::pin(std::future::ready(Ok(entry)))
    }

    fn list(&self, prefix: &str) -> BoxFuture<'_, Result<Vec<String>, StoreError>> {
        let keys = self.shared.hub.list(prefix);
        Box::pin(std::future::ready(Ok(keys)))
    }

    fn get_latest(&self, key: &str) -> BoxFuture<'_, Result<Option<Entry>, StoreError>> {
        let key = key.to_owned();
        Box::pin(async move {
            self.joined().await?;
            self.up_to_here().await?;
            Ok(self.shared.hub.get(&key))
        })
    }

    fn list_latest(&self, prefix: &str) -> BoxFuture<'_, Result<Vec<String>, StoreError>> {
        let prefix = prefix.to_owned();
        Box::pin(async move {
            self.joined().await?;
            self.up_to_here().await?;
            Ok(self.shared.hub.list(&prefix))
        })
    }

    // Only the node itself does this. Its callback is quick and waits for nothing, so nobody writes in between.
    fn cas(&self, key: &str, mut f: CasFn) -> BoxFuture<'_, Result<CasOutcome, StoreError>> {
        let key: Arc<str> = key.into();
        Box::pin(self.counted(async move { self.write(|store, now| store.cas(now, &key, &mut *f)).await }))
    }

    fn cas_with(&self, key: &str, decide: Decide) -> BoxFuture<'_, Result<CasOutcome, StoreError>> {
        let key: Arc<str> = key.into();
        Box::pin(async move {
            let outcome = self.decide_and_write(key, decide).await;
            self.shared.cas.ended(&outcome);
            outcome
        })
    }

    fn at_hand(&self, key: &str) -> Option<Value> {
        let is_ready = self.up_to_date.load(Ordering::Relaxed) && self.actor.connected();
        // Behind another writer it will be another value.
        (is_ready && !self.writers.is_busy(key)).then(|| self.shared.contents.current(key).0)?
    }

    fn join(&self, key: &str, delta: Value) -> BoxFuture<'_, Result<CasOutcome, StoreError>> {
        let key: Arc<str> = key.into();
        Box::pin(self.counted(async move { self.write(|store, now| store.join(now, &key, &delta)).await }))
    }

    fn delete(&self, key: &str) -> BoxFuture<'_, Result<(), StoreError>> {
        let key: Arc<str> = key.into();
        Box::pin(async move { self.write(|store, now| store.delete(now, &key)).await })
    }

    fn watch_key(&self, key: &str) -> Watch {
        self.shared.hub.watch_key(key)
    }

    fn watch_prefix(&self, prefix: &str) -> Watch {
        self.shared.hub.watch_prefix(prefix)
    }

    fn remembers_deletion(&self, key: &str) -> bool {
        self.shared.contents.remembers_deletion(key)
    }
}
