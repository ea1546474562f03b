//! Replicated rows: your service supplies a type and a directory, and Annulus keeps each row on several instances.
//!
//! Requires the feature `row-store`, or only `messages` if you implement [`RowStore`] on your own database. Implement
//! [`Row`] for your data. Annulus then routes writes and reads, moves rows when instances join or leave, refills empty
//! disks and repairs missed writes. `docs/replication.md` in the repository is the guide.
//!
//! ```no_run
//! use annulus::rows::{DiskStore, Replicated, Row, RowKey};
//! use annulus::{Config, Node};
//! use serde::{Deserialize, Serialize};
//!
//! #[derive(Serialize, Deserialize, PartialEq, PartialOrd)]
//! struct Profile {
//!     name: String,
//!     version: u64,
//!     email: String,
//! }
//!
//! impl Row for Profile {
//!     fn key(&self) -> RowKey {
//!         RowKey::new(&self.name)
//!     }
//!
//!     fn merge(&mut self, other: Self) {
//!         if other > *self {
//!             *self = other;
//!         }
//!     }
//! }
//!
//! # async fn example(config: Config) -> Result<(), Box<dyn std::error::Error>> {
//! let node = Node::builder(config).replicated_rows("users", "profiles").start().await?;
//! let ring = node.ring("users").expect("the ring is configured");
//! let store = DiskStore::open("/var/lib/users/profiles")?;
//! let profiles = Replicated::builder(&ring, "profiles").start(store).await?;
//!
//! let shop = profiles.tenant("shop");
//! shop.put(&[Profile { name: "alice".into(), version: 1, email: "alice@example.com".into() }]).await?;
//! assert!(shop.get(RowKey::new("alice")).await?.is_some());
//!
//! // The disk may be deleted if this report is empty.
//! let unfinished = node.leave().await.unfinished;
//! # Ok(()) }
//! ```
//!
//! A *layout* fixes each key's replicas. The instances keep it beside their rows, and decide each change by a vote.
//! Beyond development mode, the first layout must be [founded](Replicated::found) once.
//!
//! # Guarantees
//!
//! A *domain* is a zone, or an instance in a ring without zones. The replication factor must be at least 3.
//!
//! - **A read that succeeds returns every row that was acknowledged before it began.** This holds through any joins,
//!   leaves, restarts and changes of shard sizes, and depends on no clock or timeout.
//! - **A request succeeds if its caller reaches all members but those of one domain** within its deadline. During a
//!   change, that applies to both layouts. A member whose disk was emptied counts as unreachable.
//! - **No acknowledged row is lost while disks are lost in one domain at a time**, until its instances are ready again.
//!   After a larger loss, the affected keys fail until an operator [accepts](Replicated::accept_loss) it.
//! - **Every row gets all its copies back without an operator**, after a missed write, a restart, an empty disk or a
//!   [`forget`](crate::RingHandle::forget).
//! - **An instance is [ready](crate::Node::ready) only when it has its rows, and a [leave](crate::Node::leave) is clean
//!   only when its disk may be deleted.** A leave that cannot move the rows within `hand_over_timeout` stays LEAVING in
//!   the ring, and reports why. With `unregister_on_shutdown: false`, a stop moves nothing and the disk is needed.
//!
//! # Limits
//!
//! - There are no transactions. A failed put may have stored any of its rows, and two reads that overlap a write can
//!   disagree. A scan is not a snapshot.
//! - A written row has at most 1 MiB as CBOR. The included store refuses a put that would merge it to more than 4 MiB.
//!   A key and a tenant's name each have at most 1,024 bytes.
//! - No guarantee covers a row after its [expiry](Row::expires_at).
//! - A record that is restored from a backup, or cloned to another disk, voids the guarantees. With the included store,
//!   that ends when a peer proves that the disk has gone back in time. Restore only the rows, as
//!   `DiskStore::open_restored` does.
//! - The ring's own lookups run ahead of the layout, so they do not show which instances have a row.
//! - In gossip, a node without a record is not ready until it has reached a seed, whatever `ready_without_seeds` is.
//!   The exception is a node whose only seed is itself, or that has none. It cannot tell its fleet from a new one until
//!   a peer contacts it, so give every instance the same seeds.

mod group_scan;
#[cfg(any(feature = "row-store", feature = "testing"))]
pub(crate) mod store;

use std::fmt;
use std::marker::PhantomData;
use std::sync::Arc;
use std::time::Duration;

