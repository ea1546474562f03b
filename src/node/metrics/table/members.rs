//! Metrics for gossip membership, probes, seeds and rejected packets.

use std::collections::BTreeMap;

use annulus_core::swim::NodeRole;
use annulus_core::wire::message::MemberState;

use super::super::Metric;
use super::super::view::{each, labelled, one};
use super::{counter, gauge};
use crate::actors::membership::members::ZoneStatus;
use crate::node::gossip::labels;

pub(super) static METRICS: &[Metric] = &[
    gauge("memberlist_client_cluster_members_count", "Members that are alive or suspected", &[], |node| {
        one(node.members()?.list.iter().filter(|member| member.is_live()).count())
    }),
    gauge(
        "memberlist_client_cluster_node_health_score",
        "Local health score of this node; 0 is healthy and higher is worse",
        &[],
        |node| one(node.members()?.health_score),
    ),
    gauge(
        "memberlist_client_messages_in_broadcast_queue",
        "Key updates queued for gossip; the local queue holds this node's own writes",
        &["queue"],
        |node| {
            let queued = node.members()?.queued_updates;
            each([("gossip", queued.relayed), ("local", queued.local)])
        },
    ),
    gauge(
        "memberlist_client_messages_in_broadcast_queue_bytes",
        "Bytes of key updates queued for gossip",
        &[],
        |node| one(node.members()?.queued_updates.bytes),
    ),
    counter(
        "memberlist_client_messages_to_broadcast_dropped",
        "Messages dropped before broadcast because they were too large or the queue was full",
        &[],
        |node| one(node.members()?.broadcasts_dropped),
    ),
    gauge("memberlist_node_instances", "Members by state", &["node_state"], |node| {
        let list = &node.members()?.list;
        let count = |state| list.iter().filter(|member| member.state == state).count();
        each(MemberState::ALL.map(|state| (state.as_str(), count(state))))
    }),
    counter(
        "annulus_incarnation_jumps",
        "Implausibly large increases of a member's incarnation number, which may indicate forged messages",
        &[],
        |node| one(node.members()?.incarnation_jumps),
    ),
    counter("annulus_members_evicted", "Dead members removed early because the member table was full", &[], |node| {
        one(node.members()?.evicted)
    }),
    counter(
        "annulus_probes_tcp_only",
        "Probes that succeeded only over TCP, which indicates that UDP is blocked",
        &[],
        |node| one(node.members()?.probes_tcp_only),
    ),
    counter(
        "annulus_probes_indirect_only",
        "Probes that succeeded only through other members, which indicates packet loss on the direct path",
        &[],
        |node| one(node.members()?.probes_indirect_only),
    ),
    gauge(
        "annulus_zone_members",
        "Live members by the zone and role that they announce for zone-aware routing",
        &["zone", "role"],
        |node| {
            let zones = node.members()?.zones().into_iter();
            labelled(zones.flat_map(|ZoneStatus { zone, members, bridges }| {
                let of = |role: NodeRole, count| ([zone.clone(), role.as_str().to_owned()], count);
                [of(NodeRole::Member, members - bridges), of(NodeRole::Bridge, bridges)]
            }))
        },
    ),
    counter(
        "memberlist_client_zone_aware_routing_select_nodes",
        "Zone-aware selections of peers for gossip or push/pull",
        &[],
        |node| one(node.routes_by_zone()?.zone_choices),
    ),
    counter(
        "memberlist_client_zone_aware_routing_select_nodes_skipped",
        "Peer selections that skipped zone-aware routing because a zone had no live bridge",
        &[],
        |node| one(node.routes_by_zone()?.zone_choices_without_bridge),
    ),
    gauge("annulus_seeds", "Seed addresses by status", &["outcome"], |node| {
        node.gossip()?;
        let mut counts = BTreeMap::<_, usize>::new();
        for seed in node.system.gossip.iter().flat_map(|gossip| gossip.shared.seed_status()) {
            *counts.entry(seed.outcome).or_default() += 1;
        }
        each(counts)
    }),
    // DNS lookups for seeds.
    counter("dns_lookups", "DNS lookups of seed names", &[], |node| one(node.lookups()?.all)),
    counter("dns_failures", "DNS lookups of seed names that failed fully or partly", &[], |node| {
        one(node.lookups()?.failed)
    }),
    gauge("dns_provider_results", "Number of addresses that a seed name resolves to", &["addr"], |node| {
        each(node.lookups()?.results)
    }),
    counter(
        "annulus_packets_refused",
        "Rejected packets and messages; reason label_mismatch indicates traffic from another cluster",
        &["reason"],
        |node| {
            let refused = node.members()?.refused.iter().map(|(reason, count)| (*reason, *count));
            let traffic = node.traffic()?;
            let unread = [("over_rate", traffic.packets_over_rate), ("disallowed_network", traffic.packets_disallowed)];
            each(refused.chain(unread))
        },
    ),
    counter(
        "annulus_foreign_label",
        "Packets and streams rejected because of their cluster label, by label",
        &["label"],
        |node| {
            let gossip = node.gossip()?;
            let counts = labels::foreign(&gossip.members, &gossip.transport.wire);
            let labels = counts.iter().map(|(label, count)| (labels::text(label), count));
            // Labels without a count of their own are summed under "(others)". A real cluster label with that name
            // would be indistinguishable, which is harmless.
            let others = (counts.others() > 0).then(|| ("(others)".to_owned(), counts.others()));
            each(labels.chain(others).collect::<Vec<_>>())
        },
    ),
];
