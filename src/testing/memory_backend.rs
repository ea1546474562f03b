//! A backend in memory.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::stream;
use parking_lot::Mutex;
use tokio::sync::mpsc;

use crate::stores::backend::{Backend, BackendFuture, Capabilities, Consistency, Notifications, Versioned};

/// A linearizable [`Backend`] in memory, with notifications. It works in virtual time. Clones share their data.
#[derive(Clone, Debug, Default)]
pub struct MemoryBackend(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    values: BTreeMap<String, Versioned>,
    /// The version of the last write to any key.
    version: u64,
    subscribers: Vec<(String, mpsc::UnboundedSender<String>)>,
    unavailable: bool,
}

impl State {
    fn notify(&mut self, key: &str) {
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
        state.unavailable = !available;
        if !available {
            state.subscribers.clear();
        }
    }

    fn run<'a, T: 'a>(&'a self, operation: impl FnOnce(&mut State) -> T + Send + 'a) -> BackendFuture<'a, T> {
        Box::pin(async move {
            let mut state = self.0.lock();
            if state.unavailable { Err("simulated outage".into()) } else { Ok(operation(&mut state)) }
        })
    }
}

impl Backend for MemoryBackend {
    fn capabilities(&self) -> Capabilities {
        Capabilities::default().linearizable(true)
    }

    fn get<'a>(&'a self, key: &'a str, _: Consistency) -> BackendFuture<'a, Option<Versioned>> {
        self.run(move |state| state.values.get(key).cloned())
    }

    fn list<'a>(&'a self, prefix: &'a str, _: Consistency) -> BackendFuture<'a, Vec<(String, Option<u64>)>> {
        self.run(move |state| {
            let matching = state.values.iter().filter(|(key, _)| key.starts_with(prefix));
            matching.map(|(key, stored)| (key.clone(), Some(stored.version))).collect()
        })
    }

    fn write<'a>(&'a self, key: &'a str, value: Vec<u8>, expected: Option<u64>) -> BackendFuture<'a, Option<u64>> {
        self.run(move |state| {
            if state.values.get(key).map(|stored| stored.version) != expected {
                return None;
            }
            state.version += 1;
            state.values.insert(key.to_owned(), Versioned { value, version: state.version });
            state.notify(key);
            Some(state.version)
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
