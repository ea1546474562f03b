//! Grafana Tempo. Version 2 has ingesters and compactors, which version 3 replaces with live stores and workers.
//! From 2.9 on, live stores can also run beside the ingesters, or instead of them.

use super::{Dialect, FAST_HEARTBEAT, FORGET, NO_EXTRA, ONE_REPLICA, ONE_TOKEN, Ring, Settings, TOKENS};
use crate::convert::values::integer;

pub(super) const TEMPO: Dialect = Dialect {
    name: "tempo",
    rings: &[
        Ring::lifecycler("ingester", "ingester.lifecycler")
            .key("ring")
            .read_by(&["distributor", "querier"])
            .only_if(|settings| !is_version_3(settings))
            .defaults(&[ONE_REPLICA, FAST_HEARTBEAT, LONG_TIMEOUT]),
        Ring::new("live-store", "live_store.ring")
            .read_by(PARTITION_READERS)
            .only_if(|settings| {
                has_live_partitions(settings)
                    || settings.is_on(QUERIES_LIVE_STORES)
                    || needs_server(settings, "live_store.ring")
            })
            .joined_if(is_live_store)
            .defaults(&[ONE_TOKEN, ONE_REPLICA, FAST_HEARTBEAT, (FORGET, "2")]),
        Ring::partitions("ingester", "ingester.partition_ring")
            .key("ingester-partitions")
            .read_by(&["distributor", "block-builder", "metrics-generator"])
            .only_if(|settings| {
                let is_replaced = settings.is_on(LIVE_PARTITIONS) && !settings.runs("ingester");
                !is_version_3(settings) && settings.is_on("ingest.enabled") && !is_replaced
            }),
        Ring::partitions("live-store", "live_store.partition_ring")
            .flags("live-store.partition-ring.")
            .key("livestore-partitions")
            .read_by(PARTITION_READERS)
            .only_if(has_live_partitions)
            .joined_if(is_live_store),
        Ring::new("distributor", "distributor.ring")
            .flags("distributor.ring.")
            .only_if(|settings| settings.is(RATE_STRATEGY, "global") || settings.is(OLD_RATE_STRATEGY, "global"))
            .defaults(&[ONE_TOKEN, ONE_REPLICA, FAST_HEARTBEAT, LONG_TIMEOUT]),
        Ring::new("compactor", "compactor.ring")
            .flags("compactor.ring.")
            .only_if(|settings| settings.is_set("compactor.ring.kvstore.store"))
            .defaults(COMPACTOR),
        Ring::new("metrics-generator", "metrics_generator.ring")
            .read_by(&["distributor", "querier"])
            .only_if(|settings| {
                !is_version_3(settings)
                    && (settings.is_set(GENERATOR_STORAGE) || needs_server(settings, "metrics_generator.ring"))
            })
            .joined_if(|settings| settings.runs("metrics-generator") && settings.is_set(GENERATOR_STORAGE))
            .defaults(&[(TOKENS, "256"), ONE_REPLICA, FAST_HEARTBEAT, (FORGET, "2")]),
        Ring::new("backend-worker", "backend_worker.ring")
            .flags("worker.ring.")
            .only_if(|settings| {
                let store = settings.text("backend_worker.ring.kvstore.store");
                !settings.runs("all") && store.is_some_and(|store| store != "inmemory")
            })
            .defaults(COMPACTOR),
    ],
    groups: &[("all", COMPONENTS), (SCALABLE, COMPONENTS)],
    other_targets: &["backend-scheduler", "metrics-generator-no-local-blocks", "query-frontend"],
    switches: &[
        ("distributor.rate-limit-strategy", RATE_STRATEGY),
        ("", OLD_RATE_STRATEGY),
        ("", "ingest.enabled"),
        ("", LIVE_PARTITIONS),
        ("", QUERIES_LIVE_STORES),
    ],
    old_runtime_section: None,
    store: "memberlist",
    gossip: &[
        ("memberlist.retransmit_factor", "2"),
        ("memberlist.gossip_interval", "1s"),
        ("memberlist.gossip_nodes", "2"),
    ],
    extra: NO_EXTRA,
    // The target `all` keeps its rings in memory, so a file that configures a shared store is meant for other targets.
    default_target: |settings| if has_shared_store(settings) { SCALABLE } else { "all" },
    derive,
};

const SCALABLE: &str = "scalable-single-binary";
const COMPONENTS: &[&str] =
    &["distributor", "ingester", "live-store", "querier", "compactor", "backend-worker", "metrics-generator"];
