//! The `Store` implementation of the gossip store.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use actix::Addr;
use annulus_core::clock::Now;
use annulus_core::kv::gossip::GossipStore;
use annulus_core::kv::gossip::transfer::Saving;
use annulus_core::kv::{
    BoxFuture, CasFn, CasOutcome, Decide, Entry, Reads, Store, StoreError, StoreName, Value, Watch,
};
use futures_util::{StreamExt as _, stream};
use rand::RngExt as _;

use super::catch_up::Keys;
use super::shared::{GossipShared, Written};
use super::watch_hub::WatchHub;
use super::{Gossip, sending};
use crate::actors::membership::shared::JoinState;
use crate::actors::protocol::{Barrier, RearmTimer};
use crate::actors::supervision::ask::ask;
use crate::env::Env;
use crate::stores::write_locks::{Turn, Writers};
use crate::task::watch;

/// Timeout for requests to the gossip actor.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// The number of keys that a bulk read takes behind one barrier.
const MAX_BATCH: usize = 128;

/// Maximum attempts of a request if the actor crashes while handling it.
const MAX_ATTEMPTS: u32 = 3;

/// Maximum attempts of a compare-and-swap with an asynchronous callback that conflicts with other writers.
const CAS_ATTEMPTS: u32 = 100;

/// Maximum backoff after repeated conflicts.
const MAX_CAS_BACKOFF: Duration = Duration::from_millis(50);

/// A handle to the gossip store. Reads are served from its shared contents. A write is merged in the caller's task,
/// which then waits until the membership actor has passed the update to the transport.
///
/// Writes wait for the first join attempt to finish, so that they build on the cluster's state. Reads whose results are
/// copied to another store also wait. Otherwise they would mistake the still empty store for the cluster's complete
/// state. Every operation on an application's values waits until the node has caught up on them.
pub(crate) struct GossipClient {
    env: Env,
    actor: Addr<Gossip>,
    shared: Arc<GossipShared>,
    joined: watch::Receiver<JoinState>,
    /// Whether the state received during the first join attempt has been merged.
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

    /// Waits until the first join attempt has finished and its state has been merged.
    async fn joined(&self) -> Result<(), StoreError> {
        if self.up_to_date.load(Ordering::Relaxed) {
            return if self.actor.connected() { Ok(()) } else { Err(CLOSED) };
        }
        let mut joined = self.joined.clone();
        joined.wait_for(|joined| *joined == JoinState::Done).await.map_err(|_| CLOSED)?;
        self.barrier().await?;
        self.up_to_date.store(true, Ordering::Relaxed);
        Ok(())
    }

    /// Returns `true` if an operation on these keys must wait. Starts catching up on a newly registered type.
    fn must_wait(&self, keys: Keys<'_>) -> bool {
        let must_wait = !self.shared.catch_up.has(keys);
        if must_wait && self.shared.catch_up.is_outdated() {
            self.actor.do_send(RearmTimer);
        }
        must_wait
    }

    /// Returns whether changes of these keys would reach a disk, once the node has caught up on them.
    pub(crate) async fn await_saving(&self, keys: Keys<'_>) -> Result<Saving, StoreError> {
        if self.must_wait(keys) {
            self.shared.catch_up.wait(keys).await?;
        }
        Ok(self.shared.catch_up.await_saving(keys).await)
    }

    /// Returns whether changes of these keys are known to reach a disk.
    pub(crate) fn is_saved(&self, keys: Keys<'_>) -> bool {
        self.shared.catch_up.saving(keys) == Saving::Works
    }

    /// Returns `true` if a write of `key` would wait neither for the node nor for another writer.
    pub(crate) fn is_free(&self, key: &str) -> bool {
        self.up_to_date.load(Ordering::Relaxed)
            && self.actor.connected()
            && self.shared.catch_up.has(Keys::One(key))
            && !self.writers.is_busy(key)
    }

    /// Waits until the node has caught up on these keys.
    async fn caught_up(&self, keys: Keys<'_>) -> Result<(), StoreError> {
        // The rare wait is boxed, so that it does not enlarge the future of every operation.
        if self.must_wait(keys) { Box::pin(self.shared.catch_up.wait(keys)).await } else { Ok(()) }
    }

