//! etcd as a [`Backend`].

use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use annulus_core::kv::{BoxFuture, FailedServer, StoreError};

use super::channel::{LOG_IN, is_out_of_space, is_response_too_large};
use super::client::Client;
use super::{EtcdOptions, watch};
use crate::config::store_address::is_https;
use crate::stores::backend::{Backend, BackendFuture, Batch, Capabilities, Consistency, Versioned, get_each};
use crate::stores::remote::feed::Feed;
use crate::stores::remote::store::Remote;
use crate::stores::target::Target;

/// The key size limit that this backend declares. etcd limits only the size of the whole request, so the value size
/// limit depends on this constant.
const KEY_LIMIT: usize = 1024;

/// The number of keys in a bulk read. By default, etcd accepts 128 operations in a transaction.
const MAX_BATCH: usize = 64;

/// A linearizable [`Backend`] for etcd. Use it for leases. For rings, `kv.store: etcd` is more efficient, because its
/// watches do not poll.
///
/// To use a node's settings, create it from `EtcdOptions::from(&node.config().kv.etcd)`.
/// After a failed or abandoned request, it reconnects to the next endpoint, or to the next address of the host name.
#[derive(Debug)]
pub struct EtcdBackend {
    pub(super) client: Client,
    /// The batch size, which is halved whenever it exceeds the server's `--max-txn-ops`.
    max_batch: AtomicUsize,
}

impl EtcdBackend {
    /// Creates a backend for the configured servers. It connects on first use. Only the connection settings, the
    /// request timeout and the request size limit apply.
    ///
    /// # Errors
    /// Returns [`StoreError::Unavailable`] if the settings are invalid.
    pub fn new(options: EtcdOptions) -> Result<Self, StoreError> {
        Self::through(options, None)
    }

    /// Creates a backend that connects to `socket`, if one is given, instead of the address in the options.
    #[doc(hidden)]
    pub fn through(mut options: EtcdOptions, socket: Option<&Path>) -> Result<Self, StoreError> {
        if options.endpoints.iter().any(|endpoint| is_https(endpoint)) {
            options.tls.get_or_insert_default();
        }
        Ok(Self { client: Client::new(&options, socket)?, max_batch: MAX_BATCH.into() })
    }
}

impl Backend for EtcdBackend {
    fn capabilities(&self) -> Capabilities {
        // The limit is computed for an empty value. Subtract a margin, because the request's length prefixes grow with
        // the size of the value.
        let limit = self.client.value_limit(&"k".repeat(KEY_LIMIT), 0).saturating_sub(16);
        Capabilities::default().linearizable(true).max_value_size(limit).max_key_size(KEY_LIMIT).max_batch(MAX_BATCH)
    }

    fn get<'a>(&'a self, key: &'a str, _: Consistency) -> BackendFuture<'a, Option<Versioned>> {
        Box::pin(async move {
            let reply = self.client.read(&Target::Key(key.into())).await?;
            Ok(reply.pairs.into_iter().next().map(Versioned::from))
        })
    }

    fn get_many<'a>(&'a self, keys: &'a [&'a str], consistency: Consistency) -> BackendFuture<'a, Batch> {
        Box::pin(async move {
            let mut batch = Batch::with_capacity(keys.len());
            let mut size = self.max_batch();
            while let Some(part) = keys[batch.len()..].chunks(size).next() {
                if part.len() == 1 {
                    batch.extend(get_each(self, part, consistency).await?);
                    continue;
                }
                match self.client.read_many(part).await {
                    Ok(pairs) => batch.extend(pairs.into_iter().map(|pair| Ok(pair.map(Versioned::from)))),
                    Err(StoreError::Refused { reason, .. }) if reason.contains("too many operations") => {
                        size = part.len() / 2;
                        self.max_batch.fetch_min(size, Ordering::Relaxed);
                    }
                    Err(StoreError::Unavailable { reason, .. }) if is_response_too_large(&reason) => {
                        size = part.len() / 2;
                    }
                    // Before 3.4.20 and 3.5.7, a full etcd rejects even a transaction that only reads.
                    Err(StoreError::Unavailable { reason, .. }) if is_out_of_space(&reason) => size = 1,
                    // One denied or invalid key fails the whole transaction, and etcd does not name it.
                    Err(StoreError::Refused { operation, .. }) if operation != LOG_IN => size = 1,
                    Err(error) => return Err(error.into()),
                }
            }
            Ok(batch)
        })
    }

    fn list<'a>(&'a self, prefix: &'a str, _: Consistency) -> BackendFuture<'a, Vec<(String, Option<u64>)>> {
        Box::pin(async move {
            let pairs = self.client.keys(prefix).await?;
            Ok(pairs.into_iter().map(|pair| (pair.key, Some(pair.version))).collect())
        })
    }

    fn write<'a>(&'a self, key: &'a str, value: Vec<u8>, expected: Option<u64>) -> BackendFuture<'a, Option<u64>> {
        Box::pin(async move { Ok(self.client.write(key, value, expected.unwrap_or(0)).await?) })
    }

    fn refuses_writes(&self) -> BackendFuture<'_, Option<String>> {
        let reason = "etcd is over its space quota (alarm NOSPACE)";
        Box::pin(async move { Ok(self.client.is_full().await?.then(|| reason.to_owned())) })
    }

    fn delete<'a>(&'a self, key: &'a str) -> BackendFuture<'a, ()> {
        Box::pin(async move { Ok(self.client.delete(key).await?) })
    }

    fn delete_if<'a>(&'a self, key: &'a str, version: u64) -> BackendFuture<'a, bool> {
        // Revision 0 would match a key that does not exist.
        Box::pin(async move { Ok(version != 0 && self.client.delete_if(key, version).await?) })
    }
}

impl Remote for EtcdBackend {
    fn follow<'a>(&'a self, feed: &'a Feed, idle_timeout: Duration) -> BoxFuture<'a, ()> {
        Box::pin(watch::run(&self.client, feed, idle_timeout))
    }

    fn max_batch(&self) -> usize {
        self.max_batch.load(Ordering::Relaxed)
    }

    fn value_limit(&self, key: &str, size: usize) -> Option<usize> {
        Some(self.client.value_limit(key, size))
    }

    fn refuses_key(&self, _: &str) -> Option<String> {
        None
    }

    fn failed_servers(&self) -> Vec<FailedServer> {
        self.client.rpc().failed_servers()
    }

    fn probe_failed_servers(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.client.rpc().ask_failed_servers())
    }
}
