//! The contract that every store keeps: gossip, Consul, in-memory, and the multi store over two of them.
//!
//! A store is a replica of mergeable values. Values are handed out *with* their tombstones, because whoever joins two
//! stores needs them; the typed client and the ring leave them out.

mod error;
mod kind;

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use futures_core::Stream;
pub use futures_core::future::BoxFuture;

pub use self::error::StoreError;
pub use self::kind::StoreKind;
use super::value::Value;
use crate::clock::Now;

/// What is stored under a key.
#[derive(Clone, Debug)]
pub struct Entry {
    /// The value, tombstones of its entries included.
    pub value: Value,
    /// Grows with every change, local to this store (Consul: `ModifyIndex`). For showing and for conditional writes.
    pub version: u64,
}

/// What a compare-and-swap callback decides.
#[derive(Clone, Debug)]
pub enum CasAction {
    /// Store this value. Entries of the value that the callback was given, and that are missing in this one, are
    /// removed.
    Write(Value),
    /// Join this into the value that the callback was given: never removes, never makes anything older. The version
    /// that is returned for such a write may be a lower bound, as that of [`Store::join`].
    Join(Value),
    /// Leave the stored value as it is; the operation succeeds.
    Keep,
    /// Give up; the operation fails with [`StoreError::Aborted`].
    Abort(String),
}

/// A compare-and-swap callback. It may be called several times, each time with the current value.
pub type CasFn = Box<dyn FnMut(Option<&Value>) -> CasAction + Send>;

/// A compare-and-swap callback that may take its time: it is asked with the current value, and the store waits for what
/// it decides, elsewhere perhaps. It may be asked several times, and an answer that nobody waits for any more is
/// dropped.
pub type Decide = Box<dyn FnMut(Option<Value>) -> BoxFuture<'static, CasAction> + Send>;

/// How a compare-and-swap ended.
#[derive(Clone, Debug)]
pub enum CasOutcome {
    /// The store acknowledged the write.
    Written {
        /// What the operation changed against the value that its callback was given.
        delta: Value,
        /// Version of the entry after the write. Where asking for it costs a request, a join returns a lower bound.
        version: u64,
    },
    /// The callback kept the value, or wrote what was there already. This is success, not an error.
    Unchanged,
}

/// One step of a watch.
#[derive(Clone, Debug)]
pub struct KeyChange {
    /// The key.
    pub key: Arc<str>,
    /// Its entry, or `None` when the key does not exist (any more).
    pub entry: Option<Entry>,
    /// Whether the store was reached just now. `false` marks a report that the store is out of reach, or (of a watch on
    /// one key) that what it holds does not decode: `entry` is then the last one known, and consumers go on from it.
    /// The next report with `true` says that it is back.
    pub fresh: bool,
}

/// Changes of a key or a prefix. The first items are the current values (for a missing single key: one item with no
/// entry). Changes that come faster than they are read are coalesced to the latest. It ends only when the store closes.
pub type Watch = Pin<Box<dyn Stream<Item = KeyChange> + Send>>;

/// How much room a value takes in a store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ValueSize {
    /// Bytes of the value as the store keeps it.
    pub size: usize,
    /// The most that the store takes for this key, in bytes.
    pub limit: usize,
}

impl ValueSize {
    /// Whether the store would refuse it.
    #[must_use]
    pub const fn is_over(&self) -> bool {
        self.size > self.limit
    }

    /// Whether it has more than 80 % of what the store takes.
    #[must_use]
    pub const fn is_near(&self) -> bool {
        self.size > self.limit / 5 * 4
    }
}

