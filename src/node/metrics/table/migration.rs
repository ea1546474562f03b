//! Metrics for migrations between two stores.

use annulus_core::migration::Rollback;

use super::super::Metric;
use super::super::view::{each, labelled, one, ratio, seconds};
use super::{counter, gauge};
use crate::stores::timed::BOTH_STORES;

pub(super) static METRICS: &[Metric] = &[
    gauge("annulus_migration_phase", "1 for this node's migration phase, 0 for the other phases", &["phase"], |node| {
        each(node.phases())
    }),
    gauge(
        "annulus_watch_age_seconds",
        "Time since the store last responded to the longest-waiting watch, with or without a change",
        &["store"],
        |node| each(node.watch_ages()),
    ),
    gauge("multikv_primary_store", "1 for the primary store, 0 for the secondary", &["kv_name", "store"], |node| {
        let status = node.migration()?;
        let stores = [(status.primary, true), (status.secondary, false)];
        labelled(stores.map(|(store, is_primary)| ([BOTH_STORES.to_owned(), store.to_string()], is_primary)))
    }),
    gauge("multikv_mirror_enabled", "Whether writes are mirrored to the secondary store", &["kv_name"], |node| {
        each([(BOTH_STORES, node.migration()?.mirror_enabled)])
    }),
    counter("multikv_mirror_writes", "Writes mirrored to the secondary store", &["kv_name"], |node| {
        each([(BOTH_STORES, node.migration()?.mirrored_total)])
    }),
    counter(
        "multikv_mirror_write_errors",
        "Failed attempts to mirror a write; these are retried",
        &["kv_name"],
        |node| each([(BOTH_STORES, node.migration()?.mirror_errors_total)]),
    ),
    gauge("annulus_mirror_outbox_keys", "Keys waiting to be mirrored to the secondary store", &[], |node| {
        one(node.migration()?.outbox_len)
    }),
    gauge("annulus_mirror_lag_seconds", "How far the secondary store lags behind the primary", &[], |node| {
        one(seconds(node.migration()?.mirror_lag_ms))
    }),
    gauge(
        "annulus_mirror_outbox_keys_max",
        "Highest number of keys that have waited to be mirrored at one time",
        &[],
        |node| one(node.migration()?.outbox_high_water),
    ),
    counter("annulus_mirror_writes_dropped", "Mirror writes skipped because the key had been deleted", &[], |node| {
        one(node.migration()?.mirror_dropped_total)
    }),
    gauge(
        "annulus_mirror_values_too_large",
        "Values in the primary store that exceed the secondary store's size limit",
        &[],
        |node| one(node.migration()?.large_values.iter().filter(|value| value.size > value.limit).count()),
    ),
    gauge(
        "annulus_mirror_value_size_ratio",
        "Size of the largest value as a fraction of the secondary store's limit; 0 if none exceeds 0.8",
        &[],
        |node| {
            let shares = node.migration()?.large_values.iter().map(|value| ratio(value.size, value.limit));
            one(shares.fold(0.0, f64::max))
        },
    ),
    gauge("annulus_parity_equal", "Whether both stores had the same contents at the last comparison", &[], |node| {
        one(node.parity()?.equal)
    }),
    gauge(
        "annulus_parity_secondary_has_all",
        "Whether the secondary store contains everything in the primary",
        &[],
        |node| one(node.parity()?.secondary_has_all),
    ),
    gauge("annulus_parity_age_seconds", "Time since the stores were last compared", &[], |node| {
        one(seconds(node.parity()?.age_ms))
    }),
    gauge(
        "annulus_parity_ownership_delta_ratio",
        "Fraction of the key space whose first owner a flip would change, 0 to 1",
        &[],
        |node| one(node.parity()?.ownership_delta),
    ),
    gauge(
        "annulus_parity_replica_set_delta_ratio",
        "Fraction of the key space whose replicas a flip would change, 0 to 1",
        &[],
        |node| one(node.parity()?.replica_set_delta),
    ),
    gauge("annulus_gate_open", "Whether a gate (a precondition for a flip) is open", &["gate"], |node| {
        each(node.migration()?.gates.iter().map(|gate| (&gate.name, gate.open)))
    }),
    gauge(
        "annulus_rollback_safe",
        "Whether the old store has all data, so that a rollback is safe; absent after teardown or seal",
        &[],
        |node| {
            let rollback = node.migration()?.rollback;
            if rollback == Rollback::Impossible { None } else { one(rollback == Rollback::Safe) }
        },
    ),
    counter("annulus_shadow_lookups", "Lookups evaluated against both stores for comparison", &["name"], |node| {
        node.migration()?;
        each(node.shadows().map(|(ring, [compared, _])| (ring, compared)))
    }),
    counter(
        "annulus_shadow_mismatches",
        "Lookups evaluated against both stores that returned different owners",
        &["name"],
        |node| {
            node.migration()?;
            each(node.shadows().map(|(ring, [_, mismatched])| (ring, mismatched)))
        },
    ),
    counter("annulus_flips", "Switches of the primary store on this node", &[], |node| {
        one(node.migration()?.flips_total)
    }),
];
