//! Node settings and how they are loaded.
//!
//! The **static** configuration ([`Config`]) is read once at startup. It comes from a file (YAML, TOML or JSON),
//! environment variables (`ANNULUS__SECTION__KEY`) and `--set section.key=value`, in increasing order of precedence.
//! The **runtime** configuration ([`RuntimeConfig`]) is a small file that is reloaded every few seconds. It switches a
//! running node from one store to another.
//!
//! Loading is strict, so that a typo is found at startup and not in the middle of a migration. Unknown keys, values of
//! the wrong type and invalid combinations are rejected. The error names the source, the key, the reason and the fix.
//!
//! ```
//! use annulus::config::Config;
//!
//! let config = Config::builder("ingester-1")
//!     .address("10.0.0.5:9095")
//!     .join_members(["dns+gossip.ns.svc:7946"])
//!     .encryption_key("MDEyMzQ1Njc4OWFiY2RlZg==") // from `annulus keygen`
//!     .ring("ingester")
//!     .build()?;
//! assert_eq!(config.memberlist.bind_port, 7946);
//! # Ok::<(), annulus::config::ConfigError>(())
//! ```

// Source layout:
//
// | file | content |
// |---|---|
// | `sections/` | the sections, as plain data |
// | `profile.rs` | membership profiles |
// | `units.rs` | durations, sizes, secrets, lists |
// | `schema.rs`, `reference.rs` | the `section!` macro, the table of all keys, and its Markdown form |
// | `text.rs` | file parsing, with resource limits |
// | `load/layer.rs` | one source of values, checked against the table of keys |
// | `load.rs`, `validate.rs` | merging layers into a `Config`, and checking combinations |
// | `choices.rs` | settings that count as a decision if they are written with their default |
// | `development.rs` | the definition of development mode |
// | `protection.rs` | the key or label that gossip needs beyond loopback |
// | `load/erased.rs` | protective settings that an empty value has erased |
// | `masking.rs` | hiding of secrets inside addresses and mistyped input |
// | `validate/duplicates.rs` | checks for keys, files and ports that are used twice |
// | `load/expand_env.rs`, `validate/placeholders.rs` | `${NAME}` expansion, and detection of unexpanded placeholders |
// | `validate/stray_characters.rs`, `validate/lengths.rs` | checks for stray characters and for values that are too long |
// | `report.rs` | the result of `Node::check` |
// | `interfaces.rs` | addresses of local network interfaces |
// | `yaml_writer.rs` | YAML output |
// | `dskit/` | the Annulus equivalent of each setting of Mimir, Loki and Tempo |
// | `consul_key.rs` | checks for keys that Consul cannot store |
// | `consul_environment.rs` | the `CONSUL_*` environment variables |
// | `store_address.rs` | parsing of Consul and etcd addresses |
// | `validate/addresses.rs` | checks for unreachable addresses |
// | `builder.rs` | building a `Config` in code |
// | `runtime/` | the runtime files and the cache of the last good configuration |
// | `state_file.rs` | crash-safe state files, and marks on a full volume |

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

pub use annulus_core::kv::{StoreKind, StoreName};
pub use annulus_core::ring::{LookupStrategy, MergeStrategy, Placement};
pub use annulus_core::swim::NodeRole;
pub use annulus_core::wire::Compression;

mod builder;
mod choices;
pub(crate) mod consul_environment;
pub(crate) mod consul_key;
mod development;
pub(crate) mod dskit;
mod error;
pub(crate) mod interfaces;
pub(crate) mod load;
pub(crate) mod masking;
mod profile;
mod protection;
pub(crate) mod reference;
mod report;
pub(crate) mod runtime;
pub(crate) mod schema;
mod sections;
pub(crate) mod spread_minimizing;
pub(crate) mod state_file;
pub(crate) mod store_address;
pub(crate) mod store_names;
pub(crate) mod text;
pub(crate) mod units;
pub(crate) mod validate;
pub(crate) mod yaml_writer;

pub(crate) use self::load::layer::edit_distance;

pub use builder::ConfigBuilder;
pub use error::{ConfigError, ConfigProblem, FileError, Origin};
pub use load::{Loaded, Loader, nested};
pub use profile::Profile;
pub use report::ConfigReport;
pub use runtime::{MultiKvConfig, RuntimeConfig};
use schema::section;
pub use sections::kv::{ConsulConfig, EtcdConfig, KvConfig, TwoStores};
pub use sections::memberlist::{
    MemberlistConfig, PropagationTrackerConfig, ReadyWithoutSeeds, TlsMode, TransportKind, ZoneAwareRoutingConfig,
};
pub use sections::partition_rings::PartitionRingConfig;
pub use sections::rings::{RingConfig, TokenStrategy};
pub(crate) use units::format_duration;
pub use units::{ByteSize, Secret};

