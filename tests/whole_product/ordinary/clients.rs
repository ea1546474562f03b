//! The clients: they choose changes, send them through the load balancer, and record the responses in the ledger.
//!
//! A client reserves a key for a few changes. Each goes through a random node, usually right after the last response.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use annulus::Node;
use anyhow::{Context as _, Result};
use futures_util::{StreamExt as _, stream};
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom as _, IteratorRandom as _};
use rand::{RngExt as _, SeedableRng as _};
use tokio::time::sleep;

use super::ledger::{Change, Ledger, RAW_ENTRY};
use super::requests::{self, KEYS_PER_IMPORT, RAW, RECORDS};
use crate::balancer::{Balancer, Route};
use crate::oracle::SharedOracle;
use crate::values::{REGISTER, SET, TYPES, is_plain};

/// The time that a request takes to reach its node. Without it, two changes could have the same timestamp.
const REQUEST_LATENCY: Duration = Duration::from_millis(1);

/// The number that most keys have in the imported file, so that many imports find their key equal.
pub(super) const USUAL_NUMBER: u64 = 0;

const CONCURRENT_CREATIONS: usize = 16;

/// Returns the key of a record that [`Clients::create_records`] creates.
pub(super) fn record(index: usize) -> String {
    format!("{RECORDS}bulk-{index}")
}

/// The state that all clients share.
pub(super) struct Clients {
    pub(super) ledger: RefCell<Ledger>,
    pub(super) should_stop: Cell<bool>,
    balancer: Balancer,
    /// Only keeps the history and the first failure. Its rules and exemptions see none of these requests.
    journal: SharedOracle,
    rng: RefCell<StdRng>,
    last_number: Cell<u64>,
    text_length: usize,
}

impl Clients {
    pub(super) fn new(balancer: Balancer, journal: SharedOracle, seed: u64, text_length: usize) -> Self {
        Self {
            ledger: RefCell::default(),
            should_stop: Cell::new(false),
            balancer,
            journal,
            rng: RefCell::new(StdRng::seed_from_u64(seed)),
            last_number: Cell::new(USUAL_NUMBER),
            text_length,
        }
    }

    /// Runs one client until [`Clients::should_stop`] is set.
    pub(super) async fn work(&self) {
        while !self.should_stop.get() {
            let key = self.choose_key();
            if self.ledger.borrow_mut().reserve(&key) {
                self.change_repeatedly(&key).await;
                self.ledger.borrow_mut().release(&key);
            }
            sleep(self.think_time()).await;
        }
    }

    /// Draws the time until a client's next key. It is short while the nodes read different stores, because that
    /// state is brief and has the most races.
    fn think_time(&self) -> Duration {
        let routes = self.balancer.routes();
        let primaries_differ = routes.iter().any(|node| node.primary_store() != routes[0].primary_store());
        self.milliseconds(if primaries_differ { 1..600 } else { 1..8000 })
    }

    async fn change_repeatedly(&self, key: &str) {
        for _ in 0..self.draw(1..6) {
            if self.chance(0.15) {
                sleep(self.milliseconds(1..1500)).await;
            }
            let change = self.choose_change(key);
            self.change(None, key, change).await;
        }
    }

    /// Creates records with the entries `a` and `b`. Existing records get those entries again.
    pub(super) async fn create_records(&self, count: usize) {
        let create = |index| async move {
            let key = record(index);
            if !self.ledger.borrow_mut().reserve(&key) {
                return;
            }
            for entry in ["a", "b"] {
                self.change(None, &key, Change::Put { entry, number: self.new_number() }).await;
            }
            self.ledger.borrow_mut().release(&key);
        };
        stream::iter(0..count).map(create).buffered(CONCURRENT_CREATIONS).count().await;
    }

    /// Imports a file of raw values. It leaves out the keys that a client is changing.
    pub(super) async fn import_file(&self, count: usize) {
        let keys = Vec::from_iter((0..count).map(|index| format!("{RAW}file-{index}")));
        for batch in keys.chunks(KEYS_PER_IMPORT) {
            let reserved = batch.iter().filter(|key| self.ledger.borrow_mut().reserve(key));
            let numbers: BTreeMap<_, _> = reserved.map(|key| (key.clone(), self.number_in_file())).collect();
            let changes: BTreeMap<_, _> =
                numbers.iter().map(|(key, &number)| (key.as_str(), Change::Import { number })).collect();
            let request = async |node: &Node| requests::import(node, &numbers, self.text_length).await;
            self.send(None, &changes, request).await;
            numbers.keys().for_each(|key| self.ledger.borrow_mut().release(key));
        }
    }

