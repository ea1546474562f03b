//! The `kv` section.
//!
//! Keys are named as in Mimir and Loki where those have the same setting, so that operators can copy their values.

use std::time::Duration;

use annulus_core::cold::ColdSort as _;
use annulus_core::kv::{StoreKind, StoreName};
use serde::{Deserialize, Serialize};

use crate::config::masking;
use crate::config::schema::section;
use crate::config::store_address::is_https;
use crate::config::units::{self, ByteSize, Secret};

section! {
    /// The `kv` section: the key-value store that holds the rings.
    ///
    /// To use a custom store, call [`KvConfig::set_store`] or [`KvConfig::set_multi`]. [`StoreKind`] cannot name a
    /// custom store, so these methods put [`StoreKind::Multi`] in `store`, `multi.primary` or `multi.secondary` as a
    /// placeholder. Assigning any other kind to that field deselects the custom store.
    ///
    /// To find out which stores are selected, call [`KvConfig::names`] and [`KvConfig::is_multi`] instead of reading
    /// those fields.
    #[serde(from = "KvSettings", into = "KvSettings")]
    pub struct KvConfig {
        /// Store that holds the rings. multi uses two stores, for a migration. etcd needs the etcd feature.
        pub store: StoreKind = StoreKind::Memberlist,
        /// Prefix of all the cluster's keys in every store except gossip, such as prod/. It separates clusters that
        /// share a store. Must end with a slash. Changing it does not move stored keys.
        pub root: String,
        /// Prefix added to every ring key, but not to the keys of values. With Consul, it must not begin with a slash.
        pub prefix: String = "collectors/".to_owned(),
        /// Store that holds the leases of shard tables: consul, etcd or a custom store. To move them, add the
        /// destination as a second entry. Empty uses store, or the suitable stores of multi.
        #[serde(deserialize_with = "units::list")]
        pub lease_stores: Vec<String>,
        /// The epochs of a newly created lease table start above this number. Raise it to recover from the loss of a
        /// lease store.
        pub lease_epoch_base: u32,
        /// Consul client settings.
        pub consul: ConsulConfig,
        /// etcd client settings.
        pub etcd: EtcdConfig,
        /// The two stores used when store is multi.
        pub multi: TwoStores,
    }
    not_settings {
        /// The name of the selected custom store, if `store` holds the placeholder `StoreKind::Multi`.
        custom: Option<StoreName>,
    }
}

impl KvConfig {
    /// Returns a ring's key with the store prefix added.
    pub(crate) fn full_key(&self, key: &str) -> String {
        format!("{}{key}", self.prefix)
    }

