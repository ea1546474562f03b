//! An in-process store for tests, fault injection and single-node servers.
//!
//! It behaves like a Consul server shared by several nodes. Data is stored as bytes, each node supplies its own codecs,
//! and a write succeeds only if the key has not changed since it was read. [`Memory::set_available`] simulates an
//! outage.
//!
//! ```
//! use annulus::config::StoreKind;
//! use annulus::stores::memory::Memory;
//! use annulus::{Config, Node};
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let memory = Memory::new();
//! let config = Config::builder("node-1").store(StoreKind::InMemory).build()?;
//! let node = Node::builder(config).memory_store(memory.clone()).start().await?;
//!
//! memory.set_available(false);
//! assert!(node.store().list("limits/").await.is_err());
//! # node.stop().await;
//! # Ok(()) }
//! ```

#[cfg_attr(not(feature = "testing"), allow(unreachable_pub, reason = "only `testing` exports the backend"))]
pub(crate) mod backend;

use std::sync::Arc;
use std::time::Duration;

use annulus_core::kv::{Codecs, SharedStore, StoreKind};
use bytes::Bytes;

use self::backend::MemoryBackend;
use super::remote::Tombstones;
use super::remote::store::{RemoteStore, Settings};
use crate::env::Env;

/// An in-process store. Clones share the same data, and [`Memory::store`] creates a client for one node.
#[derive(Clone, Debug, Default)]
pub struct Memory(MemoryBackend);

impl Memory {
    /// Creates an empty store.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns a client of this store that uses the given codecs.
    #[doc(hidden)]
    #[must_use]
    pub fn store(&self, codecs: Arc<Codecs>) -> SharedStore {
        self.store_in(Env::default(), codecs)
    }

    /// Like `store`, but uses the clock of `env`.
    pub(crate) fn store_in(&self, env: Env, codecs: Arc<Codecs>) -> SharedStore {
        let settings = Settings {
            name: StoreKind::InMemory.into(),
            consistent_reads: true,
            stale_values: false,
            request_timeout: Duration::from_secs(5 * 60),
            watch_idle_timeout: Duration::MAX,
            // There is no server to overload, so conflicts are retried often and at once.
            max_attempts: 100,
            max_retry_delay: Duration::ZERO,
            tombstones: Tombstones { keep: true, lifetime: Duration::from_secs(5 * 60) },
        };
        Arc::new(RemoteStore::new(env, Arc::new(self.0.clone()), settings, codecs, None))
    }

    /// Starts (`false`) or ends (`true`) a simulated outage. During an outage every operation fails with
    /// [`StoreError::Unavailable`](crate::kv::StoreError::Unavailable), and watches report once that their values are
    /// no longer fresh.
    pub fn set_available(&self, available: bool) {
        self.0.set_available(available);
    }

    /// Stores raw bytes under `key`, bypassing the codecs, as another client of the store might.
    pub fn put_bytes(&self, key: &str, bytes: impl Into<Bytes>) {
        self.0.put(key, bytes.into().into());
    }

    /// Returns the raw bytes stored under `key`.
    #[must_use]
    pub fn bytes(&self, key: &str) -> Option<Bytes> {
        self.0.bytes(key).map(Bytes::from)
    }
}
