//! The store that decodes and merges the values in etcd.

use std::sync::Arc;

use annulus_core::kv::{Codecs, StoreError};

use super::{EtcdBackend, EtcdOptions};
use crate::env::Env;
use crate::stores::remote::ForeignReaders;
use crate::stores::remote::delegate::delegate_store;
use crate::stores::remote::store::RemoteStore;
use crate::task::Spawner;

/// etcd's default limit on the size of a request, in bytes. Besides the value, a write request contains the key twice
/// and less than 200 bytes of overhead.
pub const REQUEST_LIMIT: usize = 3 * 512 * 1024;

/// A [`Store`](crate::kv::Store) backed by etcd. Operations must be called, and watches polled, within a tokio runtime.
///
/// Versions are etcd revisions. After etcd is restored from an older backup, a watch's versions keep increasing from
/// the last one delivered.
#[derive(Debug)]
pub struct EtcdStore {
    store: RemoteStore,
    backend: Arc<EtcdBackend>,
}

impl EtcdStore {
    /// Creates a store for the configured servers. It connects on first use.
    ///
    /// # Errors
    /// Returns [`StoreError::Unavailable`] if the settings are invalid.
    pub fn new(config: EtcdOptions, codecs: Arc<Codecs>) -> Result<Arc<Self>, StoreError> {
        Self::new_in(Env::default(), None, config, codecs, None)
    }

    /// Like `new`, but uses the clock of `env`, and runs its watches through `home`.
    pub(crate) fn new_in(
        env: Env,
        home: Option<Spawner>,
        config: EtcdOptions,
        codecs: Arc<Codecs>,
        foreign_readers: Option<ForeignReaders>,
    ) -> Result<Arc<Self>, StoreError> {
        let settings = config.store_settings();
        let backend = Arc::new(EtcdBackend::new(config)?);
        let store = RemoteStore::new(env, backend.clone(), settings, codecs, home).shared_with(foreign_readers);
        Ok(Arc::new(Self { store, backend }))
    }

    /// Returns the certificate files if the store uses TLS.
    pub(crate) fn tls_files(&self) -> Option<Arc<dyn crate::tls::Reload>> {
        self.backend.client.rpc().dialer.files()
    }
}

delegate_store!(EtcdStore);
