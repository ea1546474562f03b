//! Observes the heartbeats in the secondary store, to show that each live instance writes to it.
//!
//! Equal stores prove little, because this node's own backfill makes them equal. A heartbeat therefore counts only if
//! it is newer than every heartbeat that this node may have copied. Another node's backfill can advance a heartbeat
//! once, so an instance that does not report its mirroring needs two.
//!
//! The same samples reveal foreign instances, which write only to the secondary. One comparison can miss them: a dskit
//! member overwrites the secondary with the primary's ring, which marks them as LEFT until their next heartbeat.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::clock::Now;
use crate::kv::{StoreKind, Value};
use crate::migration::model::message::Task;
use crate::migration::shared::Shared;
use crate::migration::shared::requests::job::{Job, Requester};
use crate::migration::shared::requests::schedule::{Sample, Schedule};
use crate::ring::{Desc, Instance};

/// A ring's key, and the id and address of each of its live instances.
type LiveInstances<'a> = (&'a Arc<str>, Vec<(&'a str, &'a str)>);

/// The number of samples per heartbeat timeout.
const SAMPLES: u32 = 12;

/// Minimum interval between samples.
const MIN_INTERVAL: Duration = Duration::from_millis(250);

/// Maximum interval between samples of gossip, where a read is local.
const MAX_GOSSIP_INTERVAL: Duration = Duration::from_secs(1);

/// Maximum interval between samples of any other store, where a read decodes the whole ring.
const MAX_REMOTE_INTERVAL: Duration = Duration::from_secs(5);

/// Instance IDs by ring key.
pub(crate) type IdsByRing = BTreeMap<Arc<str>, Vec<Arc<str>>>;

/// See the [module documentation](self).
#[derive(Debug, Default)]
pub(crate) struct Heartbeats {
    schedule: Schedule,
    rings: BTreeMap<Arc<str>, Ring>,
}

#[derive(Debug, Default)]
struct Ring {
    /// The heartbeat history of each instance that the primary has.
    tracks: BTreeMap<Arc<str>, Track>,
    /// The entries, including tombstones, that only the secondary has.
    extras: BTreeMap<Arc<str>, Extra>,
    /// The primary's instances that had a newer tombstone in the secondary at the last sample.
    removed: Vec<Arc<str>>,
    /// Whether, at the last sample, any live instance's heartbeats were not reaching the secondary.
    stalled: bool,
}

/// One instance's heartbeats in the secondary. Timestamps are Unix seconds.
#[derive(Debug, Default)]
pub struct Track {
    /// The newest heartbeat that this node has sampled or may itself have copied. Only newer ones prove that the
    /// instance writes to the secondary.
    baseline: Option<i64>,
    /// The newest heartbeat that advanced past the baseline.
    confirmed: Option<i64>,
    /// How many times the heartbeat has advanced past the baseline since it last stalled.
    advances: u32,
    /// A heartbeat that the primary has and the secondary lacks, and when it was first missed.
    awaited: Option<(i64, Instant)>,
    stalled: bool,
}

/// The activity of an entry that only the secondary has.
#[derive(Debug)]
pub struct Extra {
    timestamp: i64,
    left: bool,
    first_seen: Instant,
    /// When the entry last showed a new heartbeat.
    active: Option<Instant>,
}

/// The evidence that an instance writes to the secondary.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Evidence {
    /// The number of the instance's heartbeats that reached the secondary without being copied by this node.
    Advances(u32),
    /// The instance's heartbeats reach the primary but not the secondary.
    Stalled,
}

impl Heartbeats {
    /// Discards the observations after a flip or a change of the mirror setting.
    pub(crate) fn restart(&mut self, shared: &mut Shared) {
        *self = Self::default();
        shared.requests.cancel_all(Requester::Heartbeats);
    }

    pub(crate) fn next_deadline(&self, now: Instant) -> Option<Instant> {
        self.schedule.next_deadline(now).filter(|_| !self.rings.is_empty())
    }

    /// Reads the rings that have live instances from the secondary when a sample is due.
    pub(crate) fn step(&mut self, shared: &mut Shared, now: Now) {
        if !shared.durable.mirror || !self.schedule.is_due(now.mono) {
            return;
        }
        let longest =
            if shared.other_name() == StoreKind::Memberlist { MAX_GOSSIP_INTERVAL } else { MAX_REMOTE_INTERVAL };
        let interval = (shared.config.heartbeat_timeout / SAMPLES).clamp(MIN_INTERVAL, longest);
        let keys: Vec<_> = self.live(shared, now).into_iter().map(|(key, _)| key.clone()).collect();
        self.rings.retain(|key, _| keys.contains(key));
        let other = shared.other();
        for key in self.schedule.take_due(keys, interval, now.mono) {
            self.rings.entry(key.clone()).or_default();
            let job = Job::Heartbeats(key.clone());
            if !shared.requests.is_open(&job) {
                shared.requests.submit(job, other, Task::Get { key });
            }
        }
    }

