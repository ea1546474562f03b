//! The wrapper that keeps all of a cluster's keys under `kv.root`.
//!
//! A node wraps each store other than gossip as it opens it. The rest of the node uses keys without the root, so a key
//! has the same name in both stores of a migration.

use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use annulus_core::clock::Now;
use annulus_core::kv::confirmation::Confirmer;
use annulus_core::kv::{
    BoxFuture, CasFn, CasOutcome, Codecs, Decide, Entry, FailedServer, KeyChange, Listing, Reads, SharedStore, Store,
    StoreError, StoreName, Value, ValueSize, Watch,
};
use futures_util::{StreamExt as _, TryFutureExt as _};

use crate::stores::forward::forward;

type Response<'a, T> = BoxFuture<'a, Result<T, StoreError>>;

/// A store that adds a root to the keys of requests, and removes it from the keys of responses.
pub(crate) struct RootedStore {
    root: Arc<str>,
    inner: SharedStore,
}

impl RootedStore {
    /// Opens a store with `open`, and wraps it unless `root` is empty. `open` receives the codecs for the stored keys.
    pub(crate) fn open<E>(
        root: &str,
        codecs: &Arc<Codecs>,
        open: impl FnOnce(&Arc<Codecs>) -> Result<SharedStore, E>,
    ) -> Result<SharedStore, E> {
        if root.is_empty() {
            return open(codecs);
        }
        Ok(Arc::new(Self { root: root.into(), inner: open(&Arc::new(codecs.under_root(root)))? }))
    }

    fn stored(&self, key: &str) -> String {
        format!("{}{key}", self.root)
    }

    /// Removes the root from the key in an error. A refusal keeps it, because access rules apply to the stored key.
    fn unrooted(&self, mut error: StoreError) -> StoreError {
        if let StoreError::TooLarge { key, .. }
        | StoreError::Conflict { key, .. }
        | StoreError::Decode { key, .. }
        | StoreError::Unreadable { key, .. }
        | StoreError::NoCodec { key }
        | StoreError::Type { key, .. }
        | StoreError::Panicked { key, .. } = &mut error
            && key.starts_with(&*self.root)
        {
            key.drain(..self.root.len());
        }
        error
    }

    fn response<'a, T: 'a>(&'a self, response: Response<'a, T>) -> Response<'a, T> {
        Box::pin(response.map_err(|error| self.unrooted(error)))
    }

    fn unrooted_keys(&self, keys: &[String]) -> Vec<String> {
        let keys = keys.iter().filter_map(|key| key.strip_prefix(&*self.root));
        // Consul's web interface stores a folder as a key, so the root itself can be listed.
        keys.filter(|key| !key.is_empty()).map(str::to_owned).collect()
    }

    fn listing<'a>(&'a self, listing: Response<'a, Vec<String>>) -> Response<'a, Vec<String>> {
        Box::pin(listing.map_ok(|keys| self.unrooted_keys(&keys)))
    }

    fn changes(&self, watch: Watch) -> Watch {
        let root = self.root.clone();
        Box::pin(watch.filter_map(move |change| {
            let key = change.key.strip_prefix(&*root).map(Arc::from);
            ready(key.map(|key| KeyChange { key, ..change }))
        }))
    }
}

#[deny(clippy::missing_trait_methods, reason = "a provided method would bypass the wrapped store")]
impl Store for RootedStore {
    forward! {
        to inner;
        fn name() -> StoreName;
        fn max_batch() -> usize;
        fn watch_age(now: Now) -> Option<Duration>;
        fn refuses_writes() -> BoxFuture<'_, Result<Option<String>, StoreError>>;
        fn failed_servers() -> Vec<FailedServer>;
        fn ask_failed_servers() -> BoxFuture<'_, ()>;
    }

    fn get(&self, key: &str) -> Response<'_, Option<Entry>> {
        self.response(self.inner.get(&self.stored(key)))
    }

    fn list(&self, prefix: &str) -> Response<'_, Vec<String>> {
        self.listing(self.inner.list(&self.stored(prefix)))
    }

    fn get_latest(&self, key: &str) -> Response<'_, Option<Entry>> {
        self.response(self.inner.get_latest(&self.stored(key)))
    }

    fn get_bytes(&self, key: &str) -> Response<'_, Option<Vec<u8>>> {
        self.response(self.inner.get_bytes(&self.stored(key)))
    }

    fn get_many<'a>(&'a self, keys: &'a [Arc<str>]) -> Response<'a, Reads> {
        let stored: Vec<Arc<str>> = keys.iter().map(|key| self.stored(key).into()).collect();
        Box::pin(async move {
            let reads = self.inner.get_many(&stored).await?;
            Ok(reads.into_iter().map(|read| read.map_err(|error| self.unrooted(error))).collect())
        })
    }

    fn list_latest(&self, prefix: &str) -> Response<'_, Vec<String>> {
        self.listing(self.inner.list_latest(&self.stored(prefix)))
    }

    fn list_visible(&self, prefix: &str) -> Response<'_, Listing> {
        let listing = self.inner.list_visible(&self.stored(prefix));
        Box::pin(listing.map_ok(|listing| Listing { keys: self.unrooted_keys(&listing.keys), ..listing }))
    }

    fn cas(&self, key: &str, f: CasFn) -> Response<'_, CasOutcome> {
        self.response(self.inner.cas(&self.stored(key), f))
    }

    fn cas_with(&self, key: &str, decide: Decide) -> Response<'_, CasOutcome> {
        self.response(self.inner.cas_with(&self.stored(key), decide))
    }

    fn at_hand(&self, key: &str) -> Option<Value> {
        self.inner.at_hand(&self.stored(key))
    }

    fn join(&self, key: &str, delta: Value) -> Response<'_, CasOutcome> {
        self.response(self.inner.join(&self.stored(key), delta))
    }

    fn delete(&self, key: &str) -> Response<'_, ()> {
        self.response(self.inner.delete(&self.stored(key)))
    }

    fn replace(&self, key: &str, version: u64, value: Option<Value>) -> Response<'_, bool> {
        self.response(self.inner.replace(&self.stored(key), version, value))
    }

    fn create_empty(&self, key: &str, empty: Value) -> Response<'_, ()> {
        self.response(self.inner.create_empty(&self.stored(key), empty))
    }

    /// Only the outermost store belongs to a node.
    fn confirmer(&self) -> Option<Box<dyn Confirmer>> {
        None
    }

    fn watch_key(&self, key: &str) -> Watch {
        self.changes(self.inner.watch_key(&self.stored(key)))
    }

    fn watch_prefix(&self, prefix: &str) -> Watch {
        self.changes(self.inner.watch_prefix(&self.stored(prefix)))
    }

    fn refuses_key(&self, key: &str) -> Option<String> {
        self.inner.refuses_key(&self.stored(key))
    }

    fn remembers_deletion(&self, key: &str) -> bool {
        self.inner.remembers_deletion(&self.stored(key))
    }

    fn size_of(&self, key: &str, value: &Value) -> Option<ValueSize> {
        self.inner.size_of(&self.stored(key), value)
    }

    fn retains_lost_data(&self, key: &str) -> bool {
        self.inner.retains_lost_data(&self.stored(key))
    }
}
