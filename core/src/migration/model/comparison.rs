//! The result of comparing the two stores.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::kv::StoreName;
use crate::ring::RingParity;
use crate::ring::parity::{Ids, Sides};

/// The result of one comparison of the primary and secondary stores.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ParityReport {
    /// The time of the comparison, in milliseconds since the Unix epoch.
    pub at_unix_ms: u64,
    /// The store that serves reads.
    pub primary: StoreName,
    /// The store that receives mirrored writes.
    pub secondary: StoreName,
    /// Whether both stores were listed and read in full. If `false`, the secondary was compared with the rings that
    /// this node has seen, and the results for all other keys are from the last full comparison.
    pub thorough: bool,
    /// Whether both stores hold the same data. Ignores heartbeats, in-flight writes that change no owner, and
    /// tombstones of entries that the other store also lacks.
    pub equal: bool,
    /// Whether the secondary has all of the primary's data. It may have more.
    pub secondary_has_all: bool,
    /// The number of keys in each store.
    pub keys: Sides<usize>,
    /// Keys that only the primary has.
    pub only_primary: Ids,
    /// Keys that only the secondary has.
    pub only_secondary: Ids,
    /// Keys that could not be decoded, or whose read was rejected, in a reachable store. The other keys are still
    /// compared.
    pub unreadable: Ids,
    /// The comparison of each ring, by key.
    pub rings: BTreeMap<String, RingParity>,
    /// Non-ring values that differ, by key.
    pub values: BTreeMap<String, ValueParity>,
    /// The fraction of the token space, from 0 to 1, whose first owner a flip would change. The maximum over all rings.
    pub ownership_delta: f64,
    /// The fraction of the token space whose replica set a flip would change. The maximum over all rings.
    pub replica_set_delta: f64,
}

/// The differences between the two stores in one non-ring value.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ValueParity {
    /// The number of the primary's entries that are missing or older in the secondary. A tombstone counts only if it
    /// would remove a live entry.
    pub missing_in_secondary: usize,
    /// The number of the secondary's entries that are missing or older in the primary.
    pub missing_in_primary: usize,
}
