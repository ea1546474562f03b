//! The store wrapper that the application uses.
//!
//! Operations run on the node's runtime, so the caller needs no runtime of its own. Callbacks run in the caller's task,
//! so they cannot block the node. All operations and watches end when the node shuts down.

use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use annulus_core::clock::Now;
use annulus_core::kv::confirmation::Confirmer;
use annulus_core::kv::{
    BoxFuture, CasFn, CasOutcome, Decide, Entry, FailedServer, Listing, Reads, SharedStore, Store, StoreError,
    StoreName, Value, ValueSize, Watch, Writer, cas_here,
};
use futures_util::StreamExt as _;
use tokio::runtime::Handle;
use tokio::sync::mpsc::{UnboundedSender, WeakUnboundedSender};
use tracing::Instrument as _;

use super::Node;
use crate::actors::diagnostics::exit::Exit;
use crate::actors::system::{Command, System};
use crate::stores::forward::forward;
use crate::task::{self, watch};

struct NodeBoundStore {
    inner: SharedStore,
    handle: Handle,
    /// How the node ended, once it has.
    exit: watch::Receiver<Option<Exit>>,
    node: WeakNode,
}

/// The parts of a [`Node`], which do not keep it running.
struct WeakNode {
    system: Weak<System>,
    commands: WeakUnboundedSender<Command>,
    store: Weak<NodeBoundStore>,
    writer: Arc<OnceLock<Writer>>,
}

impl Node {
    /// Creates the first handle to a system, and binds the system's store to it.
    pub(super) fn of(system: Arc<System>, commands: UnboundedSender<Command>) -> Self {
        let writer = Arc::new(OnceLock::new());
        let store = Arc::<NodeBoundStore>::new_cyclic(|store| NodeBoundStore {
            inner: system.store.clone(),
            handle: system.handle.clone(),
            exit: system.tree.exit(),
            node: WeakNode {
                system: Arc::downgrade(&system),
                commands: commands.downgrade(),
                store: store.clone(),
                writer: writer.clone(),
            },
        });
        Self { system, commands, store, writer }
    }

    /// Runs a compare-and-swap whose callback never blocks. If gossip is the only store, this avoids the change to the
    /// node's thread, so the caller must be on a tokio runtime.
    #[cfg(feature = "http")]
    pub(crate) fn cas_nonblocking(&self, key: &str, f: CasFn) -> BoxFuture<'_, Result<CasOutcome, StoreError>> {
        let writer = self.system.gossip.as_ref().and_then(|gossip| gossip.writer.as_ref());
        let is_gossip_only = self.system.config.kv.store_name() == StoreName::MEMBERLIST;
        let is_direct = is_gossip_only && writer.is_some_and(|writer| writer.is_free(key));
        if is_direct { self.system.store.cas(key, f) } else { self.store.cas(key, f) }
    }
}

impl NodeBoundStore {
    fn run<T, F>(&self, work: impl FnOnce(SharedStore) -> F) -> BoxFuture<'_, Result<T, StoreError>>
    where
        F: Future<Output = Result<T, StoreError>> + Send + 'static,
        T: Send + 'static,
    {
        let name = self.inner.name();
        let task = task::spawn_on(&self.handle, work(self.inner.clone()));
        let mut exit = self.exit.clone();
        Box::pin(async move {
            tokio::select! {
                biased;
                // The task is cancelled only when the runtime stops, which means that the node has shut down.
                done = task => done.unwrap_or(Err(StoreError::Closed(name))),
                // If the node runs on a shared runtime, that runtime outlives it and never cancels the task. Watch for
                // the node's exit too, or this could wait forever.
                _ = exit.wait_for(Option::is_some) => Err(StoreError::Closed(name)),
            }
        })
    }

    /// Ends a watch when the node shuts down, regardless of the store.
    fn ending(&self, watch: Watch) -> Watch {
        let mut exit = self.exit.clone();
        let ended = async move { drop(exit.wait_for(Option::is_some).await) };
        Box::pin(watch.take_until(Box::pin(ended)))
    }
}

