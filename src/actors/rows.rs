//! Runs the procedures of replicated rows on a node. All decisions are in [`annulus_core::rows`].
//!
//! An instance runs them in one of its [actors](super::instances), and a gateway in a task. Both are on the
//! application's runtime. The state is in a [`RowSet`], which outlives their restarts.

pub(crate) mod actor;
pub(crate) mod host;
pub(crate) mod registry;
mod reports;
pub(crate) mod requests;
pub(crate) mod setup;
mod store;

use std::sync::Arc;

use actix::Recipient;
use annulus_core::rows::procedures::Rows;
use futures_util::future::join;
use parking_lot::Mutex;

use self::host::NodeHost;
use self::requests::RequestMetrics;
use self::store::LentStore;
use super::diagnostics::exit::ended;
use super::protocol::Drill;

/// One set of rows on this node.
pub(crate) struct RowSet {
    pub(crate) name: String,
    pub(crate) rows: Arc<Rows>,
    /// Shared by all sets of this name on the node.
    pub(crate) requests: Arc<RequestMetrics>,
    host: Arc<NodeHost>,
    /// `None` on a gateway.
    store: Option<Arc<LentStore>>,
    /// The latest run of the actor.
    actor: Mutex<Option<Recipient<Drill>>>,
}

impl RowSet {
    /// Returns the name of the ring.
    pub(crate) fn ring(&self) -> &str {
        &self.host.ring.name
    }

    /// Waits until the node has ended.
    pub(crate) async fn ended(&self) {
        ended(&mut self.host.node.exit.clone()).await;
    }

    /// Runs the procedures, and wakes them when the ring changes. Never returns.
    async fn run(self: Arc<Self>) {
        join(self.rows.clone().run(), self.host.follow_ring(&self.rows)).await;
    }
}
