//! A store backed by Consul's key-value HTTP API. Values are plain bytes, so any program with the same codec can read
//! and write them.
//!
//! Requires the feature `consul`. TLS requires `consul-tls`.
//!
//! Writes are conditional on the `ModifyIndex` that was read, so concurrent writes are never lost. Consul does not
//! merge values. By default a removed entry is therefore dropped without a tombstone, as the Grafana databases expect
//! of a ring in Consul. See [`ConsulOptions::keep_tombstones`] to change this.
//!
//! ```no_run
//! use annulus::kv::{Codecs, Store};
//! use annulus::stores::consul::{ConsulOptions, ConsulStore};
//! use std::sync::Arc;
//!
//! # async fn example() -> Result<(), annulus::kv::StoreError> {
//! let config = ConsulOptions { host: "consul.internal:8500".to_owned(), ..ConsulOptions::default() };
//! let store = ConsulStore::new(config, Arc::new(Codecs::default()))?;
//! println!("{:?}", store.list("collectors/").await?);
//! # Ok(())
//! # }
//! ```

mod client;
mod connect;
mod http;
mod staleness;
#[cfg(test)]
mod tests;
mod tls;
mod token;
mod watch;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use annulus_core::backoff::Backoff;
use annulus_core::rate::Rate;

use self::client::{Client, Consistency, Reply};
use super::remote::mailbox::Watches;
use super::remote::{Prepared, StoreEdit, Tombstones, codec_for, decode, pause, stored_size};
use super::target::Target;
use super::timed::{Latencies, Operation};
use super::write_locks::Writers;
use crate::config::Secret;
use crate::env::Env;
use annulus_core::clock::Now;
use annulus_core::kv::{
    BoxFuture, CasFn, CasOutcome, Codecs, Decide, Entry, Store, StoreError, StoreKind, Value, ValueSize, Watch,
};

/// Consul's default limit on the size of a value, in bytes.
pub const VALUE_LIMIT: usize = 512 * 1024;

/// Upper bound of the first delay after a compare-and-swap conflict. It doubles up to `cas_retry_delay`.
const INITIAL_CAS_BACKOFF: Duration = Duration::from_millis(20);

/// Connection and retry settings for a [`ConsulStore`].
#[derive(Clone, Debug)]
pub struct ConsulOptions {
    /// The host and port of the HTTP API, its URL, or a Unix socket such as `unix:///run/consul.sock`. An `https://`
    /// URL enables TLS, as [`ConsulOptions::tls`] does. A URL's path is the prefix of a reverse proxy. Proxy
    /// environment variables are ignored. Default: `localhost:8500`.
    pub host: String,
    /// The datacenter to use. Default: empty, which selects the datacenter of the contacted server.
    pub datacenter: String,
    /// The namespace of the keys (Consul Enterprise). Default: empty, which selects the token's namespace.
    pub namespace: String,
    /// The admin partition of the keys (Consul Enterprise). Default: empty, which selects the partition of the
    /// contacted server.
    pub partition: String,
    /// TLS settings. `None` disables TLS unless `host` starts with `https://`, which uses the default settings.
    /// Requires the `consul-tls` feature. Default: `None`.
    pub tls: Option<ConsulTls>,
    /// The ACL token, sent as `X-Consul-Token` unless empty. Never logged. Default: empty.
    pub acl_token: Secret,
    /// A file containing the ACL token, used instead of `acl_token` and reloaded when it changes. It must exist when
    /// the store is opened. If it is later missing or empty, the last token stays in use. Default: `None`.
    pub acl_token_file: Option<PathBuf>,
    /// Whether reads and watches use `?consistent` (the leader confirms its leadership) instead of `?stale` (any server
    /// responds). Compare-and-swap and a migration's copies and comparisons always read from the leader. Default:
    /// false.
    pub consistent_reads: bool,
    /// The timeout for one request. A watch's blocking query waits for at most half of it, and at most 10 s. Default:
    /// 20 s.
    pub http_client_timeout: Duration,
    /// The extra time allowed for the response to a blocking query, which itself waits for at most half of this time.
    /// Also how long a server may be without a leader (at least 1 s) before its stale reads fail. A hung or leaderless
    /// server is detected within slightly more than twice this time. Default: 10 s.
    pub watch_patience: Duration,
    /// The average number of requests per second that one watch may send. Zero or less disables the limit. Default: 1.
    pub watch_rate_limit: f64,
    /// The number of requests that a watch may send in a burst before the rate limit applies. Zero counts as 1.
    /// Default: 1.
    pub watch_burst_size: u32,
    /// The maximum delay before retrying a compare-and-swap after a conflict. The actual delay is random. Default: 1 s.
    pub cas_retry_delay: Duration,
    /// The number of compare-and-swap attempts before [`StoreError::Conflict`] is returned. Zero counts as 1. Default:
    /// 10.
    pub max_cas_retries: u32,
    /// Whether to write tombstones to Consul. If `false`, removed entries are simply absent, as other programs that
    /// keep rings in Consul expect. Default: false.
    pub keep_tombstones: bool,
    /// How long tombstones are kept if `keep_tombstones` is set (zero: forever). Also how long a watch retains newer
    /// data after Consul is restored from an older snapshot. Default: 5 min.
    pub left_timeout: Duration,
}

