//! The facts about a fleet that the caller collects.

use std::collections::BTreeSet;
use std::time::Duration;

use serde::Serialize;

use annulus_core::kv::StoreKind;
use annulus_core::migration::Peer;
use annulus_core::ring::Desc;
use annulus_core::ring::partition::PartitionRingDesc;

/// The sections of Loki's configuration whose rings follow the runtime file.
const LOKI_RUNTIME_RINGS: &[&str] = &[
    "compactor.",
    "dataobj.consumer.lifecycler.",
    "distributor.ring.",
    "index_gateway.",
    "ingest_limits.",
    "ingest_limits_frontend.",
    "ingester.lifecycler.",
    "query_scheduler.",
    "ruler.",
];

/// A database that keeps its rings with dskit, or with the Cortex code from which dskit derives.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, strum::Display)]
#[serde(rename_all = "lowercase")]
#[strum(serialize_all = "lowercase")]
pub enum Program {
    /// Cortex.
    Cortex,
    /// Grafana Mimir.
    Mimir,
    /// Grafana Loki.
    Loki,
    /// Grafana Tempo.
    Tempo,
}

/// The static configuration of one process.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Process {
    /// The program that the process runs.
    pub program: Program,
    /// The rings that the process registers in or reads.
    pub rings: Vec<ProcessRing>,
    /// The other enabled rings in its configuration. The process counts as a reader of such a ring if its metrics have
    /// a client for it, because the rings that a target reads vary between versions.
    pub other_rings: Vec<ProcessRing>,
    /// Every `kvstore` block that mentions Consul or etcd, including those of `rings` and `other_rings`.
    pub blocks: Vec<StoreBlock>,
    /// The components that the process runs, such as `querier`.
    pub roles: Vec<String>,
    /// The components that a cluster with this configuration must run, and that depend on a ring.
    pub required_roles: Vec<&'static str>,
    /// The long-term storage, if the process has a role that uses it.
    pub storage: Option<Storage>,
    /// The `memberlist` section.
    pub gossip: GossipSettings,
    /// Whether `runtime_config.file` is set.
    pub has_runtime_file: bool,
}

/// The place where a cluster keeps its blocks or chunks.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Storage {
    /// The backend with its bucket and prefix, such as `s3:blocks/prod`.
    pub location: String,
    /// Whether the location is a directory, whose path may differ between the hosts of one cluster.
    pub is_directory: bool,
    /// A digest of the object store's host and port. The endpoint itself may contain credentials, so it is not kept.
    pub server: u64,
}

/// A seed whose address belongs to no member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Seed {
    /// The result of requesting its gossip state.
    pub response: SeedResponse,
    /// The URLs of the added processes and outsiders that have this address for gossip, whether they use it or not.
    pub processes: Vec<String>,
}

/// The result of requesting the gossip state from a seed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SeedResponse {
    /// The seed listed these live members.
    Members(Vec<Peer>),
    /// The seed accepted the connection but not the request. A member with another label does that, and so does a
    /// proxy in front of a closed port.
    Rejected,
    /// The connection failed or timed out.
    Unreachable,
    /// The seed cannot be contacted from here, for example because its name has no address.
    Skipped,
    /// The seed was not contacted, because the limit on contacts had been reached.
    OverLimit,
}

/// The settings for Consul or for etcd in one `kvstore` block.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoreBlock {
    /// The block's path, such as `common.ring.kvstore`.
    pub path: String,
    /// Consul or etcd.
    pub store: StoreKind,
    /// Whether the block selects the store, alone or as part of `multi`. Otherwise only the store's settings remain.
    pub is_selected: bool,
    /// Whether the store's address is the program's default.
    pub has_default_address: bool,
    /// Whether the block is known to configure a ring, so that it accepts memberlist.
    pub is_ring: bool,
}

/// A process's `memberlist` section.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GossipSettings {
    /// The member's name without its random suffix, or empty if it is not known.
    pub node_name: String,
    /// The cluster label, which is empty if none is set. `None` if this version of the program has no such setting.
    pub label: Option<String>,
    /// Whether the process accepts traffic with any label.
    pub verification_disabled: bool,
    /// The items of `join_members`.
    pub seeds: BTreeSet<String>,
    /// Whether `rejoin_interval` is 0.
    pub never_rejoins: bool,
    /// Whether a ring that the process's target uses needs memberlist. These programs start it only on demand.
    pub is_needed: bool,
}

/// One ring in a process's static configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProcessRing {
    /// The settings that do not concern the store.
    pub spec: RingSpec,
    /// The path of the ring's `kvstore` block, such as `ingester.lifecycler.ring.kvstore`.
    pub path: String,
    /// The process's id in the ring, or `None` if it only reads the ring.
    pub instance_id: Option<String>,
    /// The path of the empty `tokens_file_path` setting, if a restart of the process moves keys for that reason.
    pub unset_tokens_file: Option<String>,
    /// The value of `store`.
    pub store: StoreKind,
    /// The value of `prefix`.
    pub prefix: String,
    /// Consul's address or etcd's endpoints, if the ring uses either.
    pub addresses: Vec<String>,
    /// The value of `multi.primary`.
    pub primary: Option<StoreKind>,
    /// The value of `multi.secondary`.
    pub secondary: Option<StoreKind>,
    /// The value of `multi.mirror_enabled`.
    pub mirror_enabled: bool,
}

/// A ring's identity and settings. `None` means that a setting is not known.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RingSpec {
    /// The name for reports, or empty to use the key.
    pub name: String,
    /// The key including the store's prefix, such as `collectors/ring`.
    pub key: String,
    /// The interval between heartbeats. Zero means that instances write none.
    pub heartbeat_period: Option<Duration>,
    /// The age at which a heartbeat makes its instance unhealthy. Zero means never.
    pub heartbeat_timeout: Option<Duration>,
    /// The placement of replicas.
    pub replication: Option<Replication>,
}

