//! The interface for keeping rings and values in a key-value store of your own.
//!
//! A [`Backend`] stores versioned bytes. Annulus adds codecs, merging, retries, tombstones, outage handling and
//! metrics. The Consul and etcd stores are built on the same trait. `docs/backends.md` in the repository explains how
//! to write, check and register a backend.
//!
//! # The store's name
//!
//! Statuses, errors, events, commands, pages and metrics show the store's name, a
//! [`StoreName`](crate::config::StoreName). Only the fields `store`, `multi.primary` and `multi.secondary` of
//! [`KvConfig`](crate::config::KvConfig) cannot hold it, so read and set those through its methods.

mod guard;

use std::sync::Arc;
use std::time::Duration;

use annulus_core::kv::StoreError;
use annulus_core::migration::NO_ATOMIC_DELETE;
use futures_core::future::BoxFuture;
use futures_core::stream::BoxStream;

pub(crate) use self::guard::{GuardError, Guarded};
#[cfg(feature = "testing")]
pub(crate) use self::guard::{describe, panic_message};
pub(crate) use super::remote::ForeignReaders;
pub(crate) use super::remote::custom::{StoreOptions, open};

/// An error from a backend. Annulus reports the store as unavailable and assumes that a write may have been applied,
/// unless the error is a [`Refusal`].
///
/// If the server limits its load, put `too many requests`, or the HTTP status 429 or 503, into the error's text. A
/// migration then slows down all its writes, instead of retrying each key on its own, and a watch
/// reports no outage unless the errors last.
pub type BackendError = Box<dyn std::error::Error + Send + Sync>;

/// The future that a backend operation returns.
pub type BackendFuture<'a, T> = BoxFuture<'a, Result<T, BackendError>>;

/// The results of [`Backend::get_many`]: one for each requested key, in the same order.
pub type Batch = Vec<Result<Option<Versioned>, BackendError>>;

/// A shared handle to a backend.
pub(crate) type SharedBackend = Arc<dyn Backend>;

/// A stream of the names of keys that were written or deleted. See [`Backend::watch`].
pub type Notifications = BoxStream<'static, String>;

/// An error for a request that the server rejected without applying it, and would reject again. A missing permission
/// is an example. The field is the server's reason.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Refusal(pub String);

/// Returns whether the server rejected a request. The built-in backends report that as a `StoreError`.
fn is_refusal(error: &BackendError) -> bool {
    error.is::<Refusal>()
        || matches!(error.downcast_ref(), Some(StoreError::Refused { .. } | StoreError::TooLarge { .. }))
}

/// Reads the keys one by one. Stops at the first error that is not a refusal.
pub(super) async fn get_each<B: Backend + ?Sized>(
    backend: &B,
    keys: &[&str],
    consistency: Consistency,
) -> Result<Batch, BackendError> {
    let mut batch = Vec::with_capacity(keys.len());
    for key in keys {
        match backend.get(key, consistency).await {
            Err(error) if !is_refusal(&error) => return Err(error),
            read => batch.push(read),
        }
    }
    Ok(batch)
}

/// A stored value and its version.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Versioned {
    /// The bytes of the last write.
    pub value: Vec<u8>,
    /// The version that [`Backend::write`] returned for that write.
    pub version: u64,
}

/// The weakest consistency that a read accepts. A backend that always reads current data can ignore it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Consistency {
    /// Any replica may respond, even if it lags.
    Stale,
    /// The server that accepts writes must respond. It need not confirm that it is still the leader.
    Leader,
    /// The response must include every write that completed before the read began. Only a backend whose
    /// [`Capabilities`] declare it linearizable has to guarantee this.
    Linearizable,
}

/// The guarantees and limits of a backend.
///
/// ```
/// use annulus::stores::backend::Capabilities;
///
/// let capabilities = Capabilities::default().linearizable(true).max_value_size(1 << 20);
/// assert!(capabilities.linearizable);
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Capabilities {
    /// Whether [`Consistency::Linearizable`] reads include every acknowledged write, even after a crash or a failover.
    /// Leases require this. Default: false.
    pub linearizable: bool,
    /// The largest value, in bytes. Annulus rejects larger values without calling the backend. Default: no limit.
    pub max_value_size: usize,
    /// The longest key, in bytes. Annulus rejects longer keys without calling the backend. Default: no limit.
    pub max_key_size: usize,
    /// The maximum number of shards in a table whose leases the backend holds. A table is one value that grows with
    /// the fleet, so set this if values are limited to less than 512 KiB. Larger tables fail at start.
    /// Default: no limit.
    pub max_shards: u32,
    /// The interval at which Annulus polls each watched key. A shorter interval delivers changes sooner and sends more
    /// requests. Annulus polls more often if a short heartbeat timeout requires it, but at most every 20 ms. Default:
    /// 1 s.
    pub poll_interval: Duration,
    /// The maximum number of keys that Annulus passes to [`Backend::get_many`]. Raise it if that method reads them in
    /// one request. Zero counts as 1. Default: 1.
    pub max_batch: usize,
}

