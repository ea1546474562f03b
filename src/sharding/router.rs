//! Locates keys in a shard table, and controls this node's part in it.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use annulus_core::sharding::{Input, Peer, ShardTable, ShardingEvent, ShardingStatus, shard_of_key};
use futures_core::Stream;
use futures_util::{StreamExt as _, stream};
use tokio::sync::broadcast::error::RecvError;

use super::{ShardError, ShardGuard};
use crate::actors::sharding::run::Entry;
use crate::actors::sharding::table::{Table, Waiter};
use crate::node::{Node, RingHandle};

/// How often a call checks the progress of a change that involves all participants.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The place where a request must be served.
#[derive(Debug)]
pub enum Location {
    /// On this node. Hold the guard until the request has finished.
    Local(ShardGuard),
    /// On another instance.
    Remote(Peer),
}

/// The result of [`ShardRouter::owner`]. It dereferences to a [`Peer`], which you can clone to keep it.
pub struct ShardOwner {
    owners: arc_swap::Guard<Arc<ShardTable>>,
    shard: u32,
}

impl std::ops::Deref for ShardOwner {
    type Target = Peer;

    #[inline]
    fn deref(&self) -> &Peer {
        self.owners.owner_of_shard(self.shard).expect("the snapshot had an owner when this was created")
    }
}

impl fmt::Debug for ShardOwner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&**self, f)
    }
}

/// A handle for locating keys in a shard table. It is `Send + Sync` and cheap to clone.
///
/// Hash keys with [`key_hash`](crate::key_hash).
///
/// # Examples
///
/// Serve a request on the node that runs its shard. With the feature `routing`, the method `route` does this for HTTP.
/// If the remote owner is unreachable, call [`ShardRouter::relocate`].
///
/// ```
/// use annulus::key_hash;
/// use annulus::sharding::{Location, ShardError, ShardRouter};
///
/// # async fn serve(_: u32) {}
/// # async fn forward(_: &str) {}
/// async fn handle(router: &ShardRouter, tenant: &str) -> Result<(), ShardError> {
///     match router.locate(key_hash(tenant)).await? {
///         // A planned move waits for the guard.
///         Location::Local(guard) => serve(guard.shard()).await,
///         Location::Remote(peer) => forward(&peer.addr).await,
///     }
///     Ok(())
/// }
/// ```
#[derive(Clone)]
pub struct ShardRouter {
    pub(super) table: Arc<Table>,
    pub(super) ring: Arc<RingHandle>,
}