    /// Changes a reserved key through the given node, or else through the load balancer.
    pub(super) async fn change(&self, through: Option<&Node>, key: &str, change: Change) {
        let request = async |node: &Node| requests::change(node, key, change, self.text_length).await;
        self.send(through, &[(key, change)].into(), request).await;
    }

    /// Sends a request that makes `changes`. A request that fails ends the test.
    async fn send(
        &self,
        through: Option<&Node>,
        changes: &BTreeMap<&str, Change>,
        request: impl AsyncFn(&Node) -> Result<()>,
    ) {
        sleep(REQUEST_LATENCY).await;
        let result = match through {
            Some(node) => self.send_to(node, changes, request).await,
            None => async { self.send_to(&*self.route()?, changes, request).await }.await,
        };
        if let Err(error) = result {
            let key = changes.keys().next().copied().unwrap_or_default();
            self.journal.lock().fail(key, &format!("a request failed in a healthy fleet: {error:#}"));
        }
    }

    async fn send_to(
        &self,
        node: &Node,
        changes: &BTreeMap<&str, Change>,
        request: impl AsyncFn(&Node) -> Result<()>,
    ) -> Result<()> {
        for (key, change) in changes {
            self.journal.lock().note(key, format!("{} on {} begins {change:?}", node.id(), node.primary_store()));
        }
        request(node).await.with_context(|| node.id().to_owned())?;

        let mut journal = self.journal.lock();
        for (key, change) in changes {
            journal.count("changes");
            journal.note(key, format!("{} on {} responds", node.id(), node.primary_store()));
            self.ledger.borrow_mut().acknowledge(key, *change, journal.now());
        }
        Ok(())
    }

    fn route(&self) -> Result<Route> {
        self.balancer.routes().into_iter().choose(&mut *self.rng.borrow_mut()).context("no node is ready")
    }

    /// Returns a new, a recent or any key. Most keys then rest, so that later changes do not cover up damage.
    fn choose_key(&self) -> String {
        let ledger = self.ledger.borrow();
        let names = ledger.names();
        let candidates = match self.draw(0..10) {
            0..3 => &[],
            3..5 => &names[names.len().saturating_sub(5)..],
            _ => names,
        };
        let mut rng = self.rng.borrow_mut();
        if let Some(name) = candidates.choose(&mut *rng) {
            return name.clone();
        }

        let typed = TYPES.iter().map(|one| one.prefix()).filter(|prefix| is_plain(prefix));
        let prefixes = Vec::from_iter(typed.chain([RECORDS, RAW, RAW]));
        format!("{}{}", prefixes.choose(&mut *rng).unwrap(), names.len())
    }

    fn choose_change(&self, key: &str) -> Change {
        let roll = self.draw(0..10);
        if key.starts_with(RAW) {
            return match roll {
                0..4 => Change::Delete,
                4..8 => Change::Import { number: self.number_in_file() },
                _ => Change::Put { entry: RAW_ENTRY, number: self.new_number() },
            };
        }

        let entry = if key.starts_with(REGISTER) || self.chance(0.5) { "a" } else { "b" };
        match roll {
            0..2 => Change::Delete,
            2..5 => Change::Remove { entry },
            _ if key.starts_with(SET) => Change::Put { entry, number: 1 },
            _ => Change::Put { entry, number: self.new_number() },
        }
    }

    fn number_in_file(&self) -> u64 {
        if self.chance(0.8) { USUAL_NUMBER } else { self.new_number() }
    }

    fn new_number(&self) -> u64 {
        self.last_number.set(self.last_number.get() + 1);
        self.last_number.get()
    }

    fn draw(&self, range: Range<u64>) -> u64 {
        self.rng.borrow_mut().random_range(range)
    }

    fn milliseconds(&self, range: Range<u64>) -> Duration {
        Duration::from_millis(self.draw(range))
    }

    fn chance(&self, probability: f64) -> bool {
        self.rng.borrow_mut().random_bool(probability)
    }
}
