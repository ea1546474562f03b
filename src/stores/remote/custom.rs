//! Creates the store for a backend that the application registered.

use std::sync::Arc;
use std::time::Duration;

use annulus_core::kv::{BoxFuture, Codecs, SharedStore, StoreError, StoreName};

use super::feed::Feed;
use super::store::{Remote, RemoteStore, Settings};
use super::{ForeignReaders, Tombstones, polling};
use crate::env::Env;
use crate::stores::backend::{Backend, Guarded, SharedBackend};
use crate::task::Spawner;

/// The number of compare-and-swap attempts, as in the defaults for Consul and etcd.
const MAX_ATTEMPTS: u32 = 10;
const MAX_RETRY_DELAY: Duration = Duration::from_secs(1);

/// The settings that a node derives from its configuration.
#[derive(Clone, Copy, Debug)]
pub(crate) struct StoreOptions {
    /// The timeout for one call of the backend.
    pub(crate) request_timeout: Duration,
    /// The longest interval between two polls of a watch. After twice this time its data is stale.
    pub(crate) watch_patience: Duration,
    /// Whether tombstones are written to the backend.
    pub(crate) keep_tombstones: bool,
    /// How long tombstones are kept, and how long a watch retains data that the server lost.
    pub(crate) left_timeout: Duration,
}

/// Returns a store on top of `backend`. The backend is wrapped in `Guarded`, which isolates the node from its panics
/// and hangs.
pub(crate) fn open(
    env: &Env,
    name: StoreName,
    backend: SharedBackend,
    codecs: Arc<Codecs>,
    options: StoreOptions,
    foreign_readers: Option<ForeignReaders>,
) -> Result<SharedStore, StoreError> {
    let StoreOptions { request_timeout, watch_patience, keep_tombstones, left_timeout } = options;
    let guarded = Guarded::new(env, name.as_str(), backend, request_timeout)
        .map_err(|error| StoreError::unavailable(name, error.to_string()))?;
    let settings = Settings {
        name,
        consistent_reads: false,
        stale_values: false,
        request_timeout,
        watch_idle_timeout: watch_patience,
        max_attempts: MAX_ATTEMPTS,
        max_retry_delay: MAX_RETRY_DELAY,
        tombstones: Tombstones { keep: keep_tombstones, lifetime: left_timeout },
    };
    let store = RemoteStore::new(env.clone(), Arc::new(guarded), settings, codecs, Spawner::current());
    Ok(Arc::new(store.shared_with(foreign_readers)))
}

impl Remote for Guarded {
    fn follow<'a>(&'a self, feed: &'a Feed, idle_timeout: Duration) -> BoxFuture<'a, ()> {
        Box::pin(polling::follow(self, feed, idle_timeout))
    }

    fn value_limit(&self, _: &str, _: usize) -> Option<usize> {
        Some(self.capabilities().max_value_size).filter(|limit| *limit < usize::MAX)
    }

    fn refuses_key(&self, key: &str) -> Option<String> {
        self.key_refusal(key)
    }
}
