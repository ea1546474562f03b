//! Checks the settings of a set of rows, and starts it on an instance or a gateway.

use std::panic::AssertUnwindSafe;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use annulus_core::rows::model::any_store::AnyStore;
use annulus_core::rows::model::layout::{MIN_REPLICAS, Replication};
use annulus_core::rows::procedures::{Rows, Settings};
use futures_util::FutureExt as _;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::RowSet;
use super::actor::RowsActor;
use super::host::{NodeHost, Omitted};
use super::registry::RingRows;
use super::store::LentStore;
use crate::actors::heartbeat::shared::HeartbeatShared;
use crate::actors::instances::{InstanceActorError, InstanceActors};
use crate::actors::ring::watcher::shared::RingShared;
use crate::actors::sharding::registry::Registry;
use crate::task::{self, Spawner};

/// The delay before a gateway's task restarts after a panic.
const RESTART_DELAY: Duration = Duration::from_secs(1);

/// The application's settings, and the parts of the node that the rows use.
pub(crate) struct Setup {
    pub(crate) name: String,
    pub(crate) omitted: Omitted,
    pub(crate) node: Arc<Registry>,
    pub(crate) ring: Arc<RingShared>,
    pub(crate) registry: Arc<RingRows>,
    /// `None` if the node only reads the ring.
    pub(crate) instance: Option<Arc<HeartbeatShared>>,
}

impl Setup {
    /// Checks the settings that instances and gateways have in common.
    pub(crate) fn check(&self) -> Result<(), InstanceActorError> {
        let factor = self.replication().factor;
        if factor < MIN_REPLICAS {
            let reason = format!(
                "is {factor} in ring {:?}, but replicated rows need at least {MIN_REPLICAS} to survive a lost disk",
                self.ring.name
            );
            return Err(self.invalid("replication_factor", reason));
        }
        Ok(())
    }

    /// Starts a gateway's task, which runs until the guard is dropped or the node has ended.
    pub(crate) fn start_gateway(&self, actors: InstanceActors) -> (Arc<RowSet>, DropGuard) {
        let host = self.host(actors, None);
        let set = self.set(Rows::gateway(host.clone(), self.settings()), host, None);
        self.registry.add(&set);
        let dropped = CancellationToken::new();
        task::spawn(run_gateway(set.clone(), dropped.clone()));
        (set, dropped.drop_guard())
    }

    /// Checks the settings of an instance, and returns the loader of its actor.
    pub(crate) fn into_loader(self, store: Arc<dyn AnyStore>) -> Result<Arc<Loader>, InstanceActorError> {
        self.check()?;
        let ring = &self.ring.name;
        if !self.registry.is_declared(&self.name) {
            let advice = "call NodeBuilder::replicated_rows, or use start_gateway";
            return Err(self.invalid("name", format!("is not declared for ring {ring:?}; {advice}")));
        }
        let store = Arc::new(LentStore::new(store, Spawner::on(Handle::current())));
        Ok(Arc::new(Loader { setup: self, store, set: OnceLock::new() }))
    }

    fn host(&self, actors: InstanceActors, instance: Option<Arc<HeartbeatShared>>) -> Arc<NodeHost> {
        Arc::new(NodeHost {
            node: self.node.clone(),
            ring: self.ring.clone(),
            instance,
            actors,
            spawner: Spawner::on(Handle::current()),
            rng: Mutex::new(self.node.env.rng()),
            omitted: self.omitted.clone(),
            has_read_ring: false.into(),
            registry: Arc::downgrade(&self.registry),
        })
    }

    fn set(&self, rows: Arc<Rows>, host: Arc<NodeHost>, store: Option<Arc<LentStore>>) -> Arc<RowSet> {
        let requests = self.registry.requests(&self.name);
        Arc::new(RowSet { name: self.name.clone(), rows, requests, host, store, actor: Mutex::default() })
    }

    fn settings(&self) -> Settings {
        Settings {
            ring: self.ring.name.clone(),
            name: self.name.clone(),
            replication: self.replication(),
            founds_by_itself: self.node.config.founds_rows(),
        }
    }

    fn replication(&self) -> Replication {
        let snapshot = self.ring.snapshot.load();
        let options = snapshot.options();
        Replication {
            factor: options.replication_factor,
            has_zones: options.zone_awareness,
            placement: options.placement,
        }
    }

    fn invalid(&self, setting: &'static str, reason: String) -> InstanceActorError {
        InstanceActorError::Invalid { actor: self.name.clone(), setting, reason }
    }
}

async fn run_gateway(set: Arc<RowSet>, dropped: CancellationToken) {
    let restarting = async {
        while AssertUnwindSafe(set.clone().run()).catch_unwind().await.is_err() {
            tracing::error!(ring = set.ring(), rows = %set.name, "the gateway's task panicked; restarting it");
            tokio::time::sleep(RESTART_DELAY).await;
        }
    };
    tokio::select! {
        biased;
        () = dropped.cancelled() => {}
        () = set.ended() => {}
        () = restarting => {}
    }
}

/// Creates an instance's actor, at the start and after each failure. Dropping it closes the store.
pub(crate) struct Loader {
    setup: Setup,
    store: Arc<LentStore>,
    set: OnceLock<Arc<RowSet>>,
}

impl Loader {
    /// Only the first load reads the store's record.
    pub(crate) async fn load(self: Arc<Self>, actors: InstanceActors) -> Result<RowsActor, String> {
        if let Some(set) = self.set.get() {
            return Ok(RowsActor(set.clone()));
        }
        let setup = &self.setup;
        let host = setup.host(actors.clone(), setup.instance.clone());
        let id = &setup.node.config.node.id;
        let rows = Rows::instance(host.clone(), setup.settings(), id, self.store.clone()).await?;
        let weak = Arc::downgrade(&rows);
        actors.answer_for_disk(move || weak.upgrade()?.disk());
        let set = self.set.get_or_init(|| setup.set(rows, host, Some(self.store.clone())));
        Ok(RowsActor(set.clone()))
    }

    /// Makes the rows part of the node, once their actor has started.
    pub(crate) fn register(&self) -> Result<Arc<RowSet>, InstanceActorError> {
        let set = self.set.get().ok_or(InstanceActorError::Closed)?;
        self.setup.registry.add(set);
        Ok(set.clone())
    }
}

impl Drop for Loader {
    fn drop(&mut self) {
        self.store.close();
    }
}
