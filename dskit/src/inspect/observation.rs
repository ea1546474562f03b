//! Follows one ring in both stores, and separates lasting faults from writes in flight.
//!
//! The stage may be known only at the end of the observation, so the copy is tracked in both directions.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::input::RingValue;
use super::overwrites::Overwrites;
use super::stage::Stage;
use annulus_core::clock::Now;
use annulus_core::migration::{Evidence, Extra, Track, live_entry};
use annulus_core::ring::partition::{PartitionRing, PartitionRingDesc, PartitionState};
use annulus_core::ring::{Desc, Differences, Instance};

/// The resolution of heartbeat timestamps.
const SECOND: Duration = Duration::from_secs(1);

/// The period assumed until it is measured: the longest default of the four programs.
const ASSUMED_PERIOD: Duration = Duration::from_secs(15);

/// The heartbeat timeout assumed if none is known: dskit's default.
const ASSUMED_TIMEOUT: Duration = Duration::from_secs(60);

/// The longest period that is observed. It bounds the observation if a process reports an absurd period.
const MAX_PERIOD: Duration = Duration::from_secs(300);

/// The upper limit on the tolerated delay of the copy, unless the window is longer.
const MAX_LAG: Duration = Duration::from_secs(15);

/// Minimum interval between samples.
const MIN_INTERVAL: Duration = Duration::from_millis(500);

/// Maximum interval between samples.
const MAX_INTERVAL: Duration = Duration::from_secs(5);

/// One of the two stores of a migration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Store {
    Old,
    Gossip,
}

impl Store {
    pub(super) const fn other(self) -> Self {
        match self {
            Self::Old => Self::Gossip,
            Self::Gossip => Self::Old,
        }
    }
}

/// The time limits that follow from a ring's heartbeat settings.
#[derive(Clone, Copy, Debug)]
pub(super) struct Timing {
    /// The interval at which timestamps advance: at least a second.
    pub(super) period: Duration,
    /// Whether `period` is configured, rather than assumed or measured.
    is_configured: bool,
    /// Whether instances write heartbeats at all.
    pub(super) has_heartbeats: bool,
    /// The heartbeat timeout, or `None` if instances never time out.
    timeout: Option<Duration>,
}

impl Timing {
    /// Returns the shortest observation that contains two heartbeats of every instance.
    pub(super) fn window(self) -> Duration {
        self.period * 2 + SECOND
    }

    /// Returns how long a write may take to reach the secondary. As for the `lag` gate of a node, the limit is a
    /// quarter of the heartbeat timeout. It is never shorter than the window, because dskit repairs a failed mirror
    /// write only with a later heartbeat.
    pub(super) fn lag_limit(self) -> Duration {
        self.timeout.map_or(MAX_LAG, |timeout| MAX_LAG.min(timeout / 4)).max(self.window())
    }

    /// Returns the longest observation. A fault that begins within the window is confirmed by then.
    pub(super) fn deadline(self) -> Duration {
        self.window() * 2 + self.lag_limit()
    }

    pub(super) fn interval(self) -> Duration {
        if self.is_configured { (self.period / 2).clamp(MIN_INTERVAL, MAX_INTERVAL) } else { SECOND }
    }
}

/// The observations of one ring.
#[derive(Debug, Default)]
pub(super) struct RingLog {
    /// The times of the first and the latest sample.
    span: Option<(Instant, Now)>,
    pub(super) is_partition_ring: bool,
    old: StoreLog,
    gossip: StoreLog,
    to_gossip: CopyLog,
    to_old: CopyLog,
    differences: Differences,
    overwrites: Overwrites,
}

/// The observations of one ring in one store.
#[derive(Debug, Default)]
pub(super) struct StoreLog {
    /// The result of the latest read. An absent key is an empty ring.
    latest: Option<Result<Desc, String>>,
    /// The times of the first and the latest successful read.
    span: Option<(Instant, Instant)>,
    heartbeats: BTreeMap<Arc<str>, Heartbeats>,
}