/// TLS settings for Consul. The PEM files are read when the store is opened and again for every new connection.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ConsulTls {
    /// The CA certificates that verify Consul's certificate. `None` uses the system's trust store.
    pub ca_path: Option<PathBuf>,
    /// The client certificate, needed if Consul sets `verify_incoming`.
    pub cert_path: Option<PathBuf>,
    /// The client certificate's private key.
    pub key_path: Option<PathBuf>,
    /// The name expected in Consul's certificate, such as `server.dc1.consul`. `None` uses the host.
    pub server_name: Option<String>,
    /// Whether to accept any server certificate. An attacker who can redirect the connection can then read the token
    /// and modify the ring, so a warning is logged when the store is opened. Default: false.
    pub insecure_skip_verify: bool,
}

impl Default for ConsulOptions {
    fn default() -> Self {
        Self {
            host: "localhost:8500".to_owned(),
            datacenter: String::new(),
            namespace: String::new(),
            partition: String::new(),
            tls: None,
            acl_token: Secret::default(),
            acl_token_file: None,
            consistent_reads: false,
            http_client_timeout: Duration::from_secs(20),
            watch_patience: Duration::from_secs(10),
            watch_rate_limit: 1.0,
            watch_burst_size: 1,
            cas_retry_delay: Duration::from_secs(1),
            max_cas_retries: 10,
            keep_tombstones: false,
            left_timeout: Duration::from_secs(5 * 60),
        }
    }
}

impl ConsulOptions {
    fn read_consistency(&self) -> Consistency {
        if self.consistent_reads { Consistency::Consistent } else { Consistency::Stale }
    }

    /// Returns the consistency mode for reads that must see all earlier writes.
    fn latest_consistency(&self) -> Consistency {
        if self.consistent_reads { Consistency::Consistent } else { Consistency::Leader }
    }

    /// Returns the request rate limit for one watch, if any.
    fn watch_rate(&self) -> Option<Rate> {
        let rate = Rate { per_second: self.watch_rate_limit, burst: self.watch_burst_size.max(1) };
        (rate.per_second > 0.0).then_some(rate)
    }

    fn tombstones(&self) -> Tombstones {
        Tombstones { keep: self.keep_tombstones, lifetime: self.left_timeout }
    }
}

/// A [`Store`] backed by Consul. Operations must be called, and watches polled, within a tokio runtime.
///
/// Consul does not return the `ModifyIndex` of a write, so the store reads it afterwards. The version in
/// [`CasOutcome::Written`] may therefore belong to an immediately following write. After a join the store skips that
/// read, and the version is only a lower bound.
///
/// After Consul is restored from an older snapshot, a watch's versions keep increasing from the last one delivered.
#[derive(Debug)]
pub struct ConsulStore {
    shared: Arc<Shared>,
    writers: Writers,
}

