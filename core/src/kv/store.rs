//! The trait that every store implements: gossip, Consul, etcd, in-memory, and the multi store that combines two.
//!
//! A store is a replica of mergeable values. It returns values *with* their tombstones, because joining two stores
//! needs them. The typed client and the ring filter them out.

mod error;
mod kind;
mod name;

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use futures_core::Stream;
pub use futures_core::future::BoxFuture;

pub use self::error::StoreError;
pub use self::kind::StoreKind;
pub use self::name::{InvalidStoreName, StoreName};
pub use super::cas::{CasAction, CasFn, CasOutcome, Decide};
use super::confirmation::Confirmer;
use super::value::Value;
use crate::clock::Now;

/// A stored value and its version.
#[derive(Clone, Debug)]
pub struct Entry {
    /// The value, including the tombstones of its entries.
    pub value: Value,
    /// A number that increases with every change and is local to this store (`ModifyIndex` in Consul). Used for display
    /// and conditional writes.
    pub version: u64,
}

/// The results of a bulk read: one for each requested key, in the same order.
pub type Reads = Vec<Result<Option<Entry>, StoreError>>;

/// The keys under a prefix that the store's access rules let this client see.
#[derive(Clone, Debug)]
pub struct Listing {
    /// The visible keys, in order.
    pub keys: Vec<String>,
    /// Whether there are others.
    pub visibility: Visibility,
}

/// Whether a [`Listing`] is complete.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Visibility {
    /// There is no sign of hidden keys.
    Complete,
    /// The client has no right to the prefix as a whole, so keys may be hidden.
    Denied,
    /// The store reported that it omitted keys.
    Filtered,
}

/// An item of a [`Watch`].
#[derive(Clone, Debug)]
pub struct KeyChange {
    /// The key.
    pub key: Arc<str>,
    /// The key's entry, or `None` if the key does not exist.
    pub entry: Option<Entry>,
    /// Whether the item comes from a successful read. It is `false` if the store is unreachable. For a single-key
    /// watch, it is also `false` if the stored value fails to decode. In any watch, it is `false` for a key that access
    /// rules have hidden. `entry` is then the last known entry, which consumers should keep using. The next item with
    /// `true` signals recovery.
    pub fresh: bool,
}

/// A stream of changes to a key or a prefix.
///
/// The first items are the current values. A missing single key yields one item without an entry. Changes that arrive
/// faster than they are read are coalesced to the latest. The stream ends only when the store closes.
pub type Watch = Pin<Box<dyn Stream<Item = KeyChange> + Send>>;

/// The encoded size of a value and the store's limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ValueSize {
    /// The size of the value as stored, in bytes.
    pub size: usize,
    /// The store's size limit for this key, in bytes.
    pub limit: usize,
}

impl ValueSize {
    /// Returns `true` if the value exceeds the limit.
    #[must_use]
    pub const fn is_over(&self) -> bool {
        self.size > self.limit
    }

    /// Returns `true` if the value exceeds 80 % of the limit.
    #[must_use]
    pub const fn is_near(&self) -> bool {
        self.size > self.limit / 5 * 4
    }
}

