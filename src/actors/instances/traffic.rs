//! The figures behind the metrics of asks to instances.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;

use crate::actors::messages::calls::Calls;
use crate::actors::messages::mailbox::{Mailbox, Traffic};

/// The figures of one ring on this node, by the actors' names. They outlive the handles, so no counter falls.
#[derive(Default)]
pub(crate) struct RingTraffic(Mutex<BTreeMap<String, Arc<ActorTraffic>>>);

/// The figures that an actor and the gateways of the same name share.
#[derive(Default)]
pub(crate) struct ActorTraffic {
    pub(crate) calls: Calls,
    /// Set once the actor has started on this node.
    pub(super) mailbox: OnceLock<Arc<Mailbox>>,
}

impl RingTraffic {
    pub(super) fn of(&self, actor: &str) -> Arc<ActorTraffic> {
        self.0.lock().entry(actor.to_owned()).or_default().clone()
    }

    pub(crate) fn by_actor(&self) -> BTreeMap<String, Arc<ActorTraffic>> {
        self.0.lock().clone()
    }
}

impl ActorTraffic {
    /// Returns `None` if the node has only gateways of this name.
    pub(crate) fn received(&self) -> Option<Traffic> {
        Some(self.mailbox.get()?.traffic())
    }
}
