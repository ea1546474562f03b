//! Consul as a [`Backend`].

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use annulus_core::kv::{BoxFuture, Codecs, Listing, StoreError, Visibility};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::bulk::MAX_BATCH;
use super::client::{Client, Names};
use super::connections::{Connections, Purpose};
use super::hidden::hidden_prefix;
use super::rejected_names::UnstorableNames;
use super::store::VALUE_LIMIT;
use super::{ConsulOptions, watch};
use crate::config::consul_key;
use crate::env::Env;
use crate::stores::backend::{Backend, BackendFuture, Batch, Capabilities, Consistency, Versioned};
use crate::stores::remote::feed::Feed;
use crate::stores::remote::store::Remote;
use crate::stores::target::Target;
use crate::stores::timed::{Latencies, Operation};

/// The largest value and key that fit into a transaction, which Consul limits to 512 KiB including base64 and JSON.
const TRANSACTION_VALUE_LIMIT: usize = 380 * 1024;
const TRANSACTION_KEY_LIMIT: usize = 1024;

/// A linearizable [`Backend`] for Consul's key-value store. Use it for leases. For rings, `kv.store: consul` is more
/// efficient, because its watches do not poll.
///
/// Writes use Consul's transaction API, which returns their exact version but limits a value to 380 KiB. They also set
/// the key's `Flags`.
///
/// To use a node's settings, create it from `ConsulOptions::from(&node.config().kv.consul)`.
/// After a failed or abandoned request, it reconnects to the next endpoint, or to the next address of the host name.
#[derive(Debug)]
pub struct ConsulBackend {
    env: Env,
    pub(super) client: Client,
    pub(super) options: ConsulOptions,
    pub(super) connections: Connections,
    pub(super) unstorable: UnstorableNames,
    /// The time until which bulk reads avoid the transaction API.
    pub(super) single_reads_until: Mutex<Option<Instant>>,
    /// Whether writes use the transaction API. Otherwise they use the key-value API, like dskit.
    transactions: bool,
    /// Consul's index at the last read that found no key. Any later write gets a higher index, so this gives a lower
    /// bound for the version of a newly created key.
    absent_index: AtomicU64,
    /// Request durations, excluding the requests of watches.
    pub(super) times: Arc<Latencies>,
}

impl ConsulBackend {
    /// Creates a backend for the configured address. It connects on first use. Only the connection settings and the
    /// request timeout apply.
    ///
    /// # Errors
    /// Returns [`StoreError::Unavailable`] if the host, token, timeout or TLS settings are invalid.
    pub fn new(options: ConsulOptions) -> Result<Self, StoreError> {
        Self::through(options, None)
    }

    /// Creates a backend that connects to `socket`, if one is given, instead of the address in the options.
    #[doc(hidden)]
    pub fn through(options: ConsulOptions, socket: Option<&Path>) -> Result<Self, StoreError> {
        Ok(Self { transactions: true, ..Self::for_store(Env::default(), options, socket, Arc::default())? })
    }

    /// Creates the backend for a `ConsulStore`. It reads a key's version after writing it, so the returned version may
    /// belong to a later write.
    pub(super) fn for_store(
        env: Env,
        options: ConsulOptions,
        socket: Option<&Path>,
        codecs: Arc<Codecs>,
    ) -> Result<Self, StoreError> {
        let client = Client::new(&options, socket)?;
        let connections = Connections::new(codecs, options.http_client_timeout);
        Ok(Self {
            env,
            client,
            options,
            connections,
            unstorable: UnstorableNames::default(),
            single_reads_until: Mutex::default(),
            transactions: false,
            absent_index: AtomicU64::new(0),
            times: Arc::default(),
        })
    }

    /// Waits for a connection, then runs `request` and records its duration.
    pub(super) async fn request<T>(
        &self,
        operation: Operation,
        purpose: Purpose,
        key: &str,
        request: impl Future<Output = Result<T, StoreError>>,
    ) -> Result<T, StoreError> {
        let _connection = self.connections.acquire(purpose, key).await?;
        self.times.of(&self.env, operation, request).await
    }

    /// Returns the consistency with which a key or prefix is watched.
    pub(super) fn watch_consistency(&self, target: &Target) -> Consistency {
        if self.options.consistent_reads {
            Consistency::Linearizable
        } else if self.options.stale_values || self.connections.is_internal(target.name()) {
            Consistency::Stale
        } else {
            Consistency::Leader
        }
    }

    fn read_key<'a>(
        &'a self,
        key: &'a str,
        consistency: Consistency,
        purpose: Purpose,
    ) -> BackendFuture<'a, Option<Versioned>> {
        Box::pin(async move {
            let target = Target::Key(key.into());
            let read = self.client.read(&target, consistency, None);
            let reply = match self.request(Operation::Get, purpose, key, read).await {
                Ok(reply) => reply,
                Err(error) => return Ok(Some(self.check_rejected(key, &error).await?.ok_or(error)?)),
            };
            let found = reply.pairs.into_iter().next().map(Versioned::from);
            if found.is_none() && consistency != Consistency::Stale {
                self.absent_index.store(reply.index.unwrap_or(0), Ordering::Relaxed);
            }
            Ok(found)
        })
    }

    async fn names(&self, prefix: &str, consistency: Consistency) -> Result<Names, StoreError> {
        let names = self.request(Operation::List, Purpose::Read, prefix, self.client.keys(prefix, consistency)).await?;
        self.unstorable.forget(&names.keys);
        Ok(names)
    }
}