/// Key prefix under which every node stores maps of JSON values. Operators and scripts can use these keys over HTTP
/// without writing a codec.
pub const JSON_PREFIX: &str = "annulus/kv/";

/// The file in `node.data_dir` that holds the values of a durable node.
pub(crate) const VALUES_FILE: &str = "values.redb";

section! {
    /// The static configuration of a node. All fields are public, so it can be built in code as well as loaded.
    ///
    /// `Debug` and `Serialize` mask secrets, so their output cannot be loaded again if a secret is set. They also
    /// mask the credentials in a store's address.
    pub struct Config {
        /// The node's identity and data directory.
        pub node: NodeConfig,
        /// Gossip and cluster membership.
        pub memberlist: MemberlistConfig,
        /// The store that holds the rings.
        pub kv: KvConfig,
        /// The rings that this node reads or joins.
        pub rings: Vec<RingConfig>,
        /// The partition rings that this node reads or owns partitions in.
        pub partition_rings: Vec<PartitionRingConfig>,
        /// The runtime configuration files.
        pub runtime_config: RuntimeConfigFiles,
        /// Migration between stores.
        pub migration: MigrationConfig,
        /// The node's status pages and HTTP API.
        pub http: HttpConfig,
    }
    not_settings {
        /// Warnings about the sources that were loaded.
        source_warnings: load::SourceWarnings,
        /// The settings that the user has decided, even if they have their default.
        choices: choices::Choices,
        /// Whether the node was started with a transport in place of its sockets.
        has_simulated_network: bool,
    }
}

impl Config {
    /// Loads a file and applies overrides from the environment.
    ///
    /// # Errors
    ///
    /// Returns a [`ConfigError`] if the file cannot be read or the configuration is invalid.
    pub fn load(path: impl AsRef<Path>) -> Result<Self, ConfigError> {
        Ok(Self::loader().file(path.as_ref()).environment().load()?.config)
    }

    /// Returns a loader that combines several sources and records where each value came from.
    pub fn loader() -> Loader {
        Loader::default()
    }

    /// Returns a builder for a node with the given ID.
    pub fn builder(id: impl Into<String>) -> ConfigBuilder {
        ConfigBuilder::new(id)
    }

    /// Checks for invalid values and combinations of settings.
    ///
    /// # Errors
    ///
    /// Returns [`ConfigError::Invalid`] with every problem found.
    pub fn validate(&self) -> Result<(), ConfigError> {
        let problems = validate::problems(self);
        if problems.is_empty() { Ok(()) } else { Err(ConfigError::Invalid(problems)) }
    }

    /// Returns the settings that are valid but probably unintended, such as a loopback address or a seed without a
    /// port. A node reports them as problems with the code `configuration`, and `annulus config check` prints them.
    /// A node only logs those about keys without a value and misnamed variables. It reports unfinished encryption as a
    /// notice.
    #[must_use]
    pub fn warnings(&self) -> Vec<ConfigProblem> {
        let mut found = [&self.source_warnings.syntax[..], &self.source_warnings.ignored].concat();
        found.extend(validate::addresses::warnings(self));
        found.extend(validate::lengths::problems(self));
        found.extend(validate::stray_characters::warnings(self));
        found.extend(validate::placeholders::warnings(self));
        found.extend(validate::warnings::warnings(self));
        found.extend(validate::warnings::unfinished_encryption(self));
        found.extend(consul_environment::warning(&self.kv));
        found
    }

    /// Returns `true` if the node gossips: one of its stores is gossip, or it coordinates a guided migration.
    pub(crate) fn runs_gossip(&self) -> bool {
        self.kv.uses_gossip() || (self.migration.enabled && self.kv.is_multi())
    }

    /// Returns the configuration of the ring with the given name.
    #[must_use]
    pub fn ring(&self, name: &str) -> Option<&RingConfig> {
        self.rings.iter().find(|ring| ring.name == name)
    }
}

