//! Applies and answers the heartbeats of the [compact protocol](super::compact), which name an entry by its digest.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::Repair;
use super::digests::Digests;
use crate::clock::Now;
use crate::kv::gossip::merge::update::Update;
use crate::kv::gossip::state::Origin;
use crate::kv::gossip::{GossipStore, Peer};
use crate::wire::NodeName;
use crate::wire::compact::{Beat, CompactMessage};

/// Entry names and timestamps, grouped by key.
type TimestampsByKey = BTreeMap<Arc<str>, Vec<(Arc<str>, i64)>>;

impl GossipStore {
    /// Applies the heartbeats that are newer than the stored ones. Returns the digests that match no local entry.
    pub(super) fn apply_heartbeats(&mut self, now: Now, mut beats: Vec<Beat>) -> Vec<u64> {
        beats.retain(|beat| !self.digests.duplicates.has(beat));
        let (keys, unknown) = self.digests.by_key(&beats);
        for (key, beats) in keys {
            let Some(stored) = self.contents.lookup(&key).filter(|stored| !stored.liveness.deleted) else { continue };
            let change = self.digests.roll(&key).and_then(|roll| roll.change(&stored.value, &beats));
            let Some(change) = change else { continue };
            let codec = stored.codec.clone();
            let liveness = stored.liveness;
            let version = stored.version;
            let admission = self.admit(now, &key, &codec, change, Some(&stored), Origin::PEER).ok();
            let Some(admission) = admission.filter(|admission| !admission.refuses_all()) else { continue };
            let update = Update { value: &admission.value, bytes: None, liveness, horizon: 0 };
            if self.merge_remote(now, &key, codec, update, Some(stored), Origin::PEER).is_err() {
                self.stats.invalid_value += 1;
            }
            self.recorder().record_heartbeats(now, &key, version, &beats);
        }
        unknown
    }
}

impl Repair<'_> {
    /// Sends the heartbeats that are newer than a peer's `stale` ones. An empty list acknowledges the comparison.
    pub(super) fn answer_heartbeats(&self, from: &NodeName, stale: &[Beat]) {
        let ours = self.newer_heartbeats(stale);
        if !ours.is_empty() || Peer::find(self.peers, from).is_some() {
            self.sender.send_compact(from, CompactMessage::Beats(ours));
        }
    }

    /// Returns the local heartbeats that are newer than the given ones.
    fn newer_heartbeats(&self, beats: &[Beat]) -> Vec<Beat> {
        let mut fresher = Vec::new();
        for (key, beats) in self.digests.by_key(beats).0 {
            let Some((stored, roll)) = self.contents.lookup(&key).zip(self.digests.roll(&key)) else { continue };
            let names: Vec<Arc<str>> = beats.iter().map(|(name, _)| name.clone()).collect();
            let Some(part) = roll.part(&stored.value, &names) else { continue };
            fresher.extend(roll.timestamps(&part).into_iter().filter(|ours| {
                beats.iter().any(|(name, date)| self.digests.names(ours.digest, &key, name) && *date < ours.timestamp)
            }));
        }
        fresher
    }
}

impl Digests {
    fn names(&self, digest: u64, key: &str, name: &str) -> bool {
        let source = self.source(digest);
        source.is_some_and(|source| **source.key() == *key && source.entry().is_some_and(|entry| **entry == *name))
    }

    /// Groups heartbeats by key and entry name. Also returns the digests that match no local entry.
    fn by_key(&self, beats: &[Beat]) -> (TimestampsByKey, Vec<u64>) {
        let mut keys = BTreeMap::<_, Vec<_>>::new();
        let mut unknown = Vec::new();
        for Beat { digest, timestamp: date } in beats {
            match self.source(*digest) {
                Some(source) => {
                    let Some(name) = source.entry() else { continue };
                    match keys.get_mut(source.key()) {
                        Some(names) => names.push((name.clone(), *date)),
                        None => _ = keys.insert(source.key().clone(), vec![(name.clone(), *date)]),
                    }
                }
                // The sender has an outdated version of the entry.
                None if self.former(*digest).is_some() => {}
                None => unknown.push(*digest),
            }
        }
        (keys, unknown)
    }
}
