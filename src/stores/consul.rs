//! A store backed by Consul's key-value HTTP API. Values are plain bytes, so any program with the same codec can read
//! and write them.
//!
//! Requires the feature `consul`. TLS requires `consul-tls`.
//!
//! Writes are conditional on the `ModifyIndex` that was read, so concurrent writes are never lost. Consul does not
//! merge values. By default a removed entry is therefore dropped without a tombstone, as the Grafana databases expect
//! of a ring in Consul. See [`ConsulOptions::keep_tombstones`] to change this.

mod backend;
mod bulk;
mod client;
mod connections;
mod hidden;
mod http;
mod raw;
mod rejected_names;
mod staleness;
pub(crate) mod store;
#[cfg(test)]
mod tests;
#[cfg(feature = "consul-tls")]
mod tls;
mod token;
mod watch;

use std::path::PathBuf;
use std::time::Duration;

use annulus_core::kv::StoreKind;
use annulus_core::rate::Rate;

pub use self::backend::ConsulBackend;
use super::remote::Tombstones;
use super::remote::store::Settings;
use crate::config::{ConsulConfig, Secret};

/// Connection and retry settings for Consul.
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
    /// Whether reads and watches use `?consistent`, so that the leader confirms its leadership. Otherwise values are
    /// read from the leader, and rings with `?stale` from any server. Default: false.
    pub consistent_reads: bool,
    /// Whether values are read and watched with `?stale` too, so that a read can miss a completed write. It does not
    /// apply to compare-and-swap, to a migration's copies and comparisons, or with `consistent_reads`. Default: false.
    pub stale_values: bool,
    /// The timeout for one request. A watch's blocking query waits for at most half of it, and at most 10 s. Default:
    /// 20 s.
    pub http_client_timeout: Duration,
    /// How long a watch waits for an unresponsive or leaderless server. It sets three limits: a blocking query waits
    /// for at most half of this time; its response may take this much longer to arrive; and stale reads fail once a
    /// server has been without a leader for this long (at least 1 s). A hung or leaderless server is detected within
    /// slightly more than twice this time. Default: 10 s.
    pub watch_patience: Duration,
    /// The average number of requests per second that one watch may send. Zero or less disables the limit. Default: 1.
    pub watch_rate_limit: f64,
    /// The number of requests that a watch may send in a burst before the rate limit applies. Zero counts as 1.
    /// Default: 1.
    pub watch_burst_size: u32,
    /// The maximum delay before retrying a compare-and-swap after a conflict. The actual delay is random. Default: 1 s.
    pub cas_retry_delay: Duration,
    /// The number of compare-and-swap attempts before a conflict is returned. Zero counts as 1. Default:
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
            stale_values: false,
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

impl From<&ConsulConfig> for ConsulOptions {
    /// Converts the `kv.consul` section of a configuration. Settings that the section lacks have their defaults.
    fn from(config: &ConsulConfig) -> Self {
        let non_empty = |text: &String| (!text.is_empty()).then(|| text.clone());
        let tls = config.uses_tls().then(|| ConsulTls {
            ca_path: non_empty(&config.tls_ca_path).map(Into::into),
            cert_path: non_empty(&config.tls_cert_path).map(Into::into),
            key_path: non_empty(&config.tls_key_path).map(Into::into),
            server_name: non_empty(&config.tls_server_name),
            insecure_skip_verify: config.tls_insecure_skip_verify,
        });
        Self {
            host: config.host.clone(),
            datacenter: config.datacenter.clone(),
            namespace: config.namespace.clone(),
            partition: config.partition.clone(),
            tls,
            acl_token: config.acl_token.clone(),
            acl_token_file: non_empty(&config.acl_token_file).map(Into::into),
            consistent_reads: config.consistent_reads,
            stale_values: config.stale_values,
            watch_rate_limit: config.watch_rate_limit,
            watch_burst_size: config.watch_burst_size,
            ..Self::default()
        }
    }
}

impl ConsulOptions {
    /// Returns the request rate limit for one watch, if any.
    fn watch_rate(&self) -> Option<Rate> {
        let rate = Rate { per_second: self.watch_rate_limit, burst: self.watch_burst_size.max(1) };
        (rate.per_second > 0.0).then_some(rate)
    }

    fn store_settings(&self) -> Settings {
        Settings {
            name: StoreKind::Consul.into(),
            consistent_reads: self.consistent_reads,
            stale_values: self.stale_values,
            request_timeout: self.http_client_timeout,
            watch_idle_timeout: self.watch_patience,
            max_attempts: self.max_cas_retries,
            max_retry_delay: self.cas_retry_delay,
            tombstones: Tombstones { keep: self.keep_tombstones, lifetime: self.left_timeout },
        }
    }
}
