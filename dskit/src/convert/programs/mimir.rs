//! Grafana Mimir 2 and 3.

use super::{Dialect, FORGET, INGESTER_CLIENTS, LZW, NO_EXTRA, ONE_REPLICA, ONE_TOKEN, Ring, Settings, TOKENS};

pub(super) const MIMIR: Dialect = Dialect {
    name: "mimir",
    rings: &[
        Ring::new("ingester", "ingester.ring")
            .flags("ingester.ring.")
            .key("ring")
            .read_by(INGESTER_CLIENTS)
            .read_by_ruler_if(ruler_has_distributor),
        Ring::partitions("ingester", "ingester.partition_ring")
            .flags("ingester.partition-ring.")
            .key("ingester-partitions")
            .read_by(&["distributor", "querier", "ruler", "query-frontend"])
            .read_by_ruler_if(ruler_has_distributor)
            .only_if(|settings| settings.is_on("ingest_storage.enabled")),
        Ring::new("distributor", "distributor.ring").flags("distributor.ring.").defaults(DISCOVERY),
        Ring::new("store-gateway", "store_gateway.sharding_ring")
            .flags("store-gateway.sharding-ring.")
            .read_by(&["querier", "ruler"])
            .read_by_ruler_if(ruler_queries_locally)
            .defaults(&[(TOKENS, "512"), (FORGET, "10")]),
        Ring::new("compactor", "compactor.sharding_ring").flags("compactor.ring.").defaults(&[
            (TOKENS, "512"),
            ONE_REPLICA,
            (FORGET, "10"),
        ]),
        Ring::new("ruler", "ruler.ring")
            .flags("ruler.ring.")
            .prefix("rulers/")
            .key("ring")
            .only_if(starts_ruler)
            .defaults(&[ONE_REPLICA, (FORGET, "2")]),
        Ring::new("alertmanager", "alertmanager.sharding_ring")
            .flags("alertmanager.sharding-ring.")
            .prefix("alertmanagers/")
            .defaults(&[(FORGET, "5")]),
        Ring::new("query-scheduler", "query_scheduler.ring")
            .flags("query-scheduler.ring.")
            .read_by(&["querier", "query-frontend"])
            .only_if(|settings| settings.is("query_scheduler.service_discovery_mode", "ring"))
            .defaults(DISCOVERY),
        Ring::new("overrides-exporter", "overrides_exporter.ring")
            .flags("overrides-exporter.ring.")
            .only_if(|settings| settings.is_on("overrides_exporter.ring.enabled"))
            .defaults(&[ONE_TOKEN, ONE_REPLICA, (FORGET, "4")]),
        // Only recent Mimir versions have this ring. The input does not state the version, so use the ring only if its
        // block is present.
        Ring::new("querier", "querier.ring")
            .flags("querier.ring.")
            .read_by(&["query-frontend"])
            .only_if(|settings| settings.has_section("querier.ring"))
            .defaults(DISCOVERY),
        Ring::new("usage-tracker", "usage_tracker.instance_ring")
            .flags("usage-tracker.instance-ring.")
            .key("usage-tracker-instances")
            .read_by(&["distributor"])
            .only_if(|settings| settings.is_on("usage_tracker.enabled"))
            .defaults(&[ONE_TOKEN, ONE_REPLICA, (FORGET, "4")]),
        Ring::partitions("usage-tracker", "usage_tracker.partition_ring")
            .flags("usage-tracker.partition-ring.")
            .key("usage-tracker-partitions")
            .read_by(&["distributor"])
            .only_if(|settings| settings.is_on("usage_tracker.enabled")),
    ],
    groups: &[
        (
            "all",
            &[
                "distributor",
                "ingester",
                "querier",
                "query-frontend",
                "query-scheduler",
                "store-gateway",
                "ruler",
                "compactor",
            ],
        ),
        ("write", &["distributor", "ingester"]),
        ("read", &["querier", "query-frontend"]),
        ("backend", &["query-scheduler", "ruler", "store-gateway", "compactor", "alertmanager", "overrides-exporter"]),
    ],
    other_targets: &[
        "block-builder",
        "block-builder-scheduler",
        "compactor-scheduler",
        "continuous-test",
        "flusher",
        "memberlist-kv",
    ],
    switches: &[
        ("ingest-storage.enabled", "ingest_storage.enabled"),
        ("query-scheduler.service-discovery-mode", "query_scheduler.service_discovery_mode"),
        ("overrides-exporter.ring.enabled", "overrides_exporter.ring.enabled"),
        ("usage-tracker.enabled", "usage_tracker.enabled"),
        ("ruler-storage.backend", "ruler_storage.backend"),
        ("ruler-storage.filesystem.dir", "ruler_storage.filesystem.dir"),
        ("common.storage.backend", "common.storage.backend"),
        ("common.storage.filesystem.dir", "common.storage.filesystem.dir"),
    ],
    old_runtime_section: None,
    store: "memberlist",
    gossip: &[LZW],
    extra: NO_EXTRA,
    default_target: |_| "all",
    derive: |_| Vec::new(),
};

/// The defaults of a ring that is used only to discover instances, not to distribute keys.
const DISCOVERY: &[(&str, &str)] = &[ONE_TOKEN, ONE_REPLICA, (FORGET, "10")];

fn ruler_queries_locally(settings: &Settings) -> bool {
    !settings.is_set("ruler.query_frontend.address")
}

/// A ruler needs an internal distributor to query the ingesters, or to write its results to them.
fn ruler_has_distributor(settings: &Settings) -> bool {
    let writes = settings.switch("ruler.rule_evaluation_write_enabled") != Some(false);
    ruler_queries_locally(settings) || (writes && !settings.is_set("ruler.distributor.address"))
}

/// The targets `all` and `backend` start the ruler only if its storage is configured.
fn starts_ruler(settings: &Settings) -> bool {
    let differs = |key: &str, default: &str| settings.text(key).is_some_and(|text| text != default);
    !(settings.runs("all") || settings.runs("backend"))
        || differs("ruler_storage.backend", "filesystem")
        || differs("ruler_storage.filesystem.dir", "ruler")
        || differs("common.storage.backend", "filesystem")
        || differs("common.storage.filesystem.dir", "")
}
