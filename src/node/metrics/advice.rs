//! How to read the metrics: signs of trouble, and the causes of rejected traffic. The test that generates
//! `docs/reference/metrics.md` adds these texts to the metrics' entries. Links are relative to that page.

/// A sign of trouble in one metric.
pub(super) struct WarningSign {
    /// The exported name.
    pub(super) metric: &'static str,
    pub(super) text: &'static str,
}

/// The cause of rejected traffic that a metric counts under some values of its label `reason`.
pub(super) struct Rejection {
    /// The exported name.
    pub(super) metric: &'static str,
    pub(super) reasons: &'static [&'static str],
    pub(super) cause: &'static str,
}

const SLOW_STORE: &str =
    "The count for `status_code=\"500\"` rises, or requests take longer than the heartbeat period.";

pub(super) static WARNING_SIGNS: &[WarningSign] = &[
    WarningSign {
        metric: "annulus_problems_untold_total",
        text: "If it rises, the node has more than 256 problems at once, and cannot list them all.",
    },
    WarningSign {
        metric: "annulus_routed_requests_total",
        text: "If the outcome `unanswered` rises, owners are down, or their `node.address` is wrong. If \
            `too_many_hops` rises, nodes disagree about the ring. If `overloaded` rises, too many forwarded \
            requests are in flight. `misdirected` counts refused requests for an instance that had this node's address. \
            The outcomes `here`, `forwarded` and `retried` all mean that the request was served.",
    },
    WarningSign { metric: "kv_request_duration_seconds", text: SLOW_STORE },
    WarningSign { metric: "consul_request_duration_seconds", text: SLOW_STORE },
    WarningSign {
        metric: "memberlist_client_kv_store_count",
        text: "It grows without bound. The count includes the keys that were deleted within the [removal \
            window](../values.md#removals).",
    },
    WarningSign { metric: "memberlist_client_kv_store_value_tombstones", text: "It grows without bound." },
    WarningSign { metric: "annulus_members_evicted_total", text: "If it rises, member announcements may be forged." },
    WarningSign {
        metric: "annulus_stream_budget_free_bytes",
        text: "Near 0, the memory for gossip streams is used up, and new streams will be rejected as `overloaded`.",
    },
    WarningSign {
        metric: "annulus_comparisons_total",
        text: "If the result `exchange` rises for minutes, nodes keep falling back to full state exchanges. The \
            result `different` is normal while values change.",
    },
    WarningSign {
        metric: "memberlist_propagation_tracker_beacons_received_total",
        text: "It does not rise while peers publish beacons, the messages that measure gossip delay. Beacons need \
            `propagation_delay_tracker.enabled` and synchronized clocks.",
    },
    WarningSign {
        metric: "annulus_zone_members",
        text: "With zone-aware routing, 0 for `role=\"bridge\"` means that the zone has no bridge. Only the 16 \
            largest zones are reported.",
    },
    WarningSign {
        metric: "annulus_foreign_label_total",
        text: "If it rises, another cluster contacts this one. The first 32 foreign [cluster labels](../labels.md) \
            are counted separately, and the rest as `(others)`.",
    },
    WarningSign {
        metric: "annulus_tls_handshake_failures_total",
        text: "It rises for a reason other than `closed` or `timeout`.",
    },
    WarningSign {
        metric: "annulus_tls_handshakes_total",
        text: "If the kind `plain` rises after TLS is rolled out, a peer still sends plaintext. If `full` rises as \
            fast as `resumed` between Annulus nodes, sessions are not reused.",
    },
    WarningSign {
        metric: "annulus_shards",
        text: "A shard has been without an owner for a minute if \
            `min_over_time(annulus_shards{state=\"unowned\"}[1m]) > 0`.",
    },
    WarningSign {
        metric: "annulus_shard_takeovers_total",
        text: "A shard has started without its previous owner's release if \
            `increase(annulus_shard_takeovers_total[10m]) > 0`.",
    },
    WarningSign {
        metric: "annulus_shard_leases_lost_total",
        text: "A lease has lapsed if `increase(annulus_shard_leases_lost_total[10m]) > 0`.",
    },
    WarningSign {
        metric: "annulus_shard_draining",
        text: "A drained node was never resumed if `min_over_time(annulus_shard_draining[1h]) == 1`.",
    },
];

