//! Store latency metrics, recorded as the Grafana databases record theirs so that their dashboards work.
//!
//! Each client of a store (an instance's lifecycle, a ring reader, the application) gets its own [`TimedStore`]
//! wrapper. The wrappers share the underlying store and differ only in the name under which they record.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use annulus_core::clock::Now;
use annulus_core::kv::{
    BoxFuture, CasFn, CasOutcome, Decide, Entry, FailedServer, Listing, Reads, SharedStore, Store, StoreError,
    StoreName, Value, ValueSize, Watch,
};
use futures_util::StreamExt as _;
use parking_lot::Mutex;

use crate::env::Env;
use crate::histogram::{Histogram, HistogramSnapshot, REQUESTS};
use crate::stores::forward::forward;

/// A store operation, as named by dskit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::IntoStaticStr)]
pub(crate) enum Operation {
    List,
    #[strum(serialize = "GET")]
    Get,
    Delete,
    #[strum(serialize = "CAS")]
    Cas,
    WatchKey,
    WatchPrefix,
}

impl Operation {
    const ALL: [Self; 6] = [Self::List, Self::Get, Self::Delete, Self::Cas, Self::WatchKey, Self::WatchPrefix];
}

/// dskit's status codes for success and failure.
const STATUS: [&str; 2] = ["200", "500"];

/// Duration histograms by operation and status.
#[derive(Debug)]
pub(crate) struct Latencies([[Histogram; STATUS.len()]; Operation::ALL.len()]);

impl Default for Latencies {
    fn default() -> Self {
        Self(Operation::ALL.map(|_| STATUS.map(|_| Histogram::new(REQUESTS))))
    }
}

impl Latencies {
    /// Records a finished operation.
    fn record(&self, operation: Operation, took: Duration, succeeded: bool) {
        self.0[operation as usize][usize::from(!succeeded)].observe(took);
    }

    /// Awaits an operation and records its duration. A cancelled operation counts as failed, because its caller timed
    /// out without a response.
    pub(crate) async fn of<T>(
        &self,
        env: &Env,
        operation: Operation,
        work: impl Future<Output = Result<T, StoreError>>,
    ) -> Result<T, StoreError> {
        let mut running = Timer { times: self, env, operation, started: env.instant(), succeeded: false };
        let result = work.await;
        // A callback that aborts is not a failure of the store.
        running.succeeded = matches!(result, Ok(_) | Err(StoreError::Aborted(_)));
        result
    }

    /// Returns each non-empty histogram.
    pub(crate) fn all(&self) -> impl Iterator<Item = Durations> {
        let of_operation = Operation::ALL.into_iter().zip(&self.0).flat_map(|(operation, by_status)| {
            STATUS.into_iter().zip(by_status).map(move |(status, times)| Durations {
                operation: operation.into(),
                status,
                took: times.snapshot(),
            })
        });
        of_operation.filter(|durations| durations.took.count > 0)
    }
}

/// The durations of the requests with one operation and status.
#[derive(Debug)]
pub(crate) struct Durations {
    pub(crate) operation: &'static str,
    pub(crate) status: &'static str,
    pub(crate) took: HistogramSnapshot,
}

/// An operation in progress. Records its duration when dropped.
struct Timer<'a> {
    times: &'a Latencies,
    env: &'a Env,
    operation: Operation,
    started: Instant,
    succeeded: bool,
}

impl Drop for Timer<'_> {
    fn drop(&mut self) {
        let took = self.env.instant().saturating_duration_since(self.started);
        self.times.record(self.operation, took, self.succeeded);
    }
}

/// The role labels: `primary` for the only store or the first of two, and `secondary` for the second.
pub(crate) const PRIMARY: &str = "primary";
pub(crate) const SECONDARY: &str = "secondary";

/// The client name under which requests to the two stores of a migration are recorded. All parts of a node use it.
pub(crate) const BOTH_STORES: &str = "multi";

/// The labels that identify one client of one store.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Client {
    /// The client's name.
    pub(crate) name: String,
    /// [`PRIMARY`] or [`SECONDARY`], as configured. As in dskit, a flip does not change it.
    pub(crate) role: &'static str,
    /// The name of the store.
    pub(crate) kind: StoreName,
}

/// The latency metrics of all of a node's store requests.
#[derive(Debug, Default)]
pub(crate) struct Requests {
    clients: Mutex<BTreeMap<Client, Arc<Latencies>>>,
    /// The durations of Consul HTTP API requests.
    consul: OnceLock<Arc<Latencies>>,
}

impl Requests {
    /// Wraps `store` so that its operations are recorded under `name` and `role`.
    pub(crate) fn timed(
        &self,
        env: &Env,
        store: &SharedStore,
        name: impl Into<String>,
        role: &'static str,
    ) -> SharedStore {
        let client = Client { name: name.into(), role, kind: store.name() };
        let times = self.clients.lock().entry(client).or_default().clone();
        Arc::new(TimedStore { env: env.clone(), store: store.clone(), times })
    }

    /// Registers the Consul store's own request metrics. A node has at most one Consul store.
    #[cfg(feature = "consul")]
    pub(crate) fn add_consul(&self, times: Arc<Latencies>) {
        let _ = self.consul.set(times);
    }

    /// Returns the durations of Consul HTTP API requests, or `None` if the node does not use Consul.
    pub(crate) fn consul(&self) -> Option<&Latencies> {
        self.consul.get().map(|times| &**times)
    }

