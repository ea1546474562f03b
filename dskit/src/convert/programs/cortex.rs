//! Cortex 1, which has its own copy of the ring and gossip code.

use super::{
    Dialect, Extra, FAST_HEARTBEAT, FORGET, INGESTER_CLIENTS, LZW, ONE_REPLICA, ONE_TOKEN, Ring, Settings, TOKENS,
};
use crate::convert::values::duration;
use annulus::internal::config::mapping::Mapping::{Instead, Key, Nothing};
use annulus::internal::config::mapping::row;

pub(in crate::convert) const CORTEX: Dialect = Dialect {
    name: "cortex",
    rings: &[
        Ring::lifecycler("ingester", "ingester.lifecycler")
            .flags("")
            .key("ring")
            .read_by(INGESTER_CLIENTS)
            .defaults(&[FAST_HEARTBEAT, ("final_sleep", "30s")]),
        Ring::new("distributor", "distributor.ring")
            .flags("distributor.ring.")
            .only_if(|settings| settings.is("limits.ingestion_rate_strategy", "global"))
            .defaults(&[ONE_TOKEN, ONE_REPLICA, FAST_HEARTBEAT]),
        Ring::new("store-gateway", "store_gateway.sharding_ring")
            .flags("store-gateway.sharding-ring.")
            .read_by(&["querier", "ruler"])
            .only_if(|settings| settings.is_on("store_gateway.sharding_enabled"))
            .defaults(&[(TOKENS, "512"), (FORGET, "10")]),
        Ring::new("compactor", "compactor.sharding_ring")
            .flags("compactor.ring.")
            .only_if(|settings| settings.is_on("compactor.sharding_enabled"))
            .defaults(COMPACTOR),
        Ring::new("ruler", "ruler.ring")
            .flags("ruler.ring.")
            .prefix("rulers/")
            .key("ring")
            .only_if(|settings| settings.is_on("ruler.enable_sharding"))
            .defaults(&[ONE_REPLICA, FAST_HEARTBEAT, (FORGET, "2")]),
        Ring::new("alertmanager", "alertmanager.sharding_ring")
            .flags("alertmanager.sharding-ring.")
            .prefix("alertmanagers/")
            .only_if(|settings| settings.is_on("alertmanager.sharding_enabled"))
            .defaults(&[(FORGET, "5")]),
        Ring::new("parquet-converter", "parquet_converter.ring").flags("parquet-converter.ring.").defaults(COMPACTOR),
    ],
    groups: &[(
        "all",
        &[
            "distributor",
            "ingester",
            "querier",
            "query-frontend",
            "store-gateway",
            "ruler",
            "compactor",
            "alertmanager",
        ],
    )],
    other_targets: &[
        "configs",
        "flusher",
        "overrides",
        "overrides-exporter",
        "purger",
        "query-frontend",
        "query-scheduler",
    ],
    switches: &[
        ("distributor.ingestion-rate-limit-strategy", "limits.ingestion_rate_strategy"),
        ("store-gateway.sharding-enabled", "store_gateway.sharding_enabled"),
        ("compactor.sharding-enabled", "compactor.sharding_enabled"),
        ("compactor.auto-forget-delay", "compactor.sharding_ring.auto_forget_delay"),
        ("parquet-converter.auto-forget-delay", "parquet_converter.ring.auto_forget_delay"),
        ("ruler.enable-sharding", "ruler.enable_sharding"),
        ("alertmanager.sharding-enabled", "alertmanager.sharding_enabled"),
    ],
    old_runtime_section: Some("limits"),
    store: "consul",
    gossip: &[LZW, ("memberlist.stream_timeout", "10s")],
    extra: Extra {
        memberlist: &[
            row("tombstone_timeout", "tombstone-timeout", Instead("use memberlist.obsolete_entries_timeout")),
            row("packet_read_timeout", "packet-read-timeout", Nothing(OWN_LIMITS)),
            row("max_packet_size", "max-packet-size", Nothing(OWN_LIMITS)),
            row("max_concurrent_connections", "max-concurrent-connections", Nothing(OWN_LIMITS)),
        ],
        store: &[
            row("consul.tls_enabled", "consul.tls-enabled", Key("kv.consul.tls_enabled")),
            row("consul.tls_cert_path", "consul.tls-cert-path", Key("kv.consul.tls_cert_path")),
            row("consul.tls_key_path", "consul.tls-key-path", Key("kv.consul.tls_key_path")),
            row("consul.tls_ca_path", "consul.tls-ca-path", Key("kv.consul.tls_ca_path")),
            row("consul.tls_server_name", "consul.tls-server-name", Key("kv.consul.tls_server_name")),
            row(
                "consul.tls_insecure_skip_verify",
                "consul.tls-insecure-skip-verify",
                Key("kv.consul.tls_insecure_skip_verify"),
            ),
            row(
                "etcd.ping-without-stream-allowed",
                "etcd.ping-without-stream-allowed",
                Nothing("the etcd client has no keepalive settings"),
            ),
        ],
        ring: &[
            row(
                "tokens_generator_strategy",
                "ingester.tokens-generator-strategy",
                Key("rings[].token_generation_strategy"),
            ),
            row("ring.detailed_metrics_enabled", "ring.detailed-metrics-enabled", Nothing(METRICS)),
            row("detailed_metrics_enabled", "detailed-metrics-enabled", Nothing(METRICS)),
            row(KEEP, "keep-instance-in-the-ring-on-shutdown", Instead("see unregister_on_shutdown")),
            row(FORGET_DELAY, "", Instead("see auto_forget_unhealthy_periods")),
            row(
                "wait_instance_state_timeout",
                "wait-instance-state-timeout",
                Nothing("the application decides how long to wait for its instance"),
            ),
        ],
    },
    default_target: |_| "all",
    derive,
};

