//! The application's handle to a ring.

mod changes;
mod view;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use actix::Recipient;
use annulus_core::kv::{CasAction, CasOutcome, SharedStore, StoreError, Value};
use annulus_core::ring::{
    Batch, Desc, Operation, Owner, ReplicationSet, RingError, RingInstance, Shard, Snapshot, SnapshotRef,
};

pub use self::view::RingView;
use super::blocking;
use super::error::{NotReady, ReadOnlyError, WaitError};
use super::status::RingStatus;
use super::verdict::RingVerdict;
use super::wait;
use crate::actors::diagnostics::exit::Exit;
use crate::actors::heartbeat::instance_options::ShardSizes;
use crate::actors::heartbeat::shared::{HeartbeatShared, OwnInstance};
use crate::actors::migration::mirror::shared::MirrorShared;
use crate::actors::protocol::SetReadOnly;
use crate::actors::ring::published::Published;
#[cfg(feature = "routing")]
use crate::actors::ring::watcher::route_counts::RouteOutcome;
use crate::actors::ring::watcher::shadow::ShadowRing;
use crate::actors::ring::watcher::shared::RingShared;
#[cfg(feature = "messages")]
use crate::actors::rows::registry::RingRows;
#[cfg(feature = "sharding")]
use crate::actors::sharding::registry::Registry;
use crate::actors::supervision::ask::ask;
use crate::actors::system::System;
use crate::actors::system::rings::RingEntry;
use crate::task::watch;

/// A handle for looking up owners in one ring, returned by [`Node::ring`](super::Node::ring).
///
/// It is `Send + Sync` and cheap to clone.
///
/// # Cost of lookups
///
/// - [`get`](Self::get) and [`owner`](Self::owner) never wait, and always use the latest snapshot.
/// - Each thread has its own reference count for the snapshot, so threads do not slow each other down. The exception is
///   `migration.shadow_lookups`, which counts all lookups in one place.
/// - A thread's first lookup after each new snapshot allocates 256 bytes, and may also grow two small tables. Other
///   successful key lookups do not allocate, for results of up to 8 instances.
/// - A tenant's shard also allocates when its members are selected, and for the first lookup that involves an instance.
///   A lookup in a shard of more than 128 instances may allocate.
/// - A result keeps its snapshot in memory. An idle thread does not.
/// - A subscriber that enables the `debug` level for any target slows lookups down.
/// - For the tightest loops, use a [view](Self::view). For many keys in a large ring, use `replicas_of_each` on a
///   snapshot.
///
/// # Cache of shuffle shards
///
/// A ring caches only the members of each shard, and a lookup compares their next tokens. Any ring change other than a
/// heartbeat empties the cache.
///
/// - **Shards without a lookback** are found without a lock. The cache has room for 4,096 shards in 512 KiB, and grows
///   with the ring's tokens to 65,536 in 8 MiB. Further shards are selected on each request, which takes microseconds.
/// - **Shards with a lookback** are cached behind one lock, in about 8 MiB. Unused ones are evicted.
#[derive(Clone)]
pub struct RingHandle {
    name: Arc<str>,
    snapshot: Arc<Published<Snapshot>>,
    /// The secondary store's copy of the ring, if shadow lookups are enabled.
    shadow: Option<Arc<ShadowRing>>,
    shared: Arc<RingShared>,
    /// `None` if this node only reads the ring.
    heartbeat: Option<Arc<HeartbeatShared>>,
    /// The heartbeat actor, which maintains this node's instance.
    keeper: Option<Recipient<SetReadOnly>>,
    store: SharedStore,
    /// The state of the mirror actor, which gives access to both stores. `None` unless `kv.store` is `multi`.
    mirror: Option<Arc<MirrorShared>>,
    shard_sizes: Option<ShardSizes>,
    #[cfg(feature = "sharding")]
    sharding: Arc<Registry>,
    #[cfg(feature = "messages")]
    rows: Arc<RingRows>,
    /// How the node ended, once it has.
    exit: watch::Receiver<Option<Exit>>,
}

impl RingHandle {
    pub(super) fn of(entry: &RingEntry, store: SharedStore, system: &System) -> Self {
        Self {
            name: entry.config.name.as_str().into(),
            snapshot: entry.shared.snapshot.clone(),
            shadow: entry.shadow.clone(),
            shared: entry.shared.clone(),
            heartbeat: entry.heartbeat.clone(),
            keeper: entry.heartbeat_actor.clone().map(Into::into),
            store,
            mirror: system.mirror.clone(),
            shard_sizes: system.shard_sizes.clone(),
            #[cfg(feature = "sharding")]
            sharding: system.sharding.clone(),
            #[cfg(feature = "messages")]
            rows: entry.rows.clone(),
            exit: system.tree.exit(),
        }
    }