    /// Opens a watch of the key or prefix `name`, once the node has caught up on it.
    fn watch(&self, name: &str, keys: fn(&str) -> Keys<'_>, open: fn(&WatchHub, &str) -> Watch) -> Watch {
        if !self.must_wait(keys(name)) {
            return open(&self.shared.hub, name);
        }
        let shared = self.shared.clone();
        let name = name.to_owned();
        let opened = async move {
            match shared.catch_up.wait_through_stalls(keys(&name)).await {
                Ok(()) => open(&shared.hub, &name),
                Err(_) => Box::pin(stream::empty()),
            }
        };
        Box::pin(stream::once(opened).flatten())
    }

    /// Waits until all data received from peers so far has been merged.
    async fn barrier(&self) -> Result<(), StoreError> {
        match with_timeout(ask(self.actor.clone(), MAX_ATTEMPTS, || Barrier)).await? {
            Ok(()) => Ok(()),
            Err(_) => Err(CLOSED),
        }
    }

    /// Writes on the calling thread and waits until the update has been sent. Fails if there are other members and
    /// sending to all of them fails.
    pub(crate) async fn write<T>(
        &self,
        key: &str,
        operation: impl FnOnce(&mut GossipStore, Now) -> Result<T, StoreError>,
    ) -> Result<T, StoreError> {
        self.joined().await?;
        self.caught_up(Keys::One(key)).await?;
        let Written { outcome, sending, expires } = self.shared.write(|store, now| {
            self.shared.check_takes_changes(key)?;
            store.prepare_retry(now, key);
            operation(store, now)
        });
        if expires {
            self.actor.do_send(RearmTimer);
        }
        let Some(sending) = sending else { return outcome };
        let sent = with_timeout(sending::finish(&self.shared, sending)).await;
        // A store error takes precedence over a send error.
        let outcome = outcome?;
        match sent? {
            Ok(()) => Ok(outcome),
            Err(reason) => Err(StoreError::Unavailable { store: StoreName::MEMBERLIST, reason }),
        }
    }

    /// Runs a single-attempt compare-and-swap, and counts its outcome in the metrics.
    async fn counted(
        &self,
        operation: impl Future<Output = Result<CasOutcome, StoreError>>,
    ) -> Result<CasOutcome, StoreError> {
        self.shared.cas.attempts.fetch_add(1, Ordering::Relaxed);
        let outcome = operation.await;
        self.shared.cas.ended(&outcome);
        outcome
    }

    /// Runs the callback on the current value and writes the result if the value is unchanged. Retries otherwise.
    async fn decide_and_write(&self, key: Arc<str>, mut decide: Decide) -> Result<CasOutcome, StoreError> {
        self.joined().await?;
        self.caught_up(Keys::One(&key)).await?;
        // Writers of a key take turns in arrival order, so that none starves. If the wait times out, this writer
        // proceeds anyway.
        let mut turn = self.writers.turn(&key, REQUEST_TIMEOUT).await.unwrap_or(Turn::none());
        let mut pause = Duration::from_millis(1);
        for attempt in 1..=CAS_ATTEMPTS {
            let (current, version) = self.shared.contents.current(&key);
            self.shared.cas.attempts.fetch_add(1, Ordering::Relaxed);
            let action = turn.decide(&mut decide, current).await;
            if let Some(outcome) = self.write(&key, |store, now| store.write_if(now, &key, version, action)).await? {
                return Ok(outcome);
            }
            if attempt > 3 {
                let share = self.env.rng().random::<f64>();
                tokio::time::sleep(pause.mul_f64(share)).await;
                pause = (pause * 2).min(MAX_CAS_BACKOFF);
            }
        }
        Err(StoreError::Conflict { key: key.to_string(), attempts: CAS_ATTEMPTS })
    }
}

const CLOSED: StoreError = StoreError::Closed(StoreName::MEMBERLIST);

/// Waits for an actor's response, with a timeout.
async fn with_timeout<T>(answer: impl Future<Output = T>) -> Result<T, StoreError> {
    let late = |_| StoreError::Timeout { store: StoreName::MEMBERLIST, after: REQUEST_TIMEOUT };
    tokio::time::timeout(REQUEST_TIMEOUT, answer).await.map_err(late)
}

