//! Detects from heartbeats that the rest of the fleet uses this node's secondary store.
//!
//! No record shows which store other nodes read, but heartbeats show where they write. If a node does not mirror and
//! finds fresh heartbeats in its secondary, the others are mirroring or have flipped. Most likely its runtime file
//! differs from the fleet's. Nodes that read that store cannot see it.
//!
//! A node that mirrors is visible to the others. But if their heartbeats are fresh only in its secondary, it is reading
//! stale data.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::clock::Now;
use crate::migration::model::message::Task;
use crate::migration::model::status::MAX_LISTED_KEYS;
use crate::migration::shared::Shared;
use crate::migration::shared::requests::job::{Job, Requester};
use crate::migration::shared::requests::schedule::{Sample, Schedule};
use crate::ring::Desc;

/// Maximum interval between checks. A check reads each ring once.
const MAX_CHECK_INTERVAL: Duration = Duration::from_secs(30);

/// Observations of other instances in the secondary store.
#[derive(Debug, Default)]
pub(crate) struct StoreMismatch {
    schedule: Schedule,
    /// For each ring key: when the fleet was first seen writing to the secondary, and the instances last seen there.
    rings: BTreeMap<Arc<str>, Sighting>,
}

#[derive(Debug)]
struct Sighting {
    since: Instant,
    last: Instant,
    /// The timestamp of the newest heartbeat.
    newest: i64,
    /// When that heartbeat was first seen.
    renewed: Instant,
    count: usize,
    ids: Vec<Arc<str>>,
}

impl StoreMismatch {
    /// Discards the observations after a flip or a change of the mirror setting.
    pub(crate) fn restart(&mut self, shared: &mut Shared) {
        *self = Self::default();
        shared.requests.cancel_all(Requester::StoreMismatch);
    }

    pub(crate) fn next_deadline(&self, now: Instant) -> Option<Instant> {
        self.schedule.next_deadline(now)
    }

    /// Reads the rings from the secondary when a check is due.
    pub(crate) fn step(&mut self, shared: &mut Shared, now: Now) {
        if shared.config.rings.is_empty() || !self.schedule.is_due(now.mono) {
            return;
        }
        let interval = (shared.config.heartbeat_timeout / 4).min(MAX_CHECK_INTERVAL);
        let keys = shared.config.rings.keys().map(|key| key.as_str().into()).collect();
        let other = shared.other();
        for key in self.schedule.take_due(keys, interval, now.mono) {
            let job = Job::StoreMismatch(key.clone());
            if !shared.requests.is_open(&job) {
                shared.requests.submit(job, other, Task::Get { key });
            }
        }
    }

    /// Records a sample of a ring in the secondary.
    pub(crate) fn on_sample(&mut self, shared: &Shared, now: Now, sample: &Sample<'_>) {
        if !self.schedule.accept(shared, sample, Requester::StoreMismatch, now.mono) {
            return;
        }
        let Sample { key, found, .. } = *sample;
        let mirror = shared.durable.mirror;
        let secondary_ring = found.and_then(|value| value.downcast_ref::<Desc>());
        let primary_ring = shared.durable.known.get(key).and_then(|value| value.downcast_ref::<Desc>());
        let timeout = i64::try_from(shared.config.heartbeat_timeout.as_secs()).unwrap_or(i64::MAX);
        let fresh = secondary_ring.into_iter().flat_map(Desc::live).filter(|(id, one)| {
            ***id != *shared.config.own && one.timestamp.abs_diff(now.unix_secs()) <= timeout.unsigned_abs()
        });
        // Split the instances with a recent heartbeat in the secondary. An instance is `behind` if the primary lacks it
        // or its heartbeat there is more than half a timeout older. The others are `level`.
        let shown = |id: &Arc<str>| {
            primary_ring.and_then(|primary_ring| primary_ring.instances.get(id)).map_or(i64::MIN, |one| one.timestamp)
        };
        let (behind, level): (Vec<_>, Vec<_>) =
            fresh.partition(|(id, one)| one.timestamp.saturating_sub(shown(id)) > timeout / 2);
        let away = if mirror { behind.len() > level.len() } else { !(behind.is_empty() && level.is_empty()) };
        // If the primary rejects writes, that is the real problem and is reported separately.
        if !away || shared.refused(now).is_some() {
            self.rings.remove(key);
            return;
        }
        let seen = behind.iter().chain(if mirror { &[][..] } else { &level });
        let ids: Vec<_> = seen.clone().take(MAX_LISTED_KEYS).map(|(id, _)| (*id).clone()).collect();
        let newest = seen.clone().map(|(_, one)| one.timestamp).max().unwrap_or(i64::MIN);
        let count = seen.count();
        let before = self.rings.get(key);
        let since = before.map_or(now.mono, |sighting| sighting.since);
        let renewed = before.filter(|sighting| sighting.newest >= newest).map_or(now.mono, |sighting| sighting.renewed);
        self.rings.insert(key.clone(), Sighting { since, last: now.mono, newest, renewed, count, ids });
    }

    /// Returns a message for each ring in which new heartbeats have kept arriving for a heartbeat timeout. That is
    /// longer than all nodes need to reload a runtime file.
    ///
    /// The timestamps must advance, because the last heartbeats before a seal also count as fresh for a whole timeout.
    /// The message ends a timeout after the last sample, because the secondary may have been switched off.
    pub(crate) fn problems(&self, shared: &Shared, now: Now) -> impl Iterator<Item = (&Arc<str>, String)> {
        let primary = shared.primary_name();
        let other = shared.other_name();
        let mirror = shared.durable.mirror;
        let timeout = shared.config.heartbeat_timeout;
        let is_observer = shared.config.observer;
        let lasts = move |sighting: &Sighting| {
            sighting.renewed - sighting.since >= timeout && now.mono.saturating_duration_since(sighting.last) < timeout
        };
        self.rings.iter().filter(move |(_, sighting)| lasts(sighting)).map(move |(key, sighting)| {
            let ids = sighting.ids.iter().map(|id| &**id).collect::<Vec<_>>().join(", ");
            let seconds = now.mono.saturating_duration_since(sighting.since).as_secs();
            let count = sighting.count;
            let impact = if mirror {
                format!(
                    "but those heartbeats are stale in the primary store {primary}, so this node treats live \
                     instances as dead"
                )
            } else if is_observer {
                format!("but this observer expects them only in {primary}")
            } else {
                format!(
                    "but this node writes its heartbeat only to {primary}, so nodes that read {other} cannot see it"
                )
            };
            let instances = crate::plural::count(count, "instance");
            let text = format!(
                "for {seconds} s {other} has had fresh heartbeats from {instances} ({ids}), {impact}. This node's \
                 multi_kv_config differs from the fleet's: compare runtime_config_hash, and give this node the same \
                 runtime file"
            );
            (key, text)
        })
    }
}
