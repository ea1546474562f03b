//! The `Store` implementation of the multi store, which presents two stores as one.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use actix::{Actor, Addr, Context, Handler, Recipient};
use annulus_core::kv::{
    BoxFuture, CasFn, CasOutcome, Decide, Entry, KeyChange, Store, StoreError, StoreKind, StoreName, Value, ValueSize,
    Watch,
};
use annulus_core::migration::procedures::Host as _;
use annulus_core::migration::procedures::operation::UserWrite;
use annulus_core::migration::{CatchUp, Corrections, MonotonicWatch, Side, View};
use futures_util::{StreamExt, stream};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until};

use super::mirror::shared::MirrorShared;
use crate::actors::gossip::catch_up::Keys;
use crate::actors::protocol::{CompleteRead, Delivered, WriteRequest};
use crate::actors::supervision::ask::ask;
use crate::task::watch;

/// Maximum attempts of a request if the mirror actor crashes while handling it.
const MAX_ATTEMPTS: u32 = 5;

/// How long reads avoid a server's replicas after a flip.
const CONSISTENT_AFTER_FLIP: Duration = Duration::from_secs(30);

pub(crate) struct MultiStore {
    shared: Arc<MirrorShared>,
    operations: Recipient<WriteRequest>,
    reads: Recipient<CompleteRead>,
    deliveries: Recipient<Delivered>,
}

impl MultiStore {
    pub(crate) fn new<A>(shared: Arc<MirrorShared>, mirror: &Addr<A>) -> Arc<Self>
    where
        A: Actor<Context = Context<A>> + Handler<WriteRequest> + Handler<CompleteRead> + Handler<Delivered>,
    {
        let operations = mirror.clone().recipient();
        let reads = mirror.clone().recipient();
        Arc::new(Self { shared, operations, reads, deliveries: mirror.clone().recipient() })
    }

    /// Runs an operation through the mirror actor. Retrying after a crash is safe, because joins are idempotent and
    /// callbacks run again on the current value.
    async fn operate(&self, key: Arc<str>, request: UserWrite) -> Result<CasOutcome, StoreError> {
        self.shared.admit(Keys::One(&key)).await?;
        let operation = || WriteRequest { key: key.clone(), request: request.clone() };
        let answer = ask(self.operations.clone(), MAX_ATTEMPTS, operation).await;
        answer.unwrap_or(Err(StoreError::Closed(StoreName::MULTI)))
    }

    /// Reads from the store `side`. Shortly after a flip, tries the `latest` read first: a replica that lags behind
    /// the backfill would miss values of any age, not only recent changes.
    async fn read<'a, T>(
        &self,
        side: Side,
        latest: impl FnOnce() -> BoxFuture<'a, Result<T, StoreError>>,
        ordinary: impl FnOnce() -> BoxFuture<'a, Result<T, StoreError>>,
    ) -> Result<T, StoreError> {
        let shared = &self.shared;
        let flipped_at = shared.view.flipped_at();
        if shared.config.name(side) != StoreKind::Memberlist
            && flipped_at.is_some_and(|at| shared.env.instant() < at + CONSISTENT_AFTER_FLIP)
            && let Ok(found) = shared.within(side, shared.config.request_timeout() / 3, latest()).await
        {
            return Ok(found);
        }
        ordinary().await
    }

    /// Merges `found`, the value read from the store `side`, with the version that readers have already seen if it is
    /// a ring.
    async fn merged_with_known(
        &self,
        key: &Arc<str>,
        side: Side,
        found: Option<Value>,
    ) -> Result<Option<Value>, StoreError> {
        let read = || CompleteRead { key: key.clone(), side, found: found.clone() };
        // Fail rather than return `found`, which may be older than a value that this node has already returned.
        ask(self.reads.clone(), MAX_ATTEMPTS, read).await.map_err(|_| StoreError::Closed(StoreName::MULTI))
    }

    /// Returns a watch-only handle to the secondary store. After a flip, its watches move to the new secondary.
    pub(crate) fn shadow(self: &Arc<Self>) -> Arc<Shadow> {
        Arc::new(Shadow(self.clone()))
    }

    /// Opens a watch of the key or prefix `name`, once it is restored.
    fn watch(&self, name: &str, keys: fn(&str) -> Keys<'_>, open: fn(&dyn Store, &str) -> Watch) -> Watch {
        let watched = name.to_owned();
        let primary_watch = self.primary_watch(move |store| open(store, &watched));
        let changes = stream::unfold(primary_watch, |mut primary_watch| async move {
            primary_watch.next().await.map(|change| (change, primary_watch))
        });
        let changes: Watch = Box::pin(changes);

        let shared = self.shared.clone();
        let name = name.to_owned();
        let admitted = async move {
            match shared.admit_watch(keys(&name)).await {
                Ok(()) => changes,
                Err(_) => Box::pin(stream::empty()),
            }
        };
        Box::pin(stream::once(admitted).flatten())
    }

    pub(crate) fn primary_watch(&self, open: impl Fn(&dyn Store) -> Watch + Send + Sync + 'static) -> PrimaryWatch {
        let swaps = self.shared.view.subscribe();
        let view = self.shared.view.load();
        let mut corrections = self.shared.corrections.subscribe();
        corrections.mark_changed();
        PrimaryWatch {
            shared: self.shared.clone(),
            deliveries: self.deliveries.clone(),
            open: Arc::new(open),
            swaps,
            corrections,
            rings: BTreeMap::new(),
            corrected: Vec::new(),
            seen: MonotonicWatch::new(view, self.shared.config.tombstone_ttl),
            catch_up: CatchUp::default(),
            release_at: None,
            inner: None,
        }
    }
}