impl ShardRouter {
    /// Returns the table's name.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.table.name
    }

    /// Returns the ring whose instances run the shards.
    #[must_use]
    pub fn ring(&self) -> &RingHandle {
        &self.ring
    }

    /// Returns the number of shards.
    #[must_use]
    pub fn shards(&self) -> u32 {
        self.table.shards
    }

    /// Returns the shard that contains a key. The result is the same in every version of Annulus.
    #[inline]
    #[must_use]
    pub fn shard_of(&self, key: u32) -> u32 {
        shard_of_key(key, self.table.shards)
    }

    /// Returns the instance that runs a key's shard, or `None` while the shard is in transit. Does not allocate.
    #[inline]
    #[must_use]
    pub fn owner(&self, key: u32) -> Option<ShardOwner> {
        let owners = self.table.owners.load();
        let shard = self.shard_of(key);
        owners.owner_of_shard(shard)?;
        Some(ShardOwner { owners, shard })
    }

    /// Returns the current owners of all shards. Use it for many lookups in a row.
    #[doc(hidden)]
    #[must_use]
    pub fn table(&self) -> Arc<ShardTable> {
        self.table.owners.load_full()
    }

    /// Like [`ShardRouter::locate`], but returns `None` instead of waiting.
    #[must_use]
    pub fn try_locate(&self, key: u32) -> Option<Location> {
        let shard = self.shard_of(key);
        self.enter(shard, Entry::Routed).map(Location::Local).or_else(|| self.remote_owner(shard).map(Location::Remote))
    }

    /// Returns where a request for a key must be served. Waits while the key's shard is in transit.
    ///
    /// The instance that receives a forwarded request must locate the key again, because the shard may have moved on.
    ///
    /// # Errors
    /// Returns [`ShardError`] if the shard stays in transit for too long, too many requests are waiting, or the node has
    /// ended.
    pub async fn locate(&self, key: u32) -> Result<Location, ShardError> {
        self.wait_for(key, || self.try_locate(key)).await
    }

    /// Like [`ShardRouter::locate`], but also waits while `failed` is the owner. Call it if `failed` is unreachable.
    ///
    /// # Errors
    /// As [`ShardRouter::locate`].
    pub async fn relocate(&self, key: u32, failed: &Peer) -> Result<Location, ShardError> {
        let has_failed = |location: &Location| matches!(location, Location::Remote(peer) if peer == failed);
        self.wait_for(key, || self.try_locate(key).filter(|location| !has_failed(location))).await
    }

    async fn wait_for(&self, key: u32, find: impl Fn() -> Option<Location>) -> Result<Location, ShardError> {
        if let Some(location) = find() {
            return Ok(location);
        }
        let shard = self.shard_of(key);
        let limits = self.table.limits;
        let _waiter = Waiter::admit(&self.table).ok_or(ShardError::TooManyWaiting { shard, limit: limits.count })?;
        match tokio::time::timeout(limits.time, self.table.wait(find)).await {
            Ok(location) => location.ok_or(ShardError::Closed),
            Err(_) => Err(ShardError::Timeout { shard, after: limits.time }),
        }
    }

    pub(super) fn enter(&self, shard: u32, entry: Entry) -> Option<ShardGuard> {
        ShardGuard::enter(self.table.served[shard as usize].load_full()?, entry)
    }

    pub(super) fn remote_owner(&self, shard: u32) -> Option<Peer> {
        self.table.owners.load().owner_of_shard(shard).filter(|owner| owner.id != self.table.own_id).cloned()
    }

    /// Runs `work` until this node ends or leaves the table. `failure` wraps the reason if the work fails.
    pub(super) async fn while_joined(
        &self,
        failure: fn(String) -> ShardError,
        work: impl Future<Output = Result<(), String>>,
    ) -> Result<(), ShardError> {
        tokio::select! {
            biased;
            _ = self.table.wait(|| self.table.summary.borrow().left) => Err(ShardError::Closed),
            outcome = work => outcome.map_err(failure),
        }
    }

    /// Waits until every shard runs where it should, as far as this node knows. There is no built-in timeout.
    ///
    /// # Errors
    /// Returns [`ShardError::Refused`] if this node cannot take part, and [`ShardError::Closed`] if it ends first.
    pub async fn settled(&self) -> Result<(), ShardError> {
        let table = &self.table;
        let is_open = |shard: u32| table.served[shard as usize].load().is_some() || self.remote_owner(shard).is_some();
        let check = || {
            let summary = table.summary.borrow();
            let refused = summary.refusal.clone().map(|reason| Err(ShardError::Refused(reason)));
            refused.or_else(|| (summary.settled && (0..table.shards).all(is_open)).then_some(Ok(())))
        };
        table.wait(check).await.unwrap_or(Err(ShardError::Closed))
    }

    /// Gives this node's shards to the other instances, and waits until those run them. The node keeps routing
    /// requests, and accepts no shards until [`ShardRouter::resume`] is called or its process restarts.
    ///
    /// [`Node::leave`] drains all tables by itself. A [read-only](RingHandle::set_read_only) instance is drained too.
    ///
    /// # Errors
    /// Returns [`ShardError::NoSuccessor`] if no other instance accepts shards. The drain stays in effect.
    pub async fn drain(&self) -> Result<(), ShardError> {
        self.table.send(Input::Drain(true));
        let mut has_begun = false;
        let check = || {
            let summary = self.table.summary.borrow();
            has_begun |= summary.draining;
            match (summary.draining, summary.drained, summary.has_successor) {
                (false, ..) => has_begun.then_some(Err(ShardError::Resumed)),
                (true, true, _) => Some(Ok(())),
                (true, false, false) => Some(Err(ShardError::NoSuccessor)),
                (true, false, true) => None,
            }
        };
        self.table.wait(check).await.unwrap_or(Err(ShardError::Closed))
    }

    /// Accepts shards again after [`ShardRouter::drain`].
    pub fn resume(&self) {
        self.table.send(Input::Drain(false));
    }

    /// Hands over or stops this node's shards, and leaves the table. The handle keeps routing requests
    /// until the table is started again on this node. It then returns [`ShardError::Closed`]; use the new handle.
    ///
    /// # Errors
    /// Returns [`ShardError::HandoffTimeout`] if that took longer than the handoff timeout, and [`ShardError::Closed`]
    /// if the node ends first.
    pub async fn stop(&self) -> Result<(), ShardError> {
        self.table.send(Input::Leave);
        match self.table.left().await {
            Some(true) => Ok(()),
            Some(false) => Err(ShardError::HandoffTimeout),
            None => Err(ShardError::Closed),
        }
    }

    /// Returns a serializable snapshot of the table, with each shard's owner, epoch and moves.
    #[must_use]
    pub fn status(&self) -> ShardingStatus {
        self.table.status()
    }

    /// Returns a stream of the events from now on. A consumer that is 64 events behind misses the oldest. The stream
    /// ends when the node does.
    pub fn events(&self) -> impl Stream<Item = ShardingEvent> + Send + Unpin + use<> {
        let events = stream::unfold(self.table.events.subscribe(), |mut events| async move {
            loop {
                match events.recv().await {
                    Ok(event) => return Some((event, events)),
                    Err(RecvError::Lagged(_)) => {}
                    Err(RecvError::Closed) => return None,
                }
            }
        });
        Box::pin(events.take_until(self.table.ended.clone().cancelled_owned()))
    }
}

impl AsRef<Self> for ShardRouter {
    fn as_ref(&self) -> &Self {
        self
    }
}

impl fmt::Debug for ShardRouter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ShardRouter")
            .field("name", &self.name())
            .field("shards", &self.shards())
            .finish_non_exhaustive()
    }
}

impl Node {
    /// Returns the shard tables that were started on this node, including those used only for routing.
    #[must_use]
    pub fn shard_tables(&self) -> Vec<ShardRouter> {
        let router = |table: Arc<Table>| Some(ShardRouter { ring: Arc::new(self.ring(&table.ring.name)?), table });
        self.sharding().tables().into_iter().filter_map(router).collect()
    }
}