/// One instance's heartbeats in one store.
#[derive(Debug)]
struct Heartbeats {
    newest: i64,
    /// The seconds between the last two heartbeats seen, or `None` if the timestamp has not advanced.
    step: Option<u64>,
    /// Whether the instance was missing from a sample, so that the window may not contain a heartbeat from it.
    is_new: bool,
}

/// The observations of the secondary as a copy of the primary.
#[derive(Debug, Default)]
struct CopyLog {
    copies: BTreeMap<Arc<str>, CopiedEntry>,
    /// The entries that only the secondary has, each with the number of writes seen. A record outlives its entry,
    /// because a mirror write to Consul or etcd removes the entry without a tombstone.
    extras: BTreeMap<Arc<str>, (Extra, u32)>,
}

#[derive(Debug, Default)]
struct CopiedEntry {
    track: Track,
    /// The time since which the copy has been older than the lag limit allows. It may be advancing nevertheless.
    behind_since: Option<Instant>,
}

/// The instances that need attention, given which store is the primary.
#[derive(Debug, Default)]
pub(super) struct Findings<'a> {
    /// The id and address of each instance in the primary that has not timed out.
    pub(super) live: Vec<(&'a str, &'a str)>,
    /// Instances whose heartbeat has timed out.
    pub(super) stale: Vec<&'a str>,
    /// Live instances that wrote no heartbeat during the observation.
    pub(super) silent: Vec<&'a str>,
    /// Whether the observation was long enough to conclude that the silent instances have stopped.
    pub(super) is_silence_confirmed: bool,
    /// Instances whose heartbeats do not reach the secondary in time.
    pub(super) stalled: Vec<&'a str>,
    /// Instances whose heartbeats have not been seen to advance in the secondary yet.
    pub(super) awaited: Vec<&'a str>,
    /// Instances that keep writing only to the secondary.
    pub(super) foreign: Vec<&'a str>,
    /// Instances that only the secondary has, and that may be foreign or may have just left.
    pub(super) suspects: Vec<&'a str>,
    /// Instances whose entries have differed between the stores for longer than the lag limit.
    pub(super) differing: Vec<&'a str>,
    /// Instances whose entries began to differ within the window, and may still converge.
    pub(super) settling: Vec<&'a str>,
}

impl RingLog {
    pub(super) fn record(
        &mut self,
        now: Now,
        old: Result<RingValue, String>,
        gossip: Result<RingValue, String>,
        timing: Timing,
    ) {
        self.span = Some((self.span.map_or(now.mono, |(first, _)| first), now));
        for (log, value) in [(&mut self.old, old), (&mut self.gossip, gossip)] {
            self.is_partition_ring |= matches!(value, Ok(RingValue::Partitions(_)));
            log.record(now.mono, value.map(into_desc));
        }
        if let Ok(old) = self.old.value() {
            self.overwrites.record(old);
        }
        if let (Ok(old), Ok(gossip)) = (self.old.value(), self.gossip.value()) {
            self.differences.update(old, gossip, now.mono);
            self.to_gossip.record(&self.old, old, gossip, timing, now);
            self.to_old.record(&self.gossip, gossip, old, timing, now);
        }
    }

    /// Records a read of the old store between two samples.
    pub(super) fn record_old(&mut self, value: RingValue) {
        self.overwrites.record(&into_desc(value));
    }

    /// Iterates over the entries that the old store lost for a while, although gossip had them in every sample.
    pub(super) fn overwritten(&self) -> impl Iterator<Item = &str> {
        self.overwrites.returned().filter(|id| self.gossip.heartbeats.get(*id).is_some_and(|one| !one.is_new))
    }

    pub(super) const fn store(&self, store: Store) -> &StoreLog {
        match store {
            Store::Old => &self.old,
            Store::Gossip => &self.gossip,
        }
    }

