//! Every metric that dskit registers, and its Annulus equivalent. The test that generates `docs/reference/metrics.md`
//! reads this list, and `tests/interop/metrics.rs` checks that page against a running dskit.

use prometheus_client::metrics::MetricType::{self, Counter, Gauge, Histogram};

/// A dskit metric.
pub(super) struct Upstream {
    /// The name without any prefix.
    pub(super) name: &'static str,
    pub(super) kind: MetricType,
    /// The label names, including those that dskit's rings and lifecyclers add to store metrics (`kv_name`).
    pub(super) labels: &'static [&'static str],
    pub(super) here: Support,
}

/// How Annulus supports a dskit metric.
pub(super) enum Support {
    /// Exported with the same meaning.
    Same,
    /// Exported under the same name, with a note.
    Differs(&'static str),
    /// Not exported, with the reason.
    Unsupported(&'static str),
}

use Support::{Differs, Same, Unsupported};

const fn row(name: &'static str, kind: MetricType, labels: &'static [&'static str], here: Support) -> Upstream {
    Upstream { name, kind, labels, here }
}

/// dskit's metrics, grouped by the Go package that registers them.
pub(super) static DSKIT: &[(&str, &[Upstream])] = &[
    (
        "kv",
        &[
            row(
                "kv_request_duration_seconds",
                Histogram,
                &["kv_name", "operation", "role", "status_code", "type"],
                Differs(
                    "for a watch, measures the time to its first response; dskit reports how long the watch was open",
                ),
            ),
            row(
                "multikv_mirror_enabled",
                Gauge,
                &["kv_name"],
                Differs("one series for all rings, which share one pair of stores"),
            ),
            row(
                "multikv_mirror_write_errors_total",
                Counter,
                &["kv_name"],
                Differs("counts failed attempts, which are retried"),
            ),
            row("multikv_mirror_writes_total", Counter, &["kv_name"], Same),
            row("multikv_primary_store", Gauge, &["kv_name", "store"], Same),
        ],
    ),
    (
        "kv/consul",
        &[row(
            "consul_request_duration_seconds",
            Histogram,
            &["kv_name", "operation", "status_code"],
            Differs("excludes the blocking queries of watches; all rings are counted together"),
        )],
    ),
    (
        "kv/memberlist",
        &[
            row("memberlist_client_cas_attempt_total", Counter, &[], Same),
            row("memberlist_client_cas_failure_total", Counter, &[], Same),
            row("memberlist_client_cas_success_total", Counter, &[], Same),
            row("memberlist_client_cluster_members_count", Gauge, &[], Same),
            row("memberlist_client_cluster_node_health_score", Gauge, &[], Same),
            row("memberlist_client_kv_store_count", Gauge, &[], Same),
            row(
                "memberlist_client_kv_store_value_tombstones",
                Gauge,
                &["key"],
                Differs("at most 64 keys; the rest are counted as `(others)`"),
            ),
            row(
                "memberlist_client_kv_store_value_tombstones_removed_total",
                Counter,
                &["key"],
                Differs("at most 64 keys; the rest are counted as `(others)`"),
            ),
            row("memberlist_client_messages_in_broadcast_queue", Gauge, &["queue"], Same),
            row("memberlist_client_messages_in_broadcast_queue_bytes", Gauge, &[], Same),
            row("memberlist_client_messages_to_broadcast_dropped_total", Counter, &[], Same),
            row("memberlist_client_pending_key_notifications", Gauge, &[], Same),
            row("memberlist_client_received_broadcasts_bytes_total", Counter, &[], Same),
            row("memberlist_client_received_broadcasts_dropped_total", Counter, &[], Differs("counts batches")),
            row("memberlist_client_received_broadcasts_invalid_total", Counter, &[], Same),
            row("memberlist_client_received_broadcasts_total", Counter, &[], Same),
            row("memberlist_client_state_pulls_bytes_total", Counter, &[], Differs("counts sent states, as in dskit")),
            row("memberlist_client_state_pulls_total", Counter, &[], Differs("counts sent states, as in dskit")),
            row(
                "memberlist_client_state_pushes_bytes_total",
                Counter,
                &[],
                Differs("counts received states, as in dskit"),
            ),
            row("memberlist_client_state_pushes_total", Counter, &[], Differs("counts received states, as in dskit")),
            row(
                "memberlist_client_watch_prefix_dropped_notifications",
                Counter,
                &["prefix"],
                Differs("the latest value of each key is still delivered; at most 32 prefixes, then `(others)`"),
            ),
            row("memberlist_client_zone_aware_routing_select_nodes_skipped_total", Counter, &[], Same),
            row("memberlist_client_zone_aware_routing_select_nodes_total", Counter, &[], Same),
            row("memberlist_propagation_tracker_beacons_published_total", Counter, &[], Same),
            row("memberlist_propagation_tracker_beacons_received_total", Counter, &[], Same),
            row("memberlist_propagation_tracker_delay_seconds", Histogram, &[], Same),
            row("memberlist_tcp_transport_incoming_streams_total", Counter, &[], Same),
            row("memberlist_tcp_transport_outgoing_stream_errors_total", Counter, &[], Same),
            row("memberlist_tcp_transport_outgoing_streams_total", Counter, &[], Same),
            row("memberlist_tcp_transport_packets_dropped_total", Counter, &[], Same),
            row("memberlist_tcp_transport_packets_received_bytes_total", Counter, &[], Same),
            row("memberlist_tcp_transport_packets_received_errors_total", Counter, &[], Same),
            row("memberlist_tcp_transport_packets_received_total", Counter, &[], Same),
            row("memberlist_tcp_transport_packets_sent_bytes_total", Counter, &[], Same),
            row("memberlist_tcp_transport_packets_sent_errors_total", Counter, &[], Same),
            row("memberlist_tcp_transport_packets_sent_total", Counter, &[], Same),
            row("memberlist_tcp_transport_received_bytes_total", Counter, &[], Same),
            row("memberlist_tcp_transport_sent_bytes_total", Counter, &[], Same),
            row("memberlist_tcp_transport_unknown_connections_total", Counter, &[], Same),
        ],
    ),
    (
        "ring",
        &[
            row("lifecycler_read_only", Gauge, &["name"], Same),
            row("member_consul_heartbeats_total", Counter, &["name"], Same),
            row(
                "partition_ring_lifecycler_reconciles_failed_total",
                Counter,
                &["name", "type"],
                Differs("both `type` values have the same count"),
            ),
            row(
                "partition_ring_lifecycler_reconciles_total",
                Counter,
                &["name", "type"],
                Differs("both `type` values have the same count"),
            ),
            row("partition_ring_partitions", Gauge, &["name", "state"], Same),
            row("ring_member_heartbeats_total", Counter, &["name"], Same),
            row("ring_member_tokens_owned", Gauge, &["name"], Same),
            row("ring_member_tokens_to_own", Gauge, &["name"], Same),
            row("ring_members", Gauge, &["name", "state"], Same),
            row(
                "ring_oldest_member_timestamp",
                Gauge,
                &["name", "state"],
                Differs("absent for a state without instances; dskit reports 0"),
            ),
            row("ring_tokens_total", Gauge, &["name"], Same),
            row("ring_zone_members", Gauge, &["name", "state", "zone"], Same),
            row(
                "shutdown_duration_seconds",
                Histogram,
                &["name", "op", "status"],
                Differs(
                    "exported only if the application registers a hand-over callback; the label `op` is always \
                     `transfer`",
                ),
            ),
        ],
    ),
    (
        "runtimeconfig",
        &[
            row(
                "client_invalid_cluster_validation_label_requests_total",
                Counter,
                &["client", "method", "protocol"],
                Unsupported("Annulus does not fetch runtime files over HTTP"),
            ),
            row("runtime_config_hash", Gauge, &["config", "sha256"], Differs("`config` is `annulus`")),
            row(
                "runtime_config_http_request_duration_seconds",
                Histogram,
                &["config", "status_code", "url"],
                Unsupported("Annulus does not fetch runtime files over HTTP"),
            ),
            row("runtime_config_last_reload_successful", Gauge, &["config"], Differs("`config` is `annulus`")),
            row(
                "runtime_config_source_last_reload_successful",
                Gauge,
                &["config", "source"],
                Unsupported("Annulus reports one result for all runtime files"),
            ),
        ],
    ),
    (
        "dns",
        &[
            row("dns_failures_total", Counter, &[], Same),
            row("dns_lookups_total", Counter, &[], Same),
            row("dns_provider_results", Gauge, &["addr"], Same),
        ],
    ),
    (
        "Prometheus' client",
        &[
            row("process_cpu_seconds_total", Counter, &[], Same),
            row("process_max_fds", Gauge, &[], Same),
            row("process_network_receive_bytes_total", Counter, &[], Same),
            row("process_network_transmit_bytes_total", Counter, &[], Same),
            row("process_open_fds", Gauge, &[], Same),
            row("process_resident_memory_bytes", Gauge, &[], Same),
            row("process_start_time_seconds", Gauge, &[], Same),
            row("process_virtual_memory_bytes", Gauge, &[], Same),
            row("process_virtual_memory_max_bytes", Gauge, &[], Same),
        ],
    ),
];

/// memberlist's own metrics, each with the Annulus equivalent, or an empty string if there is none.
///
/// dskit exports them with their type as a prefix, and only in programs built with the tag `hashicorpmetrics`.
pub(super) static MEMBERLIST: &[(&str, &str)] = &[
    ("counter_memberlist_compress_attempts_total", ""),
    ("counter_memberlist_compress_errors_total", ""),
    ("counter_memberlist_compress_skipped_total", ""),
    ("counter_memberlist_decompress_attempts_total", ""),
    ("counter_memberlist_decompress_errors_total", "annulus_packets_refused_total"),
    ("counter_memberlist_degraded_probe", ""),
    ("counter_memberlist_degraded_timeout", ""),
    ("counter_memberlist_msg_alive", "memberlist_node_instances"),
    ("counter_memberlist_msg_dead", "memberlist_node_instances"),
    ("counter_memberlist_msg_suspect", "memberlist_node_instances"),
    ("counter_memberlist_tcp_accept", "annulus_streams_accepted_total"),
    ("counter_memberlist_tcp_connect", "annulus_streams_opened_total"),
    ("counter_memberlist_tcp_sent", "memberlist_tcp_transport_sent_bytes_total"),
    ("counter_memberlist_udp_received", "memberlist_udp_received_bytes_total"),
    ("counter_memberlist_udp_sent", "memberlist_udp_sent_bytes_total"),
    ("gauge_memberlist_health_score", "memberlist_client_cluster_node_health_score"),
    ("gauge_memberlist_node_instances", "memberlist_node_instances"),
    ("gauge_memberlist_size_local", "memberlist_client_state_pulls_bytes_total"),
    ("sample_memberlist_queue_broadcasts", "memberlist_client_messages_in_broadcast_queue"),
    ("sample_memberlist_size_remote", "memberlist_client_state_pushes_bytes_total"),
    ("timer_memberlist_gossip", ""),
    ("timer_memberlist_probeNode", ""),
    ("timer_memberlist_pushPullNode", ""),
];