const COMPACTOR: &[(&str, &str)] = &[(TOKENS, "512"), ONE_REPLICA, FAST_HEARTBEAT, (FORGET, "2")];
const KEEP: &str = "keep_instance_in_the_ring_on_shutdown";
const FORGET_DELAY: &str = "auto_forget_delay";
const OWN_LIMITS: &str = "the transport has its own limits for incoming connections";
const METRICS: &str = "it only selects Cortex's metrics";

/// Rewrites Cortex's own settings as their dskit equivalents.
fn derive(settings: &mut Settings) -> Vec<String> {
    let mut comments = Vec::new();
    for ring in CORTEX.rings {
        let at = |key: &str| format!("{}.{key}", ring.path);
        if let Some(keep) = settings.switch(&at(KEEP)) {
            settings.set_default(&at("unregister_on_shutdown"), (!keep).to_string());
        }
        let seconds = |key: &str| duration(&settings.resolved(&at(key))?).map(|time| time.as_secs());
        if let Some(delay) = seconds(FORGET_DELAY) {
            let periods = delay.div_ceil(seconds("heartbeat_timeout").unwrap_or(60).max(1));
            settings.set_default(&at(FORGET), periods.to_string());
        }
        // Drop the `dynamodb` keys, because every `/config` response lists their defaults. If a ring really uses
        // DynamoDB, its `store` setting causes a report.
        for key in settings.keys_under(&format!("{}.dynamodb", ring.store())) {
            settings.values.remove(&key);
        }
    }
    let strategy = "ingester.lifecycler.tokens_generator_strategy";
    if settings.is(strategy, "minimize-spread") {
        settings.values.insert(strategy.to_owned(), "balanced".into());
        comments.push(format!("{strategy} = minimize-spread is converted to the closest strategy, balanced"));
    }
    if settings.text("runtime_config.backend").is_some_and(|backend| backend != "filesystem") {
        comments
            .push("runtime_config.backend is left out: copy the runtime file from its bucket to this host".to_owned());
    }
    for key in settings.keys_under("runtime_config") {
        if !["runtime_config.file", "runtime_config.period"].contains(&key.as_str()) {
            settings.values.remove(&key);
        }
    }
    comments
}