    /// Returns the time of the first sample.
    pub(super) fn start(&self) -> Option<Instant> {
        self.span.map(|(first, _)| first)
    }

    /// Returns the time between the first and the latest sample.
    pub(super) fn observed(&self) -> Duration {
        self.span.map_or(Duration::ZERO, |(first, last)| last.mono.saturating_duration_since(first))
    }

    /// Returns the limits for the configured period and timeout, which are `None` if unknown and zero if switched off.
    pub(super) fn timing(&self, period: Option<Duration>, timeout: Option<Duration>) -> Timing {
        let (period, timeout) =
            if self.is_partition_ring { (Some(Duration::ZERO), Some(Duration::ZERO)) } else { (period, timeout) };
        let timeout = Some(timeout.unwrap_or(ASSUMED_TIMEOUT)).filter(|timeout| !timeout.is_zero());
        Timing {
            period: period
                .or_else(|| self.measured_period(timeout))
                .unwrap_or(ASSUMED_PERIOD)
                .clamp(SECOND, MAX_PERIOD),
            is_configured: period.is_some(),
            has_heartbeats: period != Some(Duration::ZERO),
            timeout,
        }
    }

    /// Returns the longest interval between heartbeats, once every instance has written one or has timed out.
    fn measured_period(&self, timeout: Option<Duration>) -> Option<Duration> {
        let (_, now) = self.span?;
        let mut longest = 0;
        for (id, instance) in
            [&self.old, &self.gossip].into_iter().filter_map(|log| log.value().ok()).flat_map(Desc::live)
        {
            match self.old.step(id).into_iter().chain(self.gossip.step(id)).min() {
                Some(step) => longest = longest.max(step),
                None if has_expired(instance, now.unix_secs(), timeout) => {}
                None => return None,
            }
        }
        Some(Duration::from_secs(longest).min(ASSUMED_PERIOD))
    }

    /// Infers the stage from the stores in which heartbeats advance. The stores look the same before and after the
    /// flip, so `Dual` also stands for `Flipped`.
    pub(super) fn infer_stage(&self) -> Option<Stage> {
        let old = self.old.value().ok()?;
        self.gossip.value().ok()?;
        if self.old.active().any(|id| self.gossip.step(id).is_some()) {
            Some(Stage::Dual)
        } else if self.old.active().next().is_some() {
            Some(Stage::Wired)
        } else {
            self.gossip.active().next().map(|_| if old.instances.is_empty() { Stage::Finished } else { Stage::Sealed })
        }
    }

    /// Returns the readable store with the newest heartbeat, for a ring whose stage is not known. Prefers the old
    /// store, unless it is behind by more than mirroring explains.
    pub(super) fn infer_primary(&self, timing: Timing) -> Store {
        let newest = |log: &StoreLog| log.value().ok().map(|ring| ring.live().map(|(_, one)| one.timestamp).max());
        let is_gossip = match (newest(&self.old), newest(&self.gossip)) {
            (Some(Some(old)), Some(Some(gossip))) => exceeds(gossip.saturating_sub(old), timing.lag_limit()),
            (old, gossip) => old < gossip,
        };
        if is_gossip { Store::Gossip } else { Store::Old }
    }

