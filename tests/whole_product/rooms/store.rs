//! A lease store that can freeze.

use std::collections::BTreeSet;

use annulus::stores::backend::{Backend, BackendFuture, Capabilities, Consistency, Versioned};
use annulus::testing::MemoryBackend;
use tokio::sync::watch;

/// One node's connection to the store.
pub(super) struct Client {
    pub(super) number: usize,
    pub(super) store: MemoryBackend,
    /// The nodes whose requests hang.
    pub(super) frozen: watch::Sender<BTreeSet<usize>>,
}

impl Client {
    async fn thawed(&self) -> &MemoryBackend {
        self.frozen.subscribe().wait_for(|frozen| !frozen.contains(&self.number)).await.unwrap();
        &self.store
    }
}

impl Backend for Client {
    fn capabilities(&self) -> Capabilities {
        self.store.capabilities()
    }

    fn get<'a>(&'a self, key: &'a str, consistency: Consistency) -> BackendFuture<'a, Option<Versioned>> {
        Box::pin(async move { self.thawed().await.get(key, consistency).await })
    }

    fn list<'a>(&'a self, prefix: &'a str, consistency: Consistency) -> BackendFuture<'a, Vec<(String, Option<u64>)>> {
        Box::pin(async move { self.thawed().await.list(prefix, consistency).await })
    }

    fn write<'a>(&'a self, key: &'a str, value: Vec<u8>, expected: Option<u64>) -> BackendFuture<'a, Option<u64>> {
        Box::pin(async move { self.thawed().await.write(key, value, expected).await })
    }

    fn delete<'a>(&'a self, key: &'a str) -> BackendFuture<'a, ()> {
        Box::pin(async move { self.thawed().await.delete(key).await })
    }
}
