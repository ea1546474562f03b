//! Tracks the values that a watch has delivered and computes the next changes.
//!
//! Readers must never see a value go back in time, although a response may come from a lagging server, and restoring a
//! snapshot reverts the whole store. After the store's index decreases, the last delivered value is therefore merged
//! into each response. This ends when the store catches up, or when the entries are old enough to have expired anyway.
//! The same applies if a key's version decreases, or a ring's heartbeats [go back](super::reverted).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use annulus_core::clock::Now;
use annulus_core::kv::{Codecs, Entry, Joined, KeyChange, StoreName, Value};

use super::Pair;
use super::reverted::is_reverted;
use crate::stores::target::Target;

/// The state of all keys of one watch.
pub(in crate::stores) struct WatchView {
    store: StoreName,
    target: Target,
    keys: BTreeMap<Arc<str>, KeyState>,
    codecs: Arc<Codecs>,
    /// How long delivered values are retained after the index decreases.
    keep: Duration,
}

/// The state of one watched key.
#[derive(Default)]
struct KeyState {
    /// The store's version of the key in the last response, or 0 if the key was absent.
    index: u64,
    found: Option<Value>,
    /// Delivered entries that the store may have lost when its index decreased, and the time at which to drop them.
    /// Until then they are merged into each response.
    floor: Option<(Value, Instant)>,
    entry: Option<Entry>,
    /// The last delivered version. It never decreases, even across a deletion.
    version: u64,
    announced: bool,
    /// Whether the stored value fails to decode. If so, `entry` is the last value that did decode.
    unreadable: bool,
    /// Whether access rules hide the key. If so, `entry` is the last value that was visible.
    hidden: bool,
}

impl WatchView {
    pub(in crate::stores) fn new(
        store: impl Into<StoreName>,
        target: Target,
        codecs: Arc<Codecs>,
        keep: Duration,
    ) -> Self {
        let mut keys = BTreeMap::new();
        if let Target::Key(key) = &target {
            // A single watched key is tracked even while it does not exist.
            keys.insert(key.clone(), KeyState::default());
        }
        Self { store: store.into(), target, keys, codecs, keep }
    }

    /// Returns the store's version of `key` in the last response, or 0 if the key was absent.
    pub(in crate::stores) fn index_of(&self, key: &str) -> u64 {
        self.keys.get(key).map_or(0, |shown| shown.index)
    }

    /// Returns whether a full response has the same keys and versions as the previous one.
    #[cfg(feature = "consul")]
    pub(in crate::stores) fn is_unchanged(&self, pairs: &[Pair]) -> bool {
        let mut pairs = pairs.iter().filter(|pair| pair.holds_value());
        self.keys.values().filter(|shown| shown.index != 0 && !shown.hidden).count() == pairs.clone().count()
            && pairs.all(|pair| self.keys.get(pair.key.as_str()).is_some_and(|it| it.index == pair.version))
    }

    /// Returns the keys that a full response would report as deleted, or that are hidden.
    #[cfg(feature = "consul")]
    pub(in crate::stores) fn missing_from(&self, pairs: &[Pair]) -> Vec<Arc<str>> {
        let present: std::collections::BTreeSet<&str> = pairs.iter().map(|pair| pair.key.as_str()).collect();
        self.keys.keys().filter(|key| !present.contains(&***key)).cloned().collect()
    }

    /// Marks a key as hidden or not. Returns the change to deliver when the key becomes hidden.
    #[cfg(feature = "consul")]
    pub(super) fn set_hidden(&mut self, key: &str, is_hidden: bool) -> Option<KeyChange> {
        let shown = self.keys.get_mut(key)?;
        let was_hidden = std::mem::replace(&mut shown.hidden, is_hidden);
        (is_hidden && !was_hidden).then(|| KeyChange { key: key.into(), entry: shown.entry.clone(), fresh: false })
    }

    /// Returns the key of a single-key watch while it retains entries that the store lost.
    pub(in crate::stores) fn retained(&self) -> Option<Arc<str>> {
        let Target::Key(key) = &self.target else { return None };
        self.keys.get(key)?.floor.is_some().then(|| key.clone())
    }