    /// Records a value that this node may copy to the secondary, so that its heartbeats are not counted as evidence.
    pub(crate) fn may_copy(&mut self, key: &Arc<str>, value: &Value) {
        let Some(desc) = value.downcast_ref::<Desc>() else { return };
        let ring = self.rings.entry(key.clone()).or_default();
        for (id, instance) in desc.live() {
            let track = ring.tracks.entry(id.clone()).or_default();
            track.baseline = track.baseline.max(Some(instance.timestamp));
        }
    }

    /// Records a sample of the secondary.
    pub(crate) fn on_sample(&mut self, shared: &Shared, now: Now, sample: &Sample<'_>) {
        let Sample { key, found, .. } = *sample;
        if self.rings.contains_key(key) && !self.schedule.accept(shared, sample, Requester::Heartbeats, now.mono) {
            return;
        }
        let Some(known) = shared.durable.known.get(key) else { return };
        if shared.carry_over_to.is_some() {
            self.may_copy(key, known);
        }
        let (Some(primary), Some(ring)) = (known.downcast_ref::<Desc>(), self.rings.get_mut(key)) else { return };
        let empty = Desc::default();
        let secondary = found.and_then(|value| value.downcast_ref::<Desc>()).unwrap_or(&empty);
        let limit = timeout(shared, key) / 2;
        let oldest = oldest_live(shared, key, now);
        ring.stalled = false;
        ring.removed.clear();
        for (id, instance) in primary.live() {
            if secondary.instances.get(id).is_some_and(|one| one.state.is_left() && one.timestamp >= instance.timestamp)
            {
                ring.removed.push(id.clone());
            }
            let track = ring.tracks.entry(id.clone()).or_default();
            track.sample(instance.timestamp, live_entry(secondary, id).map(|one| one.timestamp), limit, now.mono);
            ring.stalled |= track.stalled && instance.timestamp >= oldest;
        }
        let mut before = std::mem::take(&mut ring.extras);
        for (id, entry) in secondary.instances.iter().filter(|(id, _)| live_entry(primary, id).is_none()) {
            // An instance that has just left the primary may still be live in the secondary.
            let departed = ring.tracks.contains_key(id) || primary.instances.contains_key(id);
            let is_new = !departed && !entry.state.is_left() && entry.timestamp >= oldest;
            ring.extras.insert(id.clone(), Extra::after(before.remove(id), entry, is_new, now.mono));
        }
        ring.tracks.retain(|id, _| live_entry(primary, id).is_some());
    }

    /// Returns each known ring that has live instances, with those instances.
    ///
    /// An instance is live if either store has a recent heartbeat from it. After a flip, an instance behind a gossip
    /// partition is recent only in the old store.
    pub(crate) fn live<'a>(&self, shared: &'a Shared, now: Now) -> Vec<LiveInstances<'a>> {
        let of_ring = |(key, value): (&'a Arc<str>, &'a Value)| {
            let desc = value.downcast_ref::<Desc>()?;
            let oldest = oldest_live(shared, key, now);
            let live = desc.live().filter(|(id, instance)| {
                instance.timestamp >= oldest || self.track(key, id).is_some_and(|track| track.confirmed >= Some(oldest))
            });
            let live: Vec<_> = live.map(|(id, instance)| (&**id, &*instance.addr)).collect();
            (!live.is_empty()).then_some((key, live))
        };
        shared.durable.known.iter().filter_map(of_ring).collect()
    }

    /// Returns the evidence for a live instance.
    pub(crate) fn evidence(&self, shared: &Shared, key: &str, id: &str, now: Now) -> Evidence {
        let Some(track) = self.track(key, id) else { return Evidence::Advances(0) };
        let expired = track.confirmed.is_some_and(|at| at < expiry(timeout(shared, key), now));
        if expired { Evidence::Stalled } else { track.evidence() }
    }

    /// Returns the instances that a flip would remove, according to the last samples.
    pub(crate) fn removed_in_secondary(&self) -> impl Iterator<Item = &str> {
        self.rings.values().flat_map(|ring| &ring.removed).map(|id| &**id)
    }

    /// Returns whether the last samples found a live instance that does not write to the secondary.
    pub(crate) fn any_stalled(&self) -> bool {
        self.rings.values().any(|ring| ring.stalled)
    }

    /// Returns whether the secondary has a heartbeat that this node has not seen in the primary.
    pub(crate) fn is_secondary_ahead(&self, shared: &Shared) -> bool {
        self.rings.iter().any(|(key, ring)| {
            let primary = shared.durable.known.get(key).and_then(|value| value.downcast_ref::<Desc>());
            let mut instances = primary.into_iter().flat_map(Desc::live);
            instances.any(|(id, one)| ring.tracks.get(id).is_some_and(|track| track.confirmed > Some(one.timestamp)))
        })
    }

    /// Returns the instances that have written only to the secondary for at least `lasting`, and whose latest such
    /// write is within the heartbeat timeout.
    pub(crate) fn foreign(&self, shared: &Shared, lasting: Duration, now: Now) -> IdsByRing {
        let of_ring = |(key, ring): (&Arc<str>, &Ring)| {
            let is_foreign = |extra: &Extra| {
                extra.active.is_some_and(|at| {
                    at.saturating_duration_since(extra.first_seen) >= lasting
                        && now.mono.saturating_duration_since(at) < timeout(shared, key)
                })
            };
            let ids: Vec<_> = ring.extras.iter().filter(|(_, one)| is_foreign(one)).map(|(id, _)| id.clone()).collect();
            (!ids.is_empty()).then(|| (key.clone(), ids))
        };
        self.rings.iter().filter_map(of_ring).collect()
    }

    fn track(&self, key: &str, id: &str) -> Option<&Track> {
        self.rings.get(key)?.tracks.get(id)
    }
}

