//! The watchers of the gossip store.
//!
//! Watchers never wait for the gossip actor and are unaffected by its restarts. A watcher has one slot per key, so a
//! slow watcher skips intermediate values but always gets the latest. Changes that a slow prefix watcher skips are
//! counted; dskit would lose them.
//!
//! A change is readable before it is published here. A watch makes its first read and registers under the hub's lock,
//! so it misses no change.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, Weak};
use std::time::Duration;

use annulus_core::kv::gossip::Contents;
use annulus_core::kv::{Entry, KeyChange, Watch};
use futures_util::stream;
use parking_lot::Mutex;
use tokio::sync::Notify;

/// Maximum prefixes with their own count of skipped changes. Callers can watch any number of prefixes.
const MAX_COUNTED_PREFIXES: usize = 32;

/// The shared counter name for all prefixes beyond `MAX_COUNTED_PREFIXES`.
const OTHERS: &str = "(others)";

/// Settings for notifying watchers.
#[derive(Clone, Copy, Debug)]
pub(crate) struct NotifyConfig {
    /// Number of pending changes at which a prefix watcher counts as too slow.
    pub(crate) buffer: usize,
    /// Interval between notifications; zero notifies immediately.
    pub(crate) interval: Duration,
}

impl Default for NotifyConfig {
    fn default() -> Self {
        Self { buffer: 128, interval: Duration::ZERO }
    }
}

pub(crate) struct WatchHub {
    contents: Contents,
    notifying: NotifyConfig,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// Watchers of single keys, indexed by key so that a change touches only the affected ones.
    by_key: BTreeMap<String, Vec<Weak<Watcher>>>,
    /// Watchers of prefixes, indexed by prefix.
    by_prefix: BTreeMap<String, Vec<Weak<Watcher>>>,
    /// Two counts of the watchers in `by_key` and `by_prefix`: the running count, and the count right after the last
    /// cleanup. `prune_watchers` compares them to decide when to clean up again.
    watchers: (usize, usize),
    /// Keys that changed since the last notification, if notifications are batched.
    unnotified: BTreeSet<Arc<str>>,
    /// Number of skipped changes, by watched prefix.
    skipped: BTreeMap<String, u64>,
    closed: bool,
}

impl State {
    /// Returns the counter of skipped changes for a prefix.
    fn skipped<'a>(skipped: &'a mut BTreeMap<String, u64>, prefix: &str) -> &'a mut u64 {
        let known = skipped.contains_key(prefix) || skipped.len() < MAX_COUNTED_PREFIXES;
        skipped.entry(if known { prefix } else { OTHERS }.to_owned()).or_default()
    }

    /// Notifies the watchers of a key of its current value.
    fn notify(&mut self, key: Arc<str>, entry: Option<Entry>) {
        let change = KeyChange { key, entry, fresh: true };
        let Self { by_key, by_prefix, skipped, .. } = self;
        offer(by_key, &change.key, &change);
        let mut count = |prefix: &str, behind: u64| {
            if behind > 0 {
                *Self::skipped(skipped, prefix) += behind;
            }
        };
        if by_prefix.len() <= change.key.len() {
            by_prefix.retain(|prefix, watchers| {
                if change.key.starts_with(prefix.as_str()) {
                    count(prefix, offer_all(watchers, &change));
                }
                !watchers.is_empty()
            });
        } else {
            // There are many watched prefixes, so looking up each prefix of the key is cheaper than scanning them all.
            for (end, _) in change.key.char_indices().chain([(change.key.len(), ' ')]) {
                if let Some(prefix) = change.key.get(..end) {
                    count(prefix, offer(by_prefix, prefix, &change));
                }
            }
        }
    }

    /// Counts a new watcher, and removes all dropped watchers once the count has roughly doubled since the last
    /// cleanup. Notifying a key also removes its dropped watchers, but that is not enough, because callers can watch
    /// keys that never change.
    fn prune_watchers(&mut self) {
        self.watchers.0 += 1;
        if self.watchers.0 < 2 * self.watchers.1 + 64 {
            return;
        }
        let mut left = 0;
        for map in [&mut self.by_key, &mut self.by_prefix] {
            map.retain(|_, watchers| {
                watchers.retain(|watcher| watcher.strong_count() > 0);
                left += watchers.len();
                !watchers.is_empty()
            });
        }
        self.watchers = (left, left);
    }
}

struct Watcher {
    slots: Mutex<Slots>,
    changed: Notify,
    /// Number of pending changes at which this watcher counts as too slow.
    buffer: usize,
    /// The latest version in the first read. All keys share one sequence, so that read covers all earlier changes.
    first_version: u64,
}

#[derive(Default)]
struct Slots {
    /// The latest change of each key, and the number of changes coalesced into it.
    pending: BTreeMap<Arc<str>, (KeyChange, usize)>,
    /// The pending keys, oldest first, so that a frequently changing key cannot starve the others.
    order: VecDeque<Arc<str>>,
    /// Total number of pending changes.
    waiting: usize,
    closed: bool,
}

impl Watcher {
    /// Queues a change and returns whether the watcher is keeping up.
    fn offer(&self, change: KeyChange) -> bool {
        if change.entry.as_ref().is_some_and(|entry| entry.version <= self.first_version) {
            return true;
        }
        let mut slots = self.slots.lock();
        let keeps_up = slots.waiting < self.buffer;
        let changes = slots.pending.get(&change.key).map_or(0, |(_, changes)| *changes) + usize::from(keeps_up);
        slots.waiting += usize::from(keeps_up);
        let key = change.key.clone();
        if slots.pending.insert(key.clone(), (change, changes)).is_none() {
            slots.order.push_back(key);
        }
        drop(slots);
        self.changed.notify_one();
        keeps_up
    }

