//! A store that can freeze, like a server whose process is suspended.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use annulus::stores::backend::{Backend, BackendFuture, Capabilities, Consistency, Versioned};
use annulus::testing::MemoryBackend;
use tokio::sync::Notify;

/// Holds all requests while it is frozen.
#[derive(Clone, Debug, Default)]
pub struct Freezable {
    store: MemoryBackend,
    frozen: Arc<AtomicBool>,
    changed: Arc<Notify>,
}

impl Freezable {
    /// Holds or releases the requests of this client and its clones.
    pub fn set_frozen(&self, frozen: bool) {
        self.frozen.store(frozen, Ordering::SeqCst);
        self.changed.notify_waiters();
    }

    /// Returns a client of the same data that freezes independently.
    #[must_use]
    pub fn client(&self) -> Self {
        Self { store: self.store.clone(), ..Self::default() }
    }

    async fn thawed(&self) -> &MemoryBackend {
        loop {
            let changed = self.changed.notified();
            if !self.frozen.load(Ordering::SeqCst) {
                return &self.store;
            }
            changed.await;
        }
    }
}

impl Backend for Freezable {
    fn capabilities(&self) -> Capabilities {
        self.store.capabilities().max_batch(1)
    }

    fn get<'a>(&'a self, key: &'a str, consistency: Consistency) -> BackendFuture<'a, Option<Versioned>> {
        Box::pin(async move { self.thawed().await.get(key, consistency).await })
    }

    fn list<'a>(&'a self, prefix: &'a str, consistency: Consistency) -> BackendFuture<'a, Vec<(String, Option<u64>)>> {
        Box::pin(async move { self.thawed().await.list(prefix, consistency).await })
    }

    fn write<'a>(&'a self, key: &'a str, value: Vec<u8>, expected: Option<u64>) -> BackendFuture<'a, Option<u64>> {
        // The write is applied even if its sender has given up.
        let server = self.clone();
        let key = key.to_owned();
        let write = tokio::spawn(async move { server.thawed().await.write(&key, value, expected).await });
        Box::pin(async move { write.await? })
    }

    fn delete<'a>(&'a self, key: &'a str) -> BackendFuture<'a, ()> {
        Box::pin(async move { self.thawed().await.delete(key).await })
    }

    fn delete_if<'a>(&'a self, key: &'a str, version: u64) -> BackendFuture<'a, bool> {
        Box::pin(async move { self.thawed().await.delete_if(key, version).await })
    }
}
