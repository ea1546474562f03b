//! An instance as readers of a ring see it.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::Serialize;

use crate::ring::desc::{Instance, InstanceState};

/// An instance in a [`Snapshot`](crate::ring::Snapshot). Its heartbeat is available separately, from
/// [`Snapshot::heartbeat`](crate::ring::Snapshot::heartbeat).
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct RingInstance {
    /// The instance's id.
    #[serde(serialize_with = "crate::ring::desc::serialize_text")]
    pub id: Arc<str>,
    /// The instance's address, as `host:port`.
    #[serde(serialize_with = "crate::ring::desc::serialize_text")]
    pub addr: Arc<str>,
    /// The failure domain, or empty for none.
    #[serde(serialize_with = "crate::ring::desc::serialize_text")]
    pub zone: Arc<str>,
    /// The lifecycle state. Never LEFT.
    pub state: InstanceState,
    /// The time of first registration, in Unix seconds, or 0 if unknown.
    pub registered_timestamp: i64,
    /// Whether the instance is read-only.
    pub read_only: bool,
    /// When `read_only` last changed, in Unix seconds, or 0 if never or unknown.
    pub read_only_updated_timestamp: i64,
    /// Versions of application features, by feature id.
    pub versions: BTreeMap<u64, u64>,
    /// The tokens that the instance claims, including contested ones.
    #[serde(serialize_with = "crate::ring::desc::serialize_tokens")]
    pub tokens: Arc<[u32]>,
}

impl RingInstance {
    /// Returns `true` if both claim the same tokens. Takes constant time if the lists are shared.
    pub(crate) fn same_tokens(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.tokens, &other.tokens) || self.tokens == other.tokens
    }

    pub(crate) fn new(id: &Arc<str>, instance: &Instance) -> Self {
        Self {
            id: id.clone(),
            addr: instance.addr.clone(),
            zone: instance.zone.clone(),
            state: instance.state,
            registered_timestamp: instance.registered_timestamp,
            read_only: instance.read_only,
            read_only_updated_timestamp: instance.read_only_updated_timestamp,
            versions: instance.application_versions().collect(),
            tokens: instance.tokens.clone(),
        }
    }
}
