//! What a comparison of the two stores says.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::kv::StoreKind;
use crate::ring::RingParity;
use crate::ring::parity::{Ids, Sides};

/// How the two stores compared at one moment.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ParityReport {
    /// When, in milliseconds since the Unix epoch.
    pub at_unix_ms: u64,
    /// The store that is read.
    pub primary: StoreKind,
    /// The other one.
    pub secondary: StoreKind,
    /// Whether both stores were listed and read. `false`: the other one was compared with what this node was shown.
    pub thorough: bool,
    /// Whether both hold the same, but for heartbeats, tombstones of what the other one does not have either, and what
    /// is on its way.
    pub equal: bool,
    /// Whether the secondary has all that the primary has. It may have more.
    pub secondary_has_all: bool,
    /// Keys in each.
    pub keys: Sides<usize>,
    /// Keys that only the primary has.
    pub only_primary: Ids,
    /// Keys that only the secondary has. Not always looked for when not thorough, and then at most 64 of those that
    /// this node was never shown.
    pub only_secondary: Ids,
    /// Keys that could not be read in one of them, although it answers: their values do not decode, or are refused. The
    /// others are compared all the same.
    pub unreadable: Ids,
    /// The rings, by key.
    pub rings: BTreeMap<String, RingParity>,
    /// Other values that differ, by key.
    pub values: BTreeMap<String, ValueParity>,
    /// The largest part of the circle, 0 to 1, whose first owner a flip would change.
    pub ownership_delta: f64,
    /// The largest part of the circle whose replicas a flip would change.
    pub replica_set_delta: f64,
}

/// How a value that is not a ring compares.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ValueParity {
    /// Entries of the primary's value that the secondary lacks, or has older. Tombstones count where they hide
    /// something.
    pub missing_in_secondary: usize,
    /// Entries of the secondary's value that the primary lacks, or has older.
    pub missing_in_primary: usize,
}
