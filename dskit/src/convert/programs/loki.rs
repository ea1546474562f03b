//! Grafana Loki 2.4 and later.

use super::{
    Dialect, FAST_HEARTBEAT, FORGET, GOSSIP_INTERFACES, LZW, NO_EXTRA, ONE_REPLICA, ONE_TOKEN, REPLICAS, Ring,
    Settings, TOKENS,
};
use crate::convert::rings::RingKind;

pub(super) const LOKI: Dialect = Dialect {
    name: "loki",
    rings: &[
        Ring::lifecycler("ingester", INGESTER)
            .flags("")
            .key("ring")
            .read_by(INGESTER_READERS)
            .defaults(&[FAST_HEARTBEAT]),
        Ring::partitions("ingester", "ingester.kafka_ingestion.partition_ring")
            .flags("ingester.partition-ring.")
            .key("ingester-partitions-key")
            .read_by(INGESTER_READERS)
            .only_if(|settings| {
                // Only Kafka ingestion makes an ingester own a partition. The querier's switch only reads the ring.
                settings.is_on("ingester.kafka_ingestion.enabled")
                    || (settings.is_on("querier.query_partition_ingesters") && !settings.runs("ingester"))
            }),
        Ring::new("distributor", "distributor.ring")
            .flags("distributor.ring.")
            .only_if(|settings| !settings.is("limits_config.ingestion_rate_strategy", "local"))
            .defaults(&[ONE_TOKEN, ONE_REPLICA, FAST_HEARTBEAT, (FORGET, "2")]),
        Ring::new("compactor", "compactor.compactor_ring")
            .flags("compactor.ring.")
            .only_if(|settings| !settings.is("compactor.horizontal_scaling_mode", "worker"))
            .defaults(&[ONE_TOKEN, ONE_REPLICA, (FORGET, "10")]),
        Ring::new("query-scheduler", "query_scheduler.scheduler_ring")
            .flags("query-scheduler.ring.")
            .key("scheduler")
            .read_by(&["querier", "query-frontend"])
            .only_if(uses_scheduler_ring)
            .defaults(&[ONE_TOKEN, (REPLICAS, "2"), (FORGET, "10")]),
        Ring::new("index-gateway", "index_gateway.ring")
            .flags("index-gateway.ring.")
            .read_by(&["querier", "ruler", "ingester", "bloom-builder", "bloom-gateway", "bloom-planner"])
            .only_if(|settings| settings.is("index_gateway.mode", "ring"))
            .defaults(&[(FORGET, "10")]),
        Ring::new("ruler", "ruler.ring")
            .flags("ruler.ring.")
            .prefix("rulers/")
            .key("rulers")
            .only_if(|settings| settings.is_on("ruler.enable_sharding"))
            .defaults(&[ONE_REPLICA, FAST_HEARTBEAT, (FORGET, "2")]),
        Ring::lifecycler("pattern-ingester", "pattern_ingester.lifecycler")
            .flags("pattern-ingester.")
            .key("pattern-ring")
            .read_by(&["distributor", "querier"])
            .only_if(|settings| settings.is_on("pattern_ingester.enabled"))
            .defaults(&[ONE_REPLICA, FAST_HEARTBEAT]),
        Ring::lifecycler("ingest-limits", "ingest_limits.lifecycler")
            .flags("ingest-limits.")
            .read_by(&["ingest-limits-frontend"])
            .only_if(|settings| settings.is_on("ingest_limits.enabled"))
            .defaults(&[FAST_HEARTBEAT]),
        Ring::lifecycler("ingest-limits-frontend", "ingest_limits_frontend.lifecycler")
            .flags("ingest-limits-frontend.")
            .read_by(&["distributor"])
            .only_if(|settings| settings.is_on("ingest_limits.enabled"))
            .defaults(&[FAST_HEARTBEAT]),
        Ring::lifecycler("dataobj-consumer", "dataobj.consumer.lifecycler")
            .flags("dataobj-consumer.")
            .read_by(&["distributor"])
            .only_if(|settings| settings.is_on("dataobj.enabled"))
            .defaults(&[FAST_HEARTBEAT]),
        Ring::partitions("dataobj-consumer", "dataobj.consumer.partition_ring")
            .flags("dataobj-consumer.partition-ring.")
            .key("dataobj-consumer-partitions-key")
            .read_by(&["distributor"])
            .only_if(|settings| settings.is_on("dataobj.enabled")),
        Ring::new("ui", "ui.ring")
            .flags("ui.ring.")
            .only_if(|settings| settings.is_on("ui.enabled"))
            .joined_if(|settings| settings.targets.iter().any(|target| joins_ui_ring(target)))
            .defaults(&[ONE_TOKEN, ONE_REPLICA, (FORGET, "10")]),
    ],
    groups: &[
        (
            "all",
            &[
                "distributor",
                "ingester",
                "pattern-ingester",
                "querier",
                "query-frontend",
                "query-scheduler",
                "ruler",
                "compactor",
                "ingest-limits",
                "ingest-limits-frontend",
                "dataobj-consumer",
            ],
        ),
        ("write", &["distributor", "ingester", "pattern-ingester"]),
        ("read", &["querier", "query-frontend"]),
        ("backend", &["query-scheduler", "ruler", "compactor", "index-gateway"]),
    ],
    other_targets: &[
        "dataobj-explorer",
        "dataobj-index-builder",
        "overrides-exporter",
        "query-engine",
        "query-engine-scheduler",
        "query-engine-worker",
        "table-manager",
    ],
    switches: &[
        ("ingester.autoforget-unhealthy", "ingester.autoforget_unhealthy"),
        ("ingester.kafka-ingestion-enabled", "ingester.kafka_ingestion.enabled"),
        ("querier.query-partition-ingesters", "querier.query_partition_ingesters"),
        ("distributor.ingestion-rate-limit-strategy", "limits_config.ingestion_rate_strategy"),
        ("compactor.horizontal-scaling-mode", "compactor.horizontal_scaling_mode"),
        ("query-scheduler.use-scheduler-ring", "query_scheduler.use_scheduler_ring"),
        ("index-gateway.mode", "index_gateway.mode"),
        ("ruler.enable-sharding", "ruler.enable_sharding"),
        ("pattern-ingester.enabled", "pattern_ingester.enabled"),
        ("ingest-limits.enabled", "ingest_limits.enabled"),
        ("dataobj.enabled", "dataobj.enabled"),
        ("ui.enabled", "ui.enabled"),
        ("", "common.persist_tokens"),
    ],
    old_runtime_section: Some("limits_config"),
    store: "consul",
    gossip: &[LZW],
    extra: NO_EXTRA,
    default_target: |_| "all",
    derive,
};