pub use annulus_core::rows::model::error::{RowsError, RowsErrorKind};
pub use annulus_core::rows::model::row::{Row, RowKey, RowStore, ScannedRow, UnreadableRow};
pub use annulus_core::rows_status::ShardSizes;
pub use annulus_core::rows_status::{RowsChange, RowsHealth, RowsMember, RowsStatus};
use futures_util::stream::BoxStream;
use futures_util::{Stream, StreamExt as _};
use tokio_util::sync::DropGuard;
use tracing::Span;

pub use self::group_scan::GroupScan;
#[cfg(any(feature = "row-store", feature = "testing"))]
pub use self::store::DiskStore;
use crate::actors::instances::rows_request::RowsRequest;
use crate::actors::rows::RowSet;
use crate::actors::rows::host::Omitted;
use crate::actors::rows::requests::{Measured, RowsOperation};
use crate::actors::rows::setup::{Loader, Setup};
use crate::instances::{InstanceActorError, InstanceActors, InstanceActorsBuilder};
use crate::node::RingHandle;

/// The default deadline of a request.
const TIMEOUT: Duration = Duration::from_secs(10);

/// A handle to one set of rows in a ring. See [the module](self).
///
/// It is `Send + Sync` and cheap to clone. Its futures need a tokio runtime.
pub struct Replicated<R> {
    set: Arc<RowSet>,
    /// Ends a gateway's task.
    _gateway: Option<Arc<DropGuard>>,
    timeout: Duration,
    row: PhantomData<fn() -> R>,
}

impl<R: Row> Replicated<R> {
    /// Returns a builder for the rows `name` in `ring`. Use the same name on every node.
    pub fn builder(ring: &RingHandle, name: impl Into<String>) -> ReplicatedBuilder<R> {
        let name = name.into();
        let actors = InstanceActors::builder(ring, name.clone());
        let (node, shared) = ring.sharding();
        let setup = Setup {
            name,
            omitted: Omitted::default(),
            node: node.clone(),
            ring: shared.clone(),
            registry: ring.row_sets().clone(),
            instance: ring.instance().cloned(),
        };
        ReplicatedBuilder { setup, actors, row: PhantomData }
    }

    /// Returns a handle whose puts and gets, and each page of whose scans, fail after `timeout`. Default: 10 s.
    #[must_use]
    pub fn with_timeout(&self, timeout: Duration) -> Self {
        Self { timeout, ..self.clone() }
    }

    /// Returns a handle to the rows of one tenant. A service without tenants uses any fixed name.
    #[must_use]
    pub fn tenant(&self, name: impl AsRef<str>) -> Tenant<R> {
        Tenant { rows: self.clone(), name: name.as_ref().into() }
    }

    /// Returns the names of all tenants that have rows, in the order of their bytes. An error ends the stream.
    ///
    /// The list can include tenants whose rows have expired.
    pub fn tenants(&self) -> impl Stream<Item = Result<String, RowsError>> + Send + Unpin + use<R> {
        self.stream(Measured::begin(&self.set, RowsOperation::Scan, ""), self.set.rows.tenants(self.timeout))
    }

    /// Measures a scan, and keeps a gateway running until it ends.
    fn stream<T: Send + 'static>(
        &self,
        request: Measured,
        items: BoxStream<'static, Result<T, RowsError>>,
    ) -> BoxStream<'static, Result<T, RowsError>> {
        let gateway = self._gateway.clone();
        let items = request.stream(items).inspect(move |_| {
            let _keeps_running = &gateway;
        });
        items.boxed()
    }

    /// Founds the first layout from the ring's instances, and waits until it serves requests. Does nothing if a layout
    /// exists. The command is `annulus rows found`.
    ///
    /// Call this once, when the service is new or newly ported, and not at every start. Empty instances cannot tell a
    /// new service from one whose disks are absent. Rows that the disks already have are kept. Empty instances that are
    /// on loopback or in a test cluster found the layout by themselves.
    ///
    /// # Errors
    /// Returns [`RowsError`] if an instance does not respond, or the ring has fewer domains than replicas. Also fails
    /// if a layout exists whose members are missing in several domains.
    pub async fn found(&self, shard_sizes: ShardSizes) -> Result<(), RowsError> {
        self.set.rows.found(shard_sizes).await
    }

    /// Changes the tenants' shard sizes, and waits until their rows have moved. `change` may be called more than once.
    ///
    /// # Errors
    /// Returns [`RowsError`] if the layout has no quorum, or the change cannot finish. It may then still take effect.
    /// Sizes that would take half of the record's 4 MiB are refused.
    pub async fn resize_shards(&self, change: impl Fn(&mut ShardSizes) + Send + Sync) -> Result<(), RowsError> {
        self.set.rows.resize_shards(&change).await
    }

    /// Gives up the rows that only these [disks](RowsMember::disk) had, and waits until other instances have taken
    /// their places. The command is `annulus rows accept-loss`.
    ///
    /// Use it only if disks in several domains are lost for good. The guarantees then no longer cover earlier writes to
    /// the affected keys. Erase a disk that turns up again: it joins as a new one
    /// only if it reaches a node that knows of the loss.
    ///
    /// # Errors
    /// Returns [`RowsError`] without a change if one of the disks responds, the other members have every row, or
    /// further members are missing.
    pub async fn accept_loss(&self, disks: &[String]) -> Result<(), RowsError> {
        self.set.rows.accept_loss(disks).await
    }

    /// Queries the instances, and returns the state of the rows.
    pub async fn status(&self) -> RowsStatus {
        tokio::select! {
            biased;
            () = self.set.ended() => self.set.rows.status(),
            status = self.set.rows.fresh_status() => status,
        }
    }
}