    /// Returns the ring's name.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the healthy replicas of a key for an operation. Hash keys with [`key_hash`](crate::key_hash).
    ///
    /// Any number of threads can call this at once. See [the cost of lookups](Self#cost-of-lookups).
    ///
    /// # Errors
    /// Returns [`RingError`] if the ring is empty or too few of the key's replicas are healthy for a quorum.
    #[inline]
    pub fn get(&self, key: u32, operation: Operation) -> Result<ReplicationSet, RingError> {
        if self.shadow.is_none()
            && !may_trace()
            && let Some(proxy) = self.snapshot.cached()
        {
            return SnapshotRef::Proxied(proxy).into_replicas(key, operation);
        }
        self.get_slow(key, operation)
    }

    /// The part of [`RingHandle::get`] that is not inlined: tracing, shadow lookups and a snapshot's first use.
    #[cold]
    #[inline(never)]
    fn get_slow(&self, key: u32, operation: Operation) -> Result<ReplicationSet, RingError> {
        let _span = self.enter_span(key);
        let answer = self.current().into_replicas(key, operation);
        if let Some(shadow) = &self.shadow {
            shadow.record_lookup(key, operation, &answer.as_ref().map(ReplicationSet::replicas).map_err(Clone::clone));
        }
        answer
    }

    /// Returns a single owner for a key, or `None` if no instance can serve the operation.
    ///
    /// If none of the key's replicas can serve, this falls back to the next instance on the ring. Use it for work that
    /// any instance can take over, and [`get`](Self::get) for stored data. See [`Snapshot::owner`].
    #[must_use]
    #[inline]
    pub fn owner(&self, key: u32, operation: Operation) -> Option<Owner> {
        if may_trace() {
            return self.owner_traced(key, operation);
        }
        self.current().into_owner(key, operation)
    }

    #[cold]
    #[inline(never)]
    fn owner_traced(&self, key: u32, operation: Operation) -> Option<Owner> {
        let _span = self.enter_span(key);
        self.current().into_owner(key, operation)
    }

    fn enter_span(&self, key: u32) -> Option<tracing::span::EnteredSpan> {
        may_trace().then(|| tracing::debug_span!("lookup", ring = %self.name, key).entered())
    }

    /// Returns the current snapshot for one lookup, without writing to memory that other threads use.
    #[inline(always)]
    pub(crate) fn current(&self) -> SnapshotRef<Snapshot> {
        self.snapshot.local()
    }

    /// Returns a per-task cached view of the ring, for lookups in hot loops.
    #[must_use]
    pub fn view(&self) -> RingView {
        RingView::new(&self.snapshot, self.shadow.clone())
    }

    /// Returns the instances to query in order to cover every key.
    ///
    /// # Errors
    /// Returns [`RingError`] if the ring is empty or so many instances are unhealthy that keys may be missing.
    pub fn get_all(&self, operation: Operation) -> Result<ReplicationSet, RingError> {
        self.current().into_all(operation)
    }

    /// Groups keys by replica and invokes `call` once per instance, with the indices of that instance's keys.
    ///
    /// The returned future completes when every key has a quorum. See [`Snapshot::batch`].
    pub fn batch<F, E>(
        &self,
        operation: Operation,
        keys: &[u32],
        call: impl FnMut(&RingInstance, &[usize]) -> F,
    ) -> Batch<F, E>
    where
        F: Future<Output = Result<(), E>>,
    {
        let snapshot = self.current();
        if let Some(shadow) = &self.shadow {
            // Compare only the first 16 keys with the secondary store's ring. Each comparison costs another lookup, and
            // 16 are enough to show whether the stores agree.
            keys.iter()
                .take(16)
                .for_each(|key| shadow.record_lookup(*key, operation, &snapshot.replicas(*key, operation)));
        }
        snapshot.batch(operation, keys, call)
    }

    /// Returns a tenant's shuffle shard: a subset of `size` instances that is the same on every node. A `size` of 0
    /// selects all instances. See [`Snapshot::shuffle_shard`].
    ///
    /// ```
    /// # use annulus::{RingHandle, RingError, key_hash, ring::Operation};
    /// # fn example(ring: &RingHandle, tenant: &str, series: &[String]) -> Result<(), RingError> {
    /// let shard = ring.shuffle_shard(tenant, 6);
    /// for name in series {
    ///     println!("{name}: {:?}", shard.get(key_hash(name), Operation::Write)?.ids().collect::<Vec<_>>());
    /// }
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    #[inline]
    pub fn shuffle_shard(&self, tenant: &str, size: usize) -> Shard {
        self.current().into_shard(tenant, size)
    }

