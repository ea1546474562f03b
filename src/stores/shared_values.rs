//! The wrapper that keeps a cluster with its own `kv.prefix` away from the values of other clusters.
//!
//! The prefix covers rings, but not values. Until `kv.root` is set, a node refuses to read or write a value outside the
//! prefix in any store but gossip. Listings pass, so a migration is blocked only if the store has such values.

use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use annulus_core::clock::Now;
use annulus_core::kv::codec::Scope;
use annulus_core::kv::{
    BoxFuture, CasFn, CasOutcome, Codecs, Decide, Entry, FailedServer, KeyChange, Listing, Reads, SharedStore, Store,
    StoreError, StoreName, Value, ValueSize, Watch,
};
use futures_util::StreamExt as _;

use crate::config::Config;
use crate::stores::forward::forward;

/// The cause of the refusal, and the choice that ends it.
pub(crate) const REFUSAL: &str = "kv.prefix separates only rings, so all clusters in the store would share these \
                                  values. Give a new cluster its own kv.root, such as prod/. To keep the keys of a \
                                  running cluster, or to share the values, set kv.root to \"\"";

type Response<'a, T> = BoxFuture<'a, Result<T, StoreError>>;

/// The keys that hold values and lie outside `kv.prefix`.
#[derive(Clone)]
pub(crate) struct SharedValues {
    prefix: Arc<str>,
    codecs: Arc<Codecs>,
}

impl SharedValues {
    /// Returns `None` if the configuration lets the node use all values.
    pub(crate) fn of(config: &Config, codecs: &Arc<Codecs>) -> Option<Self> {
        config.is_sharing_undecided().then(|| Self { prefix: config.kv.prefix.as_str().into(), codecs: codecs.clone() })
    }

    /// Returns the first registered prefix of such values.
    pub(crate) fn registered(&self) -> Option<String> {
        Scope::all(&self.codecs).into_iter().map(|scope| scope.name).find(|name| self.contains(name))
    }

    pub(crate) fn contains(&self, key: &str) -> bool {
        let is_own = !self.prefix.is_empty() && key.starts_with(&*self.prefix);
        !is_own && Scope::of_key(&self.codecs, key).is_some()
    }

    /// Returns a store that refuses these keys.
    pub(crate) fn guard(&self, store: SharedStore) -> SharedStore {
        Arc::new(GuardedStore { shared: self.clone(), inner: store })
    }
}

struct GuardedStore {
    shared: SharedValues,
    inner: SharedStore,
}

impl GuardedStore {
    fn refusal(&self, operation: &'static str, key: &str) -> StoreError {
        StoreError::refused(self.inner.name(), operation, key, REFUSAL)
    }

    fn unless_shared<'a, T: Send + 'a>(
        &self,
        operation: &'static str,
        key: &str,
        request: impl FnOnce() -> Response<'a, T>,
    ) -> Response<'a, T> {
        if self.shared.contains(key) { Box::pin(ready(Err(self.refusal(operation, key)))) } else { request() }
    }

    /// Reports the refused keys as a watch does those that access rules hide.
    fn hidden(&self, watch: Watch) -> Watch {
        let shared = self.shared.clone();
        Box::pin(watch.map(move |change| match shared.contains(&change.key) {
            true => KeyChange { entry: None, fresh: false, ..change },
            false => change,
        }))
    }
}

impl Store for GuardedStore {
    forward! {
        to inner;
        fn name() -> StoreName;
        fn list(prefix: &str) -> Response<'_, Vec<String>>;
        fn list_latest(prefix: &str) -> Response<'_, Vec<String>>;
        fn list_visible(prefix: &str) -> Response<'_, Listing>;
        fn refuses_key(key: &str) -> Option<String>;
        fn remembers_deletion(key: &str) -> bool;
        fn size_of(key: &str, value: &Value) -> Option<ValueSize>;
        fn max_batch() -> usize;
        fn watch_age(now: Now) -> Option<Duration>;
        fn retains_lost_data(key: &str) -> bool;
        fn refuses_writes() -> Response<'_, Option<String>>;
        fn failed_servers() -> Vec<FailedServer>;
        fn ask_failed_servers() -> BoxFuture<'_, ()>;
    }

    fn get(&self, key: &str) -> Response<'_, Option<Entry>> {
        self.unless_shared("read", key, || self.inner.get(key))
    }

    fn get_latest(&self, key: &str) -> Response<'_, Option<Entry>> {
        self.unless_shared("read", key, || self.inner.get_latest(key))
    }

    fn get_bytes(&self, key: &str) -> Response<'_, Option<Vec<u8>>> {
        self.unless_shared("read", key, || self.inner.get_bytes(key))
    }

    fn get_many<'a>(&'a self, keys: &'a [Arc<str>]) -> Response<'a, Reads> {
        Box::pin(async move {
            let reads = self.inner.get_many(keys).await?;
            let checked = keys.iter().zip(reads).map(|(key, read)| match self.shared.contains(key) {
                true => Err(self.refusal("read", key)),
                false => read,
            });
            Ok(checked.collect())
        })
    }

    fn cas(&self, key: &str, f: CasFn) -> Response<'_, CasOutcome> {
        self.unless_shared("write", key, || self.inner.cas(key, f))
    }

    fn cas_with(&self, key: &str, decide: Decide) -> Response<'_, CasOutcome> {
        self.unless_shared("write", key, || self.inner.cas_with(key, decide))
    }

    fn join(&self, key: &str, delta: Value) -> Response<'_, CasOutcome> {
        self.unless_shared("write", key, || self.inner.join(key, delta))
    }

    fn delete(&self, key: &str) -> Response<'_, ()> {
        self.unless_shared("delete", key, || self.inner.delete(key))
    }

    fn replace(&self, key: &str, version: u64, value: Option<Value>) -> Response<'_, bool> {
        self.unless_shared("write", key, || self.inner.replace(key, version, value))
    }

    fn create_empty(&self, key: &str, empty: Value) -> Response<'_, ()> {
        self.unless_shared("write", key, || self.inner.create_empty(key, empty))
    }

    fn watch_key(&self, key: &str) -> Watch {
        self.hidden(self.inner.watch_key(key))
    }

    fn watch_prefix(&self, prefix: &str) -> Watch {
        self.hidden(self.inner.watch_prefix(prefix))
    }
}
