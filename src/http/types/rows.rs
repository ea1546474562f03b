//! The request and response bodies for replicated rows.

use annulus_core::rows_status::RowsStatus;
use serde::{Deserialize, Serialize};

/// The response to `GET /api/v1/rows`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct RowSets {
    /// The sets of replicated rows that run on this node.
    pub rows: Vec<RowsStatus>,
}

/// The body of `POST /api/v1/rings/{name}/rows/{rows}/accept-loss`.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LostDisks {
    /// The ids of the disks that are lost for good.
    pub disks: Vec<String>,
}

/// The response to `POST /api/v1/rings/{name}/rows/{rows}/found` and `…/accept-loss`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct RowsProgress {
    /// Whether the step has finished. If not, repeat the request to keep waiting.
    pub finished: bool,
    /// The state of the rows.
    #[serde(flatten)]
    pub status: RowsStatus,
}