impl Backend for ConsulBackend {
    fn capabilities(&self) -> Capabilities {
        Capabilities::default()
            .linearizable(self.transactions)
            .max_value_size(TRANSACTION_VALUE_LIMIT)
            .max_key_size(TRANSACTION_KEY_LIMIT)
            .max_batch(MAX_BATCH)
    }

    fn get<'a>(&'a self, key: &'a str, consistency: Consistency) -> BackendFuture<'a, Option<Versioned>> {
        let purpose = if consistency == Consistency::Leader { Purpose::Write } else { Purpose::Read };
        self.read_key(key, consistency, purpose)
    }

    fn get_many<'a>(&'a self, keys: &'a [&'a str], consistency: Consistency) -> BackendFuture<'a, Batch> {
        Box::pin(async move {
            let mut batch = Batch::with_capacity(keys.len());
            for keys in keys.chunks(MAX_BATCH) {
                batch.extend(self.read_batch(keys, consistency).await?);
            }
            Ok(batch)
        })
    }

    fn list<'a>(&'a self, prefix: &'a str, consistency: Consistency) -> BackendFuture<'a, Vec<(String, Option<u64>)>> {
        Box::pin(async move {
            let Names { keys, is_filtered, .. } = self.names(prefix, consistency).await?;
            // A node reads its own keys directly, which reveals a missing rule without another request.
            let needs_check = keys.is_empty() && !self.connections.is_internal(prefix);
            if needs_check && (is_filtered || self.denies(prefix, consistency).await?) {
                return Err(hidden_prefix("list", prefix).into());
            }
            Ok(keys.into_iter().map(|key| (key, None)).collect())
        })
    }

    fn write<'a>(&'a self, key: &'a str, value: Vec<u8>, expected: Option<u64>) -> BackendFuture<'a, Option<u64>> {
        Box::pin(async move {
            if self.transactions {
                let write = self.client.write_in_transaction(&self.options, key, &value, expected.unwrap_or(0));
                return Ok(self.request(Operation::Cas, Purpose::Write, key, write).await?);
            }
            let Some(at_least) = self.write_lower_bound(key, value, expected).await? else { return Ok(None) };
            // Consul does not return the new index. Reading it may fail, but the write has succeeded.
            let index = self.request(Operation::List, Purpose::Write, key, self.client.modify_index(key)).await;
            Ok(Some(index.ok().flatten().unwrap_or(at_least).max(at_least)))
        })
    }

    fn delete<'a>(&'a self, key: &'a str) -> BackendFuture<'a, ()> {
        Box::pin(async move {
            let deleted = self.request(Operation::Delete, Purpose::Write, key, self.client.delete(key)).await;
            if let Err(error) = &deleted {
                self.check_rejected(key, error).await?;
            }
            Ok(deleted?)
        })
    }

    fn delete_if<'a>(&'a self, key: &'a str, version: u64) -> BackendFuture<'a, bool> {
        Box::pin(async move {
            // Consul also reports success for a key that does not exist, so rule that out first.
            let exists = self.get(key, Consistency::Leader).await?.is_some();
            Ok(exists
                && self.request(Operation::Delete, Purpose::Write, key, self.client.delete_if(key, version)).await?)
        })
    }
}

impl Remote for ConsulBackend {
    fn follow<'a>(&'a self, feed: &'a Feed, idle_timeout: Duration) -> BoxFuture<'a, ()> {
        Box::pin(watch::run(self, feed, idle_timeout))
    }

    fn get_for_reader<'a>(&'a self, key: &'a str, consistency: Consistency) -> BackendFuture<'a, Option<Versioned>> {
        self.read_key(key, consistency, Purpose::Read)
    }

    fn max_silence(&self, idle_timeout: Duration) -> Option<Duration> {
        // The configured rate limit can delay every query.
        let delay = self.options.watch_rate().map_or(0.0, |rate| rate.per_second.recip());
        Some(Duration::try_from_secs_f64(2.0 * idle_timeout.as_secs_f64() + delay).unwrap_or(Duration::MAX))
    }

    fn max_batch(&self) -> usize {
        if self.single_reads_until.lock().is_some_and(|until| Instant::now() < until) { 1 } else { MAX_BATCH }
    }

    fn list_visible<'a>(&'a self, prefix: &'a str, consistency: Consistency) -> BackendFuture<'a, Listing> {
        Box::pin(async move {
            let Names { keys, is_filtered, .. } = self.names(prefix, consistency).await?;
            let visibility = if is_filtered {
                Visibility::Filtered
            } else if self.denies(prefix, consistency).await? {
                Visibility::Denied
            } else {
                Visibility::Complete
            };
            Ok(Listing { keys, visibility })
        })
    }

    fn value_limit(&self, _: &str, _: usize) -> Option<usize> {
        Some(VALUE_LIMIT)
    }

    fn refuses_key(&self, key: &str) -> Option<String> {
        let learnt = || self.unstorable.contains(key).then_some("Consul rejected the name");
        consul_key::refusal(key).or_else(learnt).map(str::to_owned)
    }

    /// Writes the value and returns a lower bound of its version. This saves the request for the exact index, which
    /// every node would otherwise send on every heartbeat.
    fn write_lower_bound<'a>(
        &'a self,
        key: &'a str,
        value: Vec<u8>,
        expected: Option<u64>,
    ) -> BackendFuture<'a, Option<u64>> {
        Box::pin(async move {
            let before = expected.unwrap_or_else(|| self.absent_index.load(Ordering::Relaxed));
            let written = self
                .request(Operation::Cas, Purpose::Write, key, self.client.write(key, value, expected.unwrap_or(0)))
                .await?;
            Ok(written.then_some(before.saturating_add(1)))
        })
    }
}
