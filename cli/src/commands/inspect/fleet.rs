//! Finds the processes and rings of a fleet, and samples them for the length of the window.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use annulus_core::clock::Now;
use annulus_core::cold::CollectMap as _;
use annulus_core::ring::codec::RING_CODEC_ID;
use annulus_core::ring::partition::PARTITION_RING_CODEC_ID;
use annulus_core::wording::list;
use annulus_dskit::inspect::{Inspection, RingSpec, RingValue};
use futures_util::future::join_all;
use indicatif::{ProgressBar, ProgressStyle};
use tokio::time::{Instant, sleep};

use super::context::Context;
use super::found_processes::FoundProcesses;
use super::gossip::Gossip;
use super::process::{self, Found, Process, Scraped};
use super::server::Server;
use super::stores::{self, Choice, decode, names_partitions};
use super::view::View;
use super::{contacts, leads, seeds};
use crate::output::{Format, whole_seconds};

const DEFAULT_PREFIXES: [&str; 3] = ["collectors/", "rulers/", "alertmanagers/"];

/// Maximum number of keys under the prefixes that are read to find rings.
const MAX_LISTED_KEYS: usize = 64;

/// Maximum number of times that `--http-port` follows the rings. Each time, new processes may reveal new rings.
const MAX_EXPANSIONS: usize = 3;

/// The pause between the reads of the old store that fill the time between two samples.
const WATCH_PAUSE: Duration = Duration::from_millis(200);

/// The key that stands for the rings that a failed listing may have missed.
const UNLISTED: &str = "*";

const NO_GOSSIP: &str = "no gossip address is known; pass --gossip";

/// The processes, rings and stores that one run observes.
pub(super) struct Fleet<'a> {
    context: &'a Context<'a>,
    found: FoundProcesses,
    /// By key.
    rings: BTreeMap<String, Ring>,
    gossip: Option<Gossip>,
}

struct Ring {
    server: Choice,
    is_partition_ring: bool,
    /// Set only for the entry [`UNLISTED`].
    listing_error: Option<String>,
}

impl<'a> Fleet<'a> {
    /// Finds the rings, and with `--http-port` the other processes.
    pub(super) async fn survey(context: &'a Context<'a>, found: Vec<Found>) -> Self {
        let mut fleet = Self { context, found: FoundProcesses::default(), rings: BTreeMap::new(), gossip: None };
        fleet.found.add(&context.contacts, found);
        fleet.find_rings().await;
        if let Some(port) = context.options.http_port.filter(|_| context.cluster.is_none()) {
            for _ in 0..MAX_EXPANSIONS {
                if !fleet.expand(port).await {
                    break;
                }
                fleet.find_rings().await;
            }
        }
        fleet
    }

    pub(super) fn processes(&self) -> &[Process] {
        &self.found.fleet
    }

    /// Collects the rings from the processes, from `--ring` and from the stores' keys.
    async fn find_rings(&mut self) {
        let context = self.context;
        self.gossip = Gossip::new(context, &self.found.fleet);
        self.rings.clear();
        let mut configured = BTreeMap::new();
        for config in self.found.fleet.iter().map(|process| &process.config) {
            let rings = config.process.rings.iter().zip(&config.locations);
            let rings = rings.filter(|(ring, _)| context.options.selects(&ring.spec.key, &ring.spec.name));
            configured.extend(rings.map(|(ring, location)| (ring.spec.key.clone(), location.is_partition_ring)));
        }
        for (key, is_partition_ring) in configured {
            let server = stores::choose(context, &self.found.fleet, &key, &self.servers()).await;
            self.rings.insert(key, Ring { server, is_partition_ring, listing_error: None });
        }
        for given in &context.options.rings {
            let key = self.key_of(given);
            self.add_unconfigured(&key, None).await;
        }
        if context.options.rings.is_empty() {
            self.list_rings().await;
        }
    }

    /// Returns the key for a value of `--ring`. A value that no process knows is taken to be a key.
    fn key_of(&self, given: &str) -> String {
        let processes = self.found.fleet.iter().map(|process| &process.config.process);
        let rings = processes.flat_map(|process| process.rings.iter().chain(&process.other_rings));
        let known: BTreeMap<&str, &str> = rings.map(|ring| (&*ring.spec.key, &*ring.spec.name)).collect_map();
        let found = known.iter().find(|(key, name)| **key == given || **name == given).map(|(key, _)| *key);
        if found.is_none() && !known.is_empty() {
            let keys = list(known.keys(), MAX_LISTED_KEYS);
            self.context.contacts.note(&format!("no queried process has the ring {given}; their rings are {keys}"));
        }
        found.unwrap_or(given).to_owned()
    }