    /// Returns a tenant's shuffle shard, with the size given by
    /// [`NodeBuilder::shard_sizes`](super::NodeBuilder::shard_sizes). Without that function, the shard is the whole
    /// ring.
    #[must_use]
    pub fn tenant_shard(&self, tenant: &str) -> Shard {
        self.shuffle_shard(tenant, self.shard_size(tenant).unwrap_or(0))
    }

    /// Like [`RingHandle::tenant_shard`], but also includes instances that were in the shard within the last
    /// `lookback`, because they may still hold the tenant's data. Use it to read, with [`Shard::get_all`].
    ///
    /// The lookback covers instances that joined or became read-only. It does not cover an earlier, larger size.
    #[must_use]
    pub fn tenant_shard_with_lookback(&self, tenant: &str, lookback: Duration) -> Shard {
        self.shuffle_shard_with_lookback(tenant, self.shard_size(tenant).unwrap_or(0), lookback)
    }

    /// Returns a tenant's shard size (0 means all instances), or `None` if
    /// [`NodeBuilder::shard_sizes`](super::NodeBuilder::shard_sizes) was not set.
    #[must_use]
    pub fn shard_size(&self, tenant: &str) -> Option<usize> {
        self.shard_sizes.as_ref().map(|size| size(&self.name, tenant))
    }

    /// Like [`RingHandle::shuffle_shard`], but also includes instances that were in the shard within the last
    /// `lookback`. Use it to read data written during that period. See [`Snapshot::shuffle_shard_with_lookback`].
    #[must_use]
    pub fn shuffle_shard_with_lookback(&self, tenant: &str, size: usize, lookback: Duration) -> Shard {
        let now = self.shared.env.now().unix;
        self.current().into_shard_with_lookback(tenant, size, lookback, now)
    }

    /// Returns the current snapshot. Use it when several lookups must see the same ring.
    ///
    /// All threads share the reference count of this `Arc`, so [`RingHandle::get`] is faster for a single lookup.
    #[must_use]
    pub fn snapshot(&self) -> Arc<Snapshot> {
        self.snapshot.load_full()
    }

    /// Returns the id of this node's instance.
    #[cfg(feature = "routing")]
    pub(crate) fn own_id(&self) -> Option<&str> {
        self.shared.own.as_deref()
    }

    /// Returns the simulated network if the node runs in a test cluster.
    #[cfg(all(feature = "routing", feature = "testing"))]
    pub(crate) fn service_network(&self) -> Option<crate::env::service_network::Dial> {
        self.shared.env.service_network()
    }

    /// Counts a request that was routed by this ring.
    #[cfg(feature = "routing")]
    pub(crate) fn routed(&self, to: RouteOutcome) {
        self.shared.routed.count(to);
    }

    /// Returns the node's registry of shard tables, and this ring's shared state, from which a table reads the
    /// instances.
    #[cfg(feature = "sharding")]
    pub(crate) const fn sharding(&self) -> (&Arc<Registry>, &Arc<RingShared>) {
        (&self.sharding, &self.shared)
    }

    /// Returns the state of this node's instance, or `None` if the node only reads the ring.
    #[cfg(any(feature = "messages", feature = "routing"))]
    pub(crate) const fn instance(&self) -> Option<&Arc<HeartbeatShared>> {
        self.heartbeat.as_ref()
    }

    /// Returns the sets of replicated rows that run in this ring on this node.
    #[cfg(feature = "messages")]
    pub(crate) const fn row_sets(&self) -> &Arc<RingRows> {
        &self.rows
    }

    /// Returns the ring value last received from the store, including tombstones.
    #[must_use]
    pub fn desc(&self) -> Desc {
        self.snapshot.load().desc().clone()
    }

    /// Returns the status of this node's instance, or `None` if the node only reads the ring.
    #[must_use]
    pub fn own(&self) -> Option<Arc<OwnInstance>> {
        self.heartbeat.as_ref().map(|heartbeat| heartbeat.own.load_full())
    }