    pub(super) fn findings(&self, primary: Store, timing: Timing) -> Findings<'_> {
        let log = self.store(primary);
        let mut found = Findings::default();
        let (Some((first, now)), Ok(ring)) = (self.span, log.value()) else { return found };
        let copy = if primary == Store::Old { &self.to_gossip } else { &self.to_old };
        let age = |since: Instant| now.mono.saturating_duration_since(since);
        let clock = log.fleet_time().unwrap_or_else(|| now.unix_secs());
        found.is_silence_confirmed = timing.is_configured && log.observed() >= timing.window() + timing.lag_limit();
        for (id, instance) in ring.live() {
            let entry = copy.copies.get(id);
            let id = &**id;
            if has_expired(instance, clock, timing.timeout) {
                found.stale.push(id);
                continue;
            }
            found.live.push((id, &*instance.addr));
            let evidence = entry.map_or(Evidence::Advances(0), |entry| entry.track.evidence());
            let is_behind =
                entry.and_then(|entry| entry.behind_since).is_some_and(|since| age(since) >= timing.window());
            let expects_heartbeat = timing.has_heartbeats && !log.is_new(id);
            if timing.has_heartbeats && (evidence == Evidence::Stalled || is_behind) {
                found.stalled.push(id);
            } else if expects_heartbeat && log.step(id).is_some() && evidence == Evidence::Advances(0) {
                found.awaited.push(id);
            }
            if expects_heartbeat && log.step(id).is_none() {
                found.silent.push(id);
            }
        }
        // Changes that begin after the window are left to the next observation. Otherwise a rollout would never settle.
        let is_in_window = |since: Instant| since.saturating_duration_since(first) <= timing.window();
        for (id, (extra, writes)) in &copy.extras {
            // One write is not enough: it may be a registration that the primary's sample narrowly missed.
            match extra.active_for() {
                Some(time) if time >= timing.lag_limit() && *writes >= 2 => found.foreign.push(id),
                Some(_) if is_in_window(extra.first_seen()) => found.suspects.push(id),
                _ => {}
            }
        }
        for (id, since) in self.differences.iter() {
            if age(since) >= timing.lag_limit() {
                found.differing.push(id);
            } else if is_in_window(since) {
                found.settling.push(id);
            }
        }
        found
    }
}

impl StoreLog {
    fn record(&mut self, now: Instant, value: Result<Desc, String>) {
        if let Ok(ring) = &value {
            for (id, heartbeats) in &mut self.heartbeats {
                heartbeats.is_new |= live_entry(ring, id).is_none();
            }
            for (id, instance) in ring.live() {
                let first = Heartbeats { newest: instance.timestamp, step: None, is_new: self.span.is_some() };
                let heartbeats = self.heartbeats.entry(id.clone()).or_insert(first);
                if instance.timestamp > heartbeats.newest {
                    heartbeats.step = Some(instance.timestamp.abs_diff(heartbeats.newest));
                    heartbeats.newest = instance.timestamp;
                }
            }
            self.span = Some((self.span.map_or(now, |(first, _)| first), now));
        }
        self.latest = Some(value);
    }

    /// Returns the ring from the latest read, or that read's error.
    pub(super) fn value(&self) -> Result<&Desc, &str> {
        self.latest.as_ref().map_or(Err("no sample was taken"), |value| value.as_ref().map_err(String::as_str))
    }

    /// Returns the time between the first and the latest successful read.
    pub(super) fn observed(&self) -> Duration {
        self.span.map_or(Duration::ZERO, |(first, last)| last.saturating_duration_since(first))
    }

    /// Returns `true` if any read succeeded.
    pub(super) const fn was_read(&self) -> bool {
        self.span.is_some()
    }

    /// Returns `true` if the instance joined or rejoined during the observation.
    pub(super) fn is_new(&self, id: &str) -> bool {
        self.heartbeats.get(id).is_some_and(|heartbeats| heartbeats.is_new)
    }

    fn step(&self, id: &str) -> Option<u64> {
        self.heartbeats.get(id)?.step
    }

    /// Iterates over the instances whose heartbeats advanced, and those that appeared or disappeared. The latter
    /// include instances whose entries another process's mirror writes keep removing.
    pub(super) fn changing(&self) -> impl Iterator<Item = &str> {
        self.heartbeats.iter().filter(|(_, one)| one.step.is_some() || one.is_new).map(|(id, _)| &**id)
    }

