//! Reads keys from Consul or etcd.

use std::path::Path;

use annulus_core::kv::StoreError;

use annulus::stores::backend::{Backend, BackendError, Consistency};
use annulus::stores::consul::{ConsulBackend, ConsulOptions};
use annulus::stores::etcd::{EtcdBackend, EtcdOptions};

/// The settings of either store.
#[derive(Clone, Debug)]
pub enum StoreOptions {
    /// Consul.
    Consul(ConsulOptions),
    /// etcd.
    Etcd(EtcdOptions),
}

/// A client that can only read from Consul or etcd. It connects on first use.
pub struct StoreReader(Box<dyn Backend>);

impl StoreReader {
    /// Creates a reader for Consul.
    ///
    /// # Errors
    /// Returns an error if the options are invalid.
    pub fn consul(options: ConsulOptions) -> Result<Self, StoreError> {
        Self::new(StoreOptions::Consul(options), None)
    }

    /// Creates a reader for etcd.
    ///
    /// # Errors
    /// Returns an error if the options are invalid.
    pub fn etcd(options: EtcdOptions) -> Result<Self, StoreError> {
        Self::new(StoreOptions::Etcd(options), None)
    }

    /// Creates a reader. With `socket`, it connects to that Unix socket, and uses the address in the options only for
    /// request URLs and to verify the server's certificate.
    ///
    /// # Errors
    /// Returns an error if the options are invalid.
    pub fn new(options: StoreOptions, socket: Option<&Path>) -> Result<Self, StoreError> {
        Ok(match options {
            StoreOptions::Consul(options) => Self(Box::new(ConsulBackend::through(options, socket)?)),
            StoreOptions::Etcd(options) => Self(Box::new(EtcdBackend::through(options, socket)?)),
        })
    }

    /// Returns the leader's value of a key.
    ///
    /// # Errors
    /// Returns an error if the request fails or the response is invalid.
    pub async fn get(&self, key: &str) -> Result<Option<Vec<u8>>, BackendError> {
        Ok(self.0.get(key, Consistency::Leader).await?.map(|found| found.value))
    }

    /// Returns the keys under a prefix.
    ///
    /// # Errors
    /// Returns an error if the request fails or the response is invalid.
    pub async fn list(&self, prefix: &str) -> Result<Vec<String>, BackendError> {
        Ok(self.0.list(prefix, Consistency::Leader).await?.into_iter().map(|(key, _)| key).collect())
    }
}
