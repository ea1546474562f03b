//! The `memberlist` section.
//!
//! Keys are named as in Mimir and Loki where those have the same setting, so that operators can copy their values.

mod disk;

use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use annulus_core::swim::{NodeRole, Place, SwimConfig};
use annulus_core::wire::Compression;
use serde::{Deserialize, Serialize};
use strum::VariantNames;

use crate::config::profile::Profile;
use crate::config::schema::section;
use crate::config::units::{self, ByteSize, Secret};

/// The network transport for gossip.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, VariantNames)]
#[serde(rename_all = "lowercase")]
#[strum(serialize_all = "lowercase")]
pub enum TransportKind {
    /// UDP packets and TCP streams, as in memberlist, Serf and Consul.
    #[default]
    Udp,
    /// TCP for everything, as in Mimir, Loki and Tempo.
    Tcp,
}

/// Whether plaintext gossip is allowed while TLS is rolled out to a running cluster. The names follow MongoDB's.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, VariantNames)]
#[serde(rename_all = "lowercase")]
#[strum(serialize_all = "lowercase")]
pub enum TlsMode {
    /// Sends and accepts only TLS. The default.
    #[default]
    Require,
    /// Sends TLS, and accepts both TLS and plaintext. The second step of a rollout.
    Prefer,
    /// Sends plaintext, and accepts both TLS and plaintext. The first step of a rollout.
    Allow,
}

/// Whether `/ready` succeeds on a node that has seeds configured but knows no other member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, VariantNames)]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
pub enum ReadyWithoutSeeds {
    /// The node is ready.
    Always,
    /// The node becomes ready after `max_join_retries` attempts if it may be the first of its fleet: no seed rejects
    /// it, and it is a seed itself or the seeds have no address. It does not wait while gossip is not the primary store.
    #[default]
    AfterRetries,
    /// The node is not ready while it is alone, even if it had joined earlier.
    Never,
}

section! {
    /// Settings of the propagation delay tracker, which writes beacons to the gossip store so that every node can
    /// measure how long updates take to reach it. The beacons are compatible with dskit's. Node clocks must be in sync.
    pub struct PropagationTrackerConfig {
        /// Write beacons and measure the delay of other nodes' beacons. Nodes with this disabled ignore beacons.
        pub enabled: bool,
        /// Interval between beacons, across the whole cluster. Lower values give more samples but add gossip traffic.
        #[serde(with = "units::duration")]
        pub beacon_interval: Duration = Duration::from_secs(60),
        /// How long a beacon is kept. Higher values can measure longer delays but keep more beacons in the store.
        #[serde(with = "units::duration")]
        pub beacon_lifetime: Duration = Duration::from_secs(600),
    }
}

section! {
    /// Settings of zone-aware routing, which keeps most gossip within a zone to reduce the cost of cross-zone traffic.
    /// It is compatible with dskit's. Members that do not enable it receive gossip from all zones.
    pub struct ZoneAwareRoutingConfig {
        /// Gossip only within this node's zone, and reach other zones through bridges. Probes still go to all members.
        pub enabled: bool,
        /// Zone of this node, at most 16 bytes. All nodes in a zone must use the same name. Empty uses node.zone.
        pub instance_availability_zone: String,
        /// A member gossips within its zone. A bridge also gossips with the bridges of other zones. Each zone needs at
        /// least one bridge, preferably two.
        pub role: NodeRole,
    }
}

impl ZoneAwareRoutingConfig {
    /// Returns the zone and role to announce, without validating them, or `None` if zone-aware routing is disabled.
    pub(crate) fn place<'a>(&'a self, node_zone: &'a str) -> Option<Place<'a>> {
        let own = self.instance_availability_zone.as_str();
        let zone = if own.is_empty() { node_zone } else { own };
        self.enabled.then_some(Place { zone, role: self.role })
    }
}

