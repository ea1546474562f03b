//! Metrics for the gossip transport. The TCP-only transport also reports dskit's metrics.

use super::super::Metric;
use super::super::view::{each, labelled, one};
use super::{counter, gauge};

pub(super) static METRICS: &[Metric] = &[
    counter("memberlist_tcp_transport_incoming_streams", "Streams accepted", &[], |node| {
        one(node.tcp_traffic()?.streams_in)
    }),
    counter("memberlist_tcp_transport_outgoing_streams", "Streams opened", &[], |node| {
        one(node.tcp_traffic()?.streams_out)
    }),
    counter("memberlist_tcp_transport_outgoing_stream_errors", "Streams that could not be opened", &[], |node| {
        one(node.tcp_traffic()?.stream_errors)
    }),
    counter("memberlist_tcp_transport_packets_received", "Packets received", &[], |node| {
        one(node.tcp_traffic()?.packets_in)
    }),
    counter("memberlist_tcp_transport_packets_received_bytes", "Bytes of packets received", &[], |node| {
        one(node.tcp_traffic()?.packet_bytes_in)
    }),
    counter("memberlist_tcp_transport_packets_received_errors", "Packets that could not be read", &[], |node| {
        one(node.tcp()?.packets_received_errors)
    }),
    counter(
        "memberlist_tcp_transport_packets_dropped",
        "Outgoing packets dropped because earlier packets were still being sent",
        &[],
        |node| one(node.tcp_traffic()?.packets_dropped),
    ),
    counter("memberlist_tcp_transport_packets_sent", "Packets sent", &[], |node| one(node.tcp_traffic()?.packets_out)),
    counter("memberlist_tcp_transport_packets_sent_bytes", "Bytes of packets sent", &[], |node| {
        one(node.tcp_traffic()?.packet_bytes_out)
    }),
    counter("memberlist_tcp_transport_packets_sent_errors", "Packets that could not be sent", &[], |node| {
        one(node.tcp()?.packets_sent_errors)
    }),
    counter(
        "memberlist_tcp_transport_unknown_connections",
        "Incoming connections that were neither a packet nor a stream",
        &[],
        |node| one(node.tcp()?.unknown_connections),
    ),
    counter("memberlist_tcp_transport_sent_bytes", "Bytes sent, including framing", &[], |node| {
        one(node.tcp()?.sent_bytes)
    }),
    counter("memberlist_tcp_transport_received_bytes", "Bytes received, including framing", &[], |node| {
        one(node.tcp()?.received_bytes)
    }),
    counter("annulus_packets_damaged", "Packets dropped because they did not match their digest", &[], |node| {
        one(node.tcp()?.packets_damaged)
    }),
    // TLS between members.
    counter(
        "annulus_tls_handshakes",
        "Connections established between members, by kind: full handshake, resumed handshake or plaintext",
        &["direction", "kind"],
        |node| labelled(node.handshakes()?.established_counts()),
    ),
    counter(
        "annulus_tls_handshake_failures",
        "Connections between members that failed because TLS could not be established",
        &["direction", "reason"],
        |node| labelled(node.handshakes()?.failure_counts()),
    ),
    gauge(
        "annulus_tls_certificate_expiry_timestamp_seconds",
        "Expiry time of each certificate for gossip, HTTPS, Consul and etcd, in Unix seconds",
        &["certificate"],
        |node| each(node.certificate_expiries()),
    ),
    counter("memberlist_udp_received_bytes", "Bytes of packets received", &[], |node| {
        one(node.udp_traffic()?.packet_bytes_in)
    }),
    counter("memberlist_udp_sent_bytes", "Bytes of packets sent", &[], |node| {
        one(node.udp_traffic()?.packet_bytes_out)
    }),
    counter("annulus_packets_received", "Packets received", &[], |node| one(node.traffic()?.packets_in)),
    counter("annulus_packets_sent", "Packets sent", &[], |node| one(node.traffic()?.packets_out)),
    counter("annulus_packets_dropped", "Packets dropped because a queue or a socket buffer was full", &[], |node| {
        one(node.traffic()?.packets_dropped + node.gossip()?.transport.queue.dropped())
    }),
    counter("annulus_streams_accepted", "Streams accepted", &[], |node| one(node.traffic()?.streams_in)),
    counter("annulus_streams_opened", "Streams opened", &[], |node| one(node.traffic()?.streams_out)),
    counter("annulus_streams_refused", "Incoming streams rejected, by reason", &["reason"], |node| {
        let traffic = node.traffic()?;
        let unread = [
            ("too_many", traffic.streams_over_total),
            ("too_many_from_address", traffic.streams_over_source),
            ("too_often", traffic.streams_over_rate),
            ("disallowed_network", traffic.streams_disallowed),
        ];
        each(unread.into_iter().chain(node.gossip()?.transport.streams.refused()))
    }),
    gauge("annulus_streams_active", "Incoming streams being served", &[], |node| {
        one(node.gossip()?.transport.streams.active())
    }),
    gauge("annulus_stream_budget_free_bytes", "Unused bytes of the memory budget for streams", &[], |node| {
        one(node.gossip()?.transport.budget.free())
    }),
];