impl<R> Clone for Replicated<R> {
    fn clone(&self) -> Self {
        Self { set: self.set.clone(), _gateway: self._gateway.clone(), timeout: self.timeout, row: PhantomData }
    }
}

impl<R> fmt::Debug for Replicated<R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let set = &self.set;
        f.debug_struct("Replicated").field("ring", &set.ring()).field("name", &set.name).finish_non_exhaustive()
    }
}

/// A builder for an instance's rows or for a gateway, returned by [`Replicated::builder`].
#[must_use]
pub struct ReplicatedBuilder<R> {
    setup: Setup,
    actors: InstanceActorsBuilder,
    row: PhantomData<fn() -> R>,
}

impl<R: Row> ReplicatedBuilder<R> {
    /// Sets the port on which the instances exchange rows, like [`InstanceActorsBuilder::port`]. Set it if your own
    /// server listens on `node.address`, and use the same port on all instances and gateways.
    pub fn port(mut self, port: u16) -> Self {
        self.actors = self.actors.port(port);
        self
    }

    /// Exchanges rows also with peers that prove neither a gossip key nor a certificate, like
    /// [`InstanceActorsBuilder::allow_unauthenticated`].
    pub fn allow_unauthenticated(mut self) -> Self {
        self.actors = self.actors.allow_unauthenticated();
        self
    }

    /// Continues traces on the replicas, like [`InstanceActorsBuilder::trace_context`].
    ///
    /// Each put, get and scan runs in a span named `rows_request`, with the fields `ring`, `rows`, `operation` and
    /// `tenant`. A request that has a context shares no message with others, which lowers the highest rate. Let `write`
    /// return an empty context for spans that are not sampled.
    pub fn trace_context(
        mut self,
        write: impl Fn(&Span) -> Vec<u8> + Send + Sync + 'static,
        read: impl Fn(&Span, &[u8]) + Send + Sync + 'static,
    ) -> Self {
        self.actors = self.actors.trace_context(write, read);
        self
    }

    /// Leaves out a rule on which the guarantees rest, so that a test can see them fail.
    #[cfg(feature = "testing")]
    #[doc(hidden)]
    pub fn omit_rule(mut self, rule: annulus_core::rows::Rule) -> Self {
        self.setup.omitted.rules.push(rule);
        self
    }

    /// Leaves out the comparison in the background, so that it hides no fault of the other repairs from a test.
    #[cfg(feature = "testing")]
    #[doc(hidden)]
    pub const fn omit_background_comparison(mut self) -> Self {
        self.setup.omitted.background_comparison = true;
        self
    }

    /// Opens the port, reads the store's record, and lets the instance join its ring.
    ///
    /// The rows are served on the calling thread, which must keep running until the node has left. The node drops the
    /// store when it ends, even if handles remain. A leave first waits for the store's running calls.
    ///
    /// # Errors
    /// Returns [`InstanceActorError`] if the rows are not [declared](crate::NodeBuilder::replicated_rows) or already
    /// run, the replication factor is below 3, or the port cannot be opened. Also fails if the store does, or if its
    /// record is damaged or belongs to another `node.id`.
    ///
    /// # Panics
    /// Panics if called outside an actix system or a [`tokio::task::LocalSet`].
    pub async fn start(self, store: impl RowStore<Row = R>) -> Result<Replicated<R>, InstanceActorError> {
        let set = start_actor(self.actors, self.setup.into_loader(store.into_any_store())?).await?;
        Ok(Replicated { set, _gateway: None, timeout: TIMEOUT, row: PhantomData })
    }

