//! Metrics for the gossip store.

use super::super::Metric;
use super::super::view::{each, one, seconds};
use super::{bare_counter, counter, gauge, histogram};
use crate::node::durability::Durability;

pub(super) static METRICS: &[Metric] = &[
    // Broadcasts and push/pulls.
    counter("memberlist_client_received_broadcasts", "Key updates received by gossip", &[], |node| {
        one(node.store_counters()?.received)
    }),
    counter("memberlist_client_received_broadcasts_bytes", "Bytes of key updates received by gossip", &[], |node| {
        one(node.store_counters()?.received_bytes)
    }),
    counter(
        "memberlist_client_received_broadcasts_invalid",
        "Received key updates that could not be decoded or were for keys unknown to this node",
        &[],
        |node| one(node.store_counters()?.received_invalid),
    ),
    counter(
        "memberlist_client_received_broadcasts_dropped",
        "Batches of received key updates dropped because the store was overloaded; push/pull recovers them",
        &[],
        |node| one(node.members()?.refused.get("updates_store_overloaded").copied().unwrap_or_default()),
    ),
    counter(
        "memberlist_client_state_pushes",
        "Full states received in push/pull exchanges (dskit calls these pushes)",
        &[],
        |node| one(node.store_counters()?.states),
    ),
    counter("memberlist_client_state_pushes_bytes", "Bytes of full states received", &[], |node| {
        one(node.store_counters()?.state_bytes)
    }),
    counter(
        "memberlist_client_state_pulls",
        "Full states sent in push/pull exchanges (dskit calls these pulls)",
        &[],
        |node| one(node.store_counters()?.states_sent),
    ),
    counter("memberlist_client_state_pulls_bytes", "Bytes of full states sent", &[], |node| {
        one(node.store_counters()?.state_bytes_sent)
    }),
    // The disk and backups.
    gauge("annulus_values_durable", "1 if this node keeps the values in gossip on disk", &[], |node| {
        one(Durability::of(node.system)?.durable)
    }),
    gauge("annulus_values_file_bytes", "Length of values.redb", &[], |node| {
        one(Durability::of(node.system)?.file_bytes)
    }),
    gauge(
        "annulus_values_unsynced_seconds",
        "Age of the oldest change that a durable node has not saved, or 0",
        &[],
        |node| one(seconds(Durability::of(node.system)?.unsynced_ms)),
    ),
    gauge(
        "annulus_values_last_export_timestamp_seconds",
        "Unix time of the last complete export through any member, or 0",
        &[],
        |node| one(Durability::of(node.system)?.exported_unix_s.unwrap_or(0)),
    ),
    // Local writes and stored keys.
    counter("memberlist_client_cas_attempt", "Compare-and-swap attempts in the gossip store", &[], |node| {
        one(&node.system.gossip_store()?.cas.attempts)
    }),
    counter("memberlist_client_cas_success", "Compare-and-swaps that changed a value", &[], |node| {
        one(&node.system.gossip_store()?.cas.successes)
    }),
    counter("memberlist_client_cas_failure", "Compare-and-swaps that failed", &[], |node| {
        one(&node.system.gossip_store()?.cas.failures)
    }),
    gauge("memberlist_client_kv_store_count", "Keys in the gossip store, including deleted keys", &[], |node| {
        let kept = node.store_counters()?;
        one(kept.keys + kept.deleted_keys)
    }),
    gauge(
        "memberlist_client_kv_store_value_tombstones",
        "Tombstones in the value of a key, counted at least once a minute",
        &["key"],
        |node| each(node.tombstones()?.into_iter().map(|(key, count)| (key, count.present))),
    ),
    counter(
        "memberlist_client_kv_store_value_tombstones_removed",
        "Expired tombstones removed from the value of a key",
        &["key"],
        |node| each(node.tombstones()?.into_iter().map(|(key, count)| (key, count.removed))),
    ),
    // Watchers.
    bare_counter(
        "memberlist_client_watch_prefix_dropped_notifications",
        "Changes skipped by a slow prefix watcher, which still receives the latest value of each key",
        &["prefix"],
        |node| each(node.skipped_changes()?),
    ),
    gauge(
        "memberlist_client_pending_key_notifications",
        "Changed keys whose watcher notifications are delayed by memberlist.notify_interval",
        &[],
        |node| one(node.system.gossip_store()?.hub.unnotified()),
    ),
    counter(
        "annulus_entries_refused",
        "Remote entries rejected because of their timestamps; reason own_clock counts entries accepted \
         because the local clock seems wrong",
        &["reason"],
        |node| {
            node.gossip()?;
            each(node.store.entries_refused.by_reason())
        },
    ),
    counter(
        "annulus_pairs_refused",
        "Rejected gossiped key-value pairs; reason dated_ahead counts pairs accepted despite a future timestamp",
        &["reason"],
        |node| {
            node.gossip()?;
            each([
                ("malformed", node.store.invalid_pair),
                ("unknown_key", node.store.invalid_key),
                ("undecodable", node.store.invalid_value),
                ("delete_date", node.store.invalid_time),
                ("dated_ahead", node.store.dated_ahead),
                ("no_room", node.store.dropped),
            ])
        },
    ),
    counter(
        "annulus_news",
        "Remote changes applied to local values, by path: broadcast, or push/pull, which repairs missed broadcasts",
        &["way"],
        |node| {
            node.gossip()?;
            each(node.system.gossip.as_ref().map(|gossip| gossip.store.news.counts()).into_iter().flatten())
        },
    ),
    // Propagation beacons.
    histogram(
        "memberlist_propagation_tracker_delay_seconds",
        "Time that beacons (timestamped test messages) from other nodes took to reach this node",
        &[],
        |node| one(node.system.propagation.as_ref()?.delays.snapshot()),
    ),
    counter("memberlist_propagation_tracker_beacons_published", "Propagation beacons published", &[], |node| {
        one(&node.system.propagation.as_ref()?.published)
    }),
    counter(
        "memberlist_propagation_tracker_beacons_received",
        "Propagation beacons received from other nodes",
        &[],
        |node| one(node.system.propagation.as_ref()?.delays.snapshot().count),
    ),
    counter(
        "annulus_comparisons",
        "State comparisons with other nodes, by result; `exchange` counts fallbacks to a full state exchange",
        &["result"],
        |node| {
            node.gossip()?;
            let store = &node.store;
            each([
                ("equal", store.compared_equal),
                ("different", store.compared_different),
                ("exchange", store.exchanges),
            ])
        },
    ),
    counter(
        "annulus_entries_asked_for",
        "Entries requested from other nodes after a comparison found them missing",
        &[],
        |node| {
            node.gossip()?;
            one(node.store.asked)
        },
    ),
    counter("annulus_compact_heartbeats", "Heartbeats received in the compact encoding", &[], |node| {
        node.gossip()?;
        one(node.store.beats)
    }),
];
