//! Metrics for instance rings, partition rings and this node's instances.

use super::super::Metric;
use super::super::view::{each, labelled};
use super::{counter, gauge, histogram};

pub(super) static METRICS: &[Metric] = &[
    gauge("ring_members", "Instances in the ring by state", &["name", "state"], |node| {
        labelled(node.instances_by_state())
    }),
    gauge(
        "ring_zone_members",
        "Instances by zone and state, for zone-aware rings",
        &["name", "zone", "state"],
        |node| labelled(node.instances_by_zone()),
    ),
    gauge(
        "ring_oldest_member_timestamp",
        "Timestamp of the oldest heartbeat by state, in Unix seconds",
        &["name", "state"],
        |node| labelled(node.oldest_heartbeats()),
    ),
    gauge("ring_tokens_total", "Tokens in the ring", &["name"], |node| {
        each(node.by_ring(|ring| ring.instances().iter().map(|instance| instance.tokens.len()).sum::<usize>()))
    }),
    gauge(
        "annulus_ring_health",
        "1 for the ring's verdict (healthy, degraded or failing), and 0 for the other two",
        &["name", "health"],
        |node| labelled(node.ring_health()),
    ),
    gauge("annulus_ring_unwritable_ratio", "Share of the key space that cannot be written", &["name"], |node| {
        each(node.verdict.rings.iter().map(|ring| (&ring.ring, ring.unwritable)))
    }),
    gauge("annulus_ring_unreadable_ratio", "Share of the key space that cannot be read", &["name"], |node| {
        each(node.verdict.rings.iter().map(|ring| (&ring.ring, ring.unreadable)))
    }),
    gauge(
        "annulus_ring_at_risk_ratio",
        "Largest share of the key space that the failure of one more instance would make unwritable",
        &["name"],
        |node| each(node.verdict.rings.iter().map(|ring| (&ring.ring, ring.at_risk))),
    ),
    // This node's instance.
    counter("ring_member_heartbeats", "Heartbeats that the store acknowledged", &["name"], |node| {
        each(node.joined().map(|(name, heartbeat)| (name, heartbeat.own.load().heartbeats)))
    }),
    counter(
        "member_consul_heartbeats",
        "Heartbeats attempted in any store, not only Consul; the name comes from dskit",
        &["name"],
        |node| each(node.joined().map(|(name, heartbeat)| (name, &heartbeat.counts.tried))),
    ),
    gauge("ring_member_tokens_owned", "Tokens that this node's instance owns", &["name"], |node| {
        each(node.joined().map(|(name, heartbeat)| (name, heartbeat.unless_left(heartbeat.own.load().tokens))))
    }),
    gauge("ring_member_tokens_to_own", "Tokens that this node's instance is configured to own", &["name"], |node| {
        each(node.joined().map(|(name, heartbeat)| (name, heartbeat.unless_left(heartbeat.config.num_tokens))))
    }),
    gauge("lifecycler_read_only", "Whether this node's instance is read-only", &["name"], |node| {
        each(node.joined().map(|(name, heartbeat)| (name, heartbeat.is_read_only())))
    }),
    histogram(
        "shutdown_duration_seconds",
        "Time that the application's hand-over callback took before this node's instance left",
        &["name", "op", "status"],
        |node| labelled(node.hand_overs()),
    ),
    counter(
        "annulus_routed_requests",
        "Requests handled by the routing layer, by outcome",
        &["name", "outcome"],
        |node| labelled(node.routed()),
    ),
    gauge(
        "annulus_ring_dated_ahead",
        "Instances whose heartbeat is further in the future than the allowed clock skew and does not count as healthy",
        &["name"],
        |node| each(node.by_ring(|ring| ring.dated_ahead().len())),
    ),
    // Partition rings.
    gauge("partition_ring_partitions", "Partitions in the partition ring by state", &["name", "state"], |node| {
        labelled(node.partition_states())
    }),
    counter(
        "partition_ring_lifecycler_reconciles",
        "Periodic checks for partition state changes that are due; each check covers both owned and other partitions",
        &["name", "type"],
        |node| labelled(node.reconciles(|ring| &ring.reconciles)),
    ),
    counter(
        "partition_ring_lifecycler_reconciles_failed",
        "Periodic checks of partition states whose changes could not be written",
        &["name", "type"],
        |node| labelled(node.reconciles(|ring| &ring.reconciles_failed)),
    ),
];