pub(super) static REJECTIONS: &[Rejection] = &[
    Rejection {
        metric: "annulus_packets_refused_total",
        reasons: &["label_mismatch", "label_missing"],
        cause: "Another cluster contacts this one.",
    },
    Rejection {
        metric: "annulus_packets_refused_total",
        reasons: &["for_another_process"],
        cause: "The traffic is meant for an earlier process at this address, of this cluster or another. That is normal \
            after a restart, also for streams. Damaged packets can have this reason too.",
    },
    Rejection {
        metric: "annulus_packets_refused_total",
        reasons: &["over_rate", "too_many_new_members"],
        cause: "Packets or new members arrive faster than the [limits](limits.md#limits-on-peers) allow.",
    },
    Rejection {
        metric: "annulus_packets_refused_total",
        reasons: &["disallowed_network", "alive_in_disallowed_network"],
        cause: "A node's advertised address, or the source address of its packets, is outside \
            `memberlist.cidrs_allowed`.",
    },
    Rejection {
        metric: "annulus_packets_refused_total",
        reasons: &["own_user_state_too_long"],
        cause: "With encryption, the member list alone fills a push/pull. Reduce the dead members, or shorten the \
            members' metadata.",
    },
    Rejection {
        metric: "annulus_packets_refused_total",
        reasons: &["alive_address_…", "alive_port_zero"],
        cause: "A member advertises an address that cannot be dialled.",
    },
    Rejection {
        metric: "annulus_packets_refused_total",
        reasons: &["announcement_from_stranger", "requested_update_unknown"],
        cause: "An [announcement or request](limits.md#announced-updates) came from a node whose join had not arrived yet, or \
            asked for an update that was removed or has expired. Both occur in a healthy fleet, and repair \
            delivers the update.",
    },
    Rejection {
        metric: "annulus_packets_refused_total",
        reasons: &["announcement_invalid", "too_many_announcements", "too_many_requested_updates"],
        cause: "An announcement or request is damaged, or exceeds the [limits](limits.md#announced-updates).",
    },
    Rejection {
        metric: "annulus_entries_refused_total",
        reasons: &["future", "undated"],
        cause: "A peer's entry has a future timestamp or none, so that peer's clock is wrong; see the log.",
    },
    Rejection {
        metric: "annulus_entries_refused_total",
        reasons: &["own_clock"],
        cause: "This node's clock seems wrong; the entry is accepted anyway.",
    },
    Rejection {
        metric: "annulus_entries_refused_total",
        reasons: &["removed"],
        cause: "A peer still gossips instances that were removed, because it was isolated or runs Mimir, Loki or \
            Tempo.",
    },
    Rejection {
        metric: "annulus_pairs_refused_total",
        reasons: &["malformed", "undecodable", "unknown_key", "delete_date"],
        cause: "A gossiped key is corrupt or unknown, or has an impossible deletion time.",
    },
    Rejection { metric: "annulus_pairs_refused_total", reasons: &["no_room"], cause: "The gossip store is full." },
    Rejection {
        metric: "annulus_pairs_refused_total",
        reasons: &["dated_ahead"],
        cause: "The key has a future timestamp because the writer's clock was wrong; it is accepted anyway.",
    },
    Rejection {
        metric: "annulus_streams_refused_total",
        reasons: &["too_many", "too_many_from_address", "too_often"],
        cause: "Many nodes behind one NAT, or an unknown peer, exceed the [limits](limits.md#limits-on-peers).",
    },
    Rejection {
        metric: "annulus_streams_refused_total",
        reasons: &["label_mismatch", "not_decrypted", "not_encrypted"],
        cause: "The peer belongs to another cluster, or uses a different encryption key.",
    },
    Rejection {
        metric: "annulus_streams_refused_total",
        reasons: &["silent", "too_slow"],
        cause: "A port scan or a faulty network.",
    },
];