/// A key-value store of mergeable values.
///
/// Every operation may be cancelled by dropping its future; a dropped write may or may not have happened.
pub trait Store: Send + Sync + 'static {
    /// Which kind this is: `memberlist`, `consul`, `etcd`, `inmemory` or `multi`.
    fn kind(&self) -> StoreKind;

    /// The current entry, or `None` when the key does not exist.
    fn get(&self, key: &str) -> BoxFuture<'_, Result<Option<Entry>, StoreError>>;

    /// All keys that begin with `prefix`, in order.
    fn list(&self, prefix: &str) -> BoxFuture<'_, Result<Vec<String>, StoreError>>;

    /// The current entry, as a write would find it: not from a server that may be behind, where the store has several,
    /// and not before a node that gossips has joined. What brings one store up to date from another reads so. A store
    /// that always answers so answers as [`Store::get`].
    fn get_latest(&self, key: &str) -> BoxFuture<'_, Result<Option<Entry>, StoreError>>;

    /// All keys that begin with `prefix`, in order, asked like [`Store::get_latest`].
    fn list_latest(&self, prefix: &str) -> BoxFuture<'_, Result<Vec<String>, StoreError>>;

    /// Reads, calls `f`, writes what it returned if nobody wrote in between, else starts over.
    ///
    /// A node's store calls `f` in the task that awaits this, never on the node's own thread: it may
    /// take its time, read the store, and its panic is that task's. A callback that takes longer than others need to
    /// write loses against them, and ends as [`StoreError::Conflict`] after many attempts.
    fn cas(&self, key: &str, f: CasFn) -> BoxFuture<'_, Result<CasOutcome, StoreError>>;

    /// The same with a callback that is waited for. While it decides, nobody else is held up for long.
    fn cas_with(&self, key: &str, decide: Decide) -> BoxFuture<'_, Result<CasOutcome, StoreError>>;

    /// What a compare-and-swap that began now would probably find, where that is known without asking anybody. Its
    /// caller then decides on it beforehand, and the store need not wake it to ask. `None`, the default, when it is not
    /// known or there is no such key.
    fn at_hand(&self, key: &str) -> Option<Value> {
        let _ = key;
        None
    }

    /// Joins `delta` into what is stored: `v ⊔ δ`. Never removes, never makes anything older.
    fn join(&self, key: &str, delta: Value) -> BoxFuture<'_, Result<CasOutcome, StoreError>>;

    /// Deletes the key. Deleting a key that does not exist succeeds.
    fn delete(&self, key: &str) -> BoxFuture<'_, Result<(), StoreError>>;

    /// Watches one key.
    fn watch_key(&self, key: &str) -> Watch;

    /// Watches all keys under a prefix.
    fn watch_prefix(&self, prefix: &str) -> Watch;

    /// Why this store can never hold the key, whatever its value. Asks nobody; what the store answered before may
    /// count. `None` when nothing is known against it.
    fn refuses_key(&self, key: &str) -> Option<String>;

    /// Whether the store remembers that this key was deleted, so that what still comes of it is a leftover. Stores
    /// that keep no tombstones of keys say no.
    fn remembers_deletion(&self, key: &str) -> bool;

    /// How large `value` would be here, encoded as it would be written, and how large it may be. Asks nobody.
    /// `None`, the default, when there is no such limit, or no codec for the key.
    fn size_of(&self, key: &str, value: &Value) -> Option<ValueSize> {
        let _ = (key, value);
        None
    }

    /// How long ago the store last answered one of its watches, with news or without; of several watches the one that
    /// has waited longest, and of one that was never answered since it began. `None`, the default, when there is no
    /// watch, or when watches are fed within this process and cannot be lost.
    fn watch_age(&self, now: Now) -> Option<Duration> {
        let _ = now;
        None
    }

    /// The servers of this store that failed and are not asked any more, because another of several answers. Default:
    /// none, for stores that have one server or none.
    fn failed_servers(&self) -> Vec<FailedServer> {
        Vec::new()
    }

    /// Asks the servers that failed whether they are back. Nothing else does: the others go on being used as long as
    /// they answer. Default: does nothing.
    fn ask_failed_servers(&self) -> BoxFuture<'_, ()> {
        Box::pin(std::future::ready(()))
    }
}

/// A server of a store that failed while another one answers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FailedServer {
    /// Its address, as far as it can be shown.
    pub address: String,
    /// How it failed.
    pub reason: String,
}

/// A store that many parts share.
pub type SharedStore = Arc<dyn Store>;