impl Track {
    /// Returns the evidence from the samples so far.
    pub const fn evidence(&self) -> Evidence {
        if self.stalled { Evidence::Stalled } else { Evidence::Advances(self.advances) }
    }

    /// Records the instance's latest heartbeat in each store. The instance counts as stalled once the secondary has
    /// lacked one of the primary's heartbeats for `limit`.
    pub fn sample(&mut self, primary: i64, secondary: Option<i64>, limit: Duration, now: Instant) {
        if self.baseline.is_some() && secondary > self.baseline {
            self.confirmed = secondary;
            self.advances = self.advances.saturating_add(1);
            self.awaited = self.awaited.filter(|(awaited, _)| Some(*awaited) > secondary);
        }
        self.baseline = self.baseline.max(secondary);
        if Some(primary) > self.baseline {
            self.awaited.get_or_insert((primary, now));
        }
        self.stalled = self.awaited.is_some_and(|(_, since)| now.saturating_duration_since(since) > limit);
        if self.stalled {
            self.advances = 0;
        }
    }
}

impl Extra {
    /// Returns when the entry was first seen.
    pub const fn first_seen(&self) -> Instant {
        self.first_seen
    }

    /// Returns the time from the first sighting to the latest write, or `None` if the entry has shown no activity.
    pub fn active_for(&self) -> Option<Duration> {
        self.active.map(|at| at.saturating_duration_since(self.first_seen))
    }

    /// Returns the updated record of an entry that only the secondary has. If there is no earlier record, `is_new`
    /// determines whether the entry counts as active.
    pub fn after(before: Option<Self>, entry: &Instance, is_new: bool, now: Instant) -> Self {
        let timestamp = entry.timestamp;
        let left = entry.state.is_left();
        let Some(before) = before else {
            return Self { timestamp, left, first_seen: now, active: is_new.then_some(now) };
        };
        // Leaving the ring does not count as activity. A newer tombstone after a tombstone does, because a heartbeat
        // must have revived the entry in between.
        let is_active = timestamp > before.timestamp && (before.left || !left);
        Self { timestamp, left, active: if is_active { Some(now) } else { before.active }, ..before }
    }
}

/// Returns an instance's entry, unless it is absent or a tombstone.
pub fn live_entry<'a>(desc: &'a Desc, id: &str) -> Option<&'a Instance> {
    desc.instances.get(id).filter(|instance| !instance.state.is_left())
}

fn timeout(shared: &Shared, key: &str) -> Duration {
    shared.config.rings.get(key).map_or(shared.config.heartbeat_timeout, |ring| ring.heartbeat_timeout)
}

/// Returns the oldest timestamp that is less than `age` old.
fn expiry(age: Duration, now: Now) -> i64 {
    now.unix_secs().saturating_sub(i64::try_from(age.as_secs()).unwrap_or(i64::MAX)).saturating_add(1)
}

/// Returns the oldest heartbeat timestamp at which an instance still counts as live. Heartbeats do not age while the
/// primary rejects writes.
fn oldest_live(shared: &Shared, key: &str, now: Now) -> i64 {
    let outage = shared.refused(now).map(|refused| now.mono.saturating_duration_since(refused.since));
    expiry(timeout(shared, key).saturating_add(outage.unwrap_or_default()), now)
}
