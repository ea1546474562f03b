//! The condition of a write, and the check that the store can decide it for the whole fleet.

use annulus_core::kv::StoreKind;

use crate::http::call::Call;
use crate::http::error::ApiError;
use crate::node::Node;

/// The header that marks a condition as local.
const HEADER: &str = "annulus-condition";

const REMEDY: &str = "To check only this node's copy, send the header `Annulus-Condition: local`, or pass --local to \
                      `annulus kv put`";

/// The version that a key must have for a write to succeed.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Condition {
    /// 0 stands for a missing key.
    pub(crate) version: u64,
    /// Whether the client accepts that the same condition can hold on several nodes at once.
    pub(crate) is_local: bool,
}

impl Condition {
    /// Reads the parameter `version` and the header.
    pub(super) fn of_request(call: &Call) -> Result<Option<Self>, ApiError> {
        let is_local = match call.headers().get(HEADER) {
            None => false,
            Some(value) if value == "local" => true,
            Some(_) => return Err(ApiError::bad_request("the header Annulus-Condition takes only the value `local`")),
        };
        Ok(call.number("version")?.map(|version| Self { version, is_local }))
    }

    /// Fails if a write with the same condition could also succeed through another node.
    pub(super) async fn check_fleet(self, node: &Node) -> Result<(), ApiError> {
        self.check_primary(node)?;
        if !self.is_local && node.may_be_split().await? {
            return Err(ApiError::unavailable(format!(
                "a conditional write is refused, because other nodes may be writing to another store than {}. Retry \
                 when `annulus status` shows one store on all nodes. {REMEDY}",
                node.written_store()
            )));
        }
        Ok(())
    }

    /// Like [`Condition::check_fleet`], for this node's own primary. Does no I/O.
    pub(super) fn check_primary(self, node: &Node) -> Result<(), ApiError> {
        if !self.is_local && node.written_store() == StoreKind::Memberlist {
            // 409 would tell the client that another writer has won.
            return Err(ApiError::unprocessable(format!(
                "a conditional write is refused in gossip, where writes with the same condition can succeed on several \
                 nodes. {REMEDY}"
            )));
        }
        Ok(())
    }
}
