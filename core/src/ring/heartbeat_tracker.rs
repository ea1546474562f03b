//! Compact ten-byte heartbeats for rings.

use std::collections::BTreeMap;
use std::sync::Arc;

use siphasher::sip128::SipHasher13;

use super::desc::{Desc, Instance};
use crate::kv::Value;
use crate::kv::heartbeat_tracker::{DigestChanges, HeartbeatTracker};
use crate::kv::types::digest_map::digest_of;
use crate::wire::compact::Beat;

/// After this many seconds of silence, an instance counts as dead rather than as having an overdue heartbeat.
const DEAD_AFTER_SECS: i64 = 300;

/// See [`HeartbeatTracker`].
#[derive(Debug)]
pub(super) struct RingHeartbeatTracker {
    /// The value that the ring's store key contributes to every digest.
    key: u64,
    /// A cheap clone of the last ring seen.
    seen: Desc,
    /// Instance digests, keyed by the [`id_hash`] of their ids.
    digests: BTreeMap<u128, u64>,
    /// The estimated heartbeat period in sixteenths of a second, or 0 before the first heartbeat.
    period: i64,
}

/// Hashes an id. Numeric keys avoid a cache miss for each string compared during a search in a large ring.
fn id_hash(id: &str) -> u128 {
    SipHasher13::new().hash(id.as_bytes()).as_u128()
}

impl RingHeartbeatTracker {
    /// Creates a tracker for an empty ring under `key`.
    pub(super) fn new(key: &str) -> Self {
        Self { key: digest_of([key.as_bytes()]) as u64, seen: Desc::default(), digests: BTreeMap::new(), period: 0 }
    }

    fn digest(&self, id: &str, instance: &Instance) -> u64 {
        self.key.wrapping_add(instance.digest(id) as u64)
    }
}

impl HeartbeatTracker for RingHeartbeatTracker {
    fn update(&mut self, value: &Value) -> DigestChanges {
        let (Some(ring), mut followed) = (value.downcast_ref::<Desc>(), DigestChanges::default()) else {
            return DigestChanges::default();
        };
        for change in ring.changes_since(&self.seen) {
            let after = change.after.filter(|instance| !instance.state.is_left());
            if let (Some(before), Some(after)) = (change.before, after)
                && before.same_known_content(after)
            {
                let gap = 16 * after.timestamp.saturating_sub(before.timestamp).clamp(0, DEAD_AFTER_SECS);
                self.period = if self.period == 0 { gap } else { (7 * self.period + gap) / 8 };
                continue;
            }
            let new = after.map(|instance| self.digest(change.key, instance));
            let old = match new {
                Some(new) => self.digests.insert(id_hash(change.key), new),
                None => self.digests.remove(&id_hash(change.key)),
            };
            if old != new {
                followed.gone.extend(old.map(|digest| (digest, change.key.clone())));
                followed.new.extend(new.map(|digest| (digest, change.key.clone())));
            }
        }
        self.seen = ring.clone();
        followed
    }

    fn beats(&self, change: &Value) -> Option<Vec<Beat>> {
        let change = change.downcast_ref::<Desc>().filter(|change| change.unknown == self.seen.unknown)?;
        let beat = |(id, instance): (&Arc<str>, &Instance)| {
            // Digests do not cover unknown fields, so an entry that has any is sent in full.
            let known = self.seen.instances.get(id).filter(|known| known.same_content(instance))?;
            let digest = self.digests.get(&id_hash(id)).filter(|_| instance.unknown.is_empty())?;
            (known.timestamp < instance.timestamp).then_some(Beat { digest: *digest, timestamp: instance.timestamp })
        };
        change.instances.iter().map(beat).collect()
    }

    fn change(&self, stored: &Value, beats: &[(Arc<str>, i64)]) -> Option<Value> {
        let ring = stored.downcast_ref::<Desc>()?;
        let renewed = |(id, date): &(Arc<str>, i64)| {
            let (id, known) = ring.instances.get_entry(id)?;
            let is_news = known.timestamp < *date && !known.state.is_left();
            is_news.then(|| (id.clone(), Arc::new(Instance { timestamp: *date, ..Instance::clone(known) })))
        };
        let change = Desc { instances: beats.iter().filter_map(renewed).collect(), unknown: ring.unknown.clone() };
        (!change.instances.is_empty()).then(|| Value::new(change))
    }

    fn timestamps(&self, value: &Value) -> Vec<Beat> {
        let Some(ring) = value.downcast_ref::<Desc>() else { return Vec::new() };
        let beat = |(id, instance): (&Arc<str>, &Instance)| {
            Some(Beat { digest: *self.digests.get(&id_hash(id))?, timestamp: instance.timestamp })
        };
        ring.live().filter_map(beat).collect()
    }

    fn part(&self, value: &Value, names: &[Arc<str>]) -> Option<Value> {
        let ring = value.downcast_ref::<Desc>()?;
        let entries = names.iter().filter_map(|id| ring.instances.get_entry(id));
        let instances = entries.map(|(id, instance)| (id.clone(), instance.clone())).collect();
        let part = Desc { instances, unknown: ring.unknown.clone() };
        (!part.instances.is_empty()).then(|| Value::new(part))
    }

    fn newer(&self, value: &Value, theirs: &Value) -> Vec<Arc<str>> {
        let Some((ring, theirs)) = value.downcast_ref::<Desc>().zip(theirs.downcast_ref::<Desc>()) else {
            return Vec::new();
        };
        let is_newer =
            |id: &str, their: &Instance| ring.instances.get(id).is_some_and(|ours| ours.version_cmp(their).is_gt());
        theirs.instances.iter().filter(|(id, their)| is_newer(id, their)).map(|(id, _)| id.clone()).collect()
    }

    fn stalest(&self, value: &Value, now_unix_secs: i64, count: usize) -> Vec<Beat> {
        let Some(ring) = value.downcast_ref::<Desc>() else { return Vec::new() };
        // A heartbeat is overdue after one and a half periods. `period` is in sixteenths of a second, and `late` in
        // seconds.
        let late = self.period * 3 / 32 + 1;
        let lives = |date: i64| (late..DEAD_AFTER_SECS).contains(&now_unix_secs.saturating_sub(date));
        let mut beats: Vec<Beat> = ring
            .live()
            .filter(|(_, instance)| lives(instance.timestamp))
            .filter_map(|(id, instance)| {
                Some(Beat { digest: *self.digests.get(&id_hash(id))?, timestamp: instance.timestamp })
            })
            .collect();
        if beats.len() > count {
            beats.select_nth_unstable_by_key(count, |beat| beat.timestamp);
            beats.truncate(count);
        }
        beats
    }
}

#[cfg(test)]
mod tests;
