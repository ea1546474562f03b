//! A store backed by etcd's v3 API. Values are plain bytes, so any program with the same codec can read and write them.
//!
//! Requires the feature `etcd`. TLS requires `etcd-tls`.
//!
//! Reads are linearizable. Writes are conditional on the `mod_revision` that was read, which increases with every write
//! to the store. etcd's per-key `version` is not used: it restarts when a key is deleted and recreated, so comparing it
//! could overwrite an unseen value.
//!
//! etcd does not merge values. By default a removed entry is dropped without a tombstone. See
//! [`EtcdOptions::keep_tombstones`] to change this.
//!
//! ```no_run
//! use annulus::kv::{Codecs, Store};
//! use annulus::stores::etcd::{EtcdOptions, EtcdStore};
//! use std::sync::Arc;
//!
//! # async fn example() -> Result<(), annulus::kv::StoreError> {
//! let config = EtcdOptions { endpoints: vec!["etcd.internal:2379".to_owned()], ..EtcdOptions::default() };
//! let store = EtcdStore::new(config, Arc::new(Codecs::default()))?;
//! println!("{:?}", store.list("collectors/").await?);
//! # Ok(())
//! # }
//! ```

mod channel;
mod client;
mod endpoint;
mod error;
mod proto;
#[cfg(test)]
mod tests;
#[cfg(feature = "etcd-tls")]
mod tls;
mod watch;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use annulus_core::backoff::Backoff;

use self::client::Client;
use super::remote::mailbox::Watches;
use super::remote::{Prepared, StoreEdit, Tombstones, codec_for, decode, pause, stored_size};
use super::target::Target;
use super::write_locks::Writers;
use crate::config::Secret;
use crate::config::store_address::is_https;
use crate::env::Env;
use annulus_core::clock::Now;
use annulus_core::kv::{
    BoxFuture, CasFn, CasOutcome, Codecs, Decide, Entry, FailedServer, Store, StoreError, StoreKind, Value, ValueSize,
    Watch,
};

/// etcd's default limit on the size of a request, in bytes. Besides the value, a write request contains the key twice
/// and less than 200 bytes of overhead.
pub const REQUEST_LIMIT: usize = 3 * 512 * 1024;

/// Upper bound of the first delay after a compare-and-swap conflict. It doubles up to `cas_retry_delay`.
const INITIAL_CAS_BACKOFF: Duration = Duration::from_millis(20);

/// Connection and retry settings for an [`EtcdStore`].
#[derive(Clone, Debug)]
pub struct EtcdOptions {
    /// The host and port, or the URL, of each server. The store uses one server until it fails, then moves to the next.
    /// Default: none.
    pub endpoints: Vec<String>,
    /// The etcd user name. Default: empty, which disables authentication.
    pub username: String,
    /// The user's password. Never logged. Default: empty.
    pub password: Secret,
    /// A file containing the password, used instead of `password`. It must exist when the store is opened. A changed
    /// password is picked up at the next login. Default: `None`.
    pub password_file: Option<PathBuf>,
    /// TLS settings. Requires the `etcd-tls` feature. `None` disables TLS unless an endpoint starts with `https://`,
    /// which uses the default settings. Default: `None`.
    pub tls: Option<EtcdTls>,
    /// The timeout for establishing a connection. Default: 10 s.
    pub dial_timeout: Duration,
    /// The timeout for one request, including retries on other servers. Default: 10 s.
    pub request_timeout: Duration,
    /// How long a watch may be idle before it probes the server, and also the timeout of that probe. A hung server is
    /// detected within twice this time. Default: 10 s.
    pub watch_patience: Duration,
    /// The number of compare-and-swap attempts before [`StoreError::Conflict`] is returned. Zero counts as 1. Default:
    /// 10.
    pub max_retries: u32,
    /// The servers' `--max-request-bytes`. The limit for a value is slightly lower. Default: [`REQUEST_LIMIT`], which
    /// is etcd's default.
    pub max_request_bytes: usize,
    /// The maximum delay before retrying a compare-and-swap after a conflict. The actual delay is random. Default: 1 s.
    pub cas_retry_delay: Duration,
    /// Whether to write tombstones to etcd. If `false`, removed entries are simply absent, as other programs that keep
    /// rings in etcd expect. Default: false.
    pub keep_tombstones: bool,
    /// How long tombstones are kept if `keep_tombstones` is set (zero: forever). Also how long a watch retains newer
    /// data after etcd is restored from an older backup. Default: 5 min.
    pub left_timeout: Duration,
}

/// TLS settings for etcd. The PEM files are read when the store is opened, and again for every new connection.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EtcdTls {
    /// The CA certificates that verify etcd's certificates. `None` uses the system's trust store.
    pub ca_path: Option<PathBuf>,
    /// The client certificate, if etcd requires one.
    pub cert_path: Option<PathBuf>,
    /// The client certificate's private key.
    pub key_path: Option<PathBuf>,
    /// The name expected in etcd's certificates. `None` uses the endpoint's host.
    pub server_name: Option<String>,
}

impl Default for EtcdOptions {
    fn default() -> Self {
        Self {
            endpoints: Vec::new(),
            username: String::new(),
            password: Secret::default(),
            password_file: None,
            tls: None,
            dial_timeout: Duration::from_secs(10),
            request_timeout: Duration::from_secs(10),
            watch_patience: Duration::from_secs(10),
            max_retries: 10,
            max_request_bytes: REQUEST_LIMIT,
            cas_retry_delay: Duration::from_secs(1),
            keep_tombstones: false,
            left_timeout: Duration::from_secs(5 * 60),
        }
    }
}

