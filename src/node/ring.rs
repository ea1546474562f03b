//! A ring as its users hold it.

mod changes;
mod shards;
mod view;

use std::sync::Arc;
use std::time::Duration;

use actix::Recipient;
use annulus_core::kv::{CasAction, CasOutcome, SharedStore, StoreError, Value};
use annulus_core::ring::{Batch, Desc, Operation, Owner, ReplicationSet, RingError, RingInstance, Shard, Snapshot};
use arc_swap::ArcSwap;
use tokio::sync::watch;

pub use self::shards::{ShardChange, shard_of};
pub use self::view::RingView;
use super::blocking;
use super::error::{NotReady, ReadOnlyError, WaitError};
use super::status::RingStatus;
use super::wait;
use crate::actors::ask::ask;
use crate::actors::exit::Exit;
use crate::actors::heartbeat::hand_over::ShardSizes;
use crate::actors::heartbeat::shared::{HeartbeatShared, OwnInstance};
use crate::actors::mirror::shared::MirrorShared;
use crate::actors::protocol::SetReadOnly;
#[cfg(feature = "routing")]
use crate::actors::ring_watcher::routed::RoutedTo;
use crate::actors::ring_watcher::shared::RingShared;
use crate::actors::shadow::ShadowRing;
use crate::actors::system::System;
use crate::actors::system::rings::RingEntry;