    /// Records that the store's index decreased, for example after a restore. Later responses may be older than the
    /// values already delivered, so those values are retained for `self.keep`.
    pub(in crate::stores) fn index_went_back(&mut self, now: Now) {
        for shown in self.keys.values_mut() {
            shown.index = 0;
            shown.found = None;
            shown.floor = shown.entry.as_ref().map(|entry| (entry.value.clone(), now.mono + self.keep));
        }
    }

    /// Applies a response that contains all keys of the target, and returns the changes to deliver. If
    /// `was_unreachable` is set, unchanged keys are reported too.
    pub(in crate::stores) fn found(&mut self, pairs: Vec<Pair>, was_unreachable: bool, now: Now) -> Vec<KeyChange> {
        let pairs = pairs.into_iter().filter(Pair::holds_value);
        let mut pairs: BTreeMap<String, Pair> = pairs.map(|pair| (pair.key.clone(), pair)).collect();
        for key in pairs.keys() {
            if !self.keys.contains_key(key.as_str()) {
                self.keys.insert(key.as_str().into(), KeyState::default());
            }
        }
        let mut news = Vec::new();
        let keys: Vec<_> = self.keys.keys().cloned().collect();
        for key in keys {
            let pair = pairs.remove(&*key);
            news.extend(self.take(&key, pair, was_unreachable, now));
        }
        if was_unreachable && self.keys.is_empty() {
            news = self.all(true);
        }
        self.prune_removed_keys();
        news
    }

    /// Applies a write to one key, or a deletion if `pair` is `None`. Returns the change to deliver.
    #[cfg(feature = "etcd")]
    pub(in crate::stores) fn changed(&mut self, key: &str, pair: Option<Pair>, now: Now) -> Option<KeyChange> {
        let key: Arc<str> = match self.keys.get_key_value(key) {
            Some((known, _)) => known.clone(),
            None => key.into(),
        };
        self.keys.entry(key.clone()).or_default();
        let news = self.take(&key, pair.filter(Pair::holds_value), false, now);
        // Prune only this key: a full scan per event would be slow when many keys change.
        if matches!(self.target, Target::Prefix(_)) && self.keys.get(&key).is_some_and(KeyState::is_gone) {
            self.keys.remove(&key);
        }
        news
    }

    fn take(&mut self, key: &Arc<str>, pair: Option<Pair>, was_unreachable: bool, now: Now) -> Option<KeyChange> {
        let shown = self.keys.get_mut(key)?;
        if shown.hidden && pair.is_none() {
            return None;
        }
        let was_unreachable = std::mem::take(&mut shown.hidden) || was_unreachable;
        let was_unreadable = shown.unreadable;
        let before = shown.found.clone();
        let changed = shown.update(self.store, key, pair, &self.codecs);
        if before
            .zip(shown.found.as_ref())
            .is_some_and(|(before, after)| is_reverted(&before, after, was_unreachable, now))
        {
            // Keep an earlier deadline, so that repeated overwrites cannot retain a removed entry forever.
            let until = shown.floor.as_ref().map(|(_, until)| *until).unwrap_or_else(|| {
                tracing::warn!(store = %self.store, key = &**key, "ring was reverted; merging with the last one");
                now.mono + self.keep
            });
            shown.floor = shown.entry.as_ref().map(|entry| (entry.value.clone(), until));
        }
        let changed = shown.refresh(changed, now);
        let report = |fresh| KeyChange { key: key.clone(), entry: shown.entry.clone(), fresh };
        if matches!(self.target, Target::Key(_)) && shown.unreadable {
            // The stored value cannot be decoded. Report the key as not fresh, so that the reader does not assume that
            // its last value is still current.
            return (!was_unreadable || was_unreachable).then(|| report(false));
        }
        ((changed || was_unreachable) && shown.announced).then(|| report(true))
    }

    fn prune_removed_keys(&mut self) {
        if let Target::Prefix(_) = self.target {
            self.keys.retain(|_, shown| !shown.is_gone());
        }
    }