    /// Returns the distinct servers of the known rings.
    fn servers(&self) -> Vec<Rc<Server>> {
        let mut servers: Vec<Rc<Server>> = Vec::new();
        for server in self.rings.values().filter_map(|ring| ring.server.as_ref().ok()) {
            if !servers.iter().any(|known| Rc::ptr_eq(known, server)) {
                servers.push(server.clone());
            }
        }
        servers
    }

    /// Adds a ring that no reached process describes. Its server defaults to that of the other rings.
    async fn add_unconfigured(&mut self, key: &str, server: Option<Rc<Server>>) {
        if self.rings.contains_key(key) {
            return;
        }
        let server = match server.or_else(|| self.servers().into_iter().next()) {
            Some(server) => Ok(server),
            None => stores::choose(self.context, &[], key, &[]).await,
        };
        let ring = Ring { server, is_partition_ring: names_partitions(key), listing_error: None };
        self.rings.insert(key.to_owned(), ring);
    }

    fn prefixes(&self) -> BTreeSet<String> {
        let given = &self.context.options.prefixes;
        if !given.is_empty() {
            return given.iter().cloned().collect();
        }
        if self.found.fleet.is_empty() {
            return DEFAULT_PREFIXES.into_iter().map(str::to_owned).collect();
        }
        self.found.fleet.iter().flat_map(|process| &process.config.prefixes).cloned().collect()
    }

    /// Returns the keys under a prefix that may hold a ring.
    async fn candidates(&self, server: &Server, prefix: &str) -> Result<Vec<String>, String> {
        // A listing of the empty prefix has the keys of every other user of the store, so only --prefix requests it.
        if prefix.is_empty() && self.context.options.prefixes.is_empty() {
            let keys: BTreeSet<_> = self.found.fleet.iter().flat_map(|process| &process.config.ring_keys).collect();
            return Ok(keys.into_iter().cloned().collect());
        }
        server.list(&self.context.contacts, prefix).await
    }

    /// Adds the rings under the prefixes that only other processes run.
    async fn list_rings(&mut self) {
        let context = self.context;
        let prefixes = self.prefixes();
        let servers = Some(self.servers()).filter(|used| !used.is_empty());
        for server in servers.unwrap_or_else(|| context.access.servers.clone()) {
            let listings = join_all(prefixes.iter().map(|prefix| self.new_rings(&server, prefix))).await;
            for listing in listings {
                match listing {
                    Ok(keys) => {
                        for key in keys {
                            self.add_unconfigured(&key, Some(server.clone())).await;
                        }
                    }
                    Err(reason) => self.add_unlisted(Ok(server.clone()), reason),
                }
            }
        }
        match self.read_gossip().await {
            Some(Ok(view)) => {
                let is_new = |key: &str| {
                    !self.rings.contains_key(key) && prefixes.iter().any(|prefix| key.starts_with(prefix.as_str()))
                };
                let keys = view.pairs.iter().map(|pair| pair.key.as_str()).filter(|key| is_new(key));
                let keys: Vec<&str> = keys.filter(|key| is_in_use(&gossiped(&view, key))).collect();
                if keys.len() > MAX_LISTED_KEYS {
                    let reason =
                        format!("gossip has more than {MAX_LISTED_KEYS} other rings; name the rings with --ring");
                    self.add_unlisted(Err(reason.clone()), reason);
                }
                for key in keys.into_iter().take(MAX_LISTED_KEYS) {
                    self.add_unconfigured(key, None).await;
                }
            }
            Some(Err(reason)) if self.servers().is_empty() => self.add_unlisted(Err(reason.clone()), reason),
            _ => {}
        }
    }

    /// Returns the unknown keys under a prefix that hold a ring with at least one entry.
    async fn new_rings(&self, server: &Server, prefix: &str) -> Result<Vec<String>, String> {
        let mut keys = self.candidates(server, prefix).await?;
        keys.retain(|key| !self.rings.contains_key(key) && !key.ends_with('/'));
        if keys.len() > MAX_LISTED_KEYS {
            return Err(format!("the prefix has more than {MAX_LISTED_KEYS} keys; name the rings with --ring"));
        }
        let mut rings = Vec::new();
        for key in keys {
            if is_in_use(&decode(server.get(&self.context.contacts, &key).await?.as_deref(), names_partitions(&key))) {
                rings.push(key);
            }
        }
        Ok(rings)
    }

    /// Records that the keys could not be listed, so that the verdict is not safe.
    fn add_unlisted(&mut self, server: Choice, reason: String) {
        if !self.rings.contains_key(UNLISTED) {
            let ring = Ring { server, is_partition_ring: false, listing_error: Some(reason) };
            self.rings.insert(UNLISTED.to_owned(), ring);
        }
    }