impl Default for Capabilities {
    fn default() -> Self {
        Self {
            linearizable: false,
            max_value_size: usize::MAX,
            max_key_size: usize::MAX,
            max_shards: u32::MAX,
            poll_interval: Duration::from_secs(1),
            max_batch: 1,
        }
    }
}

impl Capabilities {
    /// Sets whether the backend is linearizable.
    #[must_use]
    pub const fn linearizable(self, linearizable: bool) -> Self {
        Self { linearizable, ..self }
    }

    /// Sets the size of the largest value, in bytes.
    #[must_use]
    pub const fn max_value_size(self, max_value_size: usize) -> Self {
        Self { max_value_size, ..self }
    }

    /// Sets the length of the longest key, in bytes.
    #[must_use]
    pub const fn max_key_size(self, max_key_size: usize) -> Self {
        Self { max_key_size, ..self }
    }

    /// Sets the maximum number of shards in a table with leases.
    #[must_use]
    pub const fn max_shards(self, max_shards: u32) -> Self {
        Self { max_shards, ..self }
    }

    /// Sets the maximum number of keys in a bulk read.
    #[must_use]
    pub const fn max_batch(self, max_batch: usize) -> Self {
        Self { max_batch, ..self }
    }

    /// Sets the polling interval.
    #[must_use]
    pub const fn poll_interval(self, poll_interval: Duration) -> Self {
        Self { poll_interval, ..self }
    }
}