const PARTITION_READERS: &[&str] = &["distributor", "querier", "block-builder", "metrics-generator"];
const COMPACTOR: &[(&str, &str)] = &[(TOKENS, "512"), ONE_REPLICA, FAST_HEARTBEAT, (FORGET, "2")];
const LONG_TIMEOUT: (&str, &str) = ("heartbeat_timeout", "5m");
const GENERATOR_STORAGE: &str = "metrics_generator.storage.path";
const RATE_STRATEGY: &str = "overrides.defaults.ingestion.rate_strategy";
const OLD_RATE_STRATEGY: &str = "overrides.ingestion_rate_strategy";

/// The switch with which Tempo 2 assigns partitions to live stores instead of ingesters.
pub(in crate::convert) const LIVE_PARTITIONS: &str = "partition_ring_live_store";

/// The switch with which the queriers of Tempo 2 read from live stores instead of ingesters.
pub(in crate::convert) const QUERIES_LIVE_STORES: &str = "querier.query_live_store";

/// Infers the version from the settings that only one version has, and from the target.
pub(in crate::convert) fn is_version_3(settings: &Settings) -> bool {
    let has = |sections: &[&str]| sections.iter().any(|section| settings.has_section(section));
    if has(&["ingester", "compactor"]) || settings.is_set(LIVE_PARTITIONS) {
        return false;
    }
    if settings.runs("live-store") != settings.runs("ingester") {
        return settings.runs("live-store");
    }
    has(&["live_store", "backend_worker", "ingest"])
}

/// Returns `true` if the process runs a live store. In Tempo 2, the targets that include an ingester have none.
fn is_live_store(settings: &Settings) -> bool {
    settings.runs("live-store") && (is_version_3(settings) || !settings.runs("ingester"))
}

/// Returns `true` if the process owns or reads the partitions of live stores, provided that it uses partitions at all.
fn has_live_partitions(settings: &Settings) -> bool {
    let is_selected = settings.is_on("ingest.enabled") && settings.is_on(LIVE_PARTITIONS);
    is_version_3(settings) || is_live_store(settings) || is_selected
}

/// Returns `true` if a ring's store needs Consul or etcd. Tempo's readers open a ring even if its component runs nowhere,
/// and cannot start without that server.
fn needs_server(settings: &Settings, ring: &str) -> bool {
    ["consul", "etcd", "multi"].iter().any(|store| settings.is(&format!("{ring}.kvstore.store"), store))
}

fn has_shared_store(settings: &Settings) -> bool {
    let is_shared =
        |ring: &Ring| settings.text(&format!("{}.store", ring.store())).is_some_and(|store| store != "inmemory");
    settings.is_set("memberlist.join_members") || TEMPO.rings.iter().any(is_shared)
}

/// States which version is assumed, unless the target exists in only one.
fn version_note(settings: &Settings) -> Option<String> {
    let (assumed, other, section) = if is_version_3(settings) { (3, 2, "ingester") } else { (2, 3, "live_store") };
    let removal = if assumed == 2 { ", and remove any ingester and compactor sections" } else { "" };
    (settings.runs("live-store") == settings.runs("ingester")).then(|| {
        format!(
            "Tempo {assumed} is assumed from the input's sections. Tempo {other} has other rings: to convert for it, \
             add a setting under {section}{removal}"
        )
    })
}

/// States the difference in quorums if the ingester ring has, or may have, two replicas.
fn quorum_note(settings: &Settings) -> Option<String> {
    let replicas = settings.text("ingester.lifecycler.ring.replication_factor")?;
    (integer(&replicas) == Some(2) || replicas.contains("${")).then(|| {
        "With a replication factor of 2, Tempo needs one success, but the node's quorum is both replicas. Its lookups \
         of a key fail while either owner is unhealthy"
            .to_owned()
    })
}

/// Applies the settings that Tempo forces when it runs a target with several components, such as `all`.
fn derive(settings: &mut Settings) -> Vec<String> {
    let version_3 = is_version_3(settings);
    if settings.runs(SCALABLE) && !version_3 && !settings.is_set("compactor.ring.kvstore.store") {
        settings.values.insert("compactor.ring.kvstore.store".to_owned(), "memberlist".into());
    }
    let mut notes = Vec::from_iter(version_note(settings));
    if !settings.runs("all") {
        notes.extend(quorum_note(settings));
        return notes;
    }
    let imposed: &[(&str, &str)] = if version_3 {
        &[("live_store.ring.kvstore.store", "inmemory"), ("live_store.partition_ring.kvstore.store", "inmemory")]
    } else {
        &[
            ("ingester.lifecycler.ring.kvstore.store", "inmemory"),
            ("ingester.lifecycler.ring.replication_factor", "1"),
            ("metrics_generator.ring.kvstore.store", "inmemory"),
        ]
    };
    settings.values.extend(imposed.iter().map(|&(key, value)| (key.to_owned(), value.into())));
    notes.push(
        "With the target all, Tempo keeps its rings in memory, so the node cannot share them with Tempo".to_owned(),
    );
    notes
}