const INGESTER: &str = "ingester.lifecycler";
const INGESTER_READERS: &[&str] = &["distributor", "querier", "ruler", "dataobj-consumer"];
const COMMON: &str = "common.ring";

/// The settings that one ring can inherit from another. Each pair has the setting's key in a ring block and its key in
/// a lifecycler block.
const INHERITED: &[(&str, &str)] = &[
    ("heartbeat_period", "heartbeat_period"),
    ("heartbeat_timeout", "ring.heartbeat_timeout"),
    ("instance_id", "id"),
    ("instance_interface_names", "interface_names"),
    ("instance_addr", "address"),
    ("instance_port", "port"),
    ("instance_enable_ipv6", "enable_inet6"),
    ("instance_availability_zone", "availability_zone"),
    ("zone_awareness_enabled", "ring.zone_awareness_enabled"),
];

/// Almost every component joins the UI's ring, from which the UI lists the processes.
fn joins_ui_ring(target: &str) -> bool {
    LOKI.has_target(target) && !target.starts_with("ingest-limits") && !target.starts_with("query-engine")
}

/// Returns whether Loki's query schedulers use their ring. Unless `use_scheduler_ring` is set explicitly, they do so if
/// no frontend or scheduler address is configured.
fn uses_scheduler_ring(settings: &Settings) -> bool {
    let addresses = [
        "frontend_worker.frontend_address",
        "frontend_worker.scheduler_address",
        "frontend.downstream_url",
        "frontend.scheduler_address",
    ];
    let explicit = settings.switch("query_scheduler.use_scheduler_ring");
    explicit.unwrap_or_else(|| !addresses.iter().any(|key| settings.is_set(key)))
}

