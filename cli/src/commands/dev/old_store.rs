//! The store that a rehearsed migration starts from.

use std::sync::Arc;
use std::time::Duration;

use annulus::internal::{ConsulStore, EtcdStore};
use annulus::kv::{SharedStore, StoreError, StoreName};
use annulus::stores::consul::ConsulOptions;
use annulus::stores::etcd::EtcdOptions;
use annulus::stores::memory::Memory;
use anyhow::{Context, bail};

use crate::output::escape;

/// Timeout of each request that checks or cleans the server.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// Time for the last writes of the stopped nodes to reach the server.
const SETTLE_DELAY: Duration = Duration::from_millis(250);

/// Maximum number of times that the prefix is listed and deleted.
const DELETE_ROUNDS: usize = 5;

pub(super) enum OldStore {
    /// A store in this process that all nodes share.
    InMemory(Memory),
    Server(Server),
}

/// A Consul or etcd server, and the cluster's key prefix (`kv.root`) on it.
pub(super) struct Server {
    pub(super) address: String,
    pub(super) prefix: String,
    client: SharedStore,
}

impl OldStore {
    pub(super) fn in_memory() -> Self {
        Self::InMemory(Memory::new())
    }

    pub(super) fn name(&self) -> StoreName {
        match self {
            Self::InMemory(_) => StoreName::IN_MEMORY,
            Self::Server(server) => server.name(),
        }
    }
}

impl Server {
    /// Connects to Consul and checks that it accepts writes.
    pub(super) async fn consul(address: &str) -> anyhow::Result<Self> {
        let options =
            ConsulOptions { host: address.to_owned(), http_client_timeout: REQUEST_TIMEOUT, ..Default::default() };
        Self::checked(address, ConsulStore::new(options, Arc::default())?).await
    }

    /// Connects to etcd and checks that it accepts writes.
    pub(super) async fn etcd(address: &str) -> anyhow::Result<Self> {
        let options = EtcdOptions {
            endpoints: vec![address.to_owned()],
            dial_timeout: REQUEST_TIMEOUT,
            request_timeout: REQUEST_TIMEOUT,
            ..Default::default()
        };
        Self::checked(address, EtcdStore::new(options, Arc::default())?).await
    }

    async fn checked(address: &str, client: SharedStore) -> anyhow::Result<Self> {
        let prefix = format!("annulus-dev-{:016x}/", rand::random::<u64>());
        let check = async {
            client.list_latest(&prefix).await?;
            // Deleting a key that does not exist needs write access, but changes nothing.
            client.delete(&format!("{prefix}check")).await
        };
        check.await.with_context(|| format!("cannot use the {} server at {}", client.name(), escape(address)))?;
        Ok(Self { address: address.to_owned(), prefix, client })
    }

    pub(super) fn name(&self) -> StoreName {
        self.client.name()
    }

    /// Deletes every key under the prefix. The nodes must have stopped.
    pub(super) async fn delete_keys(&self) -> anyhow::Result<()> {
        let failed = || {
            let name = self.name();
            let address = escape(&self.address);
            format!(
                "cannot delete the keys under {} from the {name} server at {address}; delete them yourself",
                self.prefix
            )
        };
        for _ in 0..DELETE_ROUNDS {
            tokio::time::sleep(SETTLE_DELAY).await;
            if self.delete_listed().await.with_context(failed)? == 0 {
                return Ok(());
            }
        }
        bail!("{}: another program keeps writing keys under that prefix", failed())
    }

    /// Lists the prefix, deletes the keys, and returns how many there were.
    async fn delete_listed(&self) -> Result<usize, StoreError> {
        let keys = self.client.list_latest(&self.prefix).await?;
        for key in &keys {
            self.client.delete(key).await?;
        }
        Ok(keys.len())
    }
}