    /// Returns the stores' credentials with their keys.
    pub(crate) fn secrets(&self) -> [(&'static str, &Secret); 2] {
        [("kv.consul.acl_token", &self.consul.acl_token), ("kv.etcd.password", &self.etcd.password)]
    }

    /// Selects a built-in or custom store as `kv.store`.
    pub fn set_store(&mut self, store: impl Into<StoreName>) {
        (self.store, self.custom) = split(store.into());
    }

    /// Selects two built-in or custom stores for a migration, and sets `kv.store` to `multi`.
    pub fn set_multi(&mut self, primary: impl Into<StoreName>, secondary: impl Into<StoreName>) {
        self.set_store(StoreKind::Multi);
        (self.multi.primary, self.multi.custom[0]) = split(primary.into());
        (self.multi.secondary, self.multi.custom[1]) = split(secondary.into());
    }

    /// Returns the value of `kv.store`: the name of the only store, or `multi`.
    #[must_use]
    pub fn store_name(&self) -> StoreName {
        joined(self.store, self.custom)
    }

    /// Returns `true` if the node has two stores.
    #[must_use]
    pub fn is_multi(&self) -> bool {
        self.store_name() == StoreKind::Multi
    }

    /// Returns the names of the configured stores: either one store, or the primary followed by the secondary.
    #[must_use]
    pub fn names(&self) -> Vec<StoreName> {
        self.selections().into_iter().map(|(_, name)| name).collect()
    }

    /// Returns each store in use with the configuration key that selects it.
    pub(crate) fn selections(&self) -> Vec<(&'static str, StoreName)> {
        if self.is_multi() {
            ["kv.multi.primary", "kv.multi.secondary"].into_iter().zip(self.multi.names()).collect()
        } else {
            vec![("kv.store", self.store_name())]
        }
    }

    /// Like [`KvConfig::selections`], followed by the stores that only hold leases.
    pub(crate) fn connections(&self) -> Vec<(&'static str, StoreName)> {
        let leases = self.lease_stores.iter().filter_map(|name| name.parse::<StoreName>().ok());
        let leases = leases.filter(|name| !self.names().contains(name)).map(|name| ("kv.lease_stores", name));
        self.selections().into_iter().chain(leases).collect()
    }

    /// Returns `true` if Consul holds rings or leases.
    pub(crate) fn uses_consul(&self) -> bool {
        self.connections().iter().any(|(_, name)| *name == StoreKind::Consul)
    }

    /// Returns the names of the custom stores among [`KvConfig::names`], in alphabetical order.
    pub(crate) fn custom_stores(&self) -> Vec<StoreName> {
        let mut custom: Vec<_> = self.names().into_iter().filter(|name| name.is_custom()).collect();
        custom.cold_sort_by_key(|name| *name);
        custom
    }

    /// Returns a name for the pair of stores, such as `memberlist.redis`, if one of them is custom. Returns `None` if
    /// both are built in.
    ///
    /// A guided migration stores its decisions and acknowledgements under this name, because the records themselves
    /// refer to a custom store only by a placeholder. Only nodes with the same two stores therefore read and
    /// acknowledge the decisions. Any other node never acknowledges them and so blocks the migration.
    pub(crate) fn migration_scope(&self) -> Option<String> {
        self.multi.names().into_iter().any(StoreName::is_custom).then(|| self.multi.pair_name())
    }

    /// Returns `true` if one of the stores is gossip.
    #[must_use]
    pub fn uses_gossip(&self) -> bool {
        self.names().contains(&StoreName::MEMBERLIST)
    }
}

section! {
    /// The `kv.consul` section: Consul client settings.
    pub struct ConsulConfig {
        /// Address of Consul's HTTP API, as host:port or a URL. https:// enables TLS, and a URL's path is the prefix
        /// of a reverse proxy. Write unix:///PATH for a Unix socket.
        #[debug(masking::value)]
        #[serde(serialize_with = "masking::serialize_value")]
        pub host: String = "localhost:8500".to_owned(),
        /// ACL token sent to Consul.
        pub acl_token: Secret,
        /// File that contains the ACL token, as an alternative to acl_token. Reloaded when it changes.
        pub acl_token_file: String,
        /// Consul datacenter to use. Empty uses the datacenter of the agent at host.
        pub datacenter: String,
        /// Namespace of the keys (Consul Enterprise). Empty uses the token's namespace.
        pub namespace: String,
        /// Admin partition of the keys (Consul Enterprise). Empty uses the partition of the agent at host.
        pub partition: String,
        /// Fill an empty token, namespace and partition from CONSUL_HTTP_TOKEN_FILE, CONSUL_HTTP_TOKEN,
        /// CONSUL_NAMESPACE and CONSUL_PARTITION, as Mimir, Loki and Tempo do.
        pub use_environment: bool,
        /// Use consistent reads, for rings too. They are never stale, but are slower and put all read load on the
        /// Consul leader.
        pub consistent_reads: bool,
        /// Read and watch values on any Consul server, like rings. This spares the leader, but a read can miss a
        /// completed write.
        pub stale_values: bool,
        /// Maximum watch requests per second. Higher values deliver changes sooner but add load on Consul. 0 means no
        /// limit.
        pub watch_rate_limit: f64 = 1.0,
        /// Watch requests allowed in a burst above watch_rate_limit. Higher values deliver bursts of changes sooner but
        /// cause load spikes on Consul.
        pub watch_burst_size: u32 = 1,
        /// Connect to Consul over TLS. Equivalent to https:// in host. Needs the consul-tls feature.
        pub tls_enabled: bool,
        /// PEM file with the client certificate, if Consul requires one.
        pub tls_cert_path: String,
        /// PEM file with the client certificate's private key.
        pub tls_key_path: String,
        /// PEM file with the CA certificates used to verify Consul. Empty uses the system's.
        pub tls_ca_path: String,
        /// Name expected in Consul's certificate, such as server.dc1.consul. Empty uses the name in host.
        pub tls_server_name: String,
        /// Do not verify Consul's certificate. Anyone who can intercept the connection can then read the ACL token and
        /// modify the ring.
        pub tls_insecure_skip_verify: bool,
    }
}

impl ConsulConfig {
    /// Returns `true` if connections to Consul use TLS.
    #[must_use]
    pub fn uses_tls(&self) -> bool {
        self.tls_enabled || is_https(&self.host)
    }