/// Fills each ring's unset keys from the first of these that is configured: `common.ring`, `memberlist.join_members`,
/// and the ingester ring.
fn derive(settings: &mut Settings) -> Vec<String> {
    if settings.is_set("common.instance_addr") {
        settings.inherit("memberlist.advertise_addr", "common.instance_addr");
    }
    if !settings.is_set("memberlist.advertise_addr") {
        settings.inherit(GOSSIP_INTERFACES, "common.instance_interface_names");
    }
    for key in ["instance_addr", "instance_interface_names"] {
        settings.inherit(&format!("{COMMON}.{key}"), &format!("common.{key}"));
    }
    let is_default = |key: &String| {
        let defaults = [("kvstore.store", "consul"), ("kvstore.prefix", "collectors/")];
        defaults.iter().any(|(name, value)| key.ends_with(name) && settings.text(key).as_deref() == Some(*value))
    };
    let has_common = !settings.keys_under(COMMON).iter().all(is_default);
    for ring in LOKI.rings {
        // Loki does not let users set the token count or replication factor of some rings. A `/config` response shows
        // those as 0, so treat 0 as unset.
        for key in [TOKENS, REPLICAS].map(|key| format!("{}.{key}", ring.path)) {
            if settings.is(&key, "0") {
                settings.values.remove(&key);
            }
        }
        let store = format!("{}.store", ring.store());
        if has_common {
            inherit(settings, ring, &Ring::new("", COMMON), "15s");
        } else if settings.is_set("memberlist.join_members") || ring.form == RingKind::Partitions {
            settings.set_default(&store, "memberlist");
        } else if !["ingester", "pattern-ingester"].contains(&ring.component) && !settings.has_section(ring.path) {
            inherit(settings, ring, &Ring::lifecycler("", INGESTER), "5s");
        }
    }
    settings.inherit("ingester.lifecycler.ring.replication_factor", "common.replication_factor");
    settings.inherit("index_gateway.ring.replication_factor", "common.replication_factor");
    if settings.is_on("ingester.autoforget_unhealthy") {
        settings.set_default(&format!("{INGESTER}.{FORGET}"), "1");
    }
    persist_tokens(settings);
    consume_common(settings)
}

/// Fills the unset store and instance settings of `ring` from the ring `source`. `period` is the default heartbeat
/// period of `source`.
fn inherit(settings: &mut Settings, ring: &Ring, source: &Ring, period: &str) {
    let store = ring.store();
    let source_store = source.store();
    for key in settings.keys_under(&source_store) {
        settings.inherit(&key.replacen(&source_store, &store, 1), &key);
    }
    settings.set_default(&format!("{store}.prefix"), source.prefix);
    if ring.form == RingKind::Partitions {
        return;
    }
    for &(own, lifecycler) in INHERITED {
        let at = |ring: &Ring| format!("{}.{}", ring.path, if ring.form == RingKind::Own { own } else { lifecycler });
        if !(own.contains("zone") && ["distributor", "ruler"].contains(&ring.component)) {
            settings.inherit(&at(ring), &at(source));
        }
    }
    settings.set_default(&format!("{}.heartbeat_period", ring.path), period);
}

fn persist_tokens(settings: &mut Settings) {
    let Some(directory) = settings.text("common.path_prefix").filter(|_| settings.is_on("common.persist_tokens"))
    else {
        return;
    };
    for ring in LOKI.rings.iter().filter(|ring| ring.form != RingKind::Partitions) {
        let name = match ring.component {
            "distributor" | "ruler" => continue,
            "query-scheduler" => "scheduler".to_owned(),
            "pattern-ingester" => "pattern".to_owned(),
            other => other.replace('-', ""),
        };
        let file = format!("{}/{name}.tokens", directory.trim_end_matches('/'));
        settings.set_default(&format!("{}.tokens_file_path", ring.path), file);
    }
}

/// Removes the `common` keys whose values have been copied to other settings. Returns comments on those that Loki
/// itself ignores.
fn consume_common(settings: &mut Settings) -> Vec<String> {
    let mut comments = Vec::new();
    for key in [TOKENS, REPLICAS, "tokens_file_path"].map(|key| format!("{COMMON}.{key}")) {
        if settings.is_set(&key) {
            comments.push(format!("{key} is left out: Loki does not apply it to any ring"));
        }
        settings.values.remove(&key);
    }
    let inherited = INHERITED.iter().map(|(key, _)| format!("{COMMON}.{key}"));
    let direct =
        [REPLICAS, "instance_addr", "instance_interface_names", "path_prefix"].map(|key| format!("common.{key}"));
    for key in inherited.chain(direct).chain(settings.keys_under("common.ring.kvstore")) {
        settings.values.remove(&key);
    }
    comments
}