section! {
    /// The `node` section: the node's identity and data directory.
    #[derive(Eq)]
    pub struct NodeConfig {
        /// ID of this node and of its instance in every ring. Required. Must be unique in the cluster and at most 255
        /// bytes long.
        pub id: String,
        /// Availability zone. Required when a joined ring has zone_awareness_enabled.
        pub zone: String,
        /// Address at which peers reach the application, as host:port. Required to join a ring. With only a port, such
        /// as :9095, the host comes from instance_interface_names or else the gossip address.
        pub address: String,
        /// Network interfaces, such as eth0. The first one with an address supplies the host if node.address has none.
        /// Needs the interfaces feature.
        #[serde(deserialize_with = "units::list")]
        pub instance_interface_names: Vec<String>,
        /// Prefer an IPv6 address when choosing from instance_interface_names.
        pub instance_enable_ipv6: bool,
        /// Directory for state that survives a restart: the cached runtime config, migration decisions, read-only flags
        /// and durable values. Created if missing. Empty saves nothing.
        pub data_dir: String,
        /// Never write to a store. The node reads, relays gossip, and serves pages, metrics and verdicts. Every ring
        /// and partition ring needs join: false.
        pub observer: bool,
    }
}

section! {
    /// The `runtime_config` section: the files that are reloaded while the node runs.
    #[derive(Eq)]
    pub struct RuntimeConfigFiles {
        /// Runtime config files. Later files override earlier ones. Empty disables reloading.
        #[serde(deserialize_with = "units::list")]
        pub file: Vec<String>,
        /// Interval at which the files are reloaded. Lower values apply changes sooner but read the files more often.
        #[serde(with = "units::duration")]
        pub period: Duration = Duration::from_secs(10),
    }
}

section! {
    /// The `migration` section: migration from one store to another.
    pub struct MigrationConfig {
        /// Let annulus migrate coordinate a migration of all nodes. Its decisions override the runtime file. Must be
        /// the same on every node. Needs kv.store multi, and starts gossip with any stores.
        pub enabled: bool,
        /// Each step of a migration by the runtime file waits until its gates (safety checks) are open. With false,
        /// nodes switch at once, as dskit does, which can hide or lose values.
        pub require_parity: bool = true,
        /// A guided flip waits until no instance has joined, left or changed for this long. Higher values delay the
        /// flip. Lower values risk flipping during a rollout. 0s disables the wait.
        #[serde(with = "units::duration")]
        pub steady_for: Duration = Duration::from_secs(120),
        /// Fraction of lookups, 0 to 1, that run against both stores and are compared. Higher values find differences
        /// sooner but cost CPU. 0 disables it.
        pub shadow_lookups: f64,
        /// Mark the old store as being decommissioned, so that the node's status reports rollback as impossible. Has no
        /// other effect.
        pub teardown: bool,
    }
}

section! {
    /// The `http` section: the node's status pages and HTTP API.
    #[derive(Eq)]
    pub struct HttpConfig {
        /// IP address and port for the status pages and API. Empty disables the server. If the key is not set, annulus
        /// agent uses 127.0.0.1:8080.
        pub listen: String,
        /// File with the server's TLS certificate. Reloaded when it changes. Empty serves plain HTTP.
        pub tls_cert_path: String,
        /// File with the certificate's private key.
        pub tls_key_path: String,
        /// File with the CA certificates used to verify other nodes' HTTP servers. Empty uses the system's.
        pub tls_ca_path: String,
        /// URL of this node's API, announced to other members. Empty uses the gossip address with the port of listen,
        /// if peers can reach that. none announces no URL.
        pub advertise: String,
        /// File with the admin token, which requests need to read values or make changes. Reloaded when it changes. If
        /// empty, only loopback clients of a loopback listener may do so.
        pub admin_token_file: String,
        /// Show values and the names of their keys only to clients that may make changes. Probes, metrics, rings and
        /// the fleet's status stay open. false shows them to every client.
        pub protect_values: bool = true,
        /// Host header values to accept besides IP addresses and localhost. *.example.com matches all subdomains.
        /// /live, /ready and /metrics accept any host.
        #[serde(deserialize_with = "units::list")]
        pub allowed_hosts: Vec<String>,
        /// Prefix for the metrics that Mimir, Loki and Tempo also prefix, so that their dashboards work: cortex_ (for
        /// Mimir), loki_ or tempo_.
        pub metrics_prefix: String,
        /// Allow fault injection requests, which break parts of the node on purpose for exercises.
        pub drills_enabled: bool,
    }
}

impl HttpConfig {
    /// Returns the address to listen on, or `None` if `listen` is empty or cannot be parsed.
    #[must_use]
    pub fn listen_address(&self) -> Option<SocketAddr> {
        self.listen.parse().ok()
    }
}
