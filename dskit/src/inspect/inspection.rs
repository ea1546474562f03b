//! The data that an inspection has recorded.

use std::collections::BTreeMap;
use std::time::Duration;

use super::input::{Metrics, Process, ProcessRing, RingSpec, RingValue, Seed};
use super::observation::{RingLog, Timing};
use annulus_core::clock::Now;
use annulus_core::kv::StoreKind;
use annulus_core::migration::Peer;

/// One observation of a fleet.
///
/// 1. Add the processes, the outsiders and any further rings.
/// 2. Record each process's metrics.
/// 3. Record the gossip members and every ring. Repeat this for as long as [`Inspection::next_sample`] returns a delay.
///    During each delay, also record the rings of [`Inspection::watched_rings`] from the old store.
/// 4. Record the seeds. Record the metrics again, for as long as [`Inspection::next_scrape`] returns a delay.
/// 5. Call [`Inspection::report`].
///
/// Only the latest sample of each ring and store is kept, so memory does not grow with the number of samples.
#[derive(Debug, Default)]
pub struct Inspection {
    pub(super) processes: BTreeMap<String, Endpoint>,
    /// The processes to which only a seed leads, by URL.
    pub(super) outsiders: BTreeMap<String, Endpoint>,
    pub(super) rings: BTreeMap<String, Ring>,
    pub(super) members: Option<Members>,
    /// The seeds that are not listed as members, by address.
    pub(super) seeds: BTreeMap<String, Seed>,
    /// The reason why no process was added, by the URL of a lead that need not have one.
    pub(super) unqueried: BTreeMap<String, String>,
    pub(super) is_partial: bool,
}

/// The responses of one process's HTTP port.
#[derive(Debug)]
pub(super) struct Endpoint {
    pub(super) process: Result<Process, String>,
    pub(super) first_metrics: Option<Result<Metrics, String>>,
    /// The latest scrape after the first.
    pub(super) last_metrics: Option<Result<Metrics, String>>,
    /// The number of scrapes.
    pub(super) scraped: u64,
}

#[derive(Debug, Default)]
pub(super) struct Ring {
    /// The settings that the caller gave. They take precedence over `configured`.
    pub(super) given: RingSpec,
    /// The combined settings of the processes.
    pub(super) configured: RingSpec,
    /// Whether `configured` comes from processes that register. A reader's heartbeat period is an unused default.
    is_configured_by_instance: bool,
    pub(super) old_store: Option<StoreKind>,
    pub(super) log: RingLog,
}

/// The gossip member lists.
#[derive(Debug)]
pub(super) struct Members {
    /// The cluster label with which the lists were requested.
    pub(super) label: String,
    pub(super) latest: Result<Vec<Peer>, String>,
    pub(super) previous: Vec<Peer>,
}

impl Inspection {
    /// Creates an inspection without processes or rings.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds the process at `url` and its rings, or the reason why its settings could not be read.
    pub fn add_process(&mut self, url: &str, mut process: Result<Process, String>) {
        if let Ok(process) = &mut process {
            process.rings.retain(|ring| ring.store != StoreKind::InMemory);
            for ring in &process.rings {
                self.rings.entry(ring.spec.key.clone()).or_default().configure(ring);
            }
        }
        self.processes
            .insert(url.to_owned(), Endpoint { process, first_metrics: None, last_metrics: None, scraped: 0 });
    }

    /// Adds a process to which only a seed leads, with one scrape of its metrics. Its rings are not added.
    pub fn add_outsider(&mut self, url: &str, process: Process, metrics: Result<Metrics, String>) {
        let endpoint = Endpoint { process: Ok(process), first_metrics: None, last_metrics: Some(metrics), scraped: 1 };
        self.outsiders.insert(url.to_owned(), endpoint);
    }

    /// Records why a lead gave no process. Unlike an error in [`Inspection::add_process`], this does not block.
    pub fn add_unqueried(&mut self, url: &str, reason: &str) {
        self.unqueried.insert(url.to_owned(), reason.to_owned());
    }

    /// Adds a ring that need not belong to any added process. Its known settings replace those of the processes.
    pub fn add_ring(&mut self, spec: RingSpec, old_store: Option<StoreKind>) {
        let ring = self.rings.entry(spec.key.clone()).or_default();
        ring.given = spec;
        ring.old_store = old_store.or(ring.old_store);
    }

