//! Watches on the in-process store.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use annulus_core::kv::{Entry, KeyChange, Watch};
use futures_util::stream;
use tokio::sync::watch;

use super::{Cell, Client, under};
use crate::stores::target::Target;

/// A watch that compares the store with its last report after each change. Rapid changes are coalesced, and the latest
/// value is never missed.
pub(super) struct Watcher {
    client: Client,
    target: Target,
    changes: watch::Receiver<u64>,
    /// The last reported state of each key. `None` means that the key was reported as missing.
    reported: BTreeMap<Arc<str>, Option<Entry>>,
    /// Whether the store was available at the last check. `None` before the first check.
    reachable: Option<bool>,
    queue: VecDeque<KeyChange>,
}

impl Watcher {
    pub(super) fn start(client: Client, target: Target) -> Watch {
        let changes = client.shared.changes.subscribe();
        let watcher =
            Self { client, target, changes, reported: BTreeMap::new(), reachable: None, queue: VecDeque::new() };
        Box::pin(stream::unfold(watcher, |mut watcher| async move {
            loop {
                if let Some(change) = watcher.queue.pop_front() {
                    return Some((change, watcher));
                }
                // Never fails: the watcher keeps the sender alive through the shared data.
                if watcher.reachable.is_some() && watcher.changes.changed().await.is_err() {
                    return None;
                }
                watcher.changes.mark_unchanged();
                watcher.queue_changes();
            }
        }))
    }

    /// Compares the store with the last report and queues the differences.
    fn queue_changes(&mut self) {
        let shared = self.client.shared.clone();
        let data = shared.lock();
        if data.out_of_reach.is_some() {
            drop(data);
            if self.reachable.replace(false) != Some(false) {
                self.report_all(false);
            }
            return;
        }
        let cells: BTreeMap<Arc<str>, Option<Cell>> = match &self.target {
            Target::Key(key) => [(key.clone(), data.keys.get(key).cloned())].into(),
            Target::Prefix(prefix) => {
                under(&data.keys, prefix).map(|(key, cell)| (key.clone(), Some(cell.clone()))).collect()
            }
        };
        drop(data);
        let back = self.reachable.replace(true) == Some(false);
        let gone: Vec<_> = self.reported.keys().filter(|key| !cells.contains_key(*key)).cloned().collect();
        for key in gone {
            self.reported.remove(&key);
            self.queue.push_back(KeyChange { key, entry: None, fresh: true });
        }
        for (key, cell) in cells {
            self.compare(key, cell.as_ref(), back);
        }
        if back && self.queue.is_empty() {
            self.report_all(true);
        }
    }

    fn compare(&mut self, key: Arc<str>, cell: Option<&Cell>, back: bool) {
        let known = self.reported.get(&key);
        let version = known.map(|entry| entry.as_ref().map(|entry| entry.version));
        if !back && version == Some(cell.map(|cell| cell.index)) {
            return;
        }
        match cell.map(|cell| self.client.decode(&key, cell)).transpose() {
            Ok(entry) => {
                self.reported.insert(key.clone(), entry.clone());
                self.queue.push_back(KeyChange { key, entry, fresh: true });
            }
            Err(error) => {
                // Consumers keep the last value that decoded.
                tracing::warn!(%error, "skipping a watched value that cannot be decoded");
                if matches!(self.target, Target::Key(_)) {
                    let entry = known.cloned().flatten();
                    self.queue.push_back(KeyChange { key, entry, fresh: false });
                }
            }
        }
    }

    /// Reports all known keys again. Always queues at least one item, so that the reader sees the change in freshness.
    fn report_all(&mut self, fresh: bool) {
        let known = self.reported.iter();
        self.queue.extend(known.map(|(key, entry)| KeyChange { key: key.clone(), entry: entry.clone(), fresh }));
        if self.queue.is_empty() {
            self.queue.push_back(KeyChange { key: self.target.name().clone(), entry: None, fresh });
        }
    }
}