    /// Decides whether the node's shutdown removes its instance from this ring, in place of the setting
    /// `unregister_on_shutdown`.
    ///
    /// A service with data on its disk stays in the ring through restarts. It calls this with `true` before it is
    /// removed for good, and its hand-over then has the reason [`Leaving`](crate::HandOverReason::Leaving).
    ///
    /// The decision lasts until the process ends. It has no effect once the instance is LEAVING, or if the node only
    /// reads the ring.
    pub fn set_unregister_on_shutdown(&self, unregister: bool) {
        if let Some(heartbeat) = &self.heartbeat {
            heartbeat.unregisters.store(unregister, Ordering::Relaxed);
        }
    }

    /// Marks this node's instance as read-only, or as writable again, and waits until the ring shows the change.
    ///
    /// A read-only instance keeps its tokens and state, but [`RingHandle::shuffle_shard`] no longer selects it. This
    /// drains the instance before it is removed. The flag survives restarts if the node has a tokens file or a
    /// `node.data_dir`, or if the instance stays in the ring. Otherwise the node logs a warning.
    ///
    /// # Errors
    /// Returns [`ReadOnlyError`] if the node only reads the ring or has shut down.
    pub async fn set_read_only(&self, read_only: bool) -> Result<(), ReadOnlyError> {
        let (Some(keeper), Some(id)) = (&self.keeper, self.shared.own.as_deref()) else {
            return Err(ReadOnlyError::NotJoined { ring: self.name.to_string() });
        };
        // This fails only if the node has shut down, which the wait below reports.
        let _ = ask(keeper.clone(), u32::MAX, || SetReadOnly(read_only)).await;
        self.wait_until(|ring| ring.instance(id).is_some_and(|own| own.read_only == read_only)).await?;
        if let Some(file) = self.heartbeat.as_ref().and_then(|heartbeat| heartbeat.read_only_file.as_ref()) {
            let attempted = || (file.saved.borrow().flag.read_only == read_only).then_some(());
            let waited = wait::until(file.saved.subscribe(), self.exit.clone(), attempted).await;
            waited.map_err(|exit| WaitError::Ended { ring: self.name.to_string(), exit })?;
        }
        if let Some(warning) = self.read_only_warning() {
            tracing::warn!(ring = %self.name, "{warning}");
        }
        Ok(())
    }

    /// Returns a warning if the last change of this instance's read-only flag would not survive an ordinary restart.
    pub(crate) fn read_only_warning(&self) -> Option<String> {
        self.heartbeat.as_ref()?.read_only_warning()
    }

    /// Returns the reason why this node's instance is not ready to serve in this ring, if there is one.
    #[must_use]
    pub fn not_ready(&self) -> Option<NotReady> {
        let reason = self.own()?.not_ready.clone();
        #[cfg(feature = "messages")]
        let reason = reason.or_else(|| self.rows.why_not_ready().into_iter().next());
        reason.map(|reason| NotReady::Ring { ring: self.name.to_string(), reason })
    }

    /// Returns whether the ring is healthy, degraded or failing, with its dead instances and the shares of the key space
    /// that cannot be written or read. [`Node::verdict`](super::Node::verdict) covers all rings and the node itself.
    #[must_use]
    pub fn verdict(&self) -> RingVerdict {
        #[cfg(feature = "messages")]
        self.rows.update_verdict(&self.shared);
        self.shared.verdict()
    }

    /// Returns a serializable summary of the ring and its instances.
    #[must_use]
    pub fn status(&self) -> RingStatus {
        self.status_of(&self.snapshot())
    }

    /// Like [`RingHandle::status`], but also lists the tokens of every instance.
    #[doc(hidden)]
    #[must_use]
    pub fn status_with_tokens(&self) -> RingStatus {
        let snapshot = self.snapshot();
        let mut status = self.status_of(&snapshot);
        // The status and the snapshot both list instances sorted by id, so they can be zipped.
        for (shown, instance) in status.instances.iter_mut().zip(snapshot.instances()) {
            shown.token_list = Some(instance.tokens.to_vec());
        }
        status
    }

    fn status_of(&self, snapshot: &Snapshot) -> RingStatus {
        let own = self.own().map(|own| OwnInstance::clone(&own));
        RingStatus::of(&self.name, snapshot, own, self.shared.env.now())
    }

    /// Waits until at least `count` instances are ACTIVE and healthy.
    ///
    /// [`RingHandle::get`] needs a quorum of the replication factor, so wait for at least that many.
    ///
    /// # Errors
    /// Returns [`WaitError`] if the node shuts down first.
    pub async fn wait_for_instances(&self, count: usize) -> Result<(), WaitError> {
        self.wait_until(|snapshot| snapshot.healthy_count(Operation::WriteNoExtend) >= count).await
    }

