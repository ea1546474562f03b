//! The clients: they choose requests, send them to nodes and tell the oracle the answers.

use std::collections::BTreeMap;
use std::time::Duration;

use annulus::Node;
use futures_util::StreamExt as _;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use tokio::time::{Instant, timeout_at};

use crate::SECOND;
use crate::history::{Answer, Call, Change, TRANSIT, Write};
use crate::oracle::{Oracle, SharedOracle};
use crate::values::{COUNTER, Entries, REGISTER, SET, TYPES, ValueType, is_plain, type_of};

/// A client of one node.
#[derive(Clone)]
pub(crate) struct Client {
    pub(crate) node: Node,
    pub(crate) oracle: SharedOracle,
}

impl Client {
    pub(crate) async fn write(&self, key: &str, change: Change) {
        let request = async {
            match &change {
                Change::Put(name, number) => type_of(key).set(&self.node, key, name, Some(*number)).await,
                Change::Remove(name) => type_of(key).set(&self.node, key, name, None).await,
                Change::Delete => self.node.store().delete(key).await.map(|()| true),
                Change::Keep(_) => unreachable!("only the operator decides"),
            }
        };
        self.record(key, change.clone(), request).await;
    }

    /// Runs a request that makes `change`, and that returns `false` if it found nothing to remove.
    pub(crate) async fn record<E: ToString>(
        &self,
        key: &str,
        change: Change,
        request: impl Future<Output = Result<bool, E>>,
    ) {
        let (call, index) = {
            let mut oracle = self.oracle.lock();
            let call = oracle.begin(&self.node);
            oracle.count("changes");
            oracle.note(key, format!("{} on {} begins {change:?}", self.node.id(), call.stores[0]));
            let writes = oracle.history.writes.entry(key.into()).or_default();
            writes.push(Write { change, call: call.clone(), answer: Answer::None, orphaned: None });
            (call, writes.len() - 1)
        };
        let result = request.await;
        let mut oracle = self.oracle.lock();
        let call = oracle.end(&self.node, call);
        let answer = match result {
            Ok(true) => Answer::Acknowledged,
            // The removal must also cover an entry that has not reached this node or its primary yet.
            Ok(false) if is_plain(key) => Answer::Acknowledged,
            Ok(false) => Answer::NothingToRemove,
            Err(error) => {
                self.failed(&mut oracle, key, &call, &error.to_string());
                Answer::None
            }
        };
        oracle.note(key, format!("{} has the answer {answer:?}", self.node.id()));
        let write = &mut oracle.history.writes.get_mut(key).unwrap()[index];
        write.call = call;
        write.answer = answer;
    }

    pub(crate) async fn read(&self, key: &str) -> Option<Entries> {
        let call = self.oracle.lock().begin(&self.node);
        let result = type_of(key).get(&self.node, key).await;
        let mut oracle = self.oracle.lock();
        let call = oracle.end(&self.node, call);
        match &result {
            Ok(seen) => oracle.check(key, self.node.id(), &call, seen),
            Err(error) => self.failed(&mut oracle, key, &call, &error.to_string()),
        }
        result.ok()
    }

    pub(crate) async fn read_all(&self) {
        let keys: Vec<_> = self.oracle.lock().history.writes.keys().cloned().collect();
        for key in keys {
            self.read(&key).await;
        }
    }

    fn failed(&self, oracle: &mut Oracle, key: &str, call: &Call, error: &str) {
        match oracle.history.has_fault(&call.time) {
            true => oracle.count("requests that failed during a fault"),
            false => oracle.fail(key, &format!("a request to {} failed without a fault: {error}", self.node.id())),
        }
    }

    /// Watches all keys of a type. What the watch last said about a key counts as a read that began a moment ago.
    pub(crate) async fn watch(self, watched: &dyn ValueType, period: Duration) {
        let mut changes = watched.watch(&self.node);
        let mut view = BTreeMap::new();
        let reader = format!("the watch of {}", self.node.id());
        loop {
            let mut call = None;
            for time in [period, TRANSIT] {
                call = Some(self.oracle.lock().begin(&self.node));
                let end = Instant::now() + time;
                while let Ok(change) = timeout_at(end, changes.next()).await {
                    let Some((key, entries)) = change else { return };
                    view.insert(key, entries);
                }
            }
            let mut oracle = self.oracle.lock();
            let call = oracle.end(&self.node, call.unwrap());
            if !oracle.history.has_fault(&call.time) {
                let keys = oracle.history.writes.keys().filter(|key| key.starts_with(watched.prefix()));
                for key in keys.cloned().collect::<Vec<_>>() {
                    oracle.check(&key, &reader, &call, view.get(&key).unwrap_or(&Entries::new()));
                }
            }
        }
    }
}