/// A key-value store of mergeable values.
///
/// Every operation may be cancelled by dropping its future; a dropped write may or may not have happened.
pub trait Store: Send + Sync + 'static {
    /// Returns the store's name: `memberlist`, `consul`, `etcd`, `inmemory`, `multi`, or that of a custom store.
    fn name(&self) -> StoreName;

    /// Returns the current entry, or `None` if the key does not exist.
    fn get(&self, key: &str) -> BoxFuture<'_, Result<Option<Entry>, StoreError>>;

    /// Returns all keys that begin with `prefix`, in order.
    fn list(&self, prefix: &str) -> BoxFuture<'_, Result<Vec<String>, StoreError>>;

    /// Returns the entry as a write would see it. Never reads from a server that may lag, and on gossip waits until the
    /// node has joined. Used when copying one store to another. The value may therefore carry entries that this node
    /// cannot decode, even where [`Store::get`] would fail.
    fn get_latest(&self, key: &str) -> BoxFuture<'_, Result<Option<Entry>, StoreError>>;

    /// Returns the result of [`Store::get_latest`] for each key, in order. An outage fails the whole call.
    #[doc(hidden)]
    fn get_many<'a>(&'a self, keys: &'a [Arc<str>]) -> BoxFuture<'a, Result<Reads, StoreError>> {
        Box::pin(async move {
            let mut reads = Vec::with_capacity(keys.len());
            for key in keys {
                match self.get_latest(key).await {
                    Err(error) if error.is_outage() => return Err(error),
                    read => reads.push(read),
                }
            }
            Ok(reads)
        })
    }

    /// Returns how many keys `get_many` reads in one request. It is at least 1, and falls if the server rejects a batch.
    #[doc(hidden)]
    fn max_batch(&self) -> usize {
        1
    }

    /// Like [`Store::list`], with the consistency of [`Store::get_latest`].
    fn list_latest(&self, prefix: &str) -> BoxFuture<'_, Result<Vec<String>, StoreError>>;

    /// Like [`Store::list_latest`], and also checks whether access rules hide keys. The check may cost a request.
    #[doc(hidden)]
    fn list_visible(&self, prefix: &str) -> BoxFuture<'_, Result<Listing, StoreError>> {
        let keys = self.list_latest(prefix);
        Box::pin(async move { Ok(Listing { keys: keys.await?, visibility: Visibility::Complete }) })
    }

    /// Runs a compare-and-swap: reads the value, calls `f` and writes the result. Retries if another write intervened.
    ///
    /// **In gossip, this is not a lock.** It compares against the local copy only, so concurrent calls on different
    /// nodes can all succeed, and their values are merged. Code that relies on a single winner in Consul or etcd breaks
    /// when a migration flips to gossip.
    ///
    /// A node's store calls `f` in the awaiting task, never on the node's own thread. `f` may therefore be slow or read
    /// the store, and a panic affects only that task. A callback that is slower than competing writers keeps losing and
    /// eventually fails with [`StoreError::Conflict`].
    #[doc(hidden)]
    fn cas(&self, key: &str, f: CasFn) -> BoxFuture<'_, Result<CasOutcome, StoreError>>;

    /// Like [`Store::cas`], with an asynchronous callback. A slow callback does not block other operations for long.
    #[doc(hidden)]
    fn cas_with(&self, key: &str, decide: Decide) -> BoxFuture<'_, Result<CasOutcome, StoreError>>;

    /// Returns the cached value that a compare-and-swap would probably read, without any I/O. The caller can run its
    /// callback on this value in advance, which saves a task wake-up. Returns `None` (the default) if no value is
    /// cached or the key does not exist.
    #[doc(hidden)]
    fn at_hand(&self, key: &str) -> Option<Value> {
        let _ = key;
        None
    }

    /// Joins `delta` into the stored value. Never removes or reverts an entry.
    fn join(&self, key: &str, delta: Value) -> BoxFuture<'_, Result<CasOutcome, StoreError>>;

    /// Deletes the key. Deleting a key that does not exist succeeds.
    fn delete(&self, key: &str) -> BoxFuture<'_, Result<(), StoreError>>;

    /// Makes the key hold exactly `value`, without merging, or deletes it for `None`. Returns `false` and changes
    /// nothing unless the key exists at `version`, the [`Entry::version`] from [`Store::get_latest`].
    ///
    /// Gossip compares against the local copy only. It discards concurrent writes on other nodes, and merges concurrent
    /// replacements. For a ring, or beside members that can only merge, it refuses a value that no write can produce.
    ///
    /// The default fails with [`StoreError::Refused`], as does the store of a node that has two stores.
    fn replace(&self, key: &str, version: u64, value: Option<Value>) -> BoxFuture<'_, Result<bool, StoreError>> {
        let _ = (version, value);
        let error = StoreError::refused(self.name(), "a replacement", key, "this store can only merge values");
        Box::pin(std::future::ready(Err(error)))
    }

    /// Creates a missing key with a value that has no entries, which a join would not store. Leaves an existing key as
    /// it is. For a migration's copies; it may change.
    #[doc(hidden)]
    fn create_empty(&self, key: &str, empty: Value) -> BoxFuture<'_, Result<(), StoreError>> {
        let joined = self.join(key, empty);
        Box::pin(async move { joined.await.map(drop) })
    }

    /// Returns the latest stored bytes of a key, which needs no codec. For Annulus's own records; it may change.
    #[doc(hidden)]
    fn get_bytes(&self, key: &str) -> BoxFuture<'_, Result<Option<Vec<u8>>, StoreError>> {
        let error = StoreError::refused(self.name(), "a read", key, "this store holds only decoded values");
        Box::pin(std::future::ready(Err(error)))
    }

    /// Returns the node that this store belongs to. Only the store of a node implements this, and it may change.
    #[doc(hidden)]
    fn confirmer(&self) -> Option<Box<dyn Confirmer>> {
        None
    }

    /// Watches one key.
    fn watch_key(&self, key: &str) -> Watch;

    /// Watches all keys under a prefix.
    fn watch_prefix(&self, prefix: &str) -> Watch;

    /// Returns the reason why this store can never hold the key, or `None` if no reason is known. Does no I/O, but may
    /// use earlier responses from the store.
    #[doc(hidden)]
    fn refuses_key(&self, key: &str) -> Option<String>;

    /// Returns `true` if the store has a tombstone for this key, which means that updates still arriving for it are
    /// stale. Stores without key tombstones return `false`.
    #[doc(hidden)]
    fn remembers_deletion(&self, key: &str) -> bool;

    /// Returns the encoded size of `value` and the store's limit, without any I/O. Returns `None` (the default) if the
    /// store has no limit or the key has no codec.
    #[doc(hidden)]
    fn size_of(&self, key: &str, value: &Value) -> Option<ValueSize> {
        let _ = (key, value);
        None
    }

    /// Returns the time since the store last responded to a watch, with or without changes. With several watches,
    /// returns the longest time. A watch without any response counts from its start. Returns `None` (the default) if
    /// there are no watches, or if they are served in-process and cannot be lost.
    #[doc(hidden)]
    fn watch_age(&self, now: Now) -> Option<Duration> {
        let _ = now;
        None
    }

    /// Returns `true` if a watch of this key still delivers entries that the store lost when it was wiped or restored.
    /// The default is `false`.
    #[doc(hidden)]
    fn retains_lost_data(&self, key: &str) -> bool {
        let _ = key;
        false
    }

    /// Queries whether the store currently refuses the writes of all clients, and returns its reason. Writes nothing.
    /// Returns `None` (the default) if the store reports no such state.
    #[doc(hidden)]
    fn refuses_writes(&self) -> BoxFuture<'_, Result<Option<String>, StoreError>> {
        Box::pin(std::future::ready(Ok(None)))
    }

    /// Returns the servers that failed and are being bypassed in favour of another. The default is empty, for stores
    /// with at most one server.
    #[doc(hidden)]
    fn failed_servers(&self) -> Vec<FailedServer> {
        Vec::new()
    }

    /// Checks whether the failed servers have recovered. No other request goes to them while the remaining servers
    /// respond. The default does nothing.
    #[doc(hidden)]
    fn ask_failed_servers(&self) -> BoxFuture<'_, ()> {
        Box::pin(std::future::ready(()))
    }
}

/// A store server that failed while another one is still responding.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FailedServer {
    /// The server's address, in a form suitable for display.
    pub address: String,
    /// A description of the failure.
    pub reason: String,
}

/// A shared handle to a store.
pub type SharedStore = Arc<dyn Store>;
