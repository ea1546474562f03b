//! The response bodies for shard tables.

use serde::{Deserialize, Serialize};

use crate::sharding::ShardingStatus;

/// The response to `GET /api/v1/shards`, `DELETE /api/v1/shards/drain`, `/api/v1/shards/balancing/pause` and
/// `/api/v1/shards/leases`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ShardTables {
    /// The ID of the node that responded.
    pub node: String,
    /// The selected tables, as that node knows them.
    pub tables: Vec<ShardingStatus>,
}

/// The response to `PUT /api/v1/shards/drain`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ShardDrain {
    /// Whether all of this node's shards have moved to other instances. If not, repeat the request to keep waiting.
    pub finished: bool,
    /// The tables that are being drained.
    #[serde(flatten)]
    pub status: ShardTables,
}
