//! A node's shard tables, and the parts of the node that they use.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use annulus_core::claims::board_codec;
use annulus_core::kv::{Codecs, SharedStore, StoreKind, StoreName};
use annulus_core::sharding::{Input, ShardTable};
use arc_swap::ArcSwap;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::table::Table;
use crate::actors::diagnostics::events::EventHub;
use crate::actors::diagnostics::exit::Exit;
use crate::actors::gossip::shared::GossipShared;
use crate::actors::membership::members::Members;
use crate::actors::membership::shared::MembershipShared;
use crate::actors::migration::mirror::shared::MirrorShared;
use crate::config::Config;
use crate::env::Env;
use crate::stores::backend::SharedBackend;
use crate::task::watch;

/// State that survives restarts of the actor.
pub(crate) struct Registry {
    pub(crate) env: Env,
    pub(crate) config: Arc<Config>,
    pub(crate) codecs: Arc<Codecs>,
    pub(crate) events: EventHub,
    pub(crate) store: SharedStore,
    /// The application's backends.
    pub(crate) backends: BTreeMap<StoreName, SharedBackend>,
    pub(crate) gossip: Option<(Arc<GossipShared>, Arc<MembershipShared>)>,
    pub(crate) mirror: Option<Arc<MirrorShared>>,
    pub(crate) members: Arc<ArcSwap<Members>>,
    #[cfg(feature = "messages")]
    pub(crate) sockets: Arc<crate::actors::messages::sockets::Sockets>,
    pub(crate) exit: watch::Receiver<Option<Exit>>,
    /// Notified when a table is added or has new inputs.
    pub(crate) wake: Arc<Notify>,
    pub(crate) state: Mutex<RegistryState>,
}

#[derive(Default)]
pub(crate) struct RegistryState {
    tables: Vec<Arc<Table>>,
    /// Set once the node has begun to leave.
    closed: bool,
}

/// The reason why a table cannot be added.
pub(crate) enum NotAdded {
    Duplicate,
    Closed,
}

impl Registry {
    pub(crate) fn tables(&self) -> Vec<Arc<Table>> {
        self.state.lock().tables.clone()
    }

    /// Returns the table of this name if its start was dropped or refused. The node may still be leaving it.
    pub(crate) fn abandoned_table(&self, ring: &str, name: &str) -> Option<Arc<Table>> {
        let table = self.tables().into_iter().find(|table| *table.ring.name == *ring && table.name == name);
        table.filter(|table| table.is_abandoned.load(Ordering::Relaxed))
    }

    /// Adds a table. It replaces a table of the same name that this node has left.
    pub(crate) fn add(&self, table: Arc<Table>) -> Result<(), NotAdded> {
        let mut state = self.state.lock();
        if state.closed || self.exit.borrow().is_some() {
            return Err(NotAdded::Closed);
        }
        if let Some(at) = state.tables.iter().position(|known| known.key == table.key) {
            if state.tables[at].summary.borrow().left.is_none() {
                return Err(NotAdded::Duplicate);
            }
            // End the old table and clear its owners, so that remaining handles to it do not route by a stale snapshot.
            let old = state.tables.remove(at);
            old.ended.cancel();
            old.owners.store(Arc::new(ShardTable::empty(old.shards)));
        }
        self.codecs.register_key(&table.key, board_codec());
        state.tables.push(table);
        self.wake.notify_one();
        Ok(())
    }

    /// Returns the gossip store and the membership state if gossip is currently the primary store, and so carries the
    /// claims.
    pub(crate) fn primary_gossip(&self) -> Option<&(Arc<GossipShared>, Arc<MembershipShared>)> {
        let primary = self.mirror.as_ref().map_or_else(|| self.store.name(), |mirror| mirror.status.load().primary);
        self.gossip.as_ref().filter(|_| primary == StoreKind::Memberlist)
    }

    /// Keeps fast rejoining on while gossip carries the claims of a table that this node has not left.
    pub(super) fn update_fast_rejoin(&self) {
        let Some((_, membership)) = &self.gossip else { return };
        let has_table = self.tables().iter().any(|table| table.summary.borrow().left.is_none());
        membership.fast_rejoin.store(has_table && self.primary_gossip().is_some(), Ordering::Relaxed);
    }

    /// Hands off the shards of all tables concurrently. Returns a description of each failure and loss.
    pub(crate) async fn leave(&self) -> Vec<String> {
        self.state.lock().closed = true;
        let tables = self.tables();
        let begun = tokio::time::Instant::now();
        tables.iter().for_each(|table| table.send(Input::Leave));
        let mut unfinished = Vec::new();
        for table in &tables {
            // The state machine also times out after `handoff_timeout`. Wait one second longer, so that it times out
            // first.
            let deadline = begun + table.handoff_timeout + Duration::from_secs(1);
            if tokio::time::timeout_at(deadline, table.left()).await != Ok(Some(true)) {
                unfinished.push(format!("shard table {}: the handoff did not finish in time", table.name));
            }
            let losses = table.machine.lock().departure_losses();
            for loss in losses {
                tracing::warn!(table = %table.name, %loss, "shards lost state during the leave");
                unfinished.push(format!("shard table {}: {loss}", table.name));
            }
        }
        unfinished
    }
}