    /// Queries the processes that no URL has reached at `port` of their hosts. Returns whether any process was added.
    async fn expand(&mut self, port: u16) -> bool {
        let mut inspection = self.inspection();
        let view = self.sample(&mut inspection).await;
        self.check_seeds(&mut inspection, view).await;
        let leads = leads::by_url(inspection.leads(), &self.found.fleet, port);
        let is_local = self.is_local().await;
        self.found.follow(self.context, leads, is_local).await
    }

    /// Records the seeds that `view` does not list. `--gossip` replaces the seeds, which must not get its credentials.
    async fn check_seeds(&self, inspection: &mut Inspection, view: Option<View>) {
        let can_check = match &self.gossip {
            Some(Gossip::Ports(_)) => view.is_some() && self.context.access.gossip.is_empty(),
            Some(Gossip::Pages(_)) => false,
            None => self.context.cluster.is_none(),
        };
        if can_check {
            inspection.record_seeds(seeds::check(self.context, &self.found, view.as_ref()).await);
        }
    }

    /// Returns whether all processes and stores are on loopback, so that the rings' loopback addresses are valid here.
    async fn is_local(&self) -> bool {
        let servers = self.servers();
        let sources = servers.iter().flat_map(|server| server.addresses()).chain(&self.context.access.gossip);
        let checks = sources.map(|address| contacts::is_loopback(address, self.context.options.timeout));
        self.found.fleet.iter().all(|process| process.is_local) && join_all(checks).await.into_iter().all(|local| local)
    }

    fn selects(&self, key: &str) -> bool {
        self.context.options.rings.is_empty() || self.rings.contains_key(key)
    }

    /// Returns an inspection that has the processes and rings, but no samples.
    fn inspection(&self) -> Inspection {
        let options = self.context.options;
        let mut inspection = Inspection::new();
        inspection.set_partial(!options.rings.is_empty());
        for process in &self.found.fleet {
            let mut described = process.config.process.clone();
            described.other_rings.extend(described.rings.extract_if(.., |ring| !self.selects(&ring.spec.key)));
            inspection.add_process(&process.target.url, Ok(described));
        }
        for (url, reason) in &self.found.failures {
            inspection.add_process(url, Err(reason.clone()));
        }
        for (url, reason) in &self.found.unqueried {
            inspection.add_unqueried(url, reason);
        }
        let heartbeat_period = options.heartbeat_period;
        let heartbeat_timeout = options.heartbeat_timeout;
        for (key, ring) in &self.rings {
            if ring.listing_error.is_some() {
                // This entry has no heartbeats, so it must not lengthen the window.
                let name = "(not listed)".to_owned();
                let heartbeat_period = Some(Duration::ZERO);
                inspection.add_ring(RingSpec { name, key: key.clone(), heartbeat_period, ..RingSpec::default() }, None);
            } else {
                let spec = RingSpec { key: key.clone(), heartbeat_period, heartbeat_timeout, ..RingSpec::default() };
                inspection.add_ring(spec, ring.server.as_ref().ok().map(|server| server.kind));
            }
        }
        inspection
    }

    /// Samples the fleet until the window ends. Returns the evidence and the nominal length of the window.
    pub(super) async fn observe(&mut self, output: Format) -> (Inspection, Duration) {
        let mut inspection = self.inspection();
        let start_times = self.record_metrics(&mut inspection, process::scrape(&self.found.fleet, None).await);
        let outsiders = &self.found.outsiders;
        for (outsider, scraped) in outsiders.iter().zip(process::scrape(outsiders, None).await) {
            inspection.add_outsider(&outsider.target.url, outsider.config.process.clone(), scraped.metrics);
        }
        let fixed = self.context.options.window;
        let bar = progress_bar(output);
        let start = Instant::now();
        let view = loop {
            let view = self.sample(&mut inspection).await;
            let wanted = inspection.next_sample(Now::read());
            let wait = match fixed {
                Some(window) => {
                    let left = window.checked_sub(start.elapsed());
                    left.map(|left| wanted.unwrap_or_else(|| inspection.window() / 4).min(left))
                }
                None => wanted,
            };
            let Some(wait) = wait.filter(|_| !self.rings.is_empty()) else { break view };
            let window = fixed.unwrap_or_else(|| inspection.window());
            tokio::join!(show_progress(&bar, start, window, wait), self.watch_old_store(&mut inspection, wait));
        };
        self.check_seeds(&mut inspection, view).await;
        loop {
            self.record_metrics(&mut inspection, process::scrape(&self.found.fleet, Some(&start_times)).await);
            let Some(wait) = inspection.next_scrape().filter(|_| fixed.is_none()) else { break };
            show_progress(&bar, start, inspection.window(), wait).await;
        }
        bar.finish_and_clear();
        let window = fixed.unwrap_or_else(|| inspection.window());
        (inspection, window)
    }

