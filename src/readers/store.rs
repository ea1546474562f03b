//! Reads keys from Consul or etcd.

use annulus_core::kv::StoreError;

use crate::stores::backend::{Backend, BackendError, Consistency};
use crate::stores::consul::{ConsulBackend, ConsulOptions};
use crate::stores::etcd::{EtcdBackend, EtcdOptions};

/// A client that can only read from Consul or etcd. It connects on first use.
pub struct StoreReader(Box<dyn Backend>);

impl StoreReader {
    /// Creates a reader for Consul.
    ///
    /// # Errors
    /// Returns an error if the options are invalid.
    pub fn consul(options: ConsulOptions) -> Result<Self, StoreError> {
        Ok(Self(Box::new(ConsulBackend::new(options)?)))
    }

    /// Creates a reader for etcd.
    ///
    /// # Errors
    /// Returns an error if the options are invalid.
    pub fn etcd(options: EtcdOptions) -> Result<Self, StoreError> {
        Ok(Self(Box::new(EtcdBackend::new(options)?)))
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