    /// Iterates over the instances whose heartbeats advanced.
    fn active(&self) -> impl Iterator<Item = &str> {
        self.heartbeats.iter().filter(|(_, one)| one.step.is_some()).map(|(id, _)| &**id)
    }

    /// Returns the median of the heartbeats that advanced. Ages are measured from it, because the local clock need not
    /// agree with the fleet's.
    fn fleet_time(&self) -> Option<i64> {
        let mut times: Vec<_> =
            self.heartbeats.values().filter(|one| one.step.is_some()).map(|one| one.newest).collect();
        times.sort_unstable();
        times.get(times.len() / 2).copied()
    }
}

impl CopyLog {
    /// Records a sample of both stores. `history` is the log of the primary.
    fn record(&mut self, history: &StoreLog, primary: &Desc, secondary: &Desc, timing: Timing, now: Now) {
        self.copies.retain(|id, _| live_entry(primary, id).is_some());
        self.extras.retain(|id, _| live_entry(primary, id).is_none());
        for (id, instance) in primary.live() {
            let copied = live_entry(secondary, id).map(|one| one.timestamp);
            let entry = self.copies.entry(id.clone()).or_default();
            entry.track.sample(instance.timestamp, copied, timing.lag_limit(), now.mono);
            let limit = timing.lag_limit() + timing.period + SECOND;
            let is_behind = copied.is_some_and(|copied| exceeds(instance.timestamp.saturating_sub(copied), limit));
            entry.behind_since = is_behind.then(|| entry.behind_since.unwrap_or(now.mono));
        }
        for (id, entry) in secondary.instances.iter().filter(|(id, _)| live_entry(primary, id).is_none()) {
            let has_departed = history.heartbeats.contains_key(id) || primary.instances.contains_key(id);
            let is_new =
                !has_departed && !entry.state.is_left() && !has_expired(entry, now.unix_secs(), timing.timeout);
            let (before, writes) = self.extras.remove(id).map_or((None, 0), |(extra, writes)| (Some(extra), writes));
            let active_before = before.as_ref().map(Extra::active_for);
            let extra = Extra::after(before, entry, is_new, now.mono);
            let has_written = active_before.is_some_and(|before| before != extra.active_for());
            self.extras.insert(id.clone(), (extra, writes.saturating_add(u32::from(has_written))));
        }
    }
}

fn exceeds(seconds: i64, limit: Duration) -> bool {
    u64::try_from(seconds).is_ok_and(|seconds| Duration::from_secs(seconds) > limit)
}

fn has_expired(instance: &Instance, clock: i64, timeout: Option<Duration>) -> bool {
    timeout.is_some_and(|timeout| exceeds(clock.saturating_sub(instance.timestamp), timeout))
}

fn into_desc(value: RingValue) -> Desc {
    match value {
        RingValue::Absent => Desc::default(),
        RingValue::Instances(ring) => ring,
        RingValue::Partitions(ring) => partitions_as_instances(&ring),
    }
}

/// Converts a partition ring to an instance ring that gives every key the same owner, and that differs from another
/// converted ring if a partition's state, its lock or an owner does. Only active partitions own keys.
fn partitions_as_instances(ring: &PartitionRingDesc) -> Desc {
    let resolved = PartitionRing::new(ring);
    let partitions = ring.live().map(|(number, partition)| {
        let tokens =
            if partition.state == PartitionState::Active { Arc::from(resolved.tokens(number)) } else { Arc::default() };
        let addr = format!("{} {}", partition.state, partition.state_change_locked).into();
        let mut entry = Instance { addr, tokens, ..Instance::default() };
        entry.normalize();
        (Arc::<str>::from(format!("partition-{number}")), entry)
    });
    let owners = ring.live_owners().map(|(id, owner)| {
        let entry = Instance { addr: owner.partition.to_string().into(), ..Instance::default() };
        (Arc::<str>::from(format!("owner {id}")), entry)
    });
    Desc { instances: partitions.chain(owners).collect(), ..Desc::default() }
}