    /// Reads the watched rings from the old store repeatedly for `time`. Errors are left to the next sample.
    async fn watch_old_store(&self, inspection: &mut Inspection, time: Duration) {
        let end = Instant::now() + time;
        let keys = inspection.watched_rings();
        while !keys.is_empty() && Instant::now() + WATCH_PAUSE < end {
            sleep(WATCH_PAUSE).await;
            let rings = || self.rings.iter().filter(|(key, _)| keys.contains(key));
            let values = join_all(rings().map(|(key, ring)| ring.read(self.context, key))).await;
            for ((key, _), value) in rings().zip(values) {
                let Ok(value) = value else { return };
                inspection.record_old_ring(key, value);
            }
        }
    }

    /// Records one scrape of each process, and returns their start times.
    fn record_metrics(&self, inspection: &mut Inspection, scraped: Vec<Scraped>) -> Vec<Option<String>> {
        let mut start_times = Vec::new();
        for (process, Scraped { mut metrics, start_time }) in self.found.fleet.iter().zip(scraped) {
            if let Ok(metrics) = &mut metrics {
                metrics.clients.retain(|client| client.ring.as_ref().is_none_or(|key| self.selects(key)));
            }
            inspection.record_metrics(&process.target.url, metrics);
            start_times.push(start_time);
        }
        start_times
    }

    async fn read_gossip(&mut self) -> Option<Result<View, String>> {
        Some(self.gossip.as_mut()?.read(self.context).await)
    }

    /// Reads each ring from both stores at the same time. Returns the gossip state, if it was read.
    async fn sample(&mut self, inspection: &mut Inspection) -> Option<View> {
        let context = self.context;
        let gossip = &mut self.gossip;
        let stored = join_all(self.rings.iter().map(|(key, ring)| ring.read(context, key)));
        let (stored, view) = tokio::join!(stored, async {
            match gossip {
                Some(gossip) => Some(gossip.read(context).await),
                None => None,
            }
        });
        let now = Now::read();
        match &view {
            Some(Ok(view)) => inspection.record_members(&view.label, Ok(view.members.clone())),
            Some(Err(reason)) => inspection.record_members("", Err(reason.clone())),
            None => {}
        }
        for ((key, ring), stored) in self.rings.iter().zip(stored) {
            let in_gossip = match (&ring.listing_error, &view) {
                (Some(reason), _) | (None, Some(Err(reason))) => Err(reason.clone()),
                (None, Some(Ok(view))) => gossiped(view, key),
                (None, None) => Err(NO_GOSSIP.to_owned()),
            };
            inspection.record_ring(now, key, stored, in_gossip);
        }
        view?.ok()
    }
}

impl Ring {
    /// Reads the ring from Consul or etcd.
    async fn read(&self, context: &Context<'_>, key: &str) -> Result<RingValue, String> {
        if let Some(reason) = &self.listing_error {
            return Err(reason.clone());
        }
        let bytes = self.server.as_ref().map_err(String::clone)?.get(&context.contacts, key).await?;
        decode(bytes.as_deref(), self.is_partition_ring)
    }
}

fn gossiped(view: &View, key: &str) -> Result<RingValue, String> {
    let Some(pair) = view.pairs.iter().find(|pair| pair.key == key) else { return Ok(RingValue::Absent) };
    match pair.codec.as_str() {
        RING_CODEC_ID => decode(Some(&pair.value[..]), false),
        PARTITION_RING_CODEC_ID => decode(Some(&pair.value[..]), true),
        other => Err(format!("the value in gossip is not a ring: its codec is {other}")),
    }
}

fn is_in_use(value: &Result<RingValue, String>) -> bool {
    match value {
        Ok(RingValue::Instances(ring)) => ring.live().next().is_some(),
        Ok(RingValue::Partitions(_)) => true,
        _ => false,
    }
}

/// Returns a progress bar that is visible only on a terminal.
fn progress_bar(output: Format) -> ProgressBar {
    match ProgressStyle::with_template("{bar:24} {msg}") {
        Ok(style) if output == Format::Text => ProgressBar::new(1).with_style(style),
        _ => ProgressBar::hidden(),
    }
}

/// Sleeps for `wait`, and updates the bar meanwhile.
async fn show_progress(bar: &ProgressBar, start: Instant, window: Duration, wait: Duration) {
    let millis = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
    let end = Instant::now() + wait;
    while let Some(left) = end.checked_duration_since(Instant::now()).filter(|left| !left.is_zero()) {
        bar.set_length(millis(window));
        bar.set_position(millis(start.elapsed().min(window)));
        bar.set_message(match window.checked_sub(start.elapsed()) {
            Some(rest) => format!("observing heartbeats, {} left", whole_seconds(millis(rest) + 999)),
            None => "observing for longer, to confirm a suspected fault".to_owned(),
        });
        sleep(left.min(Duration::from_millis(200))).await;
    }
}