    /// Blocking version of [`RingHandle::wait_for_instances`], for threads without an executor.
    ///
    /// Do not call this from asynchronous code, because it blocks the thread.
    ///
    /// # Errors
    /// Returns [`WaitError`] if `longest` elapses or the node shuts down first.
    pub fn wait_for_instances_blocking(&self, count: usize, longest: Duration) -> Result<(), WaitError> {
        let late = WaitError::Late { ring: self.name.to_string(), after: longest };
        blocking::wait(&self.shared.env, longest, self.wait_for_instances(count)).unwrap_or(Err(late))
    }

    /// Waits until `condition` is true for the current snapshot, checking again for each new one. There is no built-in
    /// timeout.
    ///
    /// # Errors
    /// Returns [`WaitError`] if the node shuts down first.
    pub async fn wait_until(&self, condition: impl Fn(&Arc<Snapshot>) -> bool) -> Result<(), WaitError> {
        let look = move || condition(&self.snapshot()).then_some(());
        let waited = wait::until(self.shared.published.subscribe(), self.exit.clone(), look).await;
        waited.map_err(|exit| WaitError::Ended { ring: self.name.to_string(), exit })
    }

    /// Removes an instance that will not come back from the ring. Returns `true` if the instance was found.
    ///
    /// Forget a dead instance before you start a replacement with a different id. Otherwise keys that have both among
    /// their replicas can lose their quorum while the replacement is JOINING. An instance that is still alive registers
    /// again with its next heartbeat.
    ///
    /// During a migration, an instance that exists only in the secondary store is removed there. Such an instance may
    /// come from another cluster that reused one of this cluster's addresses.
    ///
    /// A node with two stores leaves a LEFT entry in Consul or etcd, which Cortex, Mimir, Loki and Tempo count as an
    /// unhealthy instance. If they read that store, set `kv.multi.keep_tombstones: false`.
    ///
    /// The replicated rows that run on this node drop the instance from their layouts too, and restore its copies
    /// elsewhere. A member of a layout counts as found even if the ring has no entry for it.
    ///
    /// # Errors
    /// Returns [`StoreError`] if the store could not be written, or no member of a layout could be reached.
    pub async fn forget(&self, id: &str) -> Result<bool, StoreError> {
        let was_found = self.forget_entry(id).await?;
        #[cfg(feature = "messages")]
        if self.rows.forget(id).await.map_err(StoreError::Aborted)? {
            return Ok(true);
        }
        Ok(was_found)
    }

    async fn forget_entry(&self, id: &str) -> Result<bool, StoreError> {
        let forgotten = id.to_owned();
        let callback = Box::new(move |current: Option<&Value>| {
            let Some(desc) = current.and_then(|value| value.downcast_ref::<Desc>()) else { return CasAction::Keep };
            let mut desc = desc.clone();
            match desc.instances.remove(forgotten.as_str()) {
                Some(_) => CasAction::Write(Value::new(desc)),
                None => CasAction::Keep,
            }
        });
        let outcome = self.store.cas(&self.shared.key, callback).await?;
        match (outcome, &self.mirror) {
            (CasOutcome::Written { .. }, _) => Ok(true),
            (CasOutcome::Unchanged, None) => Ok(false),
            (CasOutcome::Unchanged, Some(mirror)) => forget_in_secondary(mirror, &self.shared.key, id).await,
        }
    }
}

/// Returns `true` if a subscriber may want debug spans. Even a disabled span adds much to the cost of a lookup.
#[inline]
fn may_trace() -> bool {
    tracing::Level::DEBUG <= tracing::level_filters::LevelFilter::current()
}

/// Writes a tombstone for an instance to the secondary store, if the instance exists there.
async fn forget_in_secondary(mirror: &MirrorShared, key: &str, id: &str) -> Result<bool, StoreError> {
    let other = mirror.side(mirror.view.load().primary.other());
    let found = other.get_latest(key).await?;
    let ring = found.as_ref().and_then(|entry| entry.value.downcast_ref::<Desc>());
    let Some((id, instance)) = ring.and_then(|ring| ring.live().find(|(known, _)| ***known == *id)) else {
        return Ok(false);
    };
    let buried = (id.clone(), instance.tombstone(mirror.env.now().unix_secs()));
    other.join(key, Value::new(Desc { instances: [buried].into_iter().collect(), ..Desc::default() })).await?;
    Ok(true)
}

impl std::fmt::Debug for RingHandle {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RingHandle").field("name", &self.name).finish_non_exhaustive()
    }
}