    /// Returns the current state of every key as a change. If no key is known, returns one empty change named after the
    /// watched prefix.
    pub(super) fn all(&self, fresh: bool) -> Vec<KeyChange> {
        if self.keys.is_empty() {
            return vec![KeyChange { key: self.target.name().clone(), entry: None, fresh }];
        }
        let unreadable = matches!(self.target, Target::Key(_)) && self.keys.values().any(|shown| shown.unreadable);
        let fresh = fresh && !unreadable;
        self.keys
            .iter()
            .map(|(key, shown)| KeyChange {
                key: key.clone(),
                entry: shown.entry.clone(),
                fresh: fresh && !shown.hidden,
            })
            .collect()
    }

    /// Returns the first changes for a new reader.
    pub(super) fn initial(&self, fresh: bool) -> Vec<KeyChange> {
        let mut changes = self.all(fresh);
        if fresh && matches!(self.target, Target::Prefix(_)) {
            changes.retain(|change| change.entry.is_some());
        }
        changes
    }
}

impl KeyState {
    /// Returns whether the key's state can be dropped.
    fn is_gone(&self) -> bool {
        self.entry.is_none() && self.index == 0
    }

    /// Applies the store's current state of the key. Returns whether it changed.
    fn update(&mut self, store: StoreName, key: &str, pair: Option<Pair>, codecs: &Codecs) -> bool {
        let mut changed = !self.announced;
        match pair {
            None => {
                if self.found.take().is_some() {
                    // The previous response still had the key, so this is a real deletion and not the effect of a
                    // restore. Stop retaining its entries.
                    self.floor = None;
                    changed = true;
                }
                changed |= self.index != 0;
                self.index = 0;
                self.unreadable = false;
            }
            Some(pair) if pair.version == self.index => {
                // The version is unchanged. If the value failed to decode, there is still nothing to deliver.
                changed &= self.found.is_some();
            }
            Some(pair) => {
                self.index = pair.version;
                let decoded = match (codecs.for_key(key), &self.entry) {
                    (None, _) => Err("no codec is registered for this key".to_owned()),
                    // Share memory with the previous value, which is usually almost identical.
                    (Some(codec), Some(last)) => {
                        codec.decode_sharing(&pair.value, &last.value).map_err(|error| error.to_string())
                    }
                    (Some(codec), None) => codec.decode(&pair.value).map_err(|error| error.to_string()),
                };
                match decoded {
                    Ok(value) => {
                        self.found = Some(value);
                        self.unreadable = false;
                        changed = true;
                    }
                    Err(reason) => {
                        tracing::warn!(%store, key, reason, "cannot decode a watched value; keeping the previous one");
                        self.unreadable = true;
                        changed = false;
                    }
                }
            }
        }
        changed
    }

    /// Recomputes the entry if the stored value `changed` or the retention ended. Returns whether to deliver it.
    fn refresh(&mut self, mut changed: bool, now: Now) -> bool {
        if self.floor.as_ref().is_some_and(|(_, until)| now.mono >= *until) {
            self.floor = None;
            changed = true;
        }
        if !changed {
            return false;
        }
        self.announced = true;
        let Some(value) = self.merged_with_floor(now) else {
            self.entry = None;
            return true;
        };
        self.version = self.version.saturating_add(1).max(self.index);
        self.entry = Some(Entry { value, version: self.version });
        true
    }

    /// Returns the stored value merged with the retained one.
    fn merged_with_floor(&mut self, now: Now) -> Option<Value> {
        let Some((floor, _)) = &mut self.floor else { return self.found.clone() };
        let Some(found) = &self.found else { return Some(floor.clone()) };
        match found.join(floor, now) {
            Ok(Joined { value, change: Some(lacking) }) => {
                // Keep retaining only the entries that the store still lacks. Once the store has an entry again, a
                // later removal of that entry must be delivered.
                *floor = lacking;
                Some(value)
            }
            // The store has caught up, or now holds an incompatible value.
            _ => {
                self.floor = None;
                self.found.clone()
            }
        }
    }
}
