//! The data that metrics are read from: a node's published snapshots, loaded once per scrape.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use annulus_core::cold::CollectMap as _;
use annulus_core::kv::codec::Scope;
use annulus_core::kv::gossip::{GossipStats, TombstoneCount};
use annulus_core::migration::{MigrationStatus, ParitySummary, Phase};
use annulus_core::ring::partition::PartitionState;
use annulus_core::ring::{Heartbeat, InstanceState, RingInstance, Snapshot};
#[cfg(feature = "messages")]
use annulus_core::rows_status::RowsStatus;
#[cfg(feature = "sharding")]
use annulus_core::sharding::ShardingStatus;

use super::{Sample, Value};
use crate::actors::diagnostics::disclosure::Disclosure;
use crate::actors::heartbeat::shared::HeartbeatShared;
use crate::actors::membership::members::Members;
use crate::actors::membership::seed_tracker::DnsStats;
use crate::actors::ring::partitions::shared::PartitionRingShared;
use crate::actors::system::System;
use crate::actors::transport::TransportShared;
use crate::actors::transport::tls::handshakes::Handshakes;
use crate::histogram::HistogramSnapshot;
use crate::node::{Health, Verdict, verdict};
use crate::stores::timed::{BOTH_STORES, Client, Durations};
use crate::transport::{CounterValues, TcpCounterValues};

/// The `state` label of instances whose heartbeat has expired.
const UNHEALTHY: &str = "Unhealthy";

/// The label of the series that sums up the keys or prefixes that are not named.
const OTHERS: &str = "(others)";

/// Maximum zones reported per ring, as in dskit. Instances choose their own zone, so the cardinality needs a bound.
const MAX_ZONES: usize = 32;

/// The phase of a node whose store is not `multi`.
const SINGLE_STORE_PHASE: &str = "solo";

/// A node's state at the time of a scrape.
pub(super) struct NodeView<'a> {
    pub(super) system: &'a System,
    gossip: Option<GossipView<'a>>,
    /// Counters of the gossip store. All 0 if the node does not use gossip.
    pub(super) store: GossipStats,
    migration: Option<Arc<MigrationStatus>>,
    rings: Vec<(&'a str, Arc<Snapshot>)>,
    pub(super) verdict: Verdict,
    #[cfg(feature = "sharding")]
    pub(super) shard_tables: Vec<ShardingStatus>,
    #[cfg(feature = "messages")]
    pub(super) rows: Vec<RowsStatus>,
}

/// The state of a node's gossip components.
pub(super) struct GossipView<'a> {
    pub(super) transport: &'a TransportShared,
    pub(super) members: Arc<Members>,
    pub(super) traffic: CounterValues,
}

impl<'a> NodeView<'a> {
    pub(super) fn of(system: &'a System) -> Self {
        let gossip = system.gossip.as_ref().map(|gossip| GossipView {
            transport: &gossip.transport,
            members: system.members.load_full(),
            traffic: gossip.transport.transport.counters().snapshot(),
        });
        let rings = system.rings.iter().map(|ring| (ring.config.name.as_str(), ring.shared.snapshot.load_full()));
        Self {
            system,
            gossip,
            store: system.gossip.as_ref().map(|gossip| gossip.store.contents.stats()).unwrap_or_default(),
            migration: system.mirror.as_ref().map(|mirror| mirror.status.load_full()),
            rings: rings.collect(),
            verdict: verdict::of(system, Disclosure::Everything),
            #[cfg(feature = "sharding")]
            shard_tables: system.sharding.tables().iter().map(|table| table.status()).collect(),
            #[cfg(feature = "messages")]
            rows: system.rings.iter().flat_map(|ring| ring.rows.sets()).map(|set| set.rows.status()).collect(),
        }
    }