/// A function that opens a watch on a store.
type OpenWatch = dyn Fn(&dyn Store) -> Watch + Send + Sync;

/// A watch that follows the primary.
pub(crate) struct PrimaryWatch {
    shared: Arc<MirrorShared>,
    deliveries: Recipient<Delivered>,
    open: Arc<OpenWatch>,
    /// Wakes the watch when the view was replaced.
    swaps: watch::Receiver<()>,
    corrections: watch::Receiver<Corrections>,
    /// The version and freshness of the last value delivered for each ring. Values in `corrected` are delivered with
    /// the same version and freshness.
    rings: BTreeMap<Arc<str>, (u64, bool)>,
    /// Corrected values that the reader has not received yet.
    corrected: Vec<(Arc<str>, Value)>,
    /// Tracks the watched store and the delivered rings, so that a reader never sees an older ring after a flip.
    seen: MonotonicWatch,
    catch_up: CatchUp,
    /// When to stop waiting for the new primary to catch up.
    release_at: Option<Instant>,
    /// Opened on the first poll after the primary is known.
    inner: Option<Watch>,
}

impl PrimaryWatch {
    /// Returns the number of keys whose delivered values are tracked.
    #[cfg(test)]
    pub(crate) fn remembered(&self) -> usize {
        self.seen.remembered() + self.catch_up.remembered()
    }

    pub(crate) async fn next(&mut self) -> Option<KeyChange> {
        loop {
            if let Some((key, value)) = self.corrected.pop() {
                let (version, fresh) = self.rings.get(&key).copied().unwrap_or((0, true));
                return Some(KeyChange { key, entry: Some(Entry { value, version }), fresh });
            }
            if self.inner.is_none() && !self.seen.is_held() {
                self.inner = Some((self.open)(&*self.shared.side(self.seen.side())));
            }
            let release_at = self.release_at;
            tokio::select! {
                biased;
                changed = self.swaps.changed() => {
                    if changed.is_err() {
                        return None;
                    }
                    self.follow();
                }
                changed = self.corrections.changed() => {
                    changed.ok()?;
                    self.corrected = self.seen.correct(self.corrections.borrow_and_update().clone());
                }
                () = async { sleep_until(release_at.unwrap_or_else(Instant::now)).await }, if release_at.is_some() => {
                    if let Some(change) = self.release().await {
                        return Some(change);
                    }
                }
                change = next_of(&mut self.inner) => {
                    if let Some(change) = self.deliver(change?) {
                        return Some(change);
                    }
                }
            }
        }
    }