/// A client of a key-value store with conditional writes.
///
/// Keys are non-empty and case-sensitive. Values are arbitrary bytes.
///
/// # Versions
///
/// Every successful write gives its key a version that is greater than 0 and than every earlier version of that key.
/// This also holds after the key is deleted and created again. Otherwise a writer that read the old key could overwrite
/// the new one.
///
/// # Execution
///
/// A node calls its backend concurrently, on a thread with a tokio runtime of its own. Connect on first use, and
/// reconnect after an error. The node drops a future that exceeds its request timeout. A panic or an invalid result
/// fails only that operation.
///
/// `annulus::testing::check_backend` checks an implementation against these rules.
///
/// # Servers and connections
///
/// - **Keep acknowledged writes across a restart.** For Redis, set `appendonly yes` and `appendfsync always`.
/// - Do not retry requests; Annulus does that. Set a TCP user timeout, because a call that Annulus abandons does not
///   close a dead connection. With several servers, move on when a call is abandoned, or when the server turns out to
///   be a replica.
/// - Rings do not need a linearizable store, but leases do. Declare `linearizable` only if reads include every
///   acknowledged write, even after a failover. Asynchronous replication does not guarantee that.
///
/// # Polling
///
/// Each node polls every watched key once per polling interval (1 s by default), and reads the whole value each time.
/// For a watched prefix, it lists the keys and reads those whose version changed or was not listed. A notification from
/// `watch` triggers such a read at once, up to four times a second after a burst of ten. Polling continues regardless,
/// so a lost notification only delays a change. All watches of one key or prefix on a node share these reads and one
/// subscription.
///
/// # Faults
///
/// | The backend | Result |
/// |---|---|
/// | Returns an error, or panics | The operation fails with the message |
/// | Hangs, or blocks its thread | The operation fails after a third of the shortest heartbeat timeout, within 2 to 10 s |
/// | Returns version 0, a new version that is not higher, or a key outside the prefix | The operation fails and names the invalid result |
/// | Returns bytes that do not decode | The operation fails, and watches keep the last valid value |
/// | Returns a lower version than before, as after a restore | Watches keep the lost entries until the store catches up, for at most `memberlist.left_ingesters_timeout` |
/// | Returns a ring in which most heartbeats are older than before | The same, for that ring |
/// | Lacks a key after an outage, as after a restart without data | The same, for watches of that one key, such as a ring |
/// | Loses a key without any failed request | Annulus cannot tell this from a deletion. The ring is empty until the instances register again with their next heartbeats |
///
/// With `panic = "abort"`, a panic in a backend ends the process.
pub trait Backend: Send + Sync + 'static {
    /// Returns the guarantees and limits, without any I/O. They must not change.
    fn capabilities(&self) -> Capabilities;

    /// Returns the value and version of `key`, or `None` if the key does not exist.
    fn get<'a>(&'a self, key: &'a str, consistency: Consistency) -> BackendFuture<'a, Option<Versioned>>;

    /// Returns the result of [`Backend::get`] for each key, in order. A migration reads all keys this way.
    ///
    /// The default calls `get` for each key. Override it with one request to the server, and declare the
    /// [batch size](Capabilities#structfield.max_batch). Keys may repeat, and any of them may be absent. The reads need
    /// not be one snapshot.
    ///
    /// Return a [`Refusal`], never `None`, for a key that the client may not read. Fail the whole call if the server is
    /// unavailable or overloaded.
    fn get_many<'a>(&'a self, keys: &'a [&'a str], consistency: Consistency) -> BackendFuture<'a, Batch> {
        Box::pin(get_each(self, keys, consistency))
    }

    /// Returns all keys that begin with `prefix`, in any order. The prefix is literal text and may be empty.
    ///
    /// Include each key's version if the listing provides it. Polling then fetches only the values that changed.
    fn list<'a>(&'a self, prefix: &'a str, consistency: Consistency) -> BackendFuture<'a, Vec<(String, Option<u64>)>>;

    /// Writes `value` if the key's version equals `expected`, as one atomic step. With `None`, the key must not exist.
    ///
    /// Returns the version of this write, or `None` if the condition failed and nothing was written. If the outcome is
    /// unknown, return an error. Do not resend the write, because it would conflict with its own first attempt.
    fn write<'a>(&'a self, key: &'a str, value: Vec<u8>, expected: Option<u64>) -> BackendFuture<'a, Option<u64>>;

    /// Deletes `key`. Deleting a key that does not exist succeeds.
    fn delete<'a>(&'a self, key: &'a str) -> BackendFuture<'a, ()>;

    /// Deletes `key` if it exists at `version`, and returns whether it did. Of concurrent calls that delete the same
    /// version, more than one may return `true`.
    ///
    /// This must be one atomic step on the server, or it loses a write that arrives between the check and the delete.
    /// Migrations need it, and so does `Store::replace` without a value. The default returns a [`Refusal`], which closes
    /// a migration's gate `deletes`. A node with two stores detects that at startup, by calling this method for a key
    /// that does not exist.
    fn delete_if<'a>(&'a self, key: &'a str, version: u64) -> BackendFuture<'a, bool> {
        let _ = (key, version);
        let refusal: BackendError = Refusal(NO_ATOMIC_DELETE.to_owned()).into();
        Box::pin(std::future::ready(Err(refusal)))
    }

    /// Returns the reason if the server currently refuses the writes of all clients, for example because it is full.
    /// Must not write. The default returns `None`.
    ///
    /// A node that only reads a ring calls this when heartbeats stop. If it gets a reason, it keeps using the last known
    /// ring instead of counting every instance as dead.
    fn refuses_writes(&self) -> BackendFuture<'_, Option<String>> {
        Box::pin(std::future::ready(Ok(None)))
    }

    /// Subscribes to writes and deletions under `prefix`. The default returns `None`, which leaves only polling.
    ///
    /// A notification makes Annulus read at once. Polling continues, so a lost notification only delays a change. The
    /// stream may include keys outside the prefix. If it ends, Annulus subscribes again.
    fn watch<'a>(&'a self, prefix: &'a str) -> BackendFuture<'a, Option<Notifications>> {
        let _ = prefix;
        Box::pin(std::future::ready(Ok(None)))
    }
}

impl<B: Backend + ?Sized> Backend for Arc<B> {
    fn capabilities(&self) -> Capabilities {
        (**self).capabilities()
    }

    fn get<'a>(&'a self, key: &'a str, consistency: Consistency) -> BackendFuture<'a, Option<Versioned>> {
        (**self).get(key, consistency)
    }

    fn get_many<'a>(&'a self, keys: &'a [&'a str], consistency: Consistency) -> BackendFuture<'a, Batch> {
        (**self).get_many(keys, consistency)
    }

    fn list<'a>(&'a self, prefix: &'a str, consistency: Consistency) -> BackendFuture<'a, Vec<(String, Option<u64>)>> {
        (**self).list(prefix, consistency)
    }

    fn write<'a>(&'a self, key: &'a str, value: Vec<u8>, expected: Option<u64>) -> BackendFuture<'a, Option<u64>> {
        (**self).write(key, value, expected)
    }

    fn delete<'a>(&'a self, key: &'a str) -> BackendFuture<'a, ()> {
        (**self).delete(key)
    }

    fn delete_if<'a>(&'a self, key: &'a str, version: u64) -> BackendFuture<'a, bool> {
        (**self).delete_if(key, version)
    }

    fn refuses_writes(&self) -> BackendFuture<'_, Option<String>> {
        (**self).refuses_writes()
    }

    fn watch<'a>(&'a self, prefix: &'a str) -> BackendFuture<'a, Option<Notifications>> {
        (**self).watch(prefix)
    }
}