    pub(super) fn gossip(&self) -> Option<&GossipView<'a>> {
        self.gossip.as_ref()
    }

    pub(super) fn members(&self) -> Option<&Members> {
        Some(&self.gossip()?.members)
    }

    /// Returns the members if zone-aware routing is enabled.
    pub(super) fn routes_by_zone(&self) -> Option<&Members> {
        self.members().filter(|_| self.system.config.memberlist.zone_aware_routing.enabled)
    }

    /// Returns the transport's traffic counters.
    pub(super) fn traffic(&self) -> Option<&CounterValues> {
        Some(&self.gossip()?.traffic)
    }

    /// Returns the counters that only the TCP-only transport has.
    pub(super) fn tcp(&self) -> Option<TcpCounterValues> {
        self.gossip()?.transport.transport.tcp_counters()
    }

    /// Returns [`traffic`](Self::traffic) if the transport is TCP-only.
    pub(super) fn tcp_traffic(&self) -> Option<&CounterValues> {
        self.tcp().and_then(|_| self.traffic())
    }

    /// Returns [`traffic`](Self::traffic) if packets use UDP.
    pub(super) fn udp_traffic(&self) -> Option<&CounterValues> {
        self.traffic().filter(|_| self.tcp().is_none())
    }

    /// Returns the expiry time of each certificate in use, in Unix seconds.
    pub(super) fn certificate_expiries(&self) -> Vec<(&'static str, u64)> {
        self.system.certificate_expiries.lock().iter().map(|(label, at)| (*label, *at)).collect()
    }

    /// Returns the handshake counters if gossip uses TLS.
    pub(super) fn handshakes(&self) -> Option<&Handshakes> {
        self.system.handshakes.as_deref()
    }

    pub(super) fn migration(&self) -> Option<&MigrationStatus> {
        self.migration.as_deref()
    }

    pub(super) fn parity(&self) -> Option<&ParitySummary> {
        self.migration.as_ref()?.parity.as_ref()
    }

    /// Returns every migration phase, with `true` for the one that this node is in. A node with a single store reports
    /// the phase `solo`, so that the metric shows the progress of a rollout.
    pub(super) fn phases(&self) -> impl Iterator<Item = (&'static str, bool)> {
        let now = self.migration().map_or(SINGLE_STORE_PHASE, |status| status.phase.as_str());
        let names = std::iter::once(SINGLE_STORE_PHASE).chain(Phase::ALL.iter().map(|phase| phase.as_str()));
        names.map(move |name| (name, name == now))
    }

    /// Returns, for each store, the longest time in seconds that any of its watches has gone without a response.
    pub(super) fn watch_ages(&self) -> impl Iterator<Item = (crate::config::StoreName, f64)> {
        let both = self.system.mirror.as_ref().map(|mirror| &mirror.sides[..]);
        let stores = both.unwrap_or(std::slice::from_ref(&self.system.store));
        let now = self.system.env.now();
        stores.iter().filter_map(move |store| Some((store.name(), store.watch_age(now)?.as_secs_f64())))
    }

    /// Computes one value per ring.
    pub(super) fn by_ring<V>(&self, figure: impl Fn(&Snapshot) -> V) -> impl Iterator<Item = (&str, V)> {
        self.rings.iter().map(move |(name, snapshot)| (*name, figure(snapshot)))
    }

    /// Returns one sample for each ring and possible health value. It is `true` for the ring's current health.
    pub(super) fn ring_health(&self) -> impl Iterator<Item = ([String; 2], bool)> {
        let rings = self.verdict.rings.iter();
        rings
            .flat_map(|ring| Health::ALL.map(|health| ([ring.ring.clone(), health.to_string()], health == ring.health)))
    }

    /// Returns the number of instances by ring and state, including zero counts.
    pub(super) fn instances_by_state(&self) -> Vec<([String; 2], usize)> {
        let mut all = Vec::new();
        for (name, snapshot) in &self.rings {
            let mut states = States::none();
            snapshot.heartbeats().for_each(|found| states.add(found));
            let labels = |state: Cow<'_, str>| [(*name).to_owned(), state.into_owned()];
            all.extend(states.0.into_iter().map(|(state, count)| (labels(state), count)));
        }
        all
    }

    /// Returns the number of instances by zone and state, for zone-aware rings. A zone stays listed once seen, so that
    /// alerts see its count drop to 0.
    pub(super) fn instances_by_zone(&self) -> Vec<([String; 3], usize)> {
        let mut all = Vec::new();
        for (ring, (name, snapshot)) in self.system.rings.iter().zip(&self.rings) {
            if !ring.config.zone_awareness_enabled {
                continue;
            }
            let mut zones = ring.zones.lock();
            let mut counts = zones.iter().map(|zone| (zone.clone(), States::none())).collect_map();
            for (instance, heartbeat) in snapshot.heartbeats() {
                if !counts.contains_key(&instance.zone) && counts.len() < MAX_ZONES {
                    zones.insert(instance.zone.clone());
                    counts.insert(instance.zone.clone(), States::none());
                }
                if let Some(states) = counts.get_mut(&instance.zone) {
                    states.add((instance, heartbeat));
                }
            }
            all.extend(counts.into_iter().flat_map(|(zone, states)| {
                let labels = move |state: Cow<'_, str>| [(*name).to_owned(), zone.to_string(), state.into_owned()];
                states.0.into_iter().map(move |(state, count)| (labels(state), count))
            }));
        }
        all
    }

    /// Returns the oldest heartbeat timestamp by ring and state. States without instances are omitted.
    pub(super) fn oldest_heartbeats(&self) -> BTreeMap<[String; 2], i64> {
        let mut oldest = BTreeMap::new();
        for (name, snapshot) in &self.rings {
            for (instance, heartbeat) in snapshot.heartbeats() {
                let state = state_of(instance, heartbeat).into_owned();
                let date = oldest.entry([(*name).to_owned(), state]).or_insert(heartbeat.timestamp);
                *date = heartbeat.timestamp.min(*date);
            }
        }
        oldest
    }

    /// Returns the rings in which this node has an instance.
    pub(super) fn joined(&self) -> impl Iterator<Item = (&'a str, &'a HeartbeatShared)> {
        self.system.rings.iter().filter_map(|ring| Some((ring.config.name.as_str(), &**ring.heartbeat.as_ref()?)))
    }

    /// Returns histograms of how long the application took to hand over its data when this node's instance left a ring.
    /// The labels are the ring, the operation (always `transfer`) and the outcome.
    pub(super) fn hand_overs(&self) -> impl Iterator<Item = ([String; 3], HistogramSnapshot)> {
        self.joined().flat_map(|(name, heartbeat)| {
            let of_status = ["success", "fail"].into_iter().zip(&heartbeat.counts.hand_over_durations);
            let spreads = of_status.map(|(status, took)| (status, took.snapshot())).filter(|(_, took)| took.count > 0);
            spreads.map(move |(status, took)| ([name.to_owned(), "transfer".to_owned(), status.to_owned()], took))
        })
    }

    /// Returns store request durations by client, store, operation and status.
    pub(super) fn requests(&self) -> Vec<([String; 5], HistogramSnapshot)> {
        let mut all = Vec::new();
        for (Client { name, role, kind }, times) in self.system.requests.all() {
            all.extend(times.all().map(|Durations { operation, status, took }| {
                ([name.clone(), role.to_owned(), kind.to_string(), operation.to_owned(), status.to_owned()], took)
            }));
        }
        all
    }

    /// Returns the durations of Consul API requests by operation and status.
    pub(super) fn consul_requests(&self) -> Option<Vec<([String; 3], HistogramSnapshot)>> {
        let all = self.system.requests.consul()?.all().map(|Durations { operation, status, took }| {
            // dskit capitalizes this operation differently in this metric.
            let operation = if operation == "GET" { "Get" } else { operation };
            ([BOTH_STORES.to_owned(), operation.to_owned(), status.to_owned()], took)
        });
        Some(all.collect())
    }

    /// Returns the gossip store's counters, or `None` if the node does not use gossip.
    pub(super) fn store_counters(&self) -> Option<&GossipStats> {
        self.gossip().map(|_| &self.store)
    }

    /// Returns the tombstone counts of the gossip store's values, by key.
    pub(super) fn tombstones(&self) -> Option<BTreeMap<Arc<str>, TombstoneCount>> {
        let mut shown = BTreeMap::<Arc<str>, TombstoneCount>::new();
        for (key, count) in self.system.contents()?.tombstones() {
            if self.hides(&key) {
                // A key's `removed` vanishes with the key, so a counter must not include it.
                shown.entry(OTHERS.into()).or_default().present += count.present;
            } else {
                let sum = shown.entry(key).or_default();
                sum.present += count.present;
                sum.removed += count.removed;
            }
        }
        Some(shown)
    }

    /// Returns the number of changes that slow watchers skipped, by watched prefix.
    pub(super) fn skipped_changes(&self) -> Option<BTreeMap<String, u64>> {
        let mut shown = BTreeMap::new();
        for (prefix, count) in self.system.gossip_store()?.hub.skipped() {
            let label = if self.hides(&prefix) { OTHERS.to_owned() } else { prefix };
            *shown.entry(label).or_default() += count;
        }
        Some(shown)
    }

    /// Returns `true` if a label must not show this key or prefix. Scrapers send no token, so with
    /// `http.protect_values` labels name only rings and Annulus's own records.
    fn hides(&self, name: &str) -> bool {
        let codecs = &self.system.codecs;
        let is_own = || codecs.for_key(name).is_some() && Scope::of_key(codecs, name).is_none();
        self.system.config.http.protect_values && ![OTHERS, crate::config::JSON_PREFIX].contains(&name) && !is_own()
    }

    /// Returns the counters of DNS lookups for seeds.
    pub(super) fn lookups(&self) -> Option<DnsStats> {
        Some(self.system.gossip.as_ref()?.shared.lookups())
    }

    /// Returns the value of `counter` for each partition ring in which this node owns partitions. The same count
    /// appears under `owned-partition` and `other-partitions`, because one pass reconciles both.
    pub(super) fn reconciles(
        &self,
        counter: impl Fn(&PartitionRingShared) -> &AtomicU64,
    ) -> impl Iterator<Item = ([String; 2], u64)> {
        let owned = self.system.partition_rings.iter().filter(|ring| ring.shared.own.is_some());
        owned.flat_map(move |ring| {
            let count = counter(&ring.shared).load(Ordering::Relaxed);
            let kinds = ["owned-partition", "other-partitions"];
            kinds.map(|kind| ([ring.shared.name.clone(), kind.to_owned()], count))
        })
    }

    /// Returns the number of routed requests by ring and outcome.
    pub(super) fn routed(&self) -> impl Iterator<Item = ([String; 2], u64)> {
        self.system.rings.iter().flat_map(|ring| {
            ring.shared.routed.all().map(|(outcome, count)| ([ring.config.name.clone(), outcome.to_owned()], count))
        })
    }

    /// Returns the number of partitions by ring and state, with dskit's state names.
    pub(super) fn partition_states(&self) -> impl Iterator<Item = ([String; 2], usize)> {
        let states = [
            ("Pending", PartitionState::Pending),
            ("Active", PartitionState::Active),
            ("Inactive", PartitionState::Inactive),
        ];
        self.system.partition_rings.iter().flat_map(move |ring| {
            let partitions = ring.shared.ring.load_full();
            states.map(|(state, of)| ([ring.shared.name.clone(), state.to_owned()], partitions.in_state(of).count()))
        })
    }

    /// Returns, for each ring, how many lookups were compared with the secondary store's copy of the ring (shadow
    /// lookups), and how many of them gave a different result.
    pub(super) fn shadows(&self) -> impl Iterator<Item = (&'a str, [u64; 2])> {
        self.system.rings.iter().filter_map(|ring| {
            let status = ring.shadow.as_ref()?.status(&ring.config.name);
            Some((ring.config.name.as_str(), [status.compared, status.mismatched]))
        })
    }
}