    /// Returns the new primary's state of one key that has not caught up in time.
    async fn release(&mut self) -> Option<KeyChange> {
        let Some((key, withheld)) = self.catch_up.next_awaited() else {
            self.release_at = None;
            return None;
        };
        let change = match withheld {
            Some(change) => change,
            None => match self.shared.side(self.seen.side()).get_latest(&key).await {
                Ok(entry) => KeyChange { key, entry, fresh: true },
                Err(StoreError::Unavailable { .. } | StoreError::Timeout { .. }) => {
                    self.wait_for_catch_up();
                    return None;
                }
                Err(_) => {
                    self.catch_up.skip(&key);
                    return None;
                }
            },
        };
        Some(self.catch_up.release(change))
    }

    fn wait_for_catch_up(&mut self) {
        self.release_at = Some(Instant::from_std(self.shared.env.instant() + self.shared.config.request_timeout()));
    }

    /// Closes the watch after a flip. It is reopened on the new primary, which immediately delivers its current value.
    fn follow(&mut self) {
        let view = self.shared.view.load();
        if self.seen.follow(view) {
            self.inner = None;
            self.catch_up.flipped();
            self.wait_for_catch_up();
            if self.shared.config.observer {
                // An observer carries nothing over, so it shows only what the new primary has.
                self.seen = MonotonicWatch::new(view, self.shared.config.tombstone_ttl);
                self.corrections.mark_changed();
            }
        }
    }

    fn deliver(&mut self, mut change: KeyChange) -> Option<KeyChange> {
        let version = change.entry.as_ref().map_or(0, |entry| entry.version);
        let reported = change.entry.take().map(|entry| entry.value);
        let shown = if change.fresh {
            let key = change.key.clone();
            let side = self.seen.side();
            self.deliveries.do_send(Delivered { key, side, value: reported.clone() });
            self.seen.deliver(&change.key, reported, self.shared.env.now())
        } else {
            self.seen.lost(&change.key, reported, self.shared.env.now())
        };
        if shown.as_ref().is_some_and(Corrections::can_affect) {
            self.rings.insert(change.key.clone(), (version, change.fresh));
        } else {
            self.rings.remove(&change.key);
        }
        change.entry = shown.map(|value| Entry { value, version });
        self.catch_up.filter(change, self.shared.env.now())
    }
}

/// Returns the next change, or stays pending if the watch is not open.
async fn next_of(inner: &mut Option<Watch>) -> Option<KeyChange> {
    match inner {
        Some(watch) => watch.next().await,
        None => std::future::pending().await,
    }
}

impl Store for MultiStore {
    fn name(&self) -> StoreName {
        StoreName::MULTI
    }

