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
use futures_util::{StreamExt as _, stream};
use tokio::runtime::Handle;
use tokio::sync::mpsc::{UnboundedSender, WeakUnboundedSender};
use tracing::Instrument as _;

use super::Node;
use super::value_guard::{Access, ValueGuard};
use crate::actors::diagnostics::exit::Exit;
use crate::actors::gossip::catch_up::Keys;
use crate::actors::system::{Command, System};
use crate::stores::forward::forward;
use crate::task::{self, watch};

pub(super) struct NodeBoundStore {
    inner: SharedStore,
    guard: Option<Arc<ValueGuard>>,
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
            guard: ValueGuard::of(&system).map(Arc::new),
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
        if is_direct && self.store.is_open(Keys::One(key), Access::Write) {
            self.system.store.cas(key, f)
        } else {
            self.store.cas(key, f)
        }
    }

    /// Fails if the node refuses writes of `key`. For callers that bypass [`Node::store`].
    #[cfg(feature = "http")]
    pub(super) async fn check_writable(&self, key: &str) -> Result<(), StoreError> {
        if self.store.is_open(Keys::One(key), Access::Write) {
            return Ok(());
        }
        self.store.run_on(key, |key| Keys::One(key), Access::Write, |_, _| async { Ok(()) }).await
    }

    /// Fails if a watch of these keys would wait for a seed.
    #[cfg(feature = "http")]
    pub(crate) fn check_watchable(&self, keys: Keys<'_>) -> Result<(), StoreError> {
        self.store.closed_guard(keys, Access::Read).map_or(Ok(()), |guard| guard.check_seeds())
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

    /// Runs `work` on the key or prefix `name`, if the guard admits it.
    fn run_on<T, F>(
        &self,
        name: &str,
        keys: fn(&str) -> Keys<'_>,
        access: Access,
        work: impl FnOnce(SharedStore, String) -> F + Send + 'static,
    ) -> BoxFuture<'_, Result<T, StoreError>>
    where
        F: Future<Output = Result<T, StoreError>> + Send + 'static,
        T: Send + 'static,
    {
        let name = name.to_owned();
        let guard = self.guard.clone();
        self.run(|store| async move {
            if let Some(guard) = guard {
                guard.admit(keys(&name), access).await?;
            }
            work(store, name).await
        })
    }

    /// Returns the guard, if it may delay or refuse the operation.
    fn closed_guard(&self, keys: Keys<'_>, access: Access) -> Option<&Arc<ValueGuard>> {
        self.guard.as_ref().filter(|guard| !guard.is_open(keys, access))
    }

    fn is_open(&self, keys: Keys<'_>, access: Access) -> bool {
        self.closed_guard(keys, access).is_none()
    }

    /// Opens a watch of the key or prefix `name`, once the guard admits it.
    fn watch(&self, name: &str, keys: fn(&str) -> Keys<'_>, open: fn(&dyn Store, &str) -> Watch) -> Watch {
        let Some(guard) = self.closed_guard(keys(name), Access::Read).cloned() else {
            let _inside = self.handle.enter();
            return self.ending(open(&*self.inner, name));
        };
        let store = self.inner.clone();
        let handle = self.handle.clone();
        let name = name.to_owned();
        let opened = async move {
            guard.admit_watch().await;
            let _inside = handle.enter();
            open(&*store, &name)
        };
        self.ending(Box::pin(stream::once(opened).flatten()))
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
        fn remembers_deletion(key: &str) -> bool;
        fn max_batch() -> usize;
        fn watch_age(now: Now) -> Option<Duration>;
        fn retains_lost_data(key: &str) -> bool;
        fn failed_servers() -> Vec<FailedServer>;
    }

    fn get(&self, key: &str) -> BoxFuture<'_, Result<Option<Entry>, StoreError>> {
        self.run_on(key, |key| Keys::One(key), Access::Read, |store, key| async move { store.get(&key).await })
    }

    fn list(&self, prefix: &str) -> BoxFuture<'_, Result<Vec<String>, StoreError>> {
        self.run_on(
            prefix,
            |prefix| Keys::Prefix(prefix),
            Access::Read,
            |store, prefix| async move { store.list(&prefix).await },
        )
    }

    fn get_latest(&self, key: &str) -> BoxFuture<'_, Result<Option<Entry>, StoreError>> {
        self.run_on(key, |key| Keys::One(key), Access::Read, |store, key| async move { store.get_latest(&key).await })
    }

    fn get_many<'a>(&'a self, keys: &'a [Arc<str>]) -> BoxFuture<'a, Result<Reads, StoreError>> {
        let keys = keys.to_vec();
        let guard = self.guard.clone();
        self.run(|store| async move {
            if let Some(guard) = guard {
                for key in &keys {
                    guard.admit(Keys::One(key), Access::Read).await?;
                }
            }
            store.get_many(&keys).await
        })
    }

    fn list_latest(&self, prefix: &str) -> BoxFuture<'_, Result<Vec<String>, StoreError>> {
        self.run_on(
            prefix,
            |prefix| Keys::Prefix(prefix),
            Access::Read,
            |store, prefix| async move { store.list_latest(&prefix).await },
        )
    }

    fn list_visible(&self, prefix: &str) -> BoxFuture<'_, Result<Listing, StoreError>> {
        self.run_on(
            prefix,
            |prefix| Keys::Prefix(prefix),
            Access::Read,
            |store, prefix| async move { store.list_visible(&prefix).await },
        )
    }

    fn at_hand(&self, key: &str) -> Option<Value> {
        self.is_open(Keys::One(key), Access::Write).then(|| self.inner.at_hand(key))?
    }

    fn cas(&self, key: &str, f: CasFn) -> BoxFuture<'_, Result<CasOutcome, StoreError>> {
        let span = tracing::debug_span!("cas", key);
        let key = key.to_owned();
        Box::pin(async move { cas_here(self, &key, f).await }.instrument(span))
    }

    fn cas_with(&self, key: &str, decide: Decide) -> BoxFuture<'_, Result<CasOutcome, StoreError>> {
        self.run_on(
            key,
            |key| Keys::One(key),
            Access::Write,
            move |store, key| async move { store.cas_with(&key, decide).await },
        )
    }

    fn join(&self, key: &str, delta: Value) -> BoxFuture<'_, Result<CasOutcome, StoreError>> {
        self.run_on(
            key,
            |key| Keys::One(key),
            Access::Write,
            move |store, key| async move { store.join(&key, delta).await },
        )
    }

    fn delete(&self, key: &str) -> BoxFuture<'_, Result<(), StoreError>> {
        self.run_on(key, |key| Keys::One(key), Access::Delete, |store, key| async move { store.delete(&key).await })
    }

    fn replace(&self, key: &str, version: u64, value: Option<Value>) -> BoxFuture<'_, Result<bool, StoreError>> {
        self.run_on(
            key,
            |key| Keys::One(key),
            if value.is_some() { Access::Write } else { Access::Delete },
            move |store, key| async move { store.replace(&key, version, value).await },
        )
    }

    fn confirmer(&self) -> Option<Box<dyn Confirmer>> {
        let system = self.node.system.upgrade()?;
        let commands = self.node.commands.upgrade()?;
        let store = self.node.store.upgrade()?;
        Some(Box::new(Node { system, commands, store, writer: self.node.writer.clone() }))
    }

    fn watch_key(&self, key: &str) -> Watch {
        self.watch(key, |key| Keys::One(key), |store, key| store.watch_key(key))
    }

    fn watch_prefix(&self, prefix: &str) -> Watch {
        self.watch(prefix, |prefix| Keys::Prefix(prefix), |store, prefix| store.watch_prefix(prefix))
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
