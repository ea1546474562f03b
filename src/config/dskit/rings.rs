//! The rings of Mimir, Loki and Tempo: their configuration paths, store keys and defaults.

use super::mapping::{DskitSetting, LIFECYCLER, PARTITION_RING, RING};

/// The program whose configuration is converted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::Display, strum::EnumString)]
#[strum(serialize_all = "lowercase")]
pub enum Program {
    /// Grafana Mimir. Also use this for Cortex, which has the same blocks.
    Mimir,
    /// Grafana Loki.
    Loki,
    /// Grafana Tempo.
    Tempo,
}

/// A ring of Mimir, Loki or Tempo.
#[derive(Clone, Copy, Debug)]
pub(super) struct Ring {
    /// Dotted path of the ring's configuration block.
    pub(super) path: &'static str,
    /// Prefix of the ring's flags, or `None` if it has no flags.
    pub(super) flags: Option<&'static str>,
    pub(super) form: RingKind,
    /// Ring name in the converted file.
    pub(super) name: &'static str,
    /// Key in the store, after the prefix.
    pub(super) key: &'static str,
    /// Default key prefix.
    pub(super) prefix: &'static str,
    /// The program's default token count and replication factor. 0 means the same as the Annulus default.
    pub(super) defaults: (u32, u32),
}

/// The kind of configuration block that a ring uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RingKind {
    Own,
    Lifecycler,
    Partitions,
}

impl RingKind {
    pub(super) fn settings(self) -> &'static [DskitSetting] {
        match self {
            Self::Own => RING,
            Self::Lifecycler => LIFECYCLER,
            Self::Partitions => PARTITION_RING,
        }
    }
}

impl Ring {
    /// Returns the dotted path of the ring's `kvstore` block.
    pub(super) fn store(&self) -> String {
        format!("{}{}.kvstore", self.path, if self.form == RingKind::Lifecycler { ".ring" } else { "" })
    }
}

const fn ring(
    path: &'static str,
    flags: Option<&'static str>,
    (name, key): (&'static str, &'static str),
    defaults: (u32, u32),
) -> Ring {
    Ring { path, flags, form: RingKind::Own, name, key, prefix: "collectors/", defaults }
}

const fn lifecycler(
    path: &'static str,
    flags: Option<&'static str>,
    (name, key): (&'static str, &'static str),
) -> Ring {
    Ring { form: RingKind::Lifecycler, ..ring(path, flags, (name, key), (0, 0)) }
}

const fn partitions(path: &'static str, flags: &'static str, key: &'static str) -> Ring {
    Ring { form: RingKind::Partitions, ..ring(path, Some(flags), (key, key), (0, 0)) }
}

const fn below(prefix: &'static str, ring: Ring) -> Ring {
    Ring { prefix, ..ring }
}

/// Mimir's rings. In each program's list, the ingester ring comes first.
const MIMIR: &[Ring] = &[
    ring("ingester.ring", Some("ingester.ring."), ("ingester", "ring"), (0, 0)),
    lifecycler("ingester.lifecycler", Some(""), ("ingester", "ring")),
    partitions("ingester.partition_ring", "ingester.partition-ring.", "ingester-partitions"),
    ring("distributor.ring", Some("distributor.ring."), ("distributor", "distributor"), (1, 1)),
    ring(
        "store_gateway.sharding_ring",
        Some("store-gateway.sharding-ring."),
        ("store-gateway", "store-gateway"),
        (512, 0),
    ),
    ring("compactor.sharding_ring", Some("compactor.ring."), ("compactor", "compactor"), (512, 1)),
    below("rulers/", ring("ruler.ring", Some("ruler.ring."), ("ruler", "ring"), (0, 1))),
    below(
        "alertmanagers/",
        ring(
            "alertmanager.sharding_ring",
            Some("alertmanager.sharding-ring."),
            ("alertmanager", "alertmanager"),
            (128, 0),
        ),
    ),
    ring("query_scheduler.ring", Some("query-scheduler.ring."), ("query-scheduler", "query-scheduler"), (1, 1)),
    ring(
        "overrides_exporter.ring",
        Some("overrides-exporter.ring."),
        ("overrides-exporter", "overrides-exporter"),
        (1, 1),
    ),
];

const LOKI: &[Ring] = &[
    lifecycler("ingester.lifecycler", Some(""), ("ingester", "ring")),
    partitions("ingester.kafka_ingestion.partition_ring", "ingester.partition-ring.", "ingester-partitions-key"),
    ring("distributor.ring", Some("distributor.ring."), ("distributor", "distributor"), (1, 1)),
    ring("compactor.compactor_ring", Some("compactor.ring."), ("compactor", "compactor"), (1, 1)),
    ring("query_scheduler.scheduler_ring", Some("query-scheduler.ring."), ("query-scheduler", "scheduler"), (1, 2)),
    ring("index_gateway.ring", Some("index-gateway.ring."), ("index-gateway", "index-gateway"), (0, 0)),
    below("rulers/", ring("ruler.ring", Some("ruler.ring."), ("ruler", "rulers"), (0, 1))),
    lifecycler("pattern_ingester.lifecycler", Some("pattern-ingester."), ("pattern-ingester", "pattern-ring")),
    lifecycler("ingest_limits.lifecycler", Some("ingest-limits."), ("ingest-limits", "ingest-limits")),
    lifecycler(
        "ingest_limits_frontend.lifecycler",
        Some("ingest-limits-frontend."),
        ("ingest-limits-frontend", "ingest-limits-frontend"),
    ),
];

const TEMPO: &[Ring] = &[
    // Tempo 2.x has ingesters and compactors. 3.x replaces them with live stores and workers.
    lifecycler("ingester.lifecycler", None, ("ingester", "ring")),
    ring("live_store.ring", None, ("live-store", "live-store"), (1, 1)),
    partitions("live_store.partition_ring", "live-store.partition-ring.", "livestore-partitions"),
    ring("distributor.ring", Some("distributor.ring."), ("distributor", "distributor"), (1, 1)),
    ring("compactor.ring", Some("compactor.ring."), ("compactor", "compactor"), (512, 1)),
    ring("metrics_generator.ring", None, ("metrics-generator", "metrics-generator"), (256, 1)),
    ring("backend_worker.ring", Some("worker.ring."), ("backend-worker", "backend-worker"), (512, 1)),
];

impl Program {
    /// All supported programs.
    pub const ALL: [Self; 3] = [Self::Mimir, Self::Loki, Self::Tempo];

    pub(super) fn rings(self) -> &'static [Ring] {
        match self {
            Self::Mimir => MIMIR,
            Self::Loki => LOKI,
            Self::Tempo => TEMPO,
        }
    }
}