impl Store for GossipClient {
    fn name(&self) -> StoreName {
        StoreName::MEMBERLIST
    }

    fn refuses_key(&self, key: &str) -> Option<String> {
        annulus_core::kv::pair::check_key(key).err().map(|error| error.to_string())
    }

    fn get(&self, key: &str) -> BoxFuture<'_, Result<Option<Entry>, StoreError>> {
        if self.must_wait(Keys::One(key)) {
            let key = key.to_owned();
            return Box::pin(
                async move { self.caught_up(Keys::One(&key)).await.map(|()| self.shared.contents.read(&key)) },
            );
        }
        let entry = self.shared.contents.read(key);
        Box::pin(std::future::ready(Ok(entry)))
    }

    fn list(&self, prefix: &str) -> BoxFuture<'_, Result<Vec<String>, StoreError>> {
        let prefix = prefix.to_owned();
        Box::pin(async move {
            self.caught_up(Keys::Prefix(&prefix)).await?;
            Ok(self.shared.contents.read_under(&prefix).map(|(key, _)| key.to_string()).collect())
        })
    }

    fn get_latest(&self, key: &str) -> BoxFuture<'_, Result<Option<Entry>, StoreError>> {
        let key = key.to_owned();
        Box::pin(async move {
            self.joined().await?;
            self.barrier().await?;
            self.get(&key).await
        })
    }

    fn get_many<'a>(&'a self, keys: &'a [Arc<str>]) -> BoxFuture<'a, Result<Reads, StoreError>> {
        Box::pin(async move {
            self.joined().await?;
            self.barrier().await?;

            let mut reads = Vec::with_capacity(keys.len());
            for key in keys {
                reads.push(Ok(self.get(key).await?));
            }
            Ok(reads)
        })
    }

    fn max_batch(&self) -> usize {
        MAX_BATCH
    }

    fn list_latest(&self, prefix: &str) -> BoxFuture<'_, Result<Vec<String>, StoreError>> {
        let prefix = prefix.to_owned();
        Box::pin(async move {
            self.joined().await?;
            self.barrier().await?;
            self.list(&prefix).await
        })
    }

    // Only the node's own code calls this method. Those callbacks are fast and never block, so they can run under the
    // store's lock.
    fn cas(&self, key: &str, mut f: CasFn) -> BoxFuture<'_, Result<CasOutcome, StoreError>> {
        let key: Arc<str> = key.into();
        Box::pin(self.counted(async move { self.write(&key, |store, now| store.cas(now, &key, &mut *f)).await }))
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
        // Return `None` while another writer is active on this key, because the value is about to change.
        self.is_free(key).then(|| self.shared.contents.current(key).0)?
    }

    fn join(&self, key: &str, delta: Value) -> BoxFuture<'_, Result<CasOutcome, StoreError>> {
        let key: Arc<str> = key.into();
        Box::pin(self.counted(async move { self.write(&key, |store, now| store.join(now, &key, &delta)).await }))
    }

    fn delete(&self, key: &str) -> BoxFuture<'_, Result<(), StoreError>> {
        let key: Arc<str> = key.into();
        Box::pin(async move { self.write(&key, |store, now| store.delete(now, &key)).await })
    }

    fn replace(&self, key: &str, version: u64, value: Option<Value>) -> BoxFuture<'_, Result<bool, StoreError>> {
        let key: Arc<str> = key.into();
        Box::pin(async move { self.write(&key, |store, now| store.replace(now, &key, version, value.as_ref())).await })
    }

    fn create_empty(&self, key: &str, empty: Value) -> BoxFuture<'_, Result<(), StoreError>> {
        let key: Arc<str> = key.into();
        Box::pin(async move { self.write(&key, |store, now| store.create_empty(now, &key, &empty)).await })
    }

    fn watch_key(&self, key: &str) -> Watch {
        self.watch(key, |key| Keys::One(key), WatchHub::watch_key)
    }

    fn watch_prefix(&self, prefix: &str) -> Watch {
        self.watch(prefix, |prefix| Keys::Prefix(prefix), WatchHub::watch_prefix)
    }

    fn remembers_deletion(&self, key: &str) -> bool {
        self.shared.contents.remembers_deletion(key)
    }
}
