//! Sharded actors and tasks: each shard runs on one instance, and moves in order when instances come and go.
//!
//! [backends-page]: crate::stores::backend
//! [balancing-rules]: crate#the-manual "docs/reference/sharding.md"
//! [doubling-shards]: crate#the-manual "docs/reference/sharding.md"
//! [handlers-that-await]: crate#the-manual "docs/messages.md"
//! [kubernetes-page]: crate#the-manual "kubernetes/README.md"
//! [leases-page]: crate#the-manual "docs/reference/leases.md"
//! [lost-lease-store]: crate#the-manual "docs/reference/leases.md"
//! [messages-page]: crate#the-manual "docs/messages.md"
//! [migration-page]: crate#the-manual "docs/migration.md"
//! [outages-of-the-lease-store]: crate#the-manual "docs/reference/sharding.md"
//! [partitions-without-leases]: crate#the-manual "docs/reference/sharding.md"
//! [route-requests]: crate::embedding#route-requests
//! [seeds]: crate#the-manual "docs/concepts.md"
//! [time-limits-of-a-move]: crate#the-manual "docs/reference/sharding.md"
//! [tutorial-page]: crate#the-manual "docs/tutorial.md"
//! [warning-signs]: crate#the-manual "docs/reference/metrics.md"
//!
#![cfg_attr(any(doc, doctest), doc = include_str!("../docs/sharding.md"))]

mod actix_shards;
mod balancing;
mod builder;
mod error;
mod lease_move;
mod lease_store;
#[cfg(feature = "messages")]
mod messages;
mod router;
mod shard;

use std::fmt;
use std::marker::PhantomData;
use std::ops::Deref;
use std::time::Duration;

pub use annulus_core::claims::LeaseParticipant;
/// (Requires the feature `messages`.)
#[cfg(feature = "messages")]
pub use annulus_core::sharding::frame::MessageErrorKind;
pub use annulus_core::sharding::{
    BalancingStatus, InstanceShards, LeaseStatus, Origin, Peer, ShardState, ShardStatus, ShardingCounters,
    ShardingEvent, ShardingStatus, StopReason,
};

pub use self::actix_shards::{ActorsBuilder, StopShard};
pub use self::builder::ShardingBuilder;
pub use self::error::{ShardError, ShardingError};
pub use self::lease_store::LeaseStore;
#[cfg(feature = "messages")]
pub use self::messages::TasksBuilder;
pub use self::router::{Location, ShardOwner, ShardRouter};
pub use self::shard::{Local, OwnedShard, ShardGuard};
/// (Requires the feature `messages`.)
#[cfg(feature = "messages")]
pub use crate::actors::messages::{error::MessageError, handler::ShardMessage};
/// (Requires the feature `messages`.)
#[cfg(feature = "messages")]
pub use crate::actors::sharding::messages::state::StateError;
use crate::actors::sharding::run::Entry;
use crate::node::RingHandle;

/// The lease duration of [`Sharding::singleton`].
const SINGLETON_LEASE: Duration = Duration::from_secs(10);

/// A shard table in which this node runs shards. `T` is the handle to a running shard, such as an actor's address.
///
/// It dereferences to [`ShardRouter`], which locates keys and controls the table. Clones are cheap. The shards keep
/// running when the last clone is dropped, until [`ShardRouter::stop`] is called or the node ends.
pub struct Sharding<T = ()> {
    router: ShardRouter,
    handle: PhantomData<fn() -> T>,
}

impl Sharding {
    /// Returns a builder for the table `name`, with `shards` shards on the instances of `ring`.
    ///
    /// Only instances that start the same table run its shards. Use at least ten shards per instance of the largest
    /// fleet that you expect, because the number cannot change later.
    pub fn builder(ring: &RingHandle, name: impl Into<String>, shards: u32) -> ShardingBuilder {
        ShardingBuilder::new(ring.clone(), name.into(), shards)
    }

    /// Runs `job` on one instance at a time, under a lease of 10 s.
    ///
    /// The job's future is dropped when the job moves or the lease lapses. If the job returns or panics, it starts again
    /// after a second. For another lease duration, use [`Sharding::singleton_with_lease`]. For an orderly stop,
    /// [build](Sharding::builder) a table of one shard.
    ///
    /// ```no_run
    /// # use annulus::sharding::{LeaseStore, Sharding, ShardingError};
    /// # async fn send_invoices(_: u64) {}
    /// # async fn example(ring: annulus::RingHandle) -> Result<(), ShardingError> {
    /// Sharding::singleton(&ring, "invoices", LeaseStore::node(), |shard| async move {
    ///     loop {
    ///         send_invoices(shard.epoch()).await;
    ///     }
    /// })
    /// .await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// As [`ShardingBuilder::start`].
    pub async fn singleton<F>(
        ring: &RingHandle,
        name: impl Into<String>,
        store: impl Into<LeaseStore>,
        job: impl Fn(OwnedShard) -> F + Send + Sync + 'static,
    ) -> Result<Self, ShardingError>
    where
        F: Future<Output = ()> + Send + 'static,
    {
        Self::singleton_with_lease(ring, name, store, SINGLETON_LEASE, job).await
    }

    /// Like [`Sharding::singleton`], with a lease of this duration. See [`ShardingBuilder::leases`] for its effects.
    ///
    /// # Errors
    /// As [`ShardingBuilder::start`].
    pub async fn singleton_with_lease<F>(
        ring: &RingHandle,
        name: impl Into<String>,
        store: impl Into<LeaseStore>,
        lease: Duration,
        job: impl Fn(OwnedShard) -> F + Send + Sync + 'static,
    ) -> Result<Self, ShardingError>
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let until_stopped = move |shard: OwnedShard| {
            let job = job(shard.clone());
            async move {
                tokio::select! {
                    biased;
                    _ = shard.stopping() => {}
                    () = job => {}
                }
            }
        };
        Self::builder(ring, name, 1).leases(store, lease).start(until_stopped).await
    }
}

impl<T> Sharding<T> {
    const fn new(router: ShardRouter) -> Self {
        Self { router, handle: PhantomData }
    }

    /// Returns the handle to a key's shard if that shard runs on this node. The shard does not stop while the result
    /// exists, so keep it until the shard has responded.
    ///
    /// Call this behind a routing layer, or while you hold the guard from [`ShardRouter::locate`]. A planned move then
    /// never makes it fail.
    ///
    /// # Errors
    /// Returns [`ShardError::NotLocal`] if the shard does not run on this node.
    pub fn local(&self, key: u32) -> Result<Local<T>, ShardError> {
        let shard = self.shard_of(key);
        let not_local = || ShardError::NotLocal { shard, owner: self.router.remote_owner(shard) };
        self.router.enter(shard, Entry::Handle).map(Local::new).ok_or_else(not_local)
    }

    /// Returns the table's router, which locates keys but is not generic over the shard handle type `T`.
    #[must_use]
    pub fn router(&self) -> ShardRouter {
        self.router.clone()
    }
}

impl<T> Clone for Sharding<T> {
    fn clone(&self) -> Self {
        Self::new(self.router())
    }
}

impl<T> Deref for Sharding<T> {
    type Target = ShardRouter;

    fn deref(&self) -> &ShardRouter {
        &self.router
    }
}

impl<T> AsRef<ShardRouter> for Sharding<T> {
    fn as_ref(&self) -> &ShardRouter {
        &self.router
    }
}

impl<T> fmt::Debug for Sharding<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Sharding").field(&self.router).finish()
    }
}
