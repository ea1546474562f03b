//! A store with latency, for measurements in virtual time.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use annulus::stores::backend::{Backend, BackendFuture, Capabilities, Consistency, Notifications, Versioned};
use annulus::testing::MemoryBackend;
use tokio::time::sleep;

const DELAY: Duration = Duration::from_millis(2);

/// A store whose requests take 2 ms. Each request takes effect halfway through that delay.
#[derive(Clone, Debug, Default)]
pub struct DistantStore {
    values: MemoryBackend,
    bytes: Arc<AtomicUsize>,
}

impl DistantStore {
    /// Returns the size of all values that were read or written.
    #[must_use]
    pub fn transferred(&self) -> usize {
        self.bytes.load(Ordering::Relaxed)
    }
}

fn delayed<'a, T: Send + 'a>(request: impl FnOnce() -> BackendFuture<'a, T> + Send + 'a) -> BackendFuture<'a, T> {
    Box::pin(async move {
        sleep(DELAY / 2).await;
        let result = request().await;
        sleep(DELAY / 2).await;
        result
    })
}

impl Backend for DistantStore {
    fn capabilities(&self) -> Capabilities {
        self.values.capabilities()
    }

    fn get<'a>(&'a self, key: &'a str, consistency: Consistency) -> BackendFuture<'a, Option<Versioned>> {
        Box::pin(async move {
            let found = delayed(move || self.values.get(key, consistency)).await?;
            self.bytes.fetch_add(found.as_ref().map_or(0, |found| found.value.len()), Ordering::Relaxed);
            Ok(found)
        })
    }

    fn list<'a>(&'a self, prefix: &'a str, consistency: Consistency) -> BackendFuture<'a, Vec<(String, Option<u64>)>> {
        delayed(move || self.values.list(prefix, consistency))
    }

    fn write<'a>(&'a self, key: &'a str, value: Vec<u8>, expected: Option<u64>) -> BackendFuture<'a, Option<u64>> {
        self.bytes.fetch_add(value.len(), Ordering::Relaxed);
        delayed(move || self.values.write(key, value, expected))
    }

    fn delete<'a>(&'a self, key: &'a str) -> BackendFuture<'a, ()> {
        delayed(move || self.values.delete(key))
    }

    fn delete_if<'a>(&'a self, key: &'a str, version: u64) -> BackendFuture<'a, bool> {
        delayed(move || self.values.delete_if(key, version))
    }

    fn watch<'a>(&'a self, prefix: &'a str) -> BackendFuture<'a, Option<Notifications>> {
        delayed(move || self.values.watch(prefix))
    }
}
