//! A client that creates and deletes keys through the ready nodes, one request at a time.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};
use std::time::Duration;

use annulus_testkit::cluster::agent::blocking_request;
use parking_lot::Mutex;
use rand::RngExt as _;
use rand::seq::IteratorRandom as _;

const PAUSE: Duration = Duration::from_millis(100);

/// The number of keys at which the client deletes as often as it creates.
const USUAL_KEYS: usize = 100;

/// The client holds this lock during a request.
pub(super) type SharedClient = Arc<Mutex<Client>>;

#[derive(Default)]
pub(super) struct Client {
    /// The URLs of the nodes that take requests, by slot.
    pub(super) nodes: BTreeMap<usize, String>,
    /// The keys that must exist.
    pub(super) keys: BTreeSet<String>,
    pub(super) changes: usize,
    pub(super) failures: Vec<String>,
}

/// Starts a client, which runs until the result is dropped.
pub(super) fn start() -> SharedClient {
    let client = SharedClient::default();
    let weak: Weak<Mutex<Client>> = Arc::downgrade(&client);
    std::thread::spawn(move || {
        while weak.upgrade().map(|client| client.lock().change()).is_some() {
            std::thread::sleep(PAUSE);
        }
    });
    client
}

impl Client {
    fn change(&mut self) {
        let mut rng = rand::rng();
        let Some(url) = self.nodes.values().choose(&mut rng) else { return };
        let deleted = self.keys.iter().nth(rng.random_range(0..2 * USUAL_KEYS)).cloned();
        let method = if deleted.is_some() { "DELETE" } else { "PUT" };
        let key = deleted.unwrap_or_else(|| format!("key-{}", self.changes));

        // A confirmation on two disks makes the change survive any kill.
        let disks = if self.nodes.keys().filter(|slot| **slot < super::SEEDS).count() > 1 { 2 } else { 1 };
        let raw = if method == "PUT" { "&raw=true" } else { "" };
        let url = format!("{url}/api/v1/kv/annulus/kv/{key}?disks={disks}&within_ms=8000{raw}");
        let (status, body) = blocking_request(method, &url, "value");
        if status != 200 {
            self.failures.push(format!("{method} {url}: {status} {body}"));
        }
        if !self.keys.remove(&key) {
            self.keys.insert(key);
        }
        self.changes += 1;
    }
}
