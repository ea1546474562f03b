//! What can be set, and how it is loaded.
//!
//! There are two kinds of configuration. The **static** one ([`Config`]) is read once at start: a file (YAML, TOML or
//! JSON), over it the environment (`ANNULUS__SECTION__KEY`), over it `--set section.key=value`. The **runtime** one
//! ([`RuntimeConfig`]) is a small file read again every few seconds, which moves a running node from one store to the
//! other ([`runtime`]).
//!
//! Strictness is the point of this module: an unknown key, a value of the wrong kind and a combination that cannot work
//! are refused at start, with the place, the key, the reason and what to do. A typing mistake in a migration must not
//! be discovered during the migration.
//!
//! ```
//! use annulus::config::Config;
//!
//! let config = Config::builder("ingester-1")
//!     .address("10.0.0.5:9095")
//!     .join_members(["dns+gossip.ns.svc:7946"])
//!     .ring("ingester")
//!     .build()?;
//! assert_eq!(config.memberlist.bind_port, 7946);
//! # Ok::<(), annulus::config::ConfigError>(())
//! ```
//!
//! # Layout
//!
//! | file | what |
//! |---|---|
//! | `memberlist.rs`, `kv.rs`, `rings.rs` | the sections, as plain data |
//! | `profile.rs` | names of the membership profiles |
//! | `units.rs` | durations, sizes, secrets, lists |
//! | `schema.rs` | how a section is written, and the table of all keys; `reference.rs` prints it |
//! | `text.rs` | bytes of a file to a tree of values, within limits |
//! | `layer.rs` | one source of values, checked against the table |
//! | `load.rs`, `validate.rs` | layers to a [`Config`]; combinations that cannot work |
//! | `distinct.rs` | keys, files and ports that two parts may not share |
//! | `expand.rs` | `${NAME}` in files, expanded on request |
//! | `unexpanded.rs` | `${NAME}` and its like, which nothing has expanded |
//! | `interfaces.rs` | the addresses of this machine's interfaces |
//! | `outline.rs` | dotted keys and values to YAML |
//! | `dskit/` | what Mimir, Loki and Tempo call the settings, and their files to ours |
//! | `consul_key.rs` | keys that Consul can hold |
//! | `dial.rs` | addresses that nobody can dial |
//! | `builder.rs` | a [`Config`] written in code |
//! | `runtime/` | the reloaded file, its merge, and the cache of the last good one |
//! | `durable.rs` | files that one life of a node leaves to the next |

use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

pub use annulus_core::kv::StoreKind;
pub use annulus_core::ring::{LookupStrategy, MergeStrategy};
pub use annulus_core::swim::NodeRole;
pub use annulus_core::swim::{Networks, NotANetwork};
pub use annulus_core::wire::Compression;

mod builder;
pub(crate) mod consul_key;
pub(crate) mod dial;
mod distinct;
pub mod dskit;
pub(crate) mod durable;
mod error;
mod expand;
pub(crate) mod interfaces;
mod kv;
mod layer;
mod load;
mod memberlist;
mod outline;
mod partitions;
pub mod profile;
pub mod reference;
mod rings;
pub mod runtime;
mod schema;
pub(crate) mod spread;
mod text;
mod unexpanded;
mod units;
mod unlikely;
mod validate;

pub use builder::ConfigBuilder;
pub use error::{ConfigError, ConfigProblem, Origin};
pub use kv::{ConsulConfig, EtcdConfig, KvConfig, TwoStores};
pub use load::{Loaded, Loader, Row, nested};
pub use memberlist::{
    MemberlistConfig, PropagationTrackerConfig, ReadyWithoutSeeds, TlsMode, TransportKind, ZoneAwareRoutingConfig,
};
pub use partitions::PartitionRingConfig;
pub use profile::Profile;
pub use rings::{RingConfig, TokenStrategy};
pub use runtime::{MultiKvConfig, Poll, RuntimeConfig, RuntimeError, RuntimeLoader};
use schema::section;
pub use text::MAX_FILE_BYTES;
pub use units::{ByteSize, DurationError, SECRET_MASK, Secret, format_duration, parse_duration};

/// Below this prefix every node keeps maps of JSON values: what people and scripts use over HTTP without writing a
/// codec.
pub const JSON_PREFIX: &str = "annulus/kv/";

section! {
    /// The whole static configuration. Every field is public: it can be filled in code as well as loaded.
    ///
    /// `Debug` and `Serialize` hide secrets, so what they give cannot be loaded again if a secret is set.
    pub struct Config {
        /// Who this node is.
        pub node: NodeConfig,
        /// The gossip cluster.
        pub memberlist: MemberlistConfig,
        /// The store of the rings.
        pub kv: KvConfig,
        /// The rings that this node reads or joins.
        pub rings: Vec<RingConfig>,
        /// The rings of partitions that this node reads, or owns partitions of.
        pub partition_rings: Vec<PartitionRingConfig>,
        /// Where the runtime configuration is read from.
        pub runtime_config: RuntimeConfigFiles,
        /// The move from one store to another.
        pub migration: MigrationConfig,
        /// Pages and API of the node.
        pub http: HttpConfig,
    }
}

impl Config {
    /// Loads a file, then what the environment overrides.
    ///
    /// # Errors
    ///
    /// See [`ConfigError`]; nothing is half loaded.
    pub fn load(path: impl AsRef<Path>) -> Result<Self, ConfigError> {
        Ok(Self::loader().file(path.as_ref()).environment().load()?.config)
    }