struct Key {
    name: String,
    /// After this many changes the key is left alone, so that later writes cannot cover up damage.
    changes_left: u32,
    deleted: Option<Duration>,
}

/// Chooses the clients' requests.
pub(crate) struct Workload {
    rng: StdRng,
    keys: Vec<Key>,
    last_number: u64,
}

impl Workload {
    /// The number of keys that are being changed at any time.
    const ACTIVE_KEYS: usize = 10;

    pub(crate) fn new(seed: u64) -> Self {
        Self { rng: StdRng::seed_from_u64(seed), keys: Vec::new(), last_number: 1 }
    }

    /// Returns a request for a random client, or sometimes several that race for one key. Each comes with the index of
    /// its client, starts within a third of a second, and ends by reading a key.
    pub(crate) fn requests(&mut self, clients: &[Client]) -> Vec<(usize, impl Future<Output = ()> + use<>)> {
        let key = self.choose_key();
        let oracle = clients[0].oracle.lock();
        let (count, spread) =
            *[(1, 300), (1, 300), (1, 300), (1, 300), (2, 30), (3, 300), (4, 8)].choose(&mut self.rng).unwrap();
        let request = |_| {
            let index = self.rng.random_range(0..clients.len());
            let delay = SECOND / 1000 * self.rng.random_range(0..spread);
            let client = clients[index].clone();
            let change = self.choose_change(key, &oracle, count > 1);
            let read = if self.rng.random_bool(0.5) { key } else { self.rng.random_range(0..self.keys.len()) };
            let [key, read] = [key, read].map(|key| self.keys[key].name.clone());
            let request = async move {
                tokio::time::sleep(delay).await;
                if let Some(change) = change {
                    client.write(&key, change).await;
                }
                client.read(&read).await;
            };
            (index, request)
        };
        (0..count).map(request).collect()
    }

    fn choose_key(&mut self) -> usize {
        let active: Vec<_> = (0..self.keys.len()).filter(|key| self.keys[*key].changes_left > 0).collect();
        if active.len() == Self::ACTIVE_KEYS {
            // Prefer recent keys, so that old ones rest for longer than a tombstone lives.
            return *active.choose(&mut self.rng).max(active.choose(&mut self.rng)).unwrap();
        }
        let number = self.keys.len();
        // The values are small. A long name makes an update large enough for gossip to announce it.
        let padding = if number.is_multiple_of(3) { "-".repeat(128) } else { String::new() };
        let name = format!("{}{number}{padding}", TYPES[number % TYPES.len()].prefix());
        self.keys.push(Key {
            name,
            changes_left: *[1, 3, 6, 12, 24, 48].choose(&mut self.rng).unwrap(),
            deleted: None,
        });
        self.keys.len() - 1
    }

    fn choose_change(&mut self, key: usize, oracle: &Oracle, races: bool) -> Option<Change> {
        let key = &mut self.keys[key];
        key.changes_left = key.changes_left.checked_sub(1)?;
        self.last_number += 1;
        let roll = self.rng.random_range(0..100);
        if key.name.starts_with(COUNTER) {
            // An increment carries its writer's total, so one that misses a delete brings back earlier increments.
            let is_spreading = |write: &Write| {
                write.change == Change::Delete && oracle.history.transit(&write.call).end >= oracle.now()
            };
            let change =
                if roll < 10 && !races { Change::Delete } else { Change::Put(key.changes_left.to_string(), 1) };
            if key.deleted.is_some_and(|chosen| oracle.now() < chosen + SECOND)
                || oracle.history.of(&key.name).any(is_spreading)
            {
                return None;
            }
            key.deleted = (change == Change::Delete).then(|| oracle.now());
            return Some(change);
        }
        let name = if key.name.starts_with(REGISTER) { "a" } else { ["a", "b", "c"].choose(&mut self.rng).unwrap() };
        Some(match roll {
            0..12 => Change::Delete,
            12..42 => Change::Remove(name.into()),
            _ => Change::Put(name.into(), if key.name.starts_with(SET) { 1 } else { self.last_number }),
        })
    }
}
