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

mod backend;
mod channel;
mod client;
pub(crate) mod cluster_check;
mod endpoint;
mod error;
mod proto;
pub(crate) mod store;
#[cfg(test)]
mod tests;
#[cfg(feature = "etcd-tls")]
mod tls;
mod watch;

use std::path::PathBuf;
use std::time::Duration;

use annulus_core::kv::StoreKind;

pub use self::backend::EtcdBackend;
use super::remote::Tombstones;
use super::remote::store::Settings;
use crate::config::{EtcdConfig, Secret};

/// Connection and retry settings for etcd.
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
    /// The number of compare-and-swap attempts before a conflict is returned. Zero counts as 1. Default:
    /// 10.
    pub max_retries: u32,
    /// The servers' `--max-request-bytes`. The limit for a value is slightly lower. Default: 1.5 MiB, which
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
            max_request_bytes: store::REQUEST_LIMIT,
            cas_retry_delay: Duration::from_secs(1),
            keep_tombstones: false,
            left_timeout: Duration::from_secs(5 * 60),
        }
    }
}

impl From<&EtcdConfig> for EtcdOptions {
    /// Converts the `kv.etcd` section of a configuration. Settings that the section lacks have their defaults.
    fn from(config: &EtcdConfig) -> Self {
        let non_empty = |text: &String| (!text.is_empty()).then(|| text.clone());
        let tls = config.uses_tls().then(|| EtcdTls {
            ca_path: non_empty(&config.tls_ca_path).map(Into::into),
            cert_path: non_empty(&config.tls_cert_path).map(Into::into),
            key_path: non_empty(&config.tls_key_path).map(Into::into),
            server_name: non_empty(&config.tls_server_name),
        });
        Self {
            endpoints: config.endpoints.clone(),
            username: config.username.clone(),
            password: config.password.clone(),
            password_file: non_empty(&config.password_file).map(Into::into),
            tls,
            dial_timeout: config.dial_timeout,
            max_retries: config.max_retries,
            max_request_bytes: usize::try_from(config.max_request_bytes.0).unwrap_or(usize::MAX),
            ..Self::default()
        }
    }
}

impl EtcdOptions {
    fn store_settings(&self) -> Settings {
        Settings {
            name: StoreKind::Etcd.into(),
            consistent_reads: true,
            stale_values: false,
            request_timeout: self.request_timeout,
            watch_idle_timeout: self.watch_patience,
            max_attempts: self.max_retries,
            max_retry_delay: self.cas_retry_delay,
            tombstones: Tombstones { keep: self.keep_tombstones, lifetime: self.left_timeout },
        }
    }
}