section! {
    /// The `memberlist` section: gossip and cluster membership.
    ///
    /// An `Option` field that is `None` takes its value from [`profile`](Self::profile). [`Self::settings`] returns the
    /// effective values.
    pub struct MemberlistConfig {
        /// Member name of this node. Empty uses node.id, which lets peers see immediately that the node's ring instance
        /// is gone when the member is.
        pub node_name: String,
        /// Append a random suffix to the member name at each start. Cannot be combined with migration.enabled.
        pub randomize_node_name: bool,
        /// udp uses UDP packets and TCP streams, like memberlist, Serf and Consul. tcp uses only TCP, like Mimir, Loki
        /// and Tempo, and is meant for the grafana profile.
        pub transport: TransportKind,
        /// IP addresses to listen on, or network interface names (needs the interfaces feature). Empty listens on all
        /// IPv4 addresses.
        #[serde(deserialize_with = "units::list")]
        pub bind_addr: Vec<IpAddr> = vec![IpAddr::V4(Ipv4Addr::UNSPECIFIED)],
        /// Port to listen on. 0 picks a free port.
        pub bind_port: u16 = 7946,
        /// IP address or host name that peers use to reach this node. A name is resolved once, at startup. Empty
        /// derives the address from the first item of bind_addr, and prefers one that is not loopback.
        pub advertise_addr: String,
        /// Port that peers use to reach this node. 0 uses the bound port.
        pub advertise_port: u16,
        /// Seed nodes: host:port, dns+host:port, or the SRV forms dnssrv+name and dnssrvnoa+name (dns-srv feature).
        /// Names are resolved again every rejoin_interval. Empty starts a one-node cluster.
        #[serde(deserialize_with = "units::list")]
        pub join_members: Vec<String>,
        /// Interval at which the seeds are contacted again. Lower values heal a split cluster sooner but add load on
        /// the seeds. 0s disables rejoining.
        #[serde(with = "units::duration")]
        pub rejoin_interval: Duration = Duration::from_secs(30),
        /// Seeds to use instead of join_members after the initial join. Empty keeps using join_members.
        #[serde(deserialize_with = "units::list")]
        pub rejoin_seed_nodes: Vec<String>,
        /// Initial backoff after a failed join. Lower values retry sooner but use up max_join_retries faster.
        #[serde(with = "units::duration")]
        pub min_join_backoff: Duration = Duration::from_secs(1),
        /// Maximum backoff between join attempts. Lower values find a recovered seed sooner but make more attempts.
        #[serde(with = "units::duration")]
        pub max_join_backoff: Duration = Duration::from_secs(60),
        /// Join attempts before the node continues alone, or fails if abort_if_cluster_join_fails is set. Higher values
        /// delay that. 0 means no limit. A node that continues alone keeps trying its seeds.
        pub max_join_retries: u32 = 10,
        /// Fail the node if it has not joined after max_join_retries attempts.
        pub abort_if_cluster_join_fails: bool,
        /// Fail the node if too few seeds respond to the fast join, which is the first few seconds of join attempts.
        pub abort_if_cluster_fast_join_fails: bool,
        /// Seeds that must respond to the fast join. This node counts if it is a seed itself, unless other seeds are
        /// listed and none of them responds.
        #[at_least(1)]
        pub abort_if_cluster_fast_join_fails_min_nodes: u32 = 1,
        /// Whether a node that has seeds but knows no other member is ready: always, after_retries (after
        /// max_join_retries attempts, if it may be the first node), or never (not even if it had joined earlier).
        pub ready_without_seeds: ReadyWithoutSeeds,
        /// Label sent with every packet and stream to keep separate clusters from merging. At most 255 bytes. Without
        /// encryption_keys it is required beyond loopback, but may be written as "" for no label.
        pub cluster_label: String,
        /// Accept traffic with any label or no label. Use it while introducing a label to a running cluster.
        pub cluster_label_verification_disabled: bool,
        /// Additional labels to accept from peers. Use it while changing the label.
        #[serde(deserialize_with = "units::list")]
        pub accepted_labels: Vec<String>,
        /// Up to 8 gossip encryption keys in base64, each of 16, 24 or 32 bytes. The first key encrypts, and all keys
        /// decrypt. Beyond loopback, a node without keys needs a cluster_label.
        #[serde(deserialize_with = "units::list")]
        pub encryption_keys: Vec<Secret>,
        /// Reject unencrypted gossip. Without encryption_keys or TLS, a node gossips beyond loopback only if this is
        /// false. When adding encryption to a running cluster, enable this last.
        pub gossip_verify_incoming: bool = true,
        /// Encrypt outgoing gossip if encryption_keys is set. When adding encryption to a running cluster, enable this
        /// once every node has the keys.
        pub gossip_verify_outgoing: bool = true,
        /// Compression of outgoing messages, which saves bandwidth and costs CPU. Every member can read lzw. Only
        /// Annulus and Grafana's memberlist fork can read snappy.
        pub compression: Compression,
        /// Preset that supplies the defaults of the gossip and failure detection settings.
        pub profile: Profile,
        /// Interval between gossip rounds. Lower values spread updates faster but use more bandwidth. 0s disables
        /// periodic gossip.
        #[serde(with = "units::optional_duration")]
        pub gossip_interval: Option<Duration>,
        /// Members contacted in each gossip round. Higher values spread updates faster but use more bandwidth.
        #[at_least(1)]
        pub gossip_nodes: Option<u32>,
        /// Each message is sent this many times, multiplied by log10 of the cluster size. Higher values make delivery
        /// more reliable but use more bandwidth.
        #[at_least(1)]
        pub retransmit_factor: Option<u32>,
        /// Interval between full state exchanges (push/pull) with a random member. Lower values repair missed updates
        /// sooner but use more bandwidth and CPU. 0s disables them.
        #[serde(with = "units::optional_duration")]
        pub pull_push_interval: Option<Duration>,
        /// How long a dead member still receives gossip, so that it can refute its death. Higher values help a wrongly
        /// declared member recover but waste more packets on dead ones.
        #[serde(with = "units::optional_duration")]
        pub gossip_to_dead_nodes_time: Option<Duration>,
        /// Time after which a dead member's name may be reused from another address. Lower values admit a replacement
        /// sooner but can hide a duplicate name. 0s waits until the member is forgotten.
        #[serde(with = "units::optional_duration")]
        pub dead_node_reclaim_time: Option<Duration>,
        /// Interval between failure detection probes. Lower values detect failures sooner but use more bandwidth.
        #[serde(with = "units::optional_duration")]
        pub probe_interval: Option<Duration>,
        /// Time to wait for a probe's ack before trying indirect probes. Values below the network's round-trip time
        /// cause needless indirect probes. Must be shorter than probe_interval.
        #[serde(with = "units::optional_duration")]
        pub probe_timeout: Option<Duration>,
        /// Minimum time a suspect member has to refute, in probe intervals times log10 of the cluster size. Lower
        /// values detect failures sooner but declare more slow members dead.
        #[at_least(1)]
        pub suspicion_mult: Option<u32>,
        /// Maximum time a member stays suspect, as a multiple of the minimum. Higher values reduce false positives but
        /// delay detection when no other member confirms the suspicion.
        #[at_least(1)]
        pub suspicion_max_mult: Option<u32>,
        /// Members that probe a target on this node's behalf after a direct probe fails. Higher values reduce false
        /// suspicions but use more bandwidth.
        pub indirect_checks: Option<u32>,
        /// Maximum size of a gossip packet. Larger packets carry more updates, but over UDP they are fragmented or
        /// dropped if they exceed the network's MTU.
        pub udp_buffer_size: Option<ByteSize>,
        /// Timeout of a whole stream exchange, such as a push/pull. Lower values give up on a stalled peer sooner but
        /// can abort large transfers.
        #[serde(with = "units::optional_duration")]
        pub stream_timeout: Option<Duration>,
        /// Timeout for connecting to send a packet (transport tcp). Lower values drop packets on slow links. Higher
        /// values let an unreachable peer occupy a writer for longer.
        #[serde(with = "units::duration")]
        pub packet_dial_timeout: Duration = Duration::from_millis(500),
        /// Timeout for writing a packet (transport tcp). Lower values drop packets to slow peers. Higher values let a
        /// stalled peer occupy a writer for longer.
        #[serde(with = "units::duration")]
        pub packet_write_timeout: Duration = Duration::from_secs(5),
        /// Maximum packets written at once (transport tcp). Higher values reduce queueing but use more sockets. Stalled
        /// peers can occupy at most half of the writers.
        #[at_least(1)]
        pub max_concurrent_writes: u32 = 64,
        /// Applies the limits per peer to loopback addresses too. Set it for load tests on one host, so that they meet
        /// the same limits as a cluster of several hosts.
        pub limit_loopback: bool = false,
        /// How long the tombstone of a removed instance is kept, and that of a map entry where removal_window does not
        /// apply. Lower values risk undoing a removal. 0s keeps tombstones forever.
        #[serde(with = "units::duration")]
        pub left_ingesters_timeout: Duration = Duration::from_secs(300),
        /// How long a deleted key is remembered where removal_window does not apply. Below two push/pull intervals, as
        /// with dskit's 30s, a lagging node can restore the key. 0s remembers it forever.
        #[serde(with = "units::duration")]
        pub obsolete_entries_timeout: Duration = Duration::from_secs(300),
        /// How long removed keys and entries are remembered while gossip is the primary store. A member that is away
        /// for longer can bring them back. The lowest value of any member applies. 0s turns it off.
        #[serde(with = "units::duration")]
        pub removal_window: Duration = Duration::from_secs(7 * 24 * 3600),
        /// Keeps gossip's values in node.data_dir, if that is set. If no member has a disk, writes are refused and a
        /// seal waits. false accepts that a stop of all nodes loses the values.
        pub durable: bool = true,
        /// Maximum keys in the gossip store, including recent deletions. Further keys are rejected and reported as a
        /// problem. Higher values allow more memory use.
        #[at_least(1)]
        pub max_keys: u32 = 100_000,
        /// Maximum total size of the values in the gossip store. Values beyond it, except rings, are rejected and
        /// reported as a problem. Higher values allow more memory use.
        pub max_bytes: ByteSize = ByteSize(512 << 20),
        /// Accept writes up to max_bytes even if the process uses over three quarters of its memory limit, for example
        /// for the application's own cache.
        pub ignore_memory_limit: bool,
        /// Maximum size of a page, the unit in which nodes transfer values to catch up or repair. Higher values are
        /// faster on links with high latency but use more memory. Between 64B and 16MiB.
        pub page_size: ByteSize = ByteSize(2 << 20),
        /// Memory for recent store messages, which /memberlist and /api/v1/messages show for debugging. Sent and
        /// received messages each get a buffer of this size. 0B disables the history.
        pub message_history_buffer_bytes: ByteSize = ByteSize(0),
        /// Interval at which watchers, including the ring, are notified of changes. Higher values save CPU when changes
        /// are frequent but delay updates by up to this long. 0s notifies immediately.
        #[serde(with = "units::duration")]
        pub notify_interval: Duration = Duration::ZERO,
        /// Changes buffered per prefix watcher. Higher values use more memory. A watcher with a full buffer skips
        /// changes, which are counted, but still gets each key's latest value.
        #[at_least(1)]
        pub watch_prefix_buffer_size: u32 = 128,
        /// Use the compact encoding with peers that support it: heartbeats omit tokens, updates are sent on request,
        /// and push/pull compares states. Other peers, such as Mimir, get the full encoding.
        pub compact_gossip: bool = true,
        /// Send Annulus-only values (JSON, counters, application types) to all members, not only to those that announce
        /// support. Without compact_gossip, the node then announces none, so set it on all nodes.
        pub own_types_to_all: bool,
        /// Zone-aware routing, which reduces cross-zone traffic.
        pub zone_aware_routing: ZoneAwareRoutingConfig,
        /// Measurement of how long gossip takes to arrive.
        pub propagation_delay_tracker: PropagationTrackerConfig,
        /// Maximum time for each step of a shutdown, such as leaving the rings. Higher values slow a shutdown while a
        /// store is down. With lower values, peers may treat the node as failed.
        #[serde(with = "units::duration")]
        pub leave_timeout: Duration = Duration::from_secs(20),
        /// Networks to gossip with, such as 10.0.0.0/8 or fd00::/8. Traffic from and to other addresses is dropped, so
        /// include the seeds, NATs and proxies. Empty allows all.
        #[serde(deserialize_with = "units::list")]
        pub cidrs_allowed: Vec<String>,
        /// Use TLS between nodes. Compatible with dskit, but every node also requests a client certificate. Needs
        /// transport tcp and the tls feature.
        pub tls_enabled: bool,
        /// require sends and accepts only TLS. The other modes are for rollouts and also accept plaintext: allow sends
        /// plaintext, and prefer sends TLS.
        pub tls_mode: TlsMode,
        /// PEM file with this node's certificate and any intermediates, used as both server and client certificate. The
        /// certificate, key and CA files are reloaded when they change.
        pub tls_cert_path: String,
        /// PEM file with this node's private key.
        pub tls_key_path: String,
        /// PEM file with the CA certificates used to verify peers. Empty uses the system's.
        pub tls_ca_path: String,
        /// Name expected in every node's certificate. If empty, a server's certificate must contain the dialled IP
        /// address, and any client certificate signed by the CA is accepted.
        pub tls_server_name: String,
        /// Accept peers with any certificate or none. Anyone who can reach the port can then join, and anyone who can
        /// intercept a connection can read it.
        pub tls_insecure_skip_verify: bool,
        /// Allowed cipher suites, by their Go names. Empty allows all supported suites. If the list has no TLS 1.3
        /// suite, all TLS 1.3 suites are allowed.
        #[serde(deserialize_with = "units::list")]
        pub tls_cipher_suites: Vec<String>,
        /// Minimum TLS version: VersionTLS12 or VersionTLS13. Empty means VersionTLS12.
        pub tls_min_version: String,
    }
}