impl Store for NodeBoundStore {
    forward! {
        to inner;
        fn name() -> StoreName;
        fn size_of(key: &str, value: &Value) -> Option<ValueSize>;
        fn refuses_key(key: &str) -> Option<String>;
        fn at_hand(key: &str) -> Option<Value>;
        fn remembers_deletion(key: &str) -> bool;
        fn max_batch() -> usize;
        fn watch_age(now: Now) -> Option<Duration>;
        fn retains_lost_data(key: &str) -> bool;
        fn failed_servers() -> Vec<FailedServer>;
    }

    fn get(&self, key: &str) -> BoxFuture<'_, Result<Option<Entry>, StoreError>> {
        let key = key.to_owned();
        self.run(|store| async move { store.get(&key).await })
    }

    fn list(&self, prefix: &str) -> BoxFuture<'_, Result<Vec<String>, StoreError>> {
        let prefix = prefix.to_owned();
        self.run(|store| async move { store.list(&prefix).await })
    }

    fn get_latest(&self, key: &str) -> BoxFuture<'_, Result<Option<Entry>, StoreError>> {
        let key = key.to_owned();
        self.run(|store| async move { store.get_latest(&key).await })
    }

    fn get_many<'a>(&'a self, keys: &'a [Arc<str>]) -> BoxFuture<'a, Result<Reads, StoreError>> {
        let keys = keys.to_vec();
        self.run(|store| async move { store.get_many(&keys).await })
    }

    fn list_latest(&self, prefix: &str) -> BoxFuture<'_, Result<Vec<String>, StoreError>> {
        let prefix = prefix.to_owned();
        self.run(|store| async move { store.list_latest(&prefix).await })
    }

    fn list_visible(&self, prefix: &str) -> BoxFuture<'_, Result<Listing, StoreError>> {
        let prefix = prefix.to_owned();
        self.run(|store| async move { store.list_visible(&prefix).await })
    }

    fn cas(&self, key: &str, f: CasFn) -> BoxFuture<'_, Result<CasOutcome, StoreError>> {
        let span = tracing::debug_span!("cas", key);
        let key = key.to_owned();
        Box::pin(async move { cas_here(self, &key, f).await }.instrument(span))
    }

    fn cas_with(&self, key: &str, decide: Decide) -> BoxFuture<'_, Result<CasOutcome, StoreError>> {
        let key = key.to_owned();
        self.run(|store| async move { store.cas_with(&key, decide).await })
    }

    fn join(&self, key: &str, delta: Value) -> BoxFuture<'_, Result<CasOutcome, StoreError>> {
        let key = key.to_owned();
        self.run(|store| async move { store.join(&key, delta).await })
    }

    fn delete(&self, key: &str) -> BoxFuture<'_, Result<(), StoreError>> {
        let key = key.to_owned();
        self.run(|store| async move { store.delete(&key).await })
    }

    fn replace(&self, key: &str, version: u64, value: Option<Value>) -> BoxFuture<'_, Result<bool, StoreError>> {
        let key = key.to_owned();
        self.run(|store| async move { store.replace(&key, version, value).await })
    }

    fn confirmer(&self) -> Option<Box<dyn Confirmer>> {
        let system = self.node.system.upgrade()?;
        let commands = self.node.commands.upgrade()?;
        let store = self.node.store.upgrade()?;
        Some(Box::new(Node { system, commands, store, writer: self.node.writer.clone() }))
    }

    fn watch_key(&self, key: &str) -> Watch {
        let _inside = self.handle.enter();
        self.ending(self.inner.watch_key(key))
    }

    fn watch_prefix(&self, prefix: &str) -> Watch {
        let _inside = self.handle.enter();
        self.ending(self.inner.watch_prefix(prefix))
    }

    fn refuses_writes(&self) -> BoxFuture<'_, Result<Option<String>, StoreError>> {
        self.run(|store| async move { store.refuses_writes().await })
    }

    fn ask_failed_servers(&self) -> BoxFuture<'_, ()> {
        let asked = self.run(|store| async move {
            store.ask_failed_servers().await;
            Ok(())
        });
        Box::pin(async move { drop(asked.await) })
    }
}
