//! The wrapper that keeps an observer (`node.observer`) from writing.
//!
//! An observer wraps each store as soon as it creates it, and keeps no other handle to that store.

use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use annulus_core::clock::Now;
use annulus_core::kv::{
    BoxFuture, CasFn, CasOutcome, Decide, Entry, FailedServer, Listing, Reads, SharedStore, Store, StoreError,
    StoreName, Value, ValueSize, Watch,
};

use crate::stores::forward::forward;

/// A store that forwards reads, and fails every write with [`StoreError::ReadOnly`] without any I/O.
pub(crate) struct ReadOnlyStore {
    inner: SharedStore,
}

impl ReadOnlyStore {
    /// Returns `store`, wrapped if the node is an observer.
    pub(crate) fn wrap_if(is_observer: bool, store: SharedStore) -> SharedStore {
        if is_observer { Arc::new(Self { inner: store }) } else { store }
    }
}

fn reject<T: Send + 'static>(key: &str) -> BoxFuture<'static, Result<T, StoreError>> {
    Box::pin(ready(Err(StoreError::read_only(key))))
}

impl Store for ReadOnlyStore {
    forward! {
        to inner;
        fn name() -> StoreName;
        fn get(key: &str) -> BoxFuture<'_, Result<Option<Entry>, StoreError>>;
        fn list(prefix: &str) -> BoxFuture<'_, Result<Vec<String>, StoreError>>;
        fn get_latest(key: &str) -> BoxFuture<'_, Result<Option<Entry>, StoreError>>;
        fn get_bytes(key: &str) -> BoxFuture<'_, Result<Option<Vec<u8>>, StoreError>>;
        fn list_latest(prefix: &str) -> BoxFuture<'_, Result<Vec<String>, StoreError>>;
        fn watch_key(key: &str) -> Watch;
        fn watch_prefix(prefix: &str) -> Watch;
        fn refuses_key(key: &str) -> Option<String>;
        fn remembers_deletion(key: &str) -> bool;
        fn size_of(key: &str, value: &Value) -> Option<ValueSize>;
        fn get_many<'a>(keys: &'a [Arc<str>]) -> BoxFuture<'a, Result<Reads, StoreError>>;
        fn max_batch() -> usize;
        fn list_visible(prefix: &str) -> BoxFuture<'_, Result<Listing, StoreError>>;
        fn watch_age(now: Now) -> Option<Duration>;
        fn retains_lost_data(key: &str) -> bool;
        fn refuses_writes() -> BoxFuture<'_, Result<Option<String>, StoreError>>;
        fn failed_servers() -> Vec<FailedServer>;
        fn ask_failed_servers() -> BoxFuture<'_, ()>;
    }

    fn cas(&self, key: &str, _: CasFn) -> BoxFuture<'_, Result<CasOutcome, StoreError>> {
        reject(key)
    }

    fn cas_with(&self, key: &str, _: Decide) -> BoxFuture<'_, Result<CasOutcome, StoreError>> {
        reject(key)
    }

    fn join(&self, key: &str, _: Value) -> BoxFuture<'_, Result<CasOutcome, StoreError>> {
        reject(key)
    }

    fn delete(&self, key: &str) -> BoxFuture<'_, Result<(), StoreError>> {
        reject(key)
    }

    fn replace(&self, key: &str, _: u64, _: Option<Value>) -> BoxFuture<'_, Result<bool, StoreError>> {
        reject(key)
    }
}
