//! State shared by all requests to one node.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use arc_swap::ArcSwapOption;
use tokio::sync::Mutex;

use super::auth::admin::Admin;
use super::peer_client::PeerClient;
use super::sse::Streams;
use super::types::{Durability, FleetNode};
use crate::node::Node;

/// The API's state.
pub(super) struct ApiShared {
    pub(super) node: Node,
    pub(super) admin: Admin,
    pub(super) streams: Streams,
    pub(super) fleet: FleetCache,
}

/// The result of querying all nodes. The fields are those of a [`Fleet`](super::types::Fleet).
#[derive(Clone, Default)]
pub(super) struct FleetQuery {
    pub(super) nodes: Vec<FleetNode>,
    pub(super) wrong: Vec<String>,
    pub(super) unseen: Option<String>,
    pub(super) durability: BTreeMap<String, Durability>,
}

/// Another node's verdict on itself.
pub(super) struct PeerVerdict {
    pub(super) name: String,
    pub(super) verdict: crate::node::Verdict,
    /// Whether the peer has hidden the texts that can name keys.
    pub(super) values_hidden: bool,
}

/// The cached result of the last fleet query. Clones share it.
#[derive(Clone, Default)]
pub(super) struct FleetCache {
    pub(super) client: PeerClient,
    pub(super) cached: Arc<ArcSwapOption<(Instant, Arc<FleetQuery>)>>,
    /// The least healthy peer in the last fleet query.
    pub(super) worst_peer: Arc<ArcSwapOption<PeerVerdict>>,
    /// For each ring that a peer reported as not healthy in the last fleet query, the worst verdict reported.
    pub(super) peer_rings: Arc<arc_swap::ArcSwap<Vec<crate::node::RingVerdict>>>,
    /// The uses of the old store that the migration page last listed, and when.
    pub(super) retirement: Arc<Mutex<Option<(Instant, annulus_core::migration::retirement::Retirement)>>>,
    /// Held while a query is running.
    pub(super) query_lock: Arc<Mutex<()>>,
}
