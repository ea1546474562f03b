//! A store server in memory, with latency and faults.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use annulus::stores::backend::{Backend, BackendFuture, Capabilities, Consistency, Notifications, Versioned};
use futures_util::StreamExt as _;
use parking_lot::Mutex;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use tokio::sync::mpsc;
use tokio::time::sleep;

use crate::SECOND;

#[derive(Clone, Default)]
pub(crate) struct Data {
    values: BTreeMap<String, Versioned>,
    version: u64,
}

impl Data {
    /// Returns the stored bytes of every key.
    pub(crate) fn bytes(&self) -> BTreeMap<String, Vec<u8>> {
        self.values.iter().map(|(key, stored)| (key.clone(), stored.value.clone())).collect()
    }
}

/// A server's current faults.
#[derive(Default)]
pub(crate) struct Trouble {
    pub(crate) unreachable_from: Vec<usize>,
    /// Whether the requests of those nodes hang, instead of failing at once.
    pub(crate) hangs: bool,
    /// The nodes whose next request fails at once.
    pub(crate) next_request_fails: BTreeSet<usize>,
    /// The additional time that every request takes.
    pub(crate) delay: Duration,
    /// The additional time that a listing takes. Every comparison of the stores begins with listings.
    pub(crate) listing_delay: Duration,
    /// The nodes that lose half of their replies.
    pub(crate) lossy_to: Vec<usize>,
    /// The data of a lagging replica, which answers the reads that allow it.
    pub(crate) replica: Option<Data>,
}

type Trace = Box<dyn Fn(usize, &str, Option<&[u8]>) + Send>;

pub(crate) struct Server {
    pub(crate) data: Data,
    pub(crate) trouble: Trouble,
    pub(crate) destroyed: bool,
    /// The time that a slow link adds to each request, by node.
    pub(crate) slow_links: BTreeMap<usize, Duration>,
    /// Called with the node, key and value of each change.
    pub(crate) trace: Option<Trace>,
    subscribers: Vec<(String, mpsc::UnboundedSender<String>)>,
    max_latency_ms: u64,
    rng: StdRng,
}

impl Server {
    pub(crate) fn shared(seed: u64) -> Arc<Mutex<Self>> {
        let mut rng = StdRng::seed_from_u64(seed);
        let (data, trouble, slow_links, subscribers) = Default::default();
        let max_latency_ms = if rng.random_bool(0.5) { 4 } else { 60 };
        let server =
            Self { data, trouble, destroyed: false, slow_links, trace: None, subscribers, max_latency_ms, rng };
        Arc::new(Mutex::new(server))
    }

    /// Replaces all data, which also ends the subscriptions.
    pub(crate) fn restore(&mut self, snapshot: Data) {
        self.data = snapshot;
        self.end_subscriptions();
    }

    pub(crate) fn end_subscriptions(&mut self) {
        self.subscribers.clear();
    }

    fn values(&self, consistency: Consistency) -> &BTreeMap<String, Versioned> {
        &self.trouble.replica.as_ref().filter(|_| consistency == Consistency::Stale).unwrap_or(&self.data).values
    }

    fn version_of(&self, key: &str) -> Option<u64> {
        self.data.values.get(key).map(|stored| stored.version)
    }

    fn set(&mut self, node: usize, key: &str, value: Option<Vec<u8>>) -> u64 {
        if let Some(trace) = &self.trace {
            trace(node, key, value.as_deref());
        }
        self.data.version += 1;
        match value {
            Some(value) => self.data.values.insert(key.into(), Versioned { value, version: self.data.version }),
            None => self.data.values.remove(key),
        };
        self.subscribers.retain(|(prefix, sender)| !key.starts_with(prefix) || sender.send(key.into()).is_ok());
        self.data.version
    }
}

/// One node's connection to a server.
pub(crate) struct Link {
    pub(crate) server: Arc<Mutex<Server>>,
    pub(crate) node: usize,
}

impl Link {
    fn call<'a, T: Send + 'a>(&'a self, request: impl FnOnce(&mut Server) -> T + Send + 'a) -> BackendFuture<'a, T> {
        Box::pin(async move {
            if self.server.lock().trouble.next_request_fails.remove(&self.node) {
                return Err("the connection was reset".into());
            }
            let (latency, is_reply_late, is_reply_lost) = {
                let Server { rng, max_latency_ms, trouble, slow_links, .. } = &mut *self.server.lock();
                let link_delay = trouble.delay + slow_links.get(&self.node).copied().unwrap_or_default();
                let latency = link_delay + Duration::from_millis(rng.random_range(1..=*max_latency_ms));
                (latency, rng.random_bool(0.5), trouble.lossy_to.contains(&self.node) && rng.random_bool(0.5))
            };
            // Delay either the request or the reply, which halves the number of timers.
            if !is_reply_late {
                sleep(latency).await;
            }
            let reply = {
                let mut server = self.server.lock();
                let is_up = !server.destroyed && !server.trouble.unreachable_from.contains(&self.node);
                is_up.then(|| request(&mut server))
            };
            if reply.is_none() && self.server.lock().trouble.hangs {
                std::future::pending::<()>().await;
            }
            if is_reply_late {
                sleep(if is_reply_lost { 3 * SECOND } else { latency }).await;
            }
            reply.filter(|_| !is_reply_lost).ok_or_else(|| "no reply".into())
        })
    }
}

impl Backend for Link {
    fn capabilities(&self) -> Capabilities {
        Capabilities::default().linearizable(true).poll_interval(10 * SECOND)
    }

    fn get<'a>(&'a self, key: &'a str, consistency: Consistency) -> BackendFuture<'a, Option<Versioned>> {
        self.call(move |server| server.values(consistency).get(key).cloned())
    }

    fn list<'a>(&'a self, prefix: &'a str, consistency: Consistency) -> BackendFuture<'a, Vec<(String, Option<u64>)>> {
        let delay = self.server.lock().trouble.listing_delay;
        let listing = self.call(move |server| {
            let found =
                server.values(consistency).range(prefix.to_owned()..).take_while(|(key, _)| key.starts_with(prefix));
            found.map(|(key, stored)| (key.clone(), Some(stored.version))).collect()
        });
        Box::pin(async move {
            if !delay.is_zero() {
                sleep(delay).await;
            }
            listing.await
        })
    }

    fn write<'a>(&'a self, key: &'a str, value: Vec<u8>, expected: Option<u64>) -> BackendFuture<'a, Option<u64>> {
        self.call(move |server| (server.version_of(key) == expected).then(|| server.set(self.node, key, Some(value))))
    }

    fn delete<'a>(&'a self, key: &'a str) -> BackendFuture<'a, ()> {
        self.call(move |server| _ = server.set(self.node, key, None))
    }

    fn delete_if<'a>(&'a self, key: &'a str, version: u64) -> BackendFuture<'a, bool> {
        self.call(move |server| {
            (server.version_of(key) == Some(version)).then(|| server.set(self.node, key, None)).is_some()
        })
    }

    fn watch<'a>(&'a self, prefix: &'a str) -> BackendFuture<'a, Option<Notifications>> {
        self.call(move |server| {
            let (sender, mut receiver) = mpsc::unbounded_channel();
            server.subscribers.push((prefix.into(), sender));
            Some(futures_util::stream::poll_fn(move |context| receiver.poll_recv(context)).boxed())
        })
    }
}