/// State shared by operations and watch tasks.
#[derive(Debug)]
struct Shared {
    env: Env,
    client: Client,
    config: ConsulOptions,
    codecs: Arc<Codecs>,
    watches: Arc<Watches>,
    /// Request durations, excluding the requests of watches.
    times: Arc<Latencies>,
}

impl Shared {
    async fn timed<T>(
        &self,
        operation: Operation,
        request: impl Future<Output = Result<T, StoreError>>,
    ) -> Result<T, StoreError> {
        self.times.of(&self.env, operation, request).await
    }

    /// Reads one key.
    async fn read(&self, key: &str, consistency: Consistency) -> Result<Reply, StoreError> {
        self.timed(Operation::Get, self.client.read(&Target::Key(key.into()), consistency, None)).await
    }
}

impl ConsulStore {
    /// Creates a store for the configured address. It connects on first use.
    ///
    /// # Errors
    /// Returns [`StoreError::Unavailable`] if the host, token, timeout or TLS settings are invalid.
    pub fn new(config: ConsulOptions, codecs: Arc<Codecs>) -> Result<Arc<Self>, StoreError> {
        Self::new_in(Env::default(), config, codecs)
    }

    /// Like `new`, but uses the clock of `env`.
    pub(crate) fn new_in(env: Env, config: ConsulOptions, codecs: Arc<Codecs>) -> Result<Arc<Self>, StoreError> {
        let client = Client::new(&config)?;
        let shared = Arc::new(Shared { env, client, config, codecs, watches: Arc::default(), times: Arc::default() });
        Ok(Arc::new(Self { shared, writers: Writers::default() }))
    }

    /// Returns the certificate files if the store uses TLS.
    pub(crate) fn tls_files(&self) -> Option<Arc<dyn crate::tls::Reload>> {
        self.shared.client.http.tls.files()
    }

    /// Returns the histograms of Consul request durations.
    pub(crate) fn times(&self) -> Arc<Latencies> {
        self.shared.times.clone()
    }

    async fn read(&self, key: &str, consistency: Consistency) -> Result<Option<Entry>, StoreError> {
        let codec = codec_for(&self.shared.codecs, key)?;
        let reply = self.shared.read(key, consistency).await?;
        let Some(pair) = reply.pairs.into_iter().next() else { return Ok(None) };
        Ok(Some(Entry { value: decode(&*codec, key, &pair.value)?, version: pair.version }))
    }

    async fn keys(&self, prefix: &str, consistency: Consistency) -> Result<Vec<String>, StoreError> {
        let asked = self.shared.client.keys(prefix, consistency);
        let (mut keys, _) = self.shared.timed(Operation::List, asked).await?;
        keys.retain(|key| key.starts_with(prefix));
        keys.sort_unstable();
        Ok(keys)
    }

    async fn edit(&self, key: &str, mut edit: StoreEdit) -> Result<CasOutcome, StoreError> {
        let (shared, Shared { client, config, codecs, .. }) = (&*self.shared, &*self.shared);
        let codec = codec_for(codecs, key)?;
        let waited = StoreError::Timeout { store: StoreKind::Consul, after: config.http_client_timeout };
        let mut turn = self.writers.turn(key, config.http_client_timeout).await.ok_or(waited)?;
        let mut backoff = Backoff::new(INITIAL_CAS_BACKOFF, config.cas_retry_delay);
        let attempts = config.max_cas_retries.max(1);
        for attempt in 1..=attempts {
            let reply = shared.read(key, Consistency::Leader).await?;
            let found = reply.pairs.into_iter().next();
            // Index 0 creates the key, which is also needed if it was deleted between two attempts.
            let index = found.as_ref().map_or(0, |pair| pair.version);
            let Some(Prepared { bytes, delta, joins }) =
                edit.prepare(&self.shared.env, key, &*codec, found.as_ref(), &config.tombstones(), &mut turn).await?
            else {
                return Ok(CasOutcome::Unchanged);
            };
            if shared.timed(Operation::Cas, client.write(key, bytes, index)).await? {
                // Consul does not return the new index. Reading it may fail, but the write has succeeded.
                let at_least = reply.index.unwrap_or(0).max(index).saturating_add(1);
                // Skip that third request for joins: every mirroring node would send it on every heartbeat.
                if joins {
                    return Ok(CasOutcome::Written { delta, version: at_least });
                }
                let index = shared.timed(Operation::List, client.modify_index(key)).await;
                let version = index.ok().flatten().unwrap_or(at_least).max(at_least);
                return Ok(CasOutcome::Written { delta, version });
            }
            if attempt < attempts {
                pause(&mut backoff).await;
            }
        }
        Err(StoreError::Conflict { key: key.to_owned(), attempts })
    }
}

