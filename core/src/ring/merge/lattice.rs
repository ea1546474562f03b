//! The ring's join: for each instance, the newer entry replaces the older one entirely.
//!
//! [`Instance::version_cmp`] is a total order, so the join is a maximum and therefore idempotent, commutative and
//! associative. Replicas converge regardless of the order, repetition or grouping of updates. Readers resolve contested
//! tokens ([`crate::ring::tokens`]), because a join that edited token lists would depend on order.
//!
//! Source: dskit de1ec7541c44, ring/model.go, `mergeWithTime`.

mod equal;

use std::sync::Arc;

use smallvec::SmallVec;

use self::equal::is_equal;
use crate::clock::Now;
use crate::kv::Mergeable;
use crate::ring::desc::{Desc, Instance};
use crate::shared_map::Change;

/// Maximum number of removed instances remembered after their tombstones expire. The most recent are kept.
const MAX_FORGOTTEN: usize = 10_000;

impl Mergeable for Desc {
    fn join(&mut self, other: &Self, _now: Now) -> Option<Self> {
        if let Some(change) = merge_beats(self, other, i64::MAX) {
            return Some(change);
        }
        let unknown = self.unknown.join(&other.unknown);
        let mut change = Vec::new();
        for (id, ours, theirs) in self.instances.differing_entries_by(&other.instances, is_equal) {
            // Skip older entries first. They are common, and this check is cheaper than normalising them.
            if ours.is_some_and(|ours| theirs.timestamp < ours.timestamp) {
                continue;
            }
            // A heartbeat shares the stored tokens, which are already normalised.
            let known =
                ours.is_some_and(|ours| Arc::ptr_eq(&ours.tokens, &theirs.tokens) && ours.state == theirs.state);
            let theirs = if known { theirs.clone() } else { normal(theirs) };
            if ours.is_none_or(|ours| theirs.version_cmp(ours).is_gt()) {
                change.push((id.clone(), theirs));
            }
        }
        for (id, theirs) in &change {
            self.instances.insert(id.clone(), theirs.clone());
        }
        let change = Self { instances: change.into_iter().collect(), unknown: unknown.unwrap_or_default() };
        (!Mergeable::is_empty(&change)).then_some(change)
    }

    fn delta(&self, base: Option<&Self>, now: Now) -> Option<Self> {
        let nothing = Self::default();
        let base = base.unwrap_or(&nothing);
        let unknown = base.unknown.clone().join(&self.unknown);
        let mut delta = Vec::new();
        for Change { key: id, before, after } in self.changes_since(base) {
            match (before, after) {
                (old, Some(new)) => {
                    let new = normal(new);
                    // An entry older than the base's would lose the join, so it is not part of the delta.
                    if old.is_none_or(|old| new.version_cmp(old).is_gt()) {
                        delta.push((id.clone(), new));
                    }
                }
                (Some(old), None) if !old.state.is_left() => {
                    delta.push((id.clone(), Arc::new(old.tombstone(now.unix_secs()))));
                }
                _ => {}
            }
        }
        let delta = Self { instances: delta.into_iter().collect(), unknown: unknown.unwrap_or_default() };
        (!Mergeable::is_empty(&delta)).then_some(delta)
    }

    fn content(&self) -> Vec<String> {
        // List the ring's own unknown fields under the empty name, which no instance id can have.
        let own = (!self.unknown.is_empty()).then(String::new);
        own.into_iter().chain(self.instances.keys().map(|id| String::from(&**id))).collect()
    }

    fn changed_since(&self, earlier: &Self) -> Vec<String> {
        let own = (self.unknown != earlier.unknown).then(String::new);
        own.into_iter().chain(self.changes_since(earlier).map(|one| one.key.to_string())).collect()
    }

    fn remove_tombstones(&mut self, before_unix_secs: Option<i64>) -> usize {
        self.instances.retain_tombstones(|instance| before_unix_secs.is_some_and(|before| instance.timestamp >= before))
    }

    fn forgotten(&self, earlier: Option<&Self>, before_unix_secs: Option<i64>) -> Option<Self> {
        let expired = |entry: &Instance| before_unix_secs.is_none_or(|before| entry.timestamp < before);
        let mut removed = earlier.cloned().unwrap_or_default();
        let tombstones = self.instances.tombstones().filter_map(|(id, ())| Some((id, self.instances.get(&**id)?)));
        for (id, entry) in tombstones.filter(|(_, entry)| expired(entry)) {
            let known = removed.instances.get(id).map_or(i64::MIN, |tombstone| tombstone.timestamp);
            let timestamp = entry.timestamp.max(known);
            removed.instances.insert(id.clone(), Instance { state: entry.state, timestamp, ..Instance::default() });
        }
        let excess = removed.instances.len().saturating_sub(MAX_FORGOTTEN);
        if excess > 0 {
            let mut dates: Vec<(i64, Arc<str>)> =
                removed.instances.iter().map(|(id, tombstone)| (tombstone.timestamp, id.clone())).collect();
            dates.sort_unstable();
            for (_, id) in dates.into_iter().take(excess) {
                removed.instances.remove(&id);
            }
        }
        (!removed.instances.is_empty()).then_some(removed)
    }

    fn is_empty(&self) -> bool {
        self.instances.is_empty() && self.unknown.is_empty()
    }
}

/// Fast path for heartbeats: joins an update whose entries are all newer than the stored ones and no later than
/// `latest`. Each entry is looked up once, and the change is the update itself. For any other update, changes nothing
/// and returns `None`.
pub(crate) fn merge_beats(ring: &mut Desc, update: &Desc, latest: i64) -> Option<Desc> {
    if update.instances.is_empty() || !update.unknown.is_empty() {
        return None;
    }
    let mut replaced: SmallVec<[_; 1]> = SmallVec::new();
    for (id, theirs) in update.instances.iter_shared() {
        let is_newer = |ours: &Instance| {
            // Tokens shared with the stored entry are already normalised.
            let known = Arc::ptr_eq(&ours.tokens, &theirs.tokens) && ours.state == theirs.state;
            (ours.timestamp < theirs.timestamp && theirs.timestamp <= latest) && (known || theirs.is_normal())
        };
        let Some(old) = ring.instances.replace_if(id, theirs, is_newer) else {
            replaced.into_iter().for_each(|(id, old)| _ = ring.instances.insert(Arc::clone(id), old));
            return None;
        };
        replaced.push((id, old));
    }
    Some(update.clone())
}

/// Returns the entry if it is [normalised](Instance::normalize), or else a normalised copy.
pub(crate) fn normal(entry: &Arc<Instance>) -> Arc<Instance> {
    if entry.is_normal() {
        return entry.clone();
    }
    let mut entry = Instance::clone(entry);
    entry.normalize();
    Arc::new(entry)
}

#[cfg(test)]
mod laws;
#[cfg(test)]
mod tests;
