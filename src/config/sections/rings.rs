//! The `rings` section.
//!
//! Keys are named as in Mimir and Loki where those have the same setting, so that operators can copy their values.

use std::time::Duration;

use annulus_core::ring::name::RingName;
use annulus_core::ring::{LookupStrategy, MergeStrategy, Placement};
use serde::{Deserialize, Serialize};
use strum::VariantNames;

use crate::config::Config;
use crate::config::schema::section;
use crate::config::units;

const DEFAULT_KEY: &str = "ring";

/// How a joining instance chooses its tokens.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, VariantNames)]
#[serde(rename_all = "kebab-case")]
#[strum(serialize_all = "kebab-case")]
pub enum TokenStrategy {
    /// Derives uniformly distributed tokens from the instance's id and the ring's key, and skips those in use.
    #[default]
    Random,
    /// Computes tokens from the instance's number and zone, so that instances own equal shares.
    SpreadMinimizing,
    /// Takes ranges from the instances that own the most relative to their number of tokens.
    Balanced,
}

section! {
    /// An item of the `rings` list: a ring that this node reads and optionally joins.
    pub struct RingConfig {
        /// Name of the ring in the library API, pages and metrics. Required, and must be unique.
        pub name: String,
        /// Key of the ring in the store, after kv.prefix. Each joined ring needs its own. If this is not written, the
        /// node refuses a stored ring that has another name. Mimir uses ring for ingesters.
        pub key: String = DEFAULT_KEY.to_owned(),
        /// Register this node as an instance of the ring. If false, the node only reads the ring, as a router does.
        pub join: bool = true,
        /// Replicas per key. Higher values tolerate more failures but multiply writes. With zone awareness, two zones
        /// and placement dskit, a factor of 3 gives two replicas, and both must be healthy.
        pub replication_factor: u32 = 3,
        /// Place the replicas of a key in different zones.
        pub zone_awareness_enabled: bool,
        /// Tokens of this instance, 1 to 4096. Its share of the keys is proportional to this. More tokens even out the
        /// shares but make the ring larger. A change takes effect at the next start.
        pub num_tokens: u32 = 128,
        /// File that preserves the tokens across restarts, for balanced tokens or a changing node.id. Each instance
        /// needs its own: tokens that conflict with a live instance are regenerated.
        pub tokens_file_path: String,
        /// How tokens are chosen. random derives them from node.id and the key. spread-minimizing computes them from
        /// the number that ends node.id, as dskit does. balanced picks them from the current ring.
        pub token_generation_strategy: TokenStrategy,
        /// All zones of the ring, at most 8, for the spread-minimizing strategy. Must be the same on every node.
        #[serde(deserialize_with = "units::list")]
        pub spread_minimizing_zones: Vec<String>,
        /// With spread-minimizing, wait up to five minutes for the instance with the previous number to join first.
        /// Shares are uneven while the numbering has gaps.
        pub spread_minimizing_join_ring_in_order: bool,
        /// Interval between this instance's heartbeats. Lower values allow a shorter heartbeat_timeout but add store
        /// writes and gossip traffic.
        #[serde(with = "units::duration")]
        pub heartbeat_period: Duration = Duration::from_secs(15),
        /// Heartbeat age at which an instance is unhealthy. Lower values detect failures sooner but tolerate less
        /// delay. Must exceed heartbeat_period, by at least 3s with Consul or etcd.
        #[serde(with = "units::duration")]
        pub heartbeat_timeout: Duration = Duration::from_secs(60),
        /// How long a new instance watches for token conflicts before it becomes ACTIVE. Higher values catch more
        /// conflicts but slow startup.
        #[serde(with = "units::duration")]
        pub observe_period: Duration = Duration::ZERO,
        /// Delay before the instance joins the ring. It adds to the startup time.
        #[serde(with = "units::duration")]
        pub join_after: Duration = Duration::ZERO,
        /// Time limit for the hand-over callback, and for moving replicated rows in a leave. A leave then gives up, and
        /// a join repeats the callback with twice the limit.
        #[serde(with = "units::duration")]
        pub hand_over_timeout: Duration = Duration::from_secs(600),
        /// Become ACTIVE when the hand-over of a join exceeds hand_over_timeout, although it has not succeeded.
        /// If false, the instance stays JOINING until a hand-over succeeds.
        pub join_without_hand_over: bool,
        /// How long this instance must be ACTIVE and own tokens, in its own view, before it is ready. Higher values
        /// give peers time to see it but slow rollouts. Once ready, it stays ready.
        #[serde(with = "units::duration")]
        pub min_ready_duration: Duration = Duration::from_secs(15),
        /// Delay between leaving and stopping. Higher values give peers more time to notice but slow shutdown.
        #[serde(with = "units::duration")]
        pub final_sleep: Duration = Duration::ZERO,
        /// Remove this instance from the ring at shutdown. If false, its entry stays in the ring until it returns.
        pub unregister_on_shutdown: bool = true,
        /// Zones whose instances are excluded from lookups.
        #[serde(deserialize_with = "units::list")]
        pub excluded_zones: Vec<String>,
        /// How ring updates are merged. lattice gives the same result in any order. dskit matches dskit's merge
        /// exactly, and cannot be used with kv.store multi.
        pub merge_strategy: MergeStrategy = MergeStrategy::Lattice,
        /// How quorums are computed. With annulus, adding or removing a whole zone does not block writes. dskit follows
        /// dskit's rules exactly, and so ignores the deaths that gossip reports.
        pub lookup_strategy: LookupStrategy,
        /// Whose rules choose replicas. cortex gives Cortex's replicas, quorums and shards, with three replicas in two
        /// zones. Must be the same on every node.
        pub placement: Placement,
        /// Forget an instance after this many heartbeat timeouts, if most of the ring is alive or it is known to be
        /// gone. Low values may drop a restarting instance. With 0, dead instances remain replicas.
        pub auto_forget_unhealthy_periods: u32,
    }
}

impl RingConfig {
    /// Creates a ring configuration with the given name and default settings.
    pub fn named(name: impl Into<String>) -> Self {
        Self { name: name.into(), ..Self::default() }
    }

    /// Returns the name that the node compares with the stored ring's, or `None` if the key is not the default.
    pub(crate) fn checked_name(&self, config: &Config) -> Option<RingName> {
        let index = config.rings.iter().position(|ring| ring.name == self.name)?;
        let is_written = config.choices.contains(&format!("rings[{index}].key"));
        // Cortex drops the field that carries the name.
        let is_checked = self.key == DEFAULT_KEY && !(is_written && self.placement == Placement::Cortex);
        is_checked.then(|| RingName::new(&self.name, is_written))
    }
}

impl Config {
    /// Lets the ring or partition ring with this name share its default key with rings that have other names, as writing
    /// `key` in a file does. Call it after adding the ring.
    pub fn share_ring_key(&mut self, name: &str) {
        if let Some(index) = self.rings.iter().position(|ring| ring.name == name) {
            self.choices.insert(&format!("rings[{index}].key"));
        }
        if let Some(index) = self.partition_rings.iter().position(|ring| ring.name == name) {
            self.choices.insert(&format!("partition_rings[{index}].key"));
        }
    }
}
