//! The store that decodes and merges the values in Consul.

use std::sync::Arc;

use annulus_core::kv::{Codecs, StoreError};

use super::{ConsulBackend, ConsulOptions};
use crate::env::Env;
use crate::stores::remote::ForeignReaders;
use crate::stores::remote::delegate::delegate_store;
use crate::stores::remote::store::RemoteStore;
use crate::stores::timed::Latencies;
use crate::task::Spawner;

/// Consul's default limit on the size of a value, in bytes.
pub const VALUE_LIMIT: usize = 512 * 1024;

/// A [`Store`](crate::kv::Store) backed by Consul. Operations must be called, and watches polled, within a tokio
/// runtime.
///
/// Consul does not return the `ModifyIndex` of a write, so the store reads it afterwards. The version in
/// [`CasOutcome::Written`](crate::kv::CasOutcome::Written) may therefore belong to an immediately following write.
/// After a join or a ring heartbeat, the store skips that read, and the version is only a lower bound.
///
/// After Consul is restored from an older snapshot, a watch's versions keep increasing from the last one delivered.
#[derive(Debug)]
pub struct ConsulStore {
    store: RemoteStore,
    backend: Arc<ConsulBackend>,
}

impl ConsulStore {
    /// Creates a store for the configured address. It connects on first use.
    ///
    /// # Errors
    /// Returns [`StoreError::Unavailable`] if the host, token, timeout or TLS settings are invalid.
    pub fn new(config: ConsulOptions, codecs: Arc<Codecs>) -> Result<Arc<Self>, StoreError> {
        Self::new_in(Env::default(), None, config, codecs, None)
    }

    /// Like `new`, but uses the clock of `env`, and runs its watches through `home`.
    pub(crate) fn new_in(
        env: Env,
        home: Option<Spawner>,
        config: ConsulOptions,
        codecs: Arc<Codecs>,
        foreign_readers: Option<ForeignReaders>,
    ) -> Result<Arc<Self>, StoreError> {
        let settings = config.store_settings();
        let backend = Arc::new(ConsulBackend::for_store(env.clone(), config, None, codecs.clone())?);
        let store = RemoteStore::new(env, backend.clone(), settings, codecs, home).shared_with(foreign_readers);
        Ok(Arc::new(Self { store, backend }))
    }

    /// Returns the certificate files if the store uses TLS.
    pub(crate) fn tls_files(&self) -> Option<Arc<dyn crate::tls::Reload>> {
        self.backend.client.http.connector.files()
    }

    /// Returns the histograms of Consul request durations.
    pub(crate) fn times(&self) -> Arc<Latencies> {
        self.backend.times.clone()
    }
}

delegate_store!(ConsulStore);