    fn close(&self) {
        self.slots.lock().closed = true;
        self.changed.notify_one();
    }

    async fn next(&self) -> Option<KeyChange> {
        loop {
            {
                let mut slots = self.slots.lock();
                if let Some((change, changes)) = slots.order.pop_front().and_then(|key| slots.pending.remove(&key)) {
                    slots.waiting -= changes;
                    return Some(change);
                }
                if slots.closed {
                    return None;
                }
            }
            // No wake-up is lost: if a notification arrives between the check above and this await, `Notify` stores it
            // as a permit.
            self.changed.notified().await;
        }
    }
}

impl WatchHub {
    pub(crate) fn new(contents: Contents, notifying: NotifyConfig) -> Self {
        Self { contents, notifying, state: Mutex::default() }
    }

    /// Returns the interval at which [`flush`](Self::flush) must be called, or `None` if notifications are immediate.
    pub(crate) fn interval(&self) -> Option<Duration> {
        Some(self.notifying.interval).filter(|interval| !interval.is_zero())
    }

    /// Publishes a value, or a deletion if `entry` is `None`.
    pub(crate) fn publish(&self, key: Arc<str>, entry: Option<Entry>) {
        let mut state = self.lock();
        if self.notifying.interval.is_zero() {
            state.notify(key, entry);
        } else {
            state.unnotified.insert(key);
        }
    }

    /// Sends all batched notifications.
    pub(crate) fn flush(&self) {
        let mut state = self.lock();
        for key in std::mem::take(&mut state.unnotified) {
            let entry = self.contents.read(&key);
            state.notify(key, entry);
        }
    }

    /// Returns the number of keys with a batched notification.
    pub(crate) fn unnotified(&self) -> usize {
        self.lock().unnotified.len()
    }

    /// Returns the number of changes that slow watchers skipped, by watched prefix. At most 32 prefixes are listed;
    /// `(others)` counts the rest.
    pub(crate) fn skipped(&self) -> BTreeMap<String, u64> {
        self.lock().skipped.clone()
    }

    /// Watches one key, beginning with its current value.
    pub(crate) fn watch_key(&self, key: &str) -> Watch {
        let mut state = self.lock();
        let first = KeyChange { key: key.into(), entry: self.contents.read(key), fresh: true };
        let closed = state.closed;
        state.prune_watchers();
        watch(state.by_key.entry(key.to_owned()).or_default(), vec![first], closed, usize::MAX)
    }

    /// Watches all keys below a prefix, beginning with their current values.
    pub(crate) fn watch_prefix(&self, prefix: &str) -> Watch {
        let mut state = self.lock();
        let first =
            self.contents.read_under(prefix).map(|(key, entry)| KeyChange { key, entry: Some(entry), fresh: true });
        let first = first.collect();
        let closed = state.closed;
        state.prune_watchers();
        // Create the counter, so that it is reported even while it is zero.
        State::skipped(&mut state.skipped, prefix);
        watch(state.by_prefix.entry(prefix.to_owned()).or_default(), first, closed, self.notifying.buffer)
    }

    /// Ends all watches.
    pub(crate) fn close(&self) {
        self.flush();
        let mut state = self.lock();
        state.closed = true;
        let by_key = std::mem::take(&mut state.by_key);
        let by_prefix = std::mem::take(&mut state.by_prefix);
        for watcher in by_key.into_values().chain(by_prefix.into_values()).flatten() {
            if let Some(watcher) = watcher.upgrade() {
                watcher.close();
            }
        }
    }

    fn lock(&self) -> parking_lot::MutexGuard<'_, State> {
        self.state.lock()
    }
}

/// Adds a watcher that first receives `first`. These initial values do not count as changes.
fn watch(watchers: &mut Vec<Weak<Watcher>>, first: Vec<KeyChange>, closed: bool, buffer: usize) -> Watch {
    let first_version = first.iter().filter_map(|change| Some(change.entry.as_ref()?.version)).max().unwrap_or(0);
    let order = first.iter().map(|change| change.key.clone()).collect();
    let pending = first.into_iter().map(|change| (change.key.clone(), (change, 0))).collect();
    let slots = Mutex::new(Slots { pending, order, ..Slots::default() });
    let watcher = Arc::new(Watcher { slots, changed: Notify::new(), buffer, first_version });
    if closed {
        watcher.close();
    } else {
        watchers.push(Arc::downgrade(&watcher));
    }
    Box::pin(stream::unfold(watcher, |watcher| async move { watcher.next().await.map(|change| (change, watcher)) }))
}

/// Notifies the watchers of the key or prefix `of`, and removes those that were dropped. Returns the number of watchers
/// that are too slow.
fn offer(watchers: &mut BTreeMap<String, Vec<Weak<Watcher>>>, of: &str, change: &KeyChange) -> u64 {
    let Some(watching) = watchers.get_mut(of) else { return 0 };
    let behind = offer_all(watching, change);
    if watching.is_empty() {
        watchers.remove(of);
    }
    behind
}

fn offer_all(watchers: &mut Vec<Weak<Watcher>>, change: &KeyChange) -> u64 {
    let mut behind = 0;
    watchers.retain(|watcher| {
        let Some(watcher) = watcher.upgrade() else { return false };
        behind += u64::from(!watcher.offer(change.clone()));
        true
    });
    behind
}

#[cfg(test)]
mod tests;