    /// Records that the operator has selected some of the rings, so that the others may remain in the old store.
    pub const fn set_partial(&mut self, is_partial: bool) {
        self.is_partial = is_partial;
    }

    /// Records a scrape of an added process. Call it before the first sample and after the last.
    pub fn record_metrics(&mut self, url: &str, metrics: Result<Metrics, String>) {
        let Some(endpoint) = self.processes.get_mut(url) else { return };
        endpoint.scraped += 1;
        match endpoint.first_metrics {
            None => endpoint.first_metrics = Some(metrics),
            Some(_) => endpoint.last_metrics = Some(metrics),
        }
    }

    /// Records the live gossip members, which were requested with the cluster label `label`.
    pub fn record_members(&mut self, label: &str, members: Result<Vec<Peer>, String>) {
        let previous = self.members.take().and_then(|members| members.latest.ok()).unwrap_or_default();
        self.members = Some(Members { label: label.to_owned(), latest: members, previous });
    }

    /// Records the seeds that are not listed as members, by address.
    pub fn record_seeds(&mut self, seeds: BTreeMap<String, Seed>) {
        self.seeds = seeds;
    }

    /// Records a read of the old store between two samples.
    pub fn record_old_ring(&mut self, key: &str, value: RingValue) {
        if let Some(ring) = self.rings.get_mut(key) {
            ring.log.record_old(value);
        }
    }

    /// Records a ring's value in the old store (Consul or etcd) and in gossip. An error counts only at the stages that
    /// need the store, so pass one for a store whose address is not known.
    pub fn record_ring(
        &mut self,
        now: Now,
        key: &str,
        old: Result<RingValue, String>,
        gossip: Result<RingValue, String>,
    ) {
        let ring = self.rings.entry(key.to_owned()).or_default();
        let timing = ring.timing();
        ring.log.record(now, old, gossip, timing);
    }

    /// Returns the length of the observation: two of the longest heartbeat period, plus a second for the resolution of
    /// timestamps. If a period is not known, the result shrinks once the period has been measured.
    #[must_use]
    pub fn window(&self) -> Duration {
        self.rings.values().map(|ring| ring.timing().window()).max().unwrap_or_default()
    }
}

impl Endpoint {
    /// Returns the latest successful scrape.
    pub(super) fn metrics(&self) -> Option<&Metrics> {
        [&self.last_metrics, &self.first_metrics].into_iter().find_map(|scrape| scrape.as_ref()?.as_ref().ok())
    }

    /// Returns the scrapes from the start and the end of the observation, if both succeeded.
    pub(super) fn scrapes(&self) -> Option<(&Metrics, &Metrics)> {
        Some((self.first_metrics.as_ref()?.as_ref().ok()?, self.last_metrics.as_ref()?.as_ref().ok()?))
    }

    /// Returns the reason why the process's responses are incomplete.
    pub(super) fn error(&self) -> Option<&str> {
        match (&self.process, &self.first_metrics, &self.last_metrics) {
            (Err(error), ..) | (_, Some(Err(error)), _) | (_, _, Some(Err(error))) => Some(error),
            (_, _, None) => Some("its metrics were not read at both the start and the end of the observation"),
            _ => None,
        }
    }
}

impl Ring {
    /// Merges one process's settings into those of the ring.
    fn configure(&mut self, ring: &ProcessRing) {
        self.old_store = self.old_store.or_else(|| ring.old_store());
        let registers = ring.instance_id.is_some();
        if self.configured.key.is_empty() || (registers && !self.is_configured_by_instance) {
            self.configured = ring.spec.clone();
            self.is_configured_by_instance = registers;
        } else if registers == self.is_configured_by_instance {
            let combined = &mut self.configured;
            let spec = &ring.spec;
            combined.heartbeat_period = combined.heartbeat_period.max(spec.heartbeat_period);
            combined.heartbeat_timeout = combined.heartbeat_timeout.max(spec.heartbeat_timeout);
            combined.replication = combined.replication.or(spec.replication);
        }
    }

    pub(super) fn timing(&self) -> Timing {
        self.log.timing(
            self.given.heartbeat_period.or(self.configured.heartbeat_period),
            self.given.heartbeat_timeout.or(self.configured.heartbeat_timeout),
        )
    }
}
