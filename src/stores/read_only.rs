//! The wrapper that keeps an observer (`node.observer`) from writing.
//!
//! An observer wraps each store as soon as it creates it, and keeps no other handle to that store.

use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use annulus_core::clock::Now;
use annulus_core::kv::{
    BoxFuture, CasFn, CasOutcome, Decide, Entry, FailedServer, SharedStore, Store, StoreError, StoreKind, StoreName,
    Value, ValueSize, Watch,
};

/// A store that forwards reads, and fails every write with [`StoreError::ReadOnly`] without any I/O.
pub(crate) struct ReadOnlyStore(SharedStore);

impl ReadOnlyStore {
    /// Returns `store`, wrapped if the node is an observer.
    pub(crate) fn wrap_if(is_observer: bool, store: SharedStore) -> SharedStore {
        if is_observer { Arc::new(Self(store)) } else { store }
    }
}

fn reject<T: Send + 'static>(key: &str) -> BoxFuture<'static, Result<T, StoreError>> {
    Box::pin(ready(Err(StoreError::read_only(key))))
}

impl Store for ReadOnlyStore {
    fn kind(&self) -> StoreKind {
        self.0.kind()
    }

    fn name(&self) -> StoreName {
        self.0.name()
    }

    fn get(&self, key: &str) -> BoxFuture<'_, Result<Option<Entry>, StoreError>> {
        self.0.get(key)
    }

    fn list(&self, prefix: &str) -> BoxFuture<'_, Result<Vec<String>, StoreError>> {
        self.0.list(prefix)
    }

    fn get_latest(&self, key: &str) -> BoxFuture<'_, Result<Option<Entry>, StoreError>> {
        self.0.get_latest(key)
    }

    fn list_latest(&self, prefix: &str) -> BoxFuture<'_, Result<Vec<String>, StoreError>> {
        self.0.list_latest(prefix)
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

    fn watch_key(&self, key: &str) -> Watch {
        self.0.watch_key(key)
    }

    fn watch_prefix(&self, prefix: &str) -> Watch {
        self.0.watch_prefix(prefix)
    }

    fn refuses_key(&self, key: &str) -> Option<String> {
        self.0.refuses_key(key)
    }

    fn remembers_deletion(&self, key: &str) -> bool {
        self.0.remembers_deletion(key)
    }

    fn size_of(&self, key: &str, value: &Value) -> Option<ValueSize> {
        self.0.size_of(key, value)
    }

    fn watch_age(&self, now: Now) -> Option<Duration> {
        self.0.watch_age(now)
    }

    fn retains_lost_data(&self, key: &str) -> bool {
        self.0.retains_lost_data(key)
    }

    fn failed_servers(&self) -> Vec<FailedServer> {
        self.0.failed_servers()
    }

    fn ask_failed_servers(&self) -> BoxFuture<'_, ()> {
        self.0.ask_failed_servers()
    }
}