impl EtcdOptions {
    fn tombstones(&self) -> Tombstones {
        Tombstones { keep: self.keep_tombstones, lifetime: self.left_timeout }
    }
}

/// A [`Store`] backed by etcd. Operations must be called, and watches polled, within a tokio runtime.
///
/// Versions are etcd revisions. After etcd is restored from an older backup, a watch's versions keep increasing from
/// the last one delivered.
#[derive(Debug)]
pub struct EtcdStore {
    shared: Arc<Shared>,
    writers: Writers,
}

/// State shared by operations and watch tasks.
#[derive(Debug)]
struct Shared {
    env: Env,
    client: Client,
    config: EtcdOptions,
    codecs: Arc<Codecs>,
    watches: Arc<Watches>,
}

impl EtcdStore {
    /// Creates a store for the configured servers. It connects on first use.
    ///
    /// # Errors
    /// Returns [`StoreError::Unavailable`] if the settings are invalid.
    pub fn new(config: EtcdOptions, codecs: Arc<Codecs>) -> Result<Arc<Self>, StoreError> {
        Self::new_in(Env::default(), config, codecs)
    }

    /// Like `new`, but uses the clock of `env`.
    pub(crate) fn new_in(env: Env, mut config: EtcdOptions, codecs: Arc<Codecs>) -> Result<Arc<Self>, StoreError> {
        if config.endpoints.iter().any(|endpoint| is_https(endpoint)) {
            config.tls.get_or_insert_default();
        }
        let client = Client::new(&config)?;
        let shared = Arc::new(Shared { env, client, config, codecs, watches: Arc::default() });
        Ok(Arc::new(Self { shared, writers: Writers::default() }))
    }

    /// Returns the certificate files if the store uses TLS.
    pub(crate) fn tls_files(&self) -> Option<Arc<dyn crate::tls::Reload>> {
        self.shared.client.rpc().dialer.files()
    }

    async fn edit(&self, key: &str, mut edit: StoreEdit) -> Result<CasOutcome, StoreError> {
        let Shared { client, config, codecs, .. } = &*self.shared;
        let codec = codec_for(codecs, key)?;
        let waited = StoreError::Timeout { store: StoreKind::Etcd, after: config.request_timeout };
        let mut turn = self.writers.turn(key, config.request_timeout).await.ok_or(waited)?;
        let mut backoff = Backoff::new(INITIAL_CAS_BACKOFF, config.cas_retry_delay);
        let attempts = config.max_retries.max(1);
        for attempt in 1..=attempts {
            let found = client.read(&Target::Key(key.into())).await?.pairs.into_iter().next();
            // Revision 0 creates the key, which is also needed if it was deleted between two attempts.
            let revision = found.as_ref().map_or(0, |pair| pair.version);
            let Some(Prepared { bytes, delta, .. }) =
                edit.prepare(&self.shared.env, key, &*codec, found.as_ref(), &config.tombstones(), &mut turn).await?
            else {
                return Ok(CasOutcome::Unchanged);
            };
            if let Some(version) = client.write(key, bytes, revision).await? {
                return Ok(CasOutcome::Written { delta, version });
            }
            if attempt < attempts {
                pause(&mut backoff).await;
            }
        }
        Err(StoreError::Conflict { key: key.to_owned(), attempts })
    }
}

impl Store for EtcdStore {
    fn kind(&self) -> StoreKind {
        StoreKind::Etcd
    }

    fn get(&self, key: &str) -> BoxFuture<'_, Result<Option<Entry>, StoreError>> {
        let key = key.to_owned();
        Box::pin(async move {
            let Shared { client, codecs, .. } = &*self.shared;
            let codec = codec_for(codecs, &key)?;
            let reply = client.read(&Target::Key(key.as_str().into())).await?;
            let Some(pair) = reply.pairs.into_iter().next() else { return Ok(None) };
            Ok(Some(Entry { value: decode(&*codec, &key, &pair.value)?, version: pair.version }))
        })
    }

    fn list(&self, prefix: &str) -> BoxFuture<'_, Result<Vec<String>, StoreError>> {
        let prefix = prefix.to_owned();
        Box::pin(async move { self.shared.client.keys(&prefix).await })
    }

    fn get_latest(&self, key: &str) -> BoxFuture<'_, Result<Option<Entry>, StoreError>> {
        self.get(key)
    }

    fn list_latest(&self, prefix: &str) -> BoxFuture<'_, Result<Vec<String>, StoreError>> {
        self.list(prefix)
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
        Box::pin(async move { self.shared.client.delete(&key).await })
    }

    fn watch_key(&self, key: &str) -> Watch {
        watch::start(self.shared.clone(), Target::Key(key.into()))
    }

    fn watch_prefix(&self, prefix: &str) -> Watch {
        watch::start(self.shared.clone(), Target::Prefix(prefix.into()))
    }

    fn refuses_key(&self, _: &str) -> Option<String> {
        None
    }

    fn remembers_deletion(&self, _: &str) -> bool {
        false
    }

    fn size_of(&self, key: &str, value: &Value) -> Option<ValueSize> {
        let size =
            stored_size(&self.shared.codecs, key, value, &self.shared.config.tombstones(), self.shared.env.now())?;
        Some(ValueSize { size, limit: self.shared.client.value_limit(key, size) })
    }

    fn watch_age(&self, now: Now) -> Option<Duration> {
        self.shared.watches.age(now)
    }

    fn retains_lost_data(&self, key: &str) -> bool {
        self.shared.watches.retain_lost(key)
    }

    fn failed_servers(&self) -> Vec<FailedServer> {
        self.shared.client.rpc().failed_servers()
    }

    fn ask_failed_servers(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.shared.client.rpc().ask_failed_servers())
    }
}