/// Looks up owners in one ring. `Send + Sync + Clone`, cheap to clone, never waits and never allocates on a lookup.
#[derive(Clone)]
pub struct RingHandle {
    name: Arc<str>,
    snapshot: Arc<ArcSwap<Snapshot>>,
    /// The same ring as the other store of a migration has it, when lookups are compared.
    shadow: Option<Arc<ShadowRing>>,
    shared: Arc<RingShared>,
    /// Absent when this node only reads the ring.
    heartbeat: Option<Arc<HeartbeatShared>>,
    /// The actor that keeps it.
    keeper: Option<Recipient<SetReadOnly>>,
    store: SharedStore,
    /// Both stores, where there are two.
    mirror: Option<Arc<MirrorShared>>,
    shard_sizes: Option<ShardSizes>,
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
            exit: system.tree.exit(),
        }
    }

    /// The ring's name.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Who owns a key now, for this operation. Reads the published snapshot: no await, no lock, no allocation up to a
    /// replication factor of 8. Hash keys with [`key_hash`](crate::key_hash).
    ///
    /// # Errors
    /// [`RingError`]: the ring is empty, or too few of the key's owners are healthy.
    pub fn get(&self, key: u32, operation: Operation) -> Result<ReplicationSet, RingError> {
        let _traced = self.traced(key);
        let answer = self.snapshot.load_full().into_get(key, operation);
        if let Some(shadow) = &self.shadow {
            shadow.saw(key, operation, &answer.as_ref().map(ReplicationSet::replicas).map_err(Clone::clone));
        }
        answer
    }

    /// The one instance to ask for a key, also where its owner is gone: see [`Snapshot::owner`]. For work that any
    /// instance can take over.
    #[must_use]
    pub fn owner(&self, key: u32, operation: Operation) -> Option<Owner> {
        let _traced = self.traced(key);
        self.snapshot.load_full().into_owner(key, operation)
    }

    /// A span `lookup`, where somebody wants that: what it takes to make one is more than the look-up itself.
    #[inline]
    fn traced(&self, key: u32) -> Option<tracing::span::EnteredSpan> {
        let wanted = tracing::Level::DEBUG <= tracing::level_filters::LevelFilter::current();
        wanted.then(|| tracing::debug_span!("lookup", ring = %self.name, key).entered())
    }

    /// A look at the ring for one loop that asks it all the time.
    #[must_use]
    pub fn view(&self) -> RingView {
        RingView::new(self.snapshot.clone(), self.shadow.clone())
    }

    /// All instances that must be asked to reach every key.
    ///
    /// # Errors
    /// [`RingError`], as [`RingHandle::get`].
    pub fn get_all(&self, operation: Operation) -> Result<ReplicationSet, RingError> {
        self.snapshot.load_full().get_all(operation)
    }

    /// Asks the owners of many keys, each once for all of its keys, and is ready when every key has a quorum: see
    /// [`Snapshot::batch`].
    pub fn batch<F, E>(
        &self,
        operation: Operation,
        keys: &[u32],
        call: impl FnMut(&RingInstance, &[usize]) -> F,
    ) -> Batch<F, E>
    where
        F: Future<Output = Result<(), E>>,
    {
        let snapshot = self.snapshot.load_full();
        if let Some(shadow) = &self.shadow {
            // As many as tell whether the stores agree: each is looked up once more.
            keys.iter().take(16).for_each(|key| shadow.saw(*key, operation, &snapshot.replicas(*key, operation)));
        }
        snapshot.batch(operation, keys, call)
    }

    /// The instances that a tenant's data is on, for shuffle sharding: see [`Snapshot::shuffle_shard`]. `size` is what
    /// the application allows the tenant; 0 is all.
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
    pub fn shuffle_shard(&self, tenant: &str, size: usize) -> Shard {
        self.snapshot.load_full().shuffle_shard(tenant, size)
    }

    /// The shard of a tenant, as large as the application says
    /// ([`NodeBuilder::shard_sizes`](super::NodeBuilder::shard_sizes));
    /// the whole ring where it says nothing.
    #[must_use]
    pub fn tenant_shard(&self, tenant: &str) -> Shard {
        self.shuffle_shard(tenant, self.shard_size(tenant).unwrap_or(0))
    }

    /// How many instances the application gives a tenant, 0 being all; `None` where it does not say.
    #[must_use]
    pub fn shard_size(&self, tenant: &str) -> Option<usize> {
        self.shard_sizes.as_ref().map(|size| size(&self.name, tenant))
    }

    /// [`RingHandle::shuffle_shard`] with all instances that were in it within the `lookback`: to read what was written
    /// meanwhile. See [`Snapshot::shuffle_shard_with_lookback`].
    #[must_use]
    pub fn shuffle_shard_with_lookback(&self, tenant: &str, size: usize, lookback: Duration) -> Shard {
        let now = self.shared.env.now().unix;
        self.snapshot.load_full().shuffle_shard_with_lookback(tenant, size, lookback, now)
    }

    /// The snapshot itself, for many lookups that must agree with each other.
    #[must_use]
    pub fn snapshot(&self) -> Arc<Snapshot> {
        self.snapshot.load_full()
    }

    /// The id of this node's own instance.
    #[cfg(feature = "routing")]
    pub(crate) fn own_id(&self) -> Option<&str> {
        self.shared.own.as_deref()
    }

    /// Counts a request that was routed by this ring.
    #[cfg(feature = "routing")]
    pub(crate) fn routed(&self, to: RoutedTo) {
        self.shared.routed.count(to);
    }

    /// The ring value as last delivered by the store, tombstones included.
    #[must_use]
    pub fn desc(&self) -> Desc {
        self.snapshot.load().desc().clone()
    }

    /// How this node's own instance is doing, or `None` when this node only reads the ring.
    #[must_use]
    pub fn own(&self) -> Option<Arc<OwnInstance>> {
        self.heartbeat.as_ref().map(|heartbeat| heartbeat.own.load_full())
    }

    /// Has this node's instance take reads only from now on, or writes again, and waits until the ring says so. It
    /// keeps its tokens and its state: what changes is that shards of tenants are made of the others
    /// ([`RingHandle::shuffle_shard`]), so that it empties before it goes. It is remembered over restarts, as long as
    /// the ring has the instance.
    ///
    /// # Errors
    /// [`ReadOnlyError`] when this node only reads the ring, or has ended.
    pub async fn set_read_only(&self, read_only: bool) -> Result<(), ReadOnlyError> {
        let (Some(keeper), Some(id)) = (&self.keeper, self.shared.own.as_deref()) else {
            return Err(ReadOnlyError::NotJoined { ring: self.name.to_string() });
        };
        // Without an answer the node has ended, which is what the wait says.
        let _ = ask(keeper.clone(), u32::MAX, || SetReadOnly(read_only)).await;
        self.wait_until(|ring| ring.instance(id).is_some_and(|own| own.read_only == read_only)).await?;
        Ok(())
    }

    /// Why this node is not ready to serve in this ring, if it is not.
    #[must_use]
    pub fn not_ready(&self) -> Option<NotReady> {
        let reason = self.own()?.not_ready.clone()?;
        Some(NotReady::Ring { ring: self.name.to_string(), reason })
    }

    /// The ring for people and scripts.
    #[must_use]
    pub fn status(&self) -> RingStatus {
        self.status_of(&self.snapshot())
    }

    /// The same, with the tokens of every instance.
    #[must_use]
    pub fn status_with_tokens(&self) -> RingStatus {
        let snapshot = self.snapshot();
        let mut status = self.status_of(&snapshot);
        // Both are in the order of ids.
        for (shown, instance) in status.instances.iter_mut().zip(snapshot.instances()) {
            shown.token_list = Some(instance.tokens.to_vec());
        }
        status
    }

    fn status_of(&self, snapshot: &Snapshot) -> RingStatus {
        let own = self.own().map(|own| OwnInstance::clone(&own));
        RingStatus::of(&self.name, snapshot, own, self.shared.env.now())
    }

    /// Waits until at least this many instances are ACTIVE and heartbeat. Lookups may need more: a quorum of the
    /// replication factor.
    ///
    /// # Errors
    /// [`WaitError`], as [`RingHandle::wait_until`].
    pub async fn wait_for_instances(&self, count: usize) -> Result<(), WaitError> {
        self.wait_until(|snapshot| snapshot.healthy_count(Operation::WriteNoExtend) >= count).await
    }

    /// [`RingHandle::wait_for_instances`] for plain threads, which need no executor, and for so long at most.
    ///
    /// Not for asynchronous code: it would hold up its thread.
    ///
    /// # Errors
    /// [`WaitError`] when the time is over, or the node has ended.
    pub fn wait_for_instances_blocking(&self, count: usize, longest: Duration) -> Result<(), WaitError> {
        let late = WaitError::Late { ring: self.name.to_string(), after: longest };
        blocking::wait(&self.shared.env, longest, self.wait_for_instances(count)).unwrap_or(Err(late))
    }

    /// Waits until the snapshot satisfies a condition; it is asked again with every new snapshot. Bound it with a
    /// timeout.
    ///
    /// # Errors
    /// [`WaitError`] when the node has ended, so that the condition cannot come true any more.
    pub async fn wait_until(&self, condition: impl Fn(&Arc<Snapshot>) -> bool) -> Result<(), WaitError> {
        let look = move || condition(&self.snapshot()).then_some(());
        let waited = wait::until(self.shared.published.subscribe(), self.exit.clone(), look).await;
        waited.map_err(|exit| WaitError::Ended { ring: self.name.to_string(), exit })
    }

    /// Removes an instance from the ring, as an operator does with one that will not come back. One that is alive
    /// registers itself again with its next heartbeat. Of two stores, one that only the other has is removed there: it
    /// may be of another cluster that came by an address of ours. Returns whether it was there.
    ///
    /// # Errors
    /// [`StoreError`] when the store could not be written.
    pub async fn forget(&self, id: &str) -> Result<bool, StoreError> {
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
            (CasOutcome::Unchanged, Some(mirror)) => forget_in_other(mirror, &self.shared.key, id).await,
        }
    }
}

/// Buries an instance in the store that is not primary, if it is alive there.
async fn forget_in_other(mirror: &MirrorShared, key: &str, id: &str) -> Result<bool, StoreError> {
    let other = mirror.side(mirror.views.borrow().primary.other());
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