/// The number of instances in each state.
struct States(BTreeMap<Cow<'static, str>, usize>);

impl States {
    /// Returns zero counts for all states that dskit reports.
    fn none() -> Self {
        let known = [UNHEALTHY, "ACTIVE", "LEAVING", "PENDING", "JOINING"];
        Self(known.into_iter().map(|state| (state.into(), 0)).collect())
    }

    fn add(&mut self, (instance, heartbeat): (&RingInstance, Heartbeat)) {
        *self.0.entry(state_of(instance, heartbeat)).or_default() += 1;
    }
}

/// Returns an instance's `state` label: its state, or `Unhealthy` if its heartbeat has expired.
fn state_of(instance: &RingInstance, heartbeat: Heartbeat) -> Cow<'static, str> {
    if !heartbeat.fresh {
        return UNHEALTHY.into();
    }
    match instance.state {
        InstanceState::Active => "ACTIVE".into(),
        other => other.to_string().into(),
    }
}

/// Returns the single sample of a metric without labels.
#[allow(clippy::unnecessary_wraps, reason = "what a row returns")]
pub(super) fn one(value: impl Into<Value>) -> Option<Vec<Sample>> {
    Some(vec![Sample { labels: Vec::new(), value: value.into() }])
}

/// Returns the samples of a metric with one label.
pub(super) fn each<V: Into<Value>>(values: impl IntoIterator<Item = (impl ToString, V)>) -> Option<Vec<Sample>> {
    labelled(values.into_iter().map(|(label, value)| ([label.to_string()], value)))
}

/// Returns the samples of a metric with `LABELS` labels.
#[allow(clippy::unnecessary_wraps, reason = "what a row returns")]
pub(super) fn labelled<V: Into<Value>, const LABELS: usize>(
    values: impl IntoIterator<Item = ([String; LABELS], V)>,
) -> Option<Vec<Sample>> {
    let sample = |(labels, value): ([String; LABELS], V)| Sample { labels: labels.into(), value: value.into() };
    Some(values.into_iter().map(sample).collect())
}

/// Converts milliseconds to seconds.
#[allow(clippy::cast_precision_loss, reason = "ages in milliseconds are far below 2^52")]
pub(super) fn seconds(millis: u64) -> f64 {
    millis as f64 / 1e3
}

/// Returns a size as a fraction of a limit.
#[allow(clippy::cast_precision_loss, reason = "sizes are far below 2^52")]
pub(super) fn ratio(size: usize, limit: usize) -> f64 {
    size as f64 / limit.max(1) as f64
}