    /// Returns the metrics of each client.
    pub(crate) fn all(&self) -> Vec<(Client, Arc<Latencies>)> {
        self.clients.lock().iter().map(|(client, times)| (client.clone(), times.clone())).collect()
    }
}

/// The store that all parts of a node share.
pub(crate) struct NodeStore {
    pub(crate) env: Env,
    pub(crate) store: SharedStore,
    pub(crate) requests: Arc<Requests>,
}

impl NodeStore {
    /// Returns the store, with its operations recorded under `name`.
    pub(crate) fn used_by(&self, name: impl Into<String>) -> SharedStore {
        self.requests.timed(&self.env, &self.store, name, PRIMARY)
    }
}

/// A store wrapper that records the duration of each operation.
struct TimedStore {
    env: Env,
    store: SharedStore,
    times: Arc<Latencies>,
}

impl TimedStore {
    fn timed<'a, T: Send + 'a>(
        &'a self,
        operation: Operation,
        work: BoxFuture<'a, Result<T, StoreError>>,
    ) -> BoxFuture<'a, Result<T, StoreError>> {
        Box::pin(self.times.of(&self.env, operation, work))
    }

    /// Records the time to a watch's first response. dskit instead records how long the watch stays open.
    fn watched(&self, operation: Operation, watch: Watch) -> Watch {
        let env = self.env.clone();
        let times = self.times.clone();
        let mut started = Some(self.env.instant());
        Box::pin(watch.inspect(move |change| {
            if let Some(started) = started.take() {
                times.record(operation, env.instant().saturating_duration_since(started), change.fresh);
            }
        }))
    }
}

impl Store for TimedStore {
    forward! {
        to store;
        fn name() -> StoreName;
        fn refuses_key(key: &str) -> Option<String>;
        fn at_hand(key: &str) -> Option<Value>;
        fn remembers_deletion(key: &str) -> bool;
        fn size_of(key: &str, value: &Value) -> Option<ValueSize>;
        fn max_batch() -> usize;
        fn watch_age(now: Now) -> Option<Duration>;
        fn retains_lost_data(key: &str) -> bool;
        fn refuses_writes() -> BoxFuture<'_, Result<Option<String>, StoreError>>;
        fn failed_servers() -> Vec<FailedServer>;
        fn ask_failed_servers() -> BoxFuture<'_, ()>;
    }

    fn get(&self, key: &str) -> BoxFuture<'_, Result<Option<Entry>, StoreError>> {
        self.timed(Operation::Get, self.store.get(key))
    }

    fn list(&self, prefix: &str) -> BoxFuture<'_, Result<Vec<String>, StoreError>> {
        self.timed(Operation::List, self.store.list(prefix))
    }

    fn get_latest(&self, key: &str) -> BoxFuture<'_, Result<Option<Entry>, StoreError>> {
        self.timed(Operation::Get, self.store.get_latest(key))
    }

    fn get_bytes(&self, key: &str) -> BoxFuture<'_, Result<Option<Vec<u8>>, StoreError>> {
        self.timed(Operation::Get, self.store.get_bytes(key))
    }

    fn get_many<'a>(&'a self, keys: &'a [Arc<str>]) -> BoxFuture<'a, Result<Reads, StoreError>> {
        self.timed(Operation::Get, self.store.get_many(keys))
    }

    fn list_latest(&self, prefix: &str) -> BoxFuture<'_, Result<Vec<String>, StoreError>> {
        self.timed(Operation::List, self.store.list_latest(prefix))
    }

    fn list_visible(&self, prefix: &str) -> BoxFuture<'_, Result<Listing, StoreError>> {
        self.timed(Operation::List, self.store.list_visible(prefix))
    }

    fn cas(&self, key: &str, f: CasFn) -> BoxFuture<'_, Result<CasOutcome, StoreError>> {
        self.timed(Operation::Cas, self.store.cas(key, f))
    }

    fn cas_with(&self, key: &str, decide: Decide) -> BoxFuture<'_, Result<CasOutcome, StoreError>> {
        self.timed(Operation::Cas, self.store.cas_with(key, decide))
    }

    fn join(&self, key: &str, delta: Value) -> BoxFuture<'_, Result<CasOutcome, StoreError>> {
        self.timed(Operation::Cas, self.store.join(key, delta))
    }

    fn delete(&self, key: &str) -> BoxFuture<'_, Result<(), StoreError>> {
        self.timed(Operation::Delete, self.store.delete(key))
    }

    fn replace(&self, key: &str, version: u64, value: Option<Value>) -> BoxFuture<'_, Result<bool, StoreError>> {
        let operation = if value.is_some() { Operation::Cas } else { Operation::Delete };
        self.timed(operation, self.store.replace(key, version, value))
    }

    fn create_empty(&self, key: &str, empty: Value) -> BoxFuture<'_, Result<(), StoreError>> {
        self.timed(Operation::Cas, self.store.create_empty(key, empty))
    }

    fn watch_key(&self, key: &str) -> Watch {
        self.watched(Operation::WatchKey, self.store.watch_key(key))
    }

    fn watch_prefix(&self, prefix: &str) -> Watch {
        self.watched(Operation::WatchPrefix, self.store.watch_prefix(prefix))
    }
}

#[cfg(test)]
mod tests;
