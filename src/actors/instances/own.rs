//! The actors that the application has declared for this node's instance in one ring.

use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use tokio::sync::{Mutex, OnceCell};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::identity::actor_number;
use super::{InstanceActorError, InstanceActors};
use crate::task::watch;

/// The time limit of a stop. It covers the wait for unfinished handlers, and the closing of the connections.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) struct OwnActors {
    pub(super) slots: Box<[Slot]>,
    /// Notified when an actor has started.
    pub(super) started: watch::Sender<()>,
    /// Set once the port is open.
    pub(super) open_port: OnceCell<OpenPort>,
    /// Cancelled when the node has left its rings, or has ended.
    pub(super) stopping: CancellationToken,
    /// The tasks of the actors.
    pub(super) hosts: TaskTracker,
    /// The task of the port, which ends after them.
    pub(super) port: TaskTracker,
}

/// The properties of the shared port, which the first actor to start has chosen.
pub(super) struct OpenPort {
    pub(super) number: u16,
    pub(super) is_loopback: bool,
    pub(super) requires_key: bool,
}

/// A declared actor.
pub(super) struct Slot {
    pub(super) name: String,
    pub(super) number: u32,
    /// Locked during a start.
    pub(super) starting: Mutex<()>,
    /// Set once the actor has loaded for the first time.
    pub(super) handle: OnceLock<InstanceActors>,
}

impl OwnActors {
    pub(crate) fn new(names: Option<&BTreeSet<String>>) -> Arc<Self> {
        let slot = |name: &String| Slot {
            name: name.clone(),
            number: actor_number(name),
            starting: Mutex::default(),
            handle: OnceLock::new(),
        };
        let actors = Self {
            slots: names.into_iter().flatten().map(slot).collect(),
            started: watch::Sender::new(()),
            open_port: OnceCell::new(),
            stopping: CancellationToken::new(),
            hosts: TaskTracker::new(),
            port: TaskTracker::new(),
        };
        // A closed tracker still accepts tasks, and a wait for it ends as soon as it has none.
        actors.hosts.close();
        actors.port.close();
        Arc::new(actors)
    }

    pub(super) fn slot(&self, name: &str) -> Option<&Slot> {
        self.slots.iter().find(|slot| slot.name == name)
    }

    /// Returns the handle of an actor that has started.
    pub(crate) fn get(&self, name: &str) -> Result<InstanceActors, InstanceActorError> {
        let handle = self.slot(name).and_then(|slot| slot.handle.get());
        handle.cloned().ok_or_else(|| InstanceActorError::NotStarted(name.to_owned()))
    }

    /// Returns the name of an actor that has not started yet.
    pub(crate) fn missing(&self) -> Option<&str> {
        self.slots.iter().find(|slot| slot.handle.get().is_none()).map(|slot| slot.name.as_str())
    }

    pub(crate) async fn all_started(self: Arc<Self>) {
        let _ = self.started.subscribe().wait_for(|()| self.missing().is_none()).await;
    }

    /// Returns a future that never completes, and that stops the actors when it is dropped with the node.
    pub(crate) fn stop_when_dropped(&self) -> impl Future<Output = ()> + use<> {
        let guard = self.stopping.clone().drop_guard();
        async move {
            let _guard = guard;
            std::future::pending::<()>().await;
        }
    }

    /// Stops the actors and closes their port. Returns `false` if that did not finish in time.
    pub(crate) async fn stop(&self) -> bool {
        self.stopping.cancel();
        let stopped = async {
            self.hosts.wait().await;
            self.port.wait().await;
        };
        timeout(STOP_TIMEOUT, stopped).await.is_ok()
    }
}