/// The settings that determine a key's replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Replication {
    /// The number of replicas per key.
    pub factor: usize,
    /// Whether each replica must be in a different zone.
    pub zone_aware: bool,
}

/// The state of a running process at one moment.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Metrics {
    /// The process's multi store clients.
    pub clients: Vec<MultiClient>,
    /// The clients of single stores that have sent a request, including those inside a multi store client.
    pub store_clients: Vec<StoreClient>,
    /// The number of members in the process's gossip cluster, including itself. Zero if it reports none.
    pub gossip_members: u64,
    /// The hash of the active runtime file.
    pub runtime_hash: Option<String>,
    /// Whether the last reload of the runtime file succeeded.
    pub runtime_reload_ok: Option<bool>,
    /// The content of the runtime file with that hash, or the reason why it is not known and the remedy.
    pub runtime: Option<Result<RuntimeFile, String>>,
}

/// A client in the metric `kv_request_duration_seconds`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct StoreClient {
    /// The `kv_name` label.
    pub name: String,
    /// The key of the client's ring, if it is known.
    pub ring: Option<String>,
    /// The store to which the client sends requests.
    pub store: StoreKind,
    /// Whether the client belongs to the HA tracker, whose keys are not a ring.
    pub is_ha_tracker: bool,
}

/// The `multi_kv_config` section of a runtime file. `None` leaves a setting unchanged.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RuntimeFile {
    /// The store to read.
    pub primary: Option<StoreKind>,
    /// Whether to write to both stores.
    pub mirror_enabled: Option<bool>,
}

/// The `multikv_*` metrics of one client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MultiClient {
    /// The `kv_name` label. A client without one applies to every ring that has no client of its own.
    pub name: String,
    /// The key of the client's ring, if it is known.
    pub ring: Option<String>,
    /// The store that the client reads.
    pub primary: StoreKind,
    /// Whether the client writes to both stores.
    pub mirror_enabled: bool,
    /// The number of mirror writes so far, including those that failed.
    pub writes: u64,
    /// The number of mirror writes that failed.
    pub errors: u64,
}

/// The value under a ring's key in one store.
#[derive(Clone, Debug)]
pub enum RingValue {
    /// The key does not exist.
    Absent,
    /// A ring of instances, including its tombstones.
    Instances(Desc),
    /// A partition ring.
    Partitions(PartitionRingDesc),
}

impl Process {
    pub(super) fn runs(&self, role: &str) -> bool {
        self.roles.iter().any(|own| own == role)
    }

    /// Returns `true` if the process applies `multi_kv_config` from its runtime file to `ring`.
    pub(super) fn follows_runtime_file(&self, ring: &ProcessRing) -> bool {
        self.has_runtime_file
            && match self.program {
                Program::Cortex => ring.path.starts_with("ingester."),
                Program::Mimir => !ring.path.starts_with("usage_tracker."),
                Program::Loki => LOKI_RUNTIME_RINGS.iter().any(|section| ring.path.starts_with(section)),
                Program::Tempo => false,
            }
    }

    /// Returns `true` if a cluster may have several rings like `ring`, under different prefixes. Mimir runs separate
    /// schedulers and queriers for remote rule evaluation, and for each zone.
    pub(super) fn has_ring_per_query_path(&self, ring: &ProcessRing) -> bool {
        self.program == Program::Mimir && ["querier.", "query_scheduler."].iter().any(|key| ring.path.starts_with(key))
    }

    /// Returns `true` if the configuration suggests that this process or another one runs memberlist.
    pub(super) fn mentions_gossip(&self) -> bool {
        self.gossip.is_needed || self.gossip.has_seeds() || self.other_rings.iter().any(ProcessRing::has_gossip)
    }
}

impl GossipSettings {
    pub(super) fn has_seeds(&self) -> bool {
        !self.seeds.is_empty()
    }

    /// Returns the label that the process sends, which is empty if it sends none.
    pub(super) fn sent_label(&self) -> &str {
        self.label.as_deref().unwrap_or_default()
    }

    /// Returns `true` if the process accepts traffic with this label.
    pub(super) fn accepts(&self, label: &str) -> bool {
        self.verification_disabled || self.sent_label() == label
    }
}

impl ProcessRing {
    /// Returns the store that the migration leaves, if the configuration still has it.
    pub(super) fn old_store(&self) -> Option<StoreKind> {
        self.stores().find(|store| store.is_remote())
    }

    pub(super) fn has_gossip(&self) -> bool {
        self.stores().any(|store| store == StoreKind::Memberlist)
    }

    pub(super) fn stores(&self) -> impl Iterator<Item = StoreKind> + use<> {
        let stores =
            if self.store == StoreKind::Multi { [self.primary, self.secondary] } else { [Some(self.store), None] };
        stores.into_iter().flatten()
    }
}

impl Metrics {
    /// Returns the clients of the ring with this key, or else the clients without a name.
    pub(super) fn clients_of(&self, key: &str) -> Vec<&MultiClient> {
        let own: Vec<_> = self.clients.iter().filter(|client| client.is_of(key)).collect();
        if own.is_empty() { self.clients.iter().filter(|client| client.name.is_empty()).collect() } else { own }
    }
}

impl StoreClient {
    /// Returns `true` if the client uses `ring` in its old store.
    pub(super) fn is_of(&self, ring: &ProcessRing) -> bool {
        self.ring.as_ref() == Some(&ring.spec.key) && ring.old_store() == Some(self.store)
    }
}

impl MultiClient {
    pub(super) fn is_of(&self, key: &str) -> bool {
        self.ring.as_deref() == Some(key)
    }
}