impl Store for ConsulStore {
    fn kind(&self) -> StoreKind {
        StoreKind::Consul
    }

    fn get(&self, key: &str) -> BoxFuture<'_, Result<Option<Entry>, StoreError>> {
        let key = key.to_owned();
        Box::pin(async move { self.read(&key, self.shared.config.read_consistency()).await })
    }

    fn list(&self, prefix: &str) -> BoxFuture<'_, Result<Vec<String>, StoreError>> {
        let prefix = prefix.to_owned();
        Box::pin(async move { self.keys(&prefix, self.shared.config.read_consistency()).await })
    }

    fn get_latest(&self, key: &str) -> BoxFuture<'_, Result<Option<Entry>, StoreError>> {
        let key = key.to_owned();
        Box::pin(async move { self.read(&key, self.shared.config.latest_consistency()).await })
    }

    fn list_latest(&self, prefix: &str) -> BoxFuture<'_, Result<Vec<String>, StoreError>> {
        let prefix = prefix.to_owned();
        Box::pin(async move { self.keys(&prefix, self.shared.config.latest_consistency()).await })
    }

    fn cas(&self, key: &str, f: CasFn) -> BoxFuture<'_, Result<CasOutcome, StoreError>> {
        let key = key.to_owned();
        Box::pin(async move { self.edit(&key, StoreEdit::Cas(f)).await })
    }

    fn cas_with(&self, key: &str, decide: Decide) -> BoxFuture<'_, Result<CasOutcome, StoreError>> {
        let key = key.to_owned();
        Box::pin(async move { self.edit(&key, StoreEdit::Decide(decide)).await })
    }

    fn join(&self, key: &str, delta: Value) -> BoxFuture<'_, Result<CasOutcome, StoreError>> {
        let key = key.to_owned();
        Box::pin(async move { self.edit(&key, StoreEdit::Join(delta)).await })
    }

    fn delete(&self, key: &str) -> BoxFuture<'_, Result<(), StoreError>> {
        let key = key.to_owned();
        Box::pin(async move { self.shared.timed(Operation::Delete, self.shared.client.delete(&key)).await })
    }

    fn watch_key(&self, key: &str) -> Watch {
        watch::start(self.shared.clone(), Target::Key(key.into()))
    }

    fn watch_prefix(&self, prefix: &str) -> Watch {
        watch::start(self.shared.clone(), Target::Prefix(prefix.into()))
    }

    fn size_of(&self, key: &str, value: &Value) -> Option<ValueSize> {
        let size =
            stored_size(&self.shared.codecs, key, value, &self.shared.config.tombstones(), self.shared.env.now())?;
        Some(ValueSize { size, limit: VALUE_LIMIT })
    }

    fn refuses_key(&self, key: &str) -> Option<String> {
        self.shared.client.refuses_key(key)
    }

    fn remembers_deletion(&self, _: &str) -> bool {
        false
    }

    fn watch_age(&self, now: Now) -> Option<Duration> {
        self.shared.watches.age(now)
    }

    fn retains_lost_data(&self, key: &str) -> bool {
        self.shared.watches.retain_lost(key)
    }
}
