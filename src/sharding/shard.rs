//! The handles that a shard's task and its requests hold.

use std::fmt;
use std::marker::PhantomData;
use std::ops::Deref;
use std::sync::Arc;

use annulus_core::sharding::{Origin, StopReason};

use super::ShardRouter;
use crate::actors::sharding::run::{Entry, Run, Served};

/// One run of a shard on this node, passed to the shard's task or actor. Clones are cheap.
///
/// # Examples
///
/// This task for [`ShardingBuilder::start`](super::ShardingBuilder::start) saves its state before the shard moves:
///
/// ```
/// use annulus::sharding::{OwnedShard, StopReason};
///
/// # async fn load(_: u32) -> u64 { 0 }
/// # async fn next_amount(_: u32) -> u64 { 1 }
/// # async fn save(_: u32, _: u64, _: u64) {}
/// async fn run(shard: OwnedShard) {
///     let mut total = load(shard.id()).await;
///     let reason = loop {
///         tokio::select! {
///             reason = shard.stopping() => break reason,
///             amount = next_amount(shard.id()) => total += amount,
///         }
///     };
///     if matches!(reason, StopReason::Handoff(_) | StopReason::Shutdown) {
///         // With leases, the epoch lets the database reject the write of an earlier owner.
///         save(shard.id(), shard.epoch(), total).await;
///     }
/// }
/// ```
#[derive(Clone)]
pub struct OwnedShard(pub(super) Arc<Ownership>);

pub(super) struct Ownership {
    pub(super) run: Arc<Run>,
    router: ShardRouter,
}

impl OwnedShard {
    pub(super) fn new(run: Arc<Run>, router: ShardRouter) -> Self {
        Self(Arc::new(Ownership { run, router }))
    }

    /// Returns the shard's number, counted from 0.
    #[must_use]
    pub fn id(&self) -> u32 {
        self.0.run.shard
    }

    /// Returns the shard's table, through which the shard can reach other keys.
    ///
    /// # Calls between shards
    ///
    /// A handler can ask or tell any shard through this router, and with `ResponseActFuture` also its own. A shard that
    /// is about to move still accepts the calls that its handlers in progress may be waiting for. Make such calls in
    /// the future that the handler returns. Calls from a spawned task wait for the move.
    ///
    /// An ask waits until its deadline if it leads back to a shard which awaits it in an `AtomicResponse` or in a
    /// task's handler. `docs/reference/sharding.md` in the repository covers calls during a stop.
    #[must_use]
    pub fn router(&self) -> &ShardRouter {
        &self.0.router
    }

    /// Returns the fencing token. With leases, it is greater than that of every earlier run of this shard on any node.
    /// Without leases, it is always 0.
    #[must_use]
    pub fn epoch(&self) -> u64 {
        self.0.run.epoch
    }

    /// Returns how the shard's previous run ended, and on which instance.
    #[must_use]
    pub fn origin(&self) -> &Origin {
        &self.0.run.origin
    }

    /// Returns `true` if this run has not ended and its lease, if any, is valid. A shard that is stopping is still
    /// held.
    ///
    /// The process can be paused right after the call, so protect external writes with [`OwnedShard::epoch`].
    #[must_use]
    pub fn is_held(&self) -> bool {
        self.0.run.is_held()
    }

    /// Adds to the load by which the shard is [placed](super::ShardingBuilder::balance_by_load). From the first call
    /// on, this run's requests no longer count as load.
    ///
    /// Use one fine unit for all shards of the table, such as microseconds of CPU time or bytes. If some shards may
    /// never have a cost, charge 0 when a shard starts.
    pub fn charge(&self, cost: u64) {
        self.0.run.meter.charge(cost);
    }

    /// Waits until the shard must stop and its requests on this node have finished. The task should then save the
    /// shard's state and return. Cancel safe.
    pub async fn stopping(&self) -> StopReason {
        self.0.run.stopping().await
    }
}

impl fmt::Debug for OwnedShard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("OwnedShard").field("id", &self.id()).field("epoch", &self.epoch()).finish_non_exhaustive()
    }
}

/// A request in progress on a local shard. A planned move waits for all guards, for up to a quarter of the handoff
/// timeout. A move for load is called off if a guard remains.
pub struct ShardGuard(Arc<Served>, Entry);

impl ShardGuard {
    pub(super) fn enter(served: Arc<Served>, entry: Entry) -> Option<Self> {
        served.run.enter(entry).then(|| Self(served, entry))
    }

    /// Returns the shard's number.
    #[must_use]
    pub fn shard(&self) -> u32 {
        self.0.run.shard
    }

    /// Returns the shard's [fencing token](OwnedShard::epoch).
    #[must_use]
    pub fn epoch(&self) -> u64 {
        self.0.run.epoch
    }
}

impl Clone for ShardGuard {
    fn clone(&self) -> Self {
        self.0.run.enter_again(self.1);
        Self(self.0.clone(), self.1)
    }
}

impl Drop for ShardGuard {
    fn drop(&mut self) {
        self.0.run.exit(self.1);
    }
}

impl fmt::Debug for ShardGuard {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ShardGuard").field("shard", &self.shard()).field("epoch", &self.epoch()).finish()
    }
}

/// The handle to a shard on this node, returned by [`Sharding::local`](super::Sharding::local). It holds a
/// [`ShardGuard`].
#[derive(Debug)]
pub struct Local<T> {
    guard: ShardGuard,
    handle: PhantomData<fn() -> T>,
}

impl<T> Local<T> {
    pub(super) const fn new(guard: ShardGuard) -> Self {
        Self { guard, handle: PhantomData }
    }

    /// Returns the guard, which has the shard's number and epoch.
    #[must_use]
    pub const fn guard(&self) -> &ShardGuard {
        &self.guard
    }
}

impl<T: 'static> Deref for Local<T> {
    type Target = T;

    fn deref(&self) -> &T {
        self.guard.0.handle.downcast_ref().expect("all shards of a table have the same type of handle")
    }
}
