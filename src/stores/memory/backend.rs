//! A backend in memory.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Bound;
use std::sync::Arc;
use std::time::{Duration, Instant};

use annulus_core::clock::Now;
use annulus_core::kv::BoxFuture;
use futures_util::stream;
use parking_lot::Mutex;
use tokio::sync::mpsc;

use crate::env::Env;
use crate::stores::backend::{Backend, BackendFuture, Batch, Capabilities, Consistency, Notifications, Versioned};
use crate::stores::remote::Pair;
use crate::stores::remote::feed::Feed;
use crate::stores::remote::store::Remote;
use crate::task::watch;

/// A linearizable [`Backend`] in memory, with notifications. It works in virtual time. Clones share their data.
#[derive(Clone, Default)]
pub struct MemoryBackend(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    values: BTreeMap<String, Versioned>,
    /// The version of the last write to any key.
    version: u64,
    subscribers: Vec<(String, mpsc::UnboundedSender<String>)>,
    /// Wakes the feeds after each change of the data or the availability.
    changes: watch::Sender<()>,
    outage_since: Option<Instant>,
}

impl State {
    fn under<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = (&'a String, &'a Versioned)> {
        let from_prefix = self.values.range::<str, _>((Bound::Included(prefix), Bound::Unbounded));
        from_prefix.take_while(move |(key, _)| key.starts_with(prefix))
    }

    fn put(&mut self, key: &str, value: Vec<u8>) -> u64 {
        self.version += 1;
        self.values.insert(key.to_owned(), Versioned { value, version: self.version });
        self.notify(key);
        self.version
    }

    fn notify(&mut self, key: &str) {
        self.changes.send_replace(());
        self.subscribers.retain(|(_, subscriber)| !subscriber.is_closed());
        for (_, subscriber) in self.subscribers.iter().filter(|(prefix, _)| key.starts_with(prefix.as_str())) {
            let _ = subscriber.send(key.to_owned());
        }
    }
}

impl MemoryBackend {
    /// Starts or ends a simulated outage. An outage fails every operation and ends all subscriptions. The data is kept.
    pub fn set_available(&self, available: bool) {
        let mut state = self.0.lock();
        state.outage_since = (!available).then(|| state.outage_since.unwrap_or_else(|| Env::default().instant()));
        state.changes.send_replace(());
        if !available {
            state.subscribers.clear();
        }
    }

    /// Writes unconditionally, even during an outage.
    pub(super) fn put(&self, key: &str, value: Vec<u8>) {
        self.0.lock().put(key, value);
    }

    /// Reads a value, even during an outage.
    pub(super) fn bytes(&self, key: &str) -> Option<Vec<u8>> {
        self.0.lock().values.get(key).map(|stored| stored.value.clone())
    }

    fn run<'a, T: 'a>(&'a self, operation: impl FnOnce(&mut State) -> T + Send + 'a) -> BackendFuture<'a, T> {
        Box::pin(async move {
            let mut state = self.0.lock();
            if state.outage_since.is_some() { Err("simulated outage".into()) } else { Ok(operation(&mut state)) }
        })
    }
}

impl Backend for MemoryBackend {
    fn capabilities(&self) -> Capabilities {
        Capabilities::default().linearizable(true).max_batch(128)
    }

    fn get<'a>(&'a self, key: &'a str, _: Consistency) -> BackendFuture<'a, Option<Versioned>> {
        self.run(move |state| state.values.get(key).cloned())
    }

    fn get_many<'a>(&'a self, keys: &'a [&'a str], _: Consistency) -> BackendFuture<'a, Batch> {
        self.run(move |state| keys.iter().map(|&key| Ok(state.values.get(key).cloned())).collect())
    }

    fn list<'a>(&'a self, prefix: &'a str, _: Consistency) -> BackendFuture<'a, Vec<(String, Option<u64>)>> {
        self.run(move |state| state.under(prefix).map(|(key, stored)| (key.clone(), Some(stored.version))).collect())
    }

    fn write<'a>(&'a self, key: &'a str, value: Vec<u8>, expected: Option<u64>) -> BackendFuture<'a, Option<u64>> {
        self.run(move |state| {
            if state.values.get(key).map(|stored| stored.version) != expected {
                return None;
            }
            Some(state.put(key, value))
        })
    }

    fn delete<'a>(&'a self, key: &'a str) -> BackendFuture<'a, ()> {
        self.run(move |state| {
            if state.values.remove(key).is_some() {
                state.notify(key);
            }
        })
    }

    fn delete_if<'a>(&'a self, key: &'a str, version: u64) -> BackendFuture<'a, bool> {
        self.run(move |state| {
            let matches = state.values.get(key).is_some_and(|stored| stored.version == version);
            if matches {
                state.values.remove(key);
                state.notify(key);
            }
            matches
        })
    }

    fn watch<'a>(&'a self, prefix: &'a str) -> BackendFuture<'a, Option<Notifications>> {
        self.run(move |state| {
            let (sender, mut receiver) = mpsc::unbounded_channel();
            state.subscribers.push((prefix.to_owned(), sender));
            let notifications: Notifications = Box::pin(stream::poll_fn(move |context| receiver.poll_recv(context)));
            Some(notifications)
        })
    }
}

impl Remote for MemoryBackend {
    fn follow<'a>(&'a self, feed: &'a Feed, _: Duration) -> BoxFuture<'a, ()> {
        let mut changes = self.0.lock().changes.subscribe();
        changes.mark_changed();
        let read = |state: &mut State| {
            let watched = state.under(feed.target.name()).take_while(|(key, _)| feed.target.contains(key));
            watched.map(|(key, stored)| Pair::new(key.clone(), stored.clone())).collect()
        };
        Box::pin(async move {
            while changes.changed().await.is_ok() {
                match self.run(read).await {
                    Ok(pairs) => feed.snapshot(pairs),
                    Err(error) => feed.failed(&error),
                }
                // Return to the reader even if other threads keep writing.
                tokio::task::yield_now().await;
            }
        })
    }

    fn max_silence(&self, _: Duration) -> Option<Duration> {
        None
    }

    fn watch_age(&self, now: Now) -> Option<Duration> {
        Some(self.0.lock().outage_since.map_or(Duration::ZERO, |since| now.mono.saturating_duration_since(since)))
    }

    fn value_limit(&self, _: &str, _: usize) -> Option<usize> {
        None
    }

    fn refuses_key(&self, _: &str) -> Option<String> {
        None
    }
}

impl fmt::Debug for MemoryBackend {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let state = self.0.lock();
        f.debug_struct("MemoryBackend").field("keys", &state.values.len()).field("version", &state.version).finish()
    }
}