impl MemberlistConfig {
    /// Returns the effective membership settings: the profile's values, overridden by the fields that are set.
    ///
    /// The `grafana` profile's large packet size is meant for TCP, so over UDP the `lan` size is used instead. The
    /// result does not include the label, compression, encryption or allowed networks.
    #[doc(hidden)]
    #[must_use]
    pub fn settings(&self) -> SwimConfig {
        let profile = self.profile.settings();
        let count = |number: u32| usize::try_from(number).unwrap_or(usize::MAX);
        let packet_budget = match (self.udp_buffer_size, self.transport) {
            (Some(ByteSize(bytes)), _) => usize::try_from(bytes).unwrap_or(usize::MAX),
            (None, TransportKind::Udp) => profile.packet_budget.min(SwimConfig::lan().packet_budget),
            (None, TransportKind::Tcp) => profile.packet_budget,
        };
        SwimConfig {
            probe_interval: self.probe_interval.unwrap_or(profile.probe_interval),
            probe_timeout: self.probe_timeout.unwrap_or(profile.probe_timeout),
            gossip_interval: self.gossip_interval.unwrap_or(profile.gossip_interval),
            gossip_to_dead_time: self.gossip_to_dead_nodes_time.unwrap_or(profile.gossip_to_dead_time),
            dead_reclaim_time: self.dead_node_reclaim_time.unwrap_or(profile.dead_reclaim_time),
            push_pull_interval: self.pull_push_interval.unwrap_or(profile.push_pull_interval),
            stream_timeout: self.stream_timeout.unwrap_or(profile.stream_timeout),
            indirect_checks: self.indirect_checks.map_or(profile.indirect_checks, count),
            gossip_nodes: self.gossip_nodes.map_or(profile.gossip_nodes, count),
            retransmit_mult: self.retransmit_factor.unwrap_or(profile.retransmit_mult),
            suspicion_mult: self.suspicion_mult.unwrap_or(profile.suspicion_mult),
            suspicion_max_mult: self.suspicion_max_mult.unwrap_or(profile.suspicion_max_mult),
            packet_budget,
            // These keys have their own defaults and do not depend on the profile.
            leave_timeout: self.leave_timeout,
            rejoin_interval: self.rejoin_interval,
            join_answers: match self.abort_if_cluster_fast_join_fails {
                true => profile.join_answers.max(count(self.abort_if_cluster_fast_join_fails_min_nodes)),
                false => profile.join_answers,
            },
            ..profile
        }
    }

    /// Returns the addresses to bind. As in dskit, an empty `bind_addr` means all IPv4 addresses.
    ///
    /// Loopback addresses come last, because a node advertises the first address and sends packets from it.
    #[must_use]
    pub fn bind_addresses(&self) -> Vec<IpAddr> {
        if self.bind_addr.is_empty() {
            return vec![IpAddr::V4(Ipv4Addr::UNSPECIFIED)];
        }
        let others = self.bind_addr.iter().filter(|ip| !ip.is_loopback());
        others.chain(self.bind_addr.iter().filter(|ip| ip.is_loopback())).copied().collect()
    }
}