    /// Returns the interval between watch requests that `watch_rate_limit` implies, or zero if there is no limit.
    #[must_use]
    pub fn pause(&self) -> Duration {
        if self.watch_rate_limit > 0.0 {
            Duration::try_from_secs_f64(self.watch_rate_limit.recip()).unwrap_or(Duration::MAX)
        } else {
            Duration::ZERO
        }
    }
}

section! {
    /// The `kv.etcd` section: etcd client settings.
    pub struct EtcdConfig {
        /// Addresses of the etcd servers, as host:port or URLs. https:// enables TLS for all of them. The client uses
        /// one until it fails, then moves to the next.
        #[debug(masking::values)]
        #[serde(deserialize_with = "units::list", serialize_with = "masking::serialize_values")]
        pub endpoints: Vec<String>,
        /// User name for etcd authentication.
        pub username: String,
        /// Password for etcd authentication.
        pub password: Secret,
        /// File that contains the password, as an alternative to password. Reloaded when it changes.
        pub password_file: String,
        /// Connect to etcd over TLS. Equivalent to https:// in endpoints. Needs the etcd-tls feature.
        pub tls_enabled: bool,
        /// PEM file with the client certificate, if etcd requires one.
        pub tls_cert_path: String,
        /// PEM file with the client certificate's private key.
        pub tls_key_path: String,
        /// PEM file with the CA certificates used to verify etcd. Empty uses the system's.
        pub tls_ca_path: String,
        /// Name expected in etcd's certificates. Empty uses each endpoint's host name.
        pub tls_server_name: String,
        /// Timeout for connecting to an etcd server. Lower values fail over sooner but may give up on a slow server.
        #[serde(with = "units::duration")]
        pub dial_timeout: Duration = Duration::from_secs(10),
        /// Maximum attempts per compare-and-swap. Higher values tolerate more write conflicts but delay the error. 0
        /// counts as 1.
        pub max_retries: u32 = 10,
        /// Largest request that the servers accept. Set it to their --max-request-bytes. Values must be slightly
        /// smaller than this.
        pub max_request_bytes: ByteSize = ByteSize(3 * 512 * 1024),
    }
}

impl EtcdConfig {
    /// Returns `true` if connections to etcd use TLS.
    #[must_use]
    pub fn uses_tls(&self) -> bool {
        self.tls_enabled || self.endpoints.iter().any(|endpoint| is_https(endpoint))
    }
}

section! {
    /// The `kv.multi` section: the two stores of a migration.
    ///
    /// For a custom store, `primary` or `secondary` holds the placeholder [`StoreKind::Multi`]; see [`KvConfig`].
    #[serde(from = "TwoStoresSettings", into = "TwoStoresSettings")]
    pub struct TwoStores {
        /// Store that the node reads, unless the runtime config selects the other one.
        pub primary: StoreKind = StoreKind::Consul,
        /// The other store, which receives mirrored writes.
        pub secondary: StoreKind = StoreKind::Memberlist,
        /// Write to both stores. The runtime config overrides this.
        pub mirror_enabled: bool,
        /// Timeout of one mirrored write. Lower values fail more writes to a slow secondary. Higher values wait longer
        /// on one that hangs. 0s means no timeout.
        #[serde(with = "units::duration")]
        pub mirror_timeout: Duration = Duration::from_secs(2),
        /// Keep removed instances in Consul or etcd as LEFT entries, so that a lagging node cannot restore them. Unless
        /// written as true, it is off while a gossip member runs another program.
        pub keep_tombstones: bool = true,
        /// Maximum requests per second that this node sends to each server to copy, compare, repair and restore keys.
        /// Lower values spare a busy store, but prolong that work. 0 means no limit.
        pub request_rate: u32 = 100,
    }
    not_settings {
        /// The names of the custom stores, for whichever of `primary` and `secondary` holds the placeholder
        /// `StoreKind::Multi`.
        custom: [Option<StoreName>; 2],
    }
}

impl TwoStores {
    /// Returns the names of the primary and the secondary.
    #[must_use]
    pub fn names(&self) -> [StoreName; 2] {
        [joined(self.primary, self.custom[0]), joined(self.secondary, self.custom[1])]
    }