    /// Loads from several sources, and says where each value came from.
    pub fn loader() -> Loader {
        Loader::default()
    }

    /// Starts a configuration in code, for a node with this name.
    pub fn builder(id: impl Into<String>) -> ConfigBuilder {
        ConfigBuilder::new(id)
    }

    /// Looks for combinations that cannot work.
    ///
    /// # Errors
    ///
    /// [`ConfigError::Invalid`] with all of them, not only the first.
    pub fn validate(&self) -> Result<(), ConfigError> {
        let problems = validate::problems(self);
        if problems.is_empty() { Ok(()) } else { Err(ConfigError::Invalid(problems)) }
    }

    /// What works, but perhaps not as it was meant: an address that only this machine reaches, a seed without a port. A
    /// node says these things as problems with the code `configuration`; `annulus config check` prints them.
    #[must_use]
    pub fn warnings(&self) -> Vec<ConfigProblem> {
        let mut found = dial::warnings(self);
        found.extend(unexpanded::warnings(self));
        found.extend(unlikely::warnings(self));
        found
    }

    /// The ring with this name.
    #[must_use]
    pub fn ring(&self, name: &str) -> Option<&RingConfig> {
        self.rings.iter().find(|ring| ring.name == name)
    }
}

section! {
    /// Who this node is.
    #[derive(Eq)]
    pub struct NodeConfig {
        /// Name of this node and of its instance in every ring. Required, unique in the cluster, at most 255 bytes.
        pub id: String,
        /// Availability zone. Required when a joined ring has zone_awareness_enabled.
        pub zone: String,
        /// host:port that peers of the application dial. Required when a ring is joined. Without the host, as :9095, it
        /// is found at the start: that of gossip, unless interfaces are named.
        pub address: String,
        /// Interfaces of this machine, such as eth0, of which the first with an address gives the host that
        /// node.address leaves out (feature interfaces).
        #[serde(deserialize_with = "units::list")]
        pub instance_interface_names: Vec<String>,
        /// Take an IPv6 address of them, if there is one.
        pub instance_enable_ipv6: bool,
        /// Directory for what survives a restart: runtime config and decisions. Made if missing. Empty keeps nothing.
        pub data_dir: String,
    }
}

section! {
    /// Where the runtime configuration is read from.
    #[derive(Eq)]
    pub struct RuntimeConfigFiles {
        /// Files with what may change while running, merged from left to right. Empty turns reloading off.
        #[serde(deserialize_with = "units::list")]
        pub file: Vec<String>,
        /// How often the files are read.
        #[serde(with = "units::duration")]
        pub period: Duration = Duration::from_secs(10),
    }
}

section! {
    /// The move from one store to another.
    pub struct MigrationConfig {
        /// Lets annulus migrate lead the whole fleet from store to store; what it decides goes before the runtime file.
        /// The same on every node. Needs kv.store multi, with gossip as one of the two.
        pub enabled: bool,
        /// A node flips only while every gate is open; until then it stays on the old primary, says why, and keeps
        /// trying.
        pub require_parity: bool,
        /// A guided flip waits until no instance has joined, left or changed for this long, so that it meets no
        /// rollout. 0 turns that off.
        #[serde(with = "units::duration")]
        pub steady_for: Duration = Duration::from_secs(120),
        /// Share of lookups, 0 to 1, that are answered from both stores and compared. 0 turns it off.
        pub shadow_lookups: f64,
        /// Says to people and tools that the old store is going: the way back of a node with two stores is shown as
        /// impossible. Changes nothing else.
        pub teardown: bool,
    }
}

section! {
    /// Pages and API of a node.
    #[derive(Eq)]
    pub struct HttpConfig {
        /// IP address and port of the node's pages and API. Empty opens none; annulus agent takes 127.0.0.1:8080 where
        /// nothing is said.
        pub listen: String,
        /// File with the certificate by which the server at listen speaks TLS; read again when it changes. Empty: plain
        /// HTTP.
        pub tls_cert_path: String,
        /// File with its private key.
        pub tls_key_path: String,
        /// File with the authorities that other nodes' certificates are checked by. Empty: those of the system.
        pub tls_ca_path: String,
        /// URL at which other nodes reach it; members hear of it. Empty: the gossip address with the port of listen, if
        /// others reach that. none: nobody is told.
        pub advertise: String,
        /// File with the token that changes need; read again when it changes. Empty: changes from loopback only, and
        /// only where listen is loopback.
        pub admin_token_file: String,
        /// Names, besides IP addresses and localhost, that Host may have in requests. *.example.com stands for all
        /// names below. /live, /ready and /metrics are answered under any name.
        #[serde(deserialize_with = "units::list")]
        pub allowed_hosts: Vec<String>,
        /// What /metrics puts before the names of metrics that Grafana's databases prefix, so that their dashboards
        /// fit: cortex_ as in Mimir, loki_ or tempo_.
        pub metrics_prefix: String,
        /// Allow requests that break things on purpose, for exercises.
        pub drills_enabled: bool,
    }
}

impl HttpConfig {
    /// The address to listen on; `None` when there is none, or when it was not validated and cannot be parsed.
    #[must_use]
    pub fn listen_address(&self) -> Option<SocketAddr> {
        self.listen.parse().ok()
    }
}