    /// Returns a handle on a node that has no store. The node need not be an instance of the ring, and opens no port.
    ///
    /// The gateway runs on the calling runtime, until the last handle is dropped or the node ends. Meanwhile the node
    /// is ready only if it knows the layout, or that there is none.
    ///
    /// # Errors
    /// Returns [`InstanceActorError`] if the replication factor is below 3, a setting is invalid or the node has ended.
    ///
    /// # Panics
    /// Panics if called outside a tokio runtime.
    pub fn start_gateway(self) -> Result<Replicated<R>, InstanceActorError> {
        self.setup.check()?;
        let (set, guard) = self.setup.start_gateway(self.actors.start_gateway()?);
        Ok(Replicated { set, _gateway: Some(Arc::new(guard)), timeout: TIMEOUT, row: PhantomData })
    }
}

/// The part of a start that does not depend on the application's types.
async fn start_actor(actors: InstanceActorsBuilder, loader: Arc<Loader>) -> Result<Arc<RowSet>, InstanceActorError> {
    let reloader = loader.clone();
    actors.actor(move |actors| reloader.clone().load(actors)).handle::<RowsRequest>().start().await?;
    loader.register()
}

impl<R> fmt::Debug for ReplicatedBuilder<R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("ReplicatedBuilder").field(&self.actors).finish()
    }
}

/// A handle to the rows of one tenant, returned by [`Replicated::tenant`]. Its futures and streams borrow nothing.
pub struct Tenant<R> {
    rows: Replicated<R>,
    name: Arc<str>,
}

impl<R: Row> Tenant<R> {
    /// Merges rows into their stored versions. Succeeds when a majority of each row's replicas has it on disk.
    ///
    /// # Errors
    /// Returns [`RowsError`]. If a row is too large or cannot be encoded, none is written. After any other error, some
    /// may be, and it is safe to repeat the call.
    pub fn put(&self, rows: &[R]) -> impl Future<Output = Result<(), RowsError>> + Send + use<R> {
        let tenant = self.clone();
        let put = self.rows.set.rows.put(&self.name, rows, self.rows.timeout);
        async move { tenant.measure(RowsOperation::Put).call(put).await }
    }

    /// Returns the merged versions of a row, or `None` if it has none or has expired.
    ///
    /// # Errors
    /// Returns [`RowsError`] if no majority of the replicas responds in time with a version that can be decoded.
    pub fn get(&self, key: RowKey) -> impl Future<Output = Result<Option<R>, RowsError>> + Send + use<R> {
        let tenant = self.clone();
        async move {
            let get = tenant.rows.set.rows.get(&tenant.name, key, tenant.rows.timeout);
            tenant.measure(RowsOperation::Get).call(get).await
        }
    }

    /// Returns all rows of the tenant, in the order of their [keys](RowKey), which begin with a hash.
    ///
    /// An error of the kind [`RowsErrorKind::BadRow`] stands for one row. Any other error ends the stream.
    pub fn scan(&self) -> impl Stream<Item = Result<R, RowsError>> + Send + Unpin + use<R> {
        let rows = &self.rows;
        rows.stream(self.measure(RowsOperation::Scan), rows.set.rows.scan(&self.name, None, rows.timeout))
    }

    /// Like [`scan`](Self::scan), but returns only the rows of a [group](RowKey::in_group), in the order of their
    /// names. The methods of the result select a page.
    pub fn scan_group(&self, group: &str) -> GroupScan<R> {
        let Self { rows, name } = self.clone();
        let request = self.measure(RowsOperation::Scan);
        GroupScan::new(group, move |range| rows.stream(request, rows.set.rows.scan(&name, Some(range), rows.timeout)))
    }

    fn measure(&self, operation: RowsOperation) -> Measured {
        Measured::begin(&self.rows.set, operation, &self.name)
    }
}

impl<R> Clone for Tenant<R> {
    fn clone(&self) -> Self {
        Self { rows: self.rows.clone(), name: self.name.clone() }
    }
}

impl<R> fmt::Debug for Tenant<R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Tenant").field("rows", &self.rows).field("name", &self.name).finish()
    }
}