    /// Returns both names in alphabetical order, such as `consul.memberlist`, for use in keys and file names.
    pub(crate) fn pair_name(&self) -> String {
        let [one, other] = self.names();
        format!("{}.{}", one.min(other), one.max(other))
    }
}

/// Splits a store name into the `StoreKind` for the public field and, for a custom store, the name to keep beside it.
fn split(name: StoreName) -> (StoreKind, Option<StoreName>) {
    (name.built_in().unwrap_or(StoreKind::Multi), name.is_custom().then_some(name))
}

/// Reverses [`split`]. The custom name is ignored if the public field has since been given another kind.
fn joined(kind: StoreKind, custom: Option<StoreName>) -> StoreName {
    custom.filter(|_| kind == StoreKind::Multi).unwrap_or_else(|| kind.into())
}

/// The serialized form of [`KvConfig`].
#[derive(Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct KvSettings {
    store: StoreName,
    root: String,
    prefix: String,
    #[serde(deserialize_with = "units::list")]
    lease_stores: Vec<String>,
    lease_epoch_base: u32,
    consul: ConsulConfig,
    etcd: EtcdConfig,
    multi: TwoStores,
}

impl Default for KvSettings {
    fn default() -> Self {
        KvConfig::default().into()
    }
}

impl From<KvConfig> for KvSettings {
    fn from(
        KvConfig { store, root, prefix, lease_stores, lease_epoch_base, consul, etcd, multi, custom }: KvConfig,
    ) -> Self {
        Self { store: joined(store, custom), root, prefix, lease_stores, lease_epoch_base, consul, etcd, multi }
    }
}

impl From<KvSettings> for KvConfig {
    fn from(
        KvSettings { store, root, prefix, lease_stores, lease_epoch_base, consul, etcd, multi }: KvSettings,
    ) -> Self {
        let (store, custom) = split(store);
        Self { store, root, prefix, lease_stores, lease_epoch_base, consul, etcd, multi, custom }
    }
}

/// The serialized form of [`TwoStores`].
#[derive(Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct TwoStoresSettings {
    primary: StoreName,
    secondary: StoreName,
    mirror_enabled: bool,
    #[serde(with = "units::duration")]
    mirror_timeout: Duration,
    keep_tombstones: bool,
    request_rate: u32,
}

impl Default for TwoStoresSettings {
    fn default() -> Self {
        TwoStores::default().into()
    }
}

impl From<TwoStores> for TwoStoresSettings {
    fn from(stores: TwoStores) -> Self {
        let [primary, secondary] = stores.names();
        let TwoStores { mirror_enabled, mirror_timeout, keep_tombstones, request_rate, .. } = stores;
        Self { primary, secondary, mirror_enabled, mirror_timeout, keep_tombstones, request_rate }
    }
}

impl From<TwoStoresSettings> for TwoStores {
    fn from(settings: TwoStoresSettings) -> Self {
        let TwoStoresSettings { primary, secondary, mirror_enabled, mirror_timeout, keep_tombstones, request_rate } =
            settings;
        let (primary, first) = split(primary);
        let (secondary, second) = split(secondary);
        Self {
            primary,
            secondary,
            mirror_enabled,
            mirror_timeout,
            keep_tombstones,
            request_rate,
            custom: [first, second],
        }
    }
}

impl crate::config::Config {
    /// Returns `true` if the user wants tombstones in rings even while a member runs another program.
    pub(crate) fn insists_on_tombstones(&self) -> bool {
        self.kv.multi.keep_tombstones && self.choices.contains("kv.multi.keep_tombstones")
    }
}