    fn get(&self, key: &str) -> BoxFuture<'_, Result<Option<Entry>, StoreError>> {
        let key: Arc<str> = key.into();
        Box::pin(async move {
            self.shared.admit(Keys::One(&key)).await?;
            loop {
                let View { primary: side, generation, .. } = self.known_view().await;
                self.wait_while_held(&key).await;
                let queued =
                    self.shared.durable.lock().as_ref().map(|durable| durable.queued(side, &key)).unwrap_or_default();
                let store = self.shared.side(side);
                let result = self.read(side, || store.get_latest(&key), || store.get(&key)).await;
                // If the read failed during a flip, retry it on the new primary.
                if result.is_err() && self.known_view().await.generation != generation {
                    continue;
                }
                let found = result?;
                let version = found.as_ref().map_or(0, |entry| entry.version);
                // Right after a flip, the new primary may lack this node's latest writes, and the ring that it has
                // seen.
                let value = queued.applied_to(found.map(|entry| entry.value), self.shared.env.now());
                let value = self.merged_with_known(&key, side, value).await?;
                return Ok(value.map(|value| Entry { value, version }));
            }
        })
    }

    fn list(&self, prefix: &str) -> BoxFuture<'_, Result<Vec<String>, StoreError>> {
        let prefix = prefix.to_owned();
        Box::pin(async move {
            self.shared.admit(Keys::Prefix(&prefix)).await?;
            loop {
                let View { primary: side, generation, .. } = self.known_view().await;
                let store = self.shared.side(side);
                let result = self.read(side, || store.list_latest(&prefix), || store.list(&prefix)).await;
                if result.is_ok() || self.known_view().await.generation == generation {
                    return result;
                }
            }
        })
    }

    fn refuses_writes(&self) -> BoxFuture<'_, Result<Option<String>, StoreError>> {
        Box::pin(async move {
            let side = self.known_view().await.primary;
            self.shared.side(side).refuses_writes().await
        })
    }

    fn get_latest(&self, key: &str) -> BoxFuture<'_, Result<Option<Entry>, StoreError>> {
        self.get(key)
    }

    fn list_latest(&self, prefix: &str) -> BoxFuture<'_, Result<Vec<String>, StoreError>> {
        self.list(prefix)
    }

    fn cas(&self, key: &str, f: CasFn) -> BoxFuture<'_, Result<CasOutcome, StoreError>> {
        let key = key.into();
        Box::pin(async move { self.operate(key, UserWrite::Cas(Arc::new(Mutex::new(f)))).await })
    }

    fn cas_with(&self, key: &str, decide: Decide) -> BoxFuture<'_, Result<CasOutcome, StoreError>> {
        let key = key.into();
        Box::pin(async move { self.operate(key, UserWrite::Decide(Arc::new(Mutex::new(decide)))).await })
    }

    fn join(&self, key: &str, delta: Value) -> BoxFuture<'_, Result<CasOutcome, StoreError>> {
        let key = key.into();
        Box::pin(async move { self.operate(key, UserWrite::Join(delta)).await })
    }

    fn delete(&self, key: &str) -> BoxFuture<'_, Result<(), StoreError>> {
        let key = key.into();
        Box::pin(async move { self.operate(key, UserWrite::Delete).await.map(drop) })
    }

    fn watch_key(&self, key: &str) -> Watch {
        self.watch(key, |key| Keys::One(key), |store, key| store.watch_key(key))
    }

    fn watch_prefix(&self, prefix: &str) -> Watch {
        self.watch(prefix, |prefix| Keys::Prefix(prefix), |store, prefix| store.watch_prefix(prefix))
    }

    /// Always returns `None`. The migration core checks at write time whether a key is valid in both stores.
    fn refuses_key(&self, _: &str) -> Option<String> {
        None
    }

    fn remembers_deletion(&self, _: &str) -> bool {
        false
    }

    /// Returns the size in the store where the value is closest to the limit.
    fn size_of(&self, key: &str, value: &Value) -> Option<ValueSize> {
        let sizes = [Side::A, Side::B].into_iter().filter_map(|side| self.shared.side(side).size_of(key, value));
        sizes.min_by_key(|size| size.limit.saturating_sub(size.size))
    }
}

impl MultiStore {
    /// Waits until the old primary has responded to this node's writes of `key`, for at most one request timeout.
    async fn wait_while_held(&self, key: &Arc<str>) {
        let mut held = self.shared.held_reads.subscribe();
        if held.borrow().contains(key) {
            let released = held.wait_for(|keys| !keys.contains(key));
            _ = tokio::time::timeout(self.shared.config.request_timeout(), released).await;
        }
    }

    /// Returns the view, once the primary is known.
    async fn known_view(&self) -> View {
        self.shared.view.wait_for(|view| !view.waiting_for_runtime).await
    }
}

/// A handle to the secondary store. Its watches deliver that store's values without merging in the primary's. After a
/// flip, they restart on the new secondary.
pub(crate) struct Shadow(Arc<MultiStore>);

impl Shadow {
    pub(crate) fn watch_key(&self, key: &str) -> Watch {
        let shared = self.0.shared.clone();
        let key = key.to_owned();
        let swaps = shared.view.subscribe();
        let state = (shared, key, swaps, None::<(u64, Watch)>);
        Box::pin(stream::unfold(state, |(shared, key, mut swaps, mut open)| async move {
            loop {
                let view = shared.view.load();
                if open.as_ref().is_none_or(|(generation, _)| *generation != view.generation) {
                    open = Some((view.generation, shared.side(view.primary.other()).watch_key(&key)));
                }
                let (_, inner) = open.as_mut()?;
                tokio::select! {
                    biased;
                    changed = swaps.changed() => changed.ok()?,
                    change = inner.next() => return change.map(|change| (change, (shared, key, swaps, open))),
                }
            }
        }))
    }
}
