//! Maps each dskit setting to its Annulus equivalent. There is one row per setting, grouped by dskit block.
//!
//! `tests/data/dskit/keys.tsv` lists the upstream settings, and a test checks that each one has a row.

use self::Mapping::{Instead, Key, Nothing, Part};

/// A dskit setting.
#[derive(Clone, Copy, Debug)]
pub struct DskitSetting {
    /// YAML key, relative to its block.
    pub key: &'static str,
    /// Flag name, without the block's prefix.
    pub flag: &'static str,
    /// Its equivalent.
    pub mapping: Mapping,
}

/// The Annulus equivalent of a dskit setting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mapping {
    /// The Annulus key that accepts the same values.
    Key(&'static str),
    /// An Annulus key that covers the setting in a different form, and a hint for the user. The converter translates
    /// the value to that form.
    Part(&'static str, &'static str),
    /// Annulus has no such key. Holds a hint that describes another way to get the same effect.
    Instead(&'static str),
    /// No equivalent is needed, for the given reason.
    Nothing(&'static str),
}

/// Creates a row of the table.
pub const fn row(key: &'static str, flag: &'static str, mapping: Mapping) -> DskitSetting {
    DskitSetting { key, flag, mapping }
}

const COMPRESSION: &str = "write memberlist.compression: none, lzw or snappy";
const CAS_BACKOFF: &str = "retries after a conflict use a built-in backoff";

/// The `memberlist` block. Its flags start with `-memberlist.`.
pub const MEMBERLIST: &[DskitSetting] = &[
    row("node_name", "nodename", Key("memberlist.node_name")),
    row(
        "randomize_node_name",
        "randomize-node-name",
        Nothing("leave it off, because a random name keeps lookups from skipping a crashed instance at once"),
    ),
    row("stream_timeout", "stream-timeout", Key("memberlist.stream_timeout")),
    row("retransmit_factor", "retransmit-factor", Key("memberlist.retransmit_factor")),
    row("pull_push_interval", "pullpush-interval", Key("memberlist.pull_push_interval")),
    row("gossip_interval", "gossip-interval", Key("memberlist.gossip_interval")),
    row("gossip_nodes", "gossip-nodes", Key("memberlist.gossip_nodes")),
    row("gossip_to_dead_nodes_time", "gossip-to-dead-nodes-time", Key("memberlist.gossip_to_dead_nodes_time")),
    row("dead_node_reclaim_time", "dead-node-reclaim-time", Key("memberlist.dead_node_reclaim_time")),
    row("compression_enabled", "compression-enabled", Part("memberlist.compression", COMPRESSION)),
    row("compression_algorithm", "compression-algorithm", Part("memberlist.compression", COMPRESSION)),
    row("notify_interval", "notify-interval", Key("memberlist.notify_interval")),
    row(
        "received_messages_queue_size",
        "received-messages-queue-size",
        Nothing("the receive queue has a size limit in bytes, and the next push/pull recovers dropped messages"),
    ),
    row(
        "processed_messages_queue_size",
        "processed-messages-queue-size",
        Nothing("messages are merged on arrival, without per-key queues"),
    ),
    row("cas_retry_min_backoff", "cas-retry-min-backoff", Nothing(CAS_BACKOFF)),
    row("cas_retry_max_backoff", "cas-retry-max-backoff", Nothing(CAS_BACKOFF)),
    row("advertise_addr", "advertise-addr", Key("memberlist.advertise_addr")),
    row("advertise_port", "advertise-port", Key("memberlist.advertise_port")),
    row("cluster_label", "cluster-label", Key("memberlist.cluster_label")),
    row(
        "cluster_label_verification_disabled",
        "cluster-label-verification-disabled",
        Key("memberlist.cluster_label_verification_disabled"),
    ),
    row("join_members", "join", Key("memberlist.join_members")),
    row("min_join_backoff", "min-join-backoff", Key("memberlist.min_join_backoff")),
    row("max_join_backoff", "max-join-backoff", Key("memberlist.max_join_backoff")),
    row("max_join_retries", "max-join-retries", Key("memberlist.max_join_retries")),
    row(
        "abort_if_cluster_fast_join_fails",
        "abort-if-fast-join-fails",
        Key("memberlist.abort_if_cluster_fast_join_fails"),
    ),
    row(
        "abort_if_cluster_fast_join_fails_min_nodes",
        "abort-if-fast-join-fails-min-nodes",
        Key("memberlist.abort_if_cluster_fast_join_fails_min_nodes"),
    ),
    row("abort_if_cluster_join_fails", "abort-if-join-fails", Key("memberlist.abort_if_cluster_join_fails")),
    row("rejoin_interval", "rejoin-interval", Key("memberlist.rejoin_interval")),
    row("rejoin_seed_nodes", "rejoin-seed-nodes", Key("memberlist.rejoin_seed_nodes")),
    row("left_ingesters_timeout", "left-ingesters-timeout", Key("memberlist.left_ingesters_timeout")),
    row("obsolete_entries_timeout", "obsolete-entries-timeout", Key("memberlist.obsolete_entries_timeout")),
    row("leave_timeout", "leave-timeout", Key("memberlist.leave_timeout")),
    row(
        "broadcast_timeout_for_local_updates_on_shutdown",
        "broadcast-timeout-for-local-updates-on-shutdown",
        Instead("use memberlist.leave_timeout, which also limits this wait"),
    ),
    row("message_history_buffer_bytes", "message-history-buffer-bytes", Key("memberlist.message_history_buffer_bytes")),
    row("watch_prefix_buffer_size", "watch-prefix-buffer-size", Key("memberlist.watch_prefix_buffer_size")),
    row("bind_addr", "bind-addr", Key("memberlist.bind_addr")),
    row("bind_port", "bind-port", Key("memberlist.bind_port")),
    row("packet_dial_timeout", "packet-dial-timeout", Key("memberlist.packet_dial_timeout")),
    row("packet_write_timeout", "packet-write-timeout", Key("memberlist.packet_write_timeout")),
    row("max_concurrent_writes", "max-concurrent-writes", Key("memberlist.max_concurrent_writes")),
    row(
        "acquire_writer_timeout",
        "acquire-writer-timeout",
        Nothing("packets are queued per member instead of waiting for a writer"),
    ),
    row("", "transport-debug", Instead("run annulus agent with --log annulus::actors::transport=debug,info")),
    row("tls_enabled", "tls-enabled", Key("memberlist.tls_enabled")),
    row("tls_cert_path", "tls-cert-path", Key("memberlist.tls_cert_path")),
    row("tls_key_path", "tls-key-path", Key("memberlist.tls_key_path")),
    row("tls_ca_path", "tls-ca-path", Key("memberlist.tls_ca_path")),
    row("tls_server_name", "tls-server-name", Key("memberlist.tls_server_name")),
    row("tls_insecure_skip_verify", "tls-insecure-skip-verify", Key("memberlist.tls_insecure_skip_verify")),
    row("tls_cipher_suites", "tls-cipher-suites", Key("memberlist.tls_cipher_suites")),
    row("tls_min_version", "tls-min-version", Key("memberlist.tls_min_version")),
    row("zone_aware_routing.enabled", "zone-aware-routing.enabled", Key("memberlist.zone_aware_routing.enabled")),
    row(
        "zone_aware_routing.instance_availability_zone",
        "zone-aware-routing.instance-availability-zone",
        Key("memberlist.zone_aware_routing.instance_availability_zone"),
    ),
    row("zone_aware_routing.role", "zone-aware-routing.role", Key("memberlist.zone_aware_routing.role")),
    row(
        "propagation_delay_tracker.enabled",
        "propagation-delay-tracker.enabled",
        Key("memberlist.propagation_delay_tracker.enabled"),
    ),
    row(
        "propagation_delay_tracker.beacon_interval",
        "propagation-delay-tracker.beacon-interval",
        Key("memberlist.propagation_delay_tracker.beacon_interval"),
    ),
    row(
        "propagation_delay_tracker.beacon_lifetime",
        "propagation-delay-tracker.beacon-lifetime",
        Key("memberlist.propagation_delay_tracker.beacon_lifetime"),
    ),
    row(
        "propagation_delay_tracker.log_beacons_latency_longer_than",
        "propagation-delay-tracker.log-beacons-latency-longer-than",
        Instead("alert on the metric memberlist_propagation_tracker_delay_seconds"),
    ),
];

const RUSTLS: &str = "the client always uses TLS 1.2 or 1.3 with rustls's safe cipher suites";

/// The `kvstore` block. Its flags start with the ring's prefix.
pub const STORE: &[DskitSetting] = &[
    row("store", "store", Key("kv.store")),
    row("prefix", "prefix", Key("kv.prefix")),
    row("consul.host", "consul.hostname", Key("kv.consul.host")),
    row("consul.acl_token", "consul.acl-token", Key("kv.consul.acl_token")),
    row(
        "consul.http_client_timeout",
        "consul.client-timeout",
        Nothing("the timeout is derived from heartbeat_timeout, to detect a hung server before instances look dead"),
    ),
    row("consul.consistent_reads", "consul.consistent-reads", Key("kv.consul.consistent_reads")),
    row("consul.watch_rate_limit", "consul.watch-rate-limit", Key("kv.consul.watch_rate_limit")),
    row("consul.watch_burst_size", "consul.watch-burst-size", Key("kv.consul.watch_burst_size")),
    row("consul.cas_retry_delay", "consul.cas-retry-delay", Nothing("retries back off from 20ms to 1s")),
    row("etcd.endpoints", "etcd.endpoints", Key("kv.etcd.endpoints")),
    row("etcd.dial_timeout", "etcd.dial-timeout", Key("kv.etcd.dial_timeout")),
    row("etcd.max_retries", "etcd.max-retries", Key("kv.etcd.max_retries")),
    row("etcd.tls_enabled", "etcd.tls-enabled", Key("kv.etcd.tls_enabled")),
    row("etcd.tls_cert_path", "etcd.tls-cert-path", Key("kv.etcd.tls_cert_path")),
    row("etcd.tls_key_path", "etcd.tls-key-path", Key("kv.etcd.tls_key_path")),
    row("etcd.tls_ca_path", "etcd.tls-ca-path", Key("kv.etcd.tls_ca_path")),
    row("etcd.tls_server_name", "etcd.tls-server-name", Key("kv.etcd.tls_server_name")),
    row(
        "etcd.tls_insecure_skip_verify",
        "etcd.tls-insecure-skip-verify",
        Instead("set kv.etcd.tls_ca_path; etcd's certificate is always verified"),
    ),
    row("etcd.tls_cipher_suites", "etcd.tls-cipher-suites", Nothing(RUSTLS)),
    row("etcd.tls_min_version", "etcd.tls-min-version", Nothing(RUSTLS)),
    row("etcd.username", "etcd.username", Key("kv.etcd.username")),
    row("etcd.password", "etcd.password", Key("kv.etcd.password")),
    row("multi.primary", "multi.primary", Key("kv.multi.primary")),
    row("multi.secondary", "multi.secondary", Key("kv.multi.secondary")),
    row("multi.mirror_enabled", "multi.mirror-enabled", Key("kv.multi.mirror_enabled")),
    row("multi.mirror_timeout", "multi.mirror-timeout", Key("kv.multi.mirror_timeout")),
];

const ADDRESS: &str = "write node.address: host:port, or :port alone";
const LOCAL_READINESS: &str = "readiness checks only this node's instance, never the rest of the ring";
const STABLE: &str = "wait for a stable ring in the application, with RingHandle::wait_for_instances or annulus wait";

/// A `ring` or `sharding_ring` block. Each ring has its own flag prefix.
pub const RING: &[DskitSetting] = &[
    row("heartbeat_period", "heartbeat-period", Key("rings[].heartbeat_period")),
    row("heartbeat_timeout", "heartbeat-timeout", Key("rings[].heartbeat_timeout")),
    row("replication_factor", "replication-factor", Key("rings[].replication_factor")),
    row("zone_awareness_enabled", "zone-awareness-enabled", Key("rings[].zone_awareness_enabled")),
    row("excluded_zones", "excluded-zones", Key("rings[].excluded_zones")),
    row("tokens_file_path", "tokens-file-path", Key("rings[].tokens_file_path")),
    row("num_tokens", "num-tokens", Key("rings[].num_tokens")),
    row("token_generation_strategy", "token-generation-strategy", Key("rings[].token_generation_strategy")),
    row("spread_minimizing_zones", "spread-minimizing-zones", Key("rings[].spread_minimizing_zones")),
    row(
        "spread_minimizing_join_ring_in_order",
        "spread-minimizing-join-ring-in-order",
        Key("rings[].spread_minimizing_join_ring_in_order"),
    ),
    row("unregister_on_shutdown", "unregister-on-shutdown", Key("rings[].unregister_on_shutdown")),
    row("observe_period", "observe-period", Key("rings[].observe_period")),
    row("min_ready_duration", "min-ready-duration", Key("rings[].min_ready_duration")),
    row("final_sleep", "final-sleep", Key("rings[].final_sleep")),
    row("enabled", "enabled", Part("rings[].join", "write rings[].join")),
    row("instance_id", "instance-id", Key("node.id")),
    row("instance_interface_names", "instance-interface-names", Key("node.instance_interface_names")),
    row("instance_enable_ipv6", "instance-enable-ipv6", Key("node.instance_enable_ipv6")),
    row("enable_inet6", "", Key("node.instance_enable_ipv6")),
    row("instance_addr", "instance-addr", Part("node.address", ADDRESS)),
    row("instance_port", "instance-port", Part("node.address", ADDRESS)),
    row("instance_availability_zone", "instance-availability-zone", Key("node.zone")),
    row("instance_zone", "", Key("node.zone")),
    row("readiness_check_ring_health", "readiness-check-ring-health", Nothing(LOCAL_READINESS)),
    row(
        "auto_forget_enabled",
        "auto-forget-enabled",
        Part("rings[].auto_forget_unhealthy_periods", "write rings[].auto_forget_unhealthy_periods, 0 for never"),
    ),
    row("auto_forget_unhealthy_periods", "auto-forget-unhealthy-periods", Key("rings[].auto_forget_unhealthy_periods")),
    row("wait_stability_min_duration", "wait-stability-min-duration", Nothing(STABLE)),
    row("wait_stability_max_duration", "wait-stability-max-duration", Nothing(STABLE)),
    row("wait_active_instance_timeout", "wait-active-instance-timeout", Nothing(STABLE)),
];

/// dskit's `lifecycler` block, used for ingesters by Loki, Tempo and Mimir before 2.0. Its flags start with
/// `-ingester.` or a custom prefix. The flags of its nested `ring` block use only the custom prefix.
pub const LIFECYCLER: &[DskitSetting] = &[
    row("num_tokens", "ingester.num-tokens", Key("rings[].num_tokens")),
    row("heartbeat_period", "ingester.heartbeat-period", Key("rings[].heartbeat_period")),
    row(
        "heartbeat_timeout",
        "ingester.heartbeat-timeout",
        Nothing(
            "dskit uses this setting only for a status page; the effective timeout is the nested \
             ring.heartbeat_timeout",
        ),
    ),
    row("observe_period", "ingester.observe-period", Key("rings[].observe_period")),
    row("join_after", "ingester.join-after", Key("rings[].join_after")),
    row("min_ready_duration", "ingester.min-ready-duration", Key("rings[].min_ready_duration")),
    row("interface_names", "ingester.lifecycler.interface", Key("node.instance_interface_names")),
    row("enable_inet6", "ingester.enable-inet6", Key("node.instance_enable_ipv6")),
    row("final_sleep", "ingester.final-sleep", Key("rings[].final_sleep")),
    row("tokens_file_path", "ingester.tokens-file-path", Key("rings[].tokens_file_path")),
    row("availability_zone", "ingester.availability-zone", Key("node.zone")),
    row("unregister_on_shutdown", "ingester.unregister-on-shutdown", Key("rings[].unregister_on_shutdown")),
    row("readiness_check_ring_health", "ingester.readiness-check-ring-health", Nothing(LOCAL_READINESS)),
    row("address", "ingester.lifecycler.addr", Part("node.address", ADDRESS)),
    row("port", "ingester.lifecycler.port", Part("node.address", ADDRESS)),
    row("id", "ingester.lifecycler.ID", Key("node.id")),
    row("ring.heartbeat_timeout", "ring.heartbeat-timeout", Key("rings[].heartbeat_timeout")),
    row("ring.replication_factor", "distributor.replication-factor", Key("rings[].replication_factor")),
    row("ring.zone_awareness_enabled", "distributor.zone-awareness-enabled", Key("rings[].zone_awareness_enabled")),
    row("ring.excluded_zones", "distributor.excluded-zones", Key("rings[].excluded_zones")),
];

const DERIVED: &str =
    "Annulus derives these tokens without a setting, and stores those of the partitions that it creates";

/// A `partition_ring` block. Each ring has its own flag prefix.
pub const PARTITION_RING: &[DskitSetting] = &[
    row(
        "min_partition_owners_count",
        "min-partition-owners-count",
        Key("partition_rings[].min_partition_owners_count"),
    ),
    row(
        "min_partition_owners_duration",
        "min-partition-owners-duration",
        Key("partition_rings[].min_partition_owners_duration"),
    ),
    row(
        "delete_inactive_partition_after",
        "delete-inactive-partition-after",
        Key("partition_rings[].delete_inactive_partition_after"),
    ),
    row("create_partitions_with_derived_tokens", "create-partitions-with-derived-tokens", Instead(DERIVED)),
    row("max_derived_token_partitions", "max-derived-token-partitions", Instead(DERIVED)),
    row(
        "ingesters_page_link_template",
        "ingesters-page-link-template",
        Nothing("pages link to the URL that each member announces (http.advertise)"),
    ),
    row("shuffle_shard_cache_size", "shuffle-shard-cache-size", Nothing("shards are computed on demand")),
];

const FILES_ONLY: &str = "the runtime configuration is read from files, not over HTTP";

/// The `runtime_config` block. Its flags start with `-runtime-config.`.
pub const RUNTIME_CONFIG: &[DskitSetting] = &[
    row("file", "file", Key("runtime_config.file")),
    row("period", "reload-period", Key("runtime_config.period")),
    row("http_client_timeout", "http-client-timeout", Nothing(FILES_ONLY)),
    row("http_client_cluster_validation.label", "http-client-cluster-validation.label", Nothing(FILES_ONLY)),
    row("http_client_disable_keep_alives", "http-client-disable-keep-alives", Nothing(FILES_ONLY)),
];

/// The older names of the runtime file and its period, in a program's section of limits. Their flags start with
/// `-limits.`.
pub const OLD_RUNTIME_CONFIG: &[DskitSetting] = &[
    row(OLD_RUNTIME_FILE, "per-user-override-config", Key("runtime_config.file")),
    row("per_tenant_override_period", "per-user-override-period", Key("runtime_config.period")),
];

/// The setting of that block that names the runtime file.
pub const OLD_RUNTIME_FILE: &str = "per_tenant_override_config";

/// The keys of the runtime file's `multi_kv_config` block, which needs no conversion.
pub const MULTI_KV_CONFIG: [&str; 2] = ["primary", "mirror_enabled"];

/// A block of dskit's configuration.
pub(super) struct Block {
    pub(super) name: &'static str,
    pub(super) flag_prefix: &'static str,
    pub(super) settings: &'static [DskitSetting],
}

pub(super) const BLOCKS: [Block; 6] = [
    Block { name: "memberlist", flag_prefix: "memberlist.", settings: MEMBERLIST },
    Block { name: "kvstore", flag_prefix: "<ring>.", settings: STORE },
    Block { name: "ring", flag_prefix: "<ring>.", settings: RING },
    Block { name: "lifecycler", flag_prefix: "", settings: LIFECYCLER },
    Block { name: "partition_ring", flag_prefix: "<ring>.", settings: PARTITION_RING },
    Block { name: "runtime_config", flag_prefix: "runtime-config.", settings: RUNTIME_CONFIG },
];
