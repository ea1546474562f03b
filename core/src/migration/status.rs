//! What an operator sees.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::objection::Objection;
use super::view::Phase;
use crate::kv::StoreKind;

/// The state of a multi store at one moment. Durations are in milliseconds.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct MigrationStatus {
    /// The phase.
    pub phase: Phase,
    /// The store that is read.
    pub primary: StoreKind,
    /// The other one.
    pub secondary: StoreKind,
    /// Whether writes go to both.
    pub mirror_enabled: bool,
    /// Number of flips of this store since its start.
    pub generation: u64,
    /// Keys with something that still has to go to a store.
    pub outbox_len: usize,
    /// Age of the oldest of them; 0 when there is none.
    pub oldest_outbox_age_ms: u64,
    /// How long the last mirrored write waited, or how long the oldest waits now, whichever is more.
    pub mirror_lag_ms: u64,
    /// The backfill.
    pub backfill: BackfillStatus,
    /// Values of the primary that are near or above the limit of the other store, the worst first.
    pub large_values: Vec<LargeValue>,
    /// A flip that was asked for and has not happened.
    pub pending_flip: Option<PendingFlip>,
    /// Operations of users that have not been answered, the held ones included.
    pub in_flight: usize,
    /// What is being taken from the other store into an empty primary.
    pub restore: Option<RestoreStatus>,
    /// The last error of a background task, and `outbox_len` shows whether it still matters.
    pub last_error_secondary: Option<String>,
    /// Whether operations are held until the first runtime configuration, or for `restore`.
    pub waiting_for_runtime: bool,
    /// Writes that reached the other store.
    pub mirrored_total: u64,
    /// Attempts that failed.
    pub mirror_errors_total: u64,
    /// Writes that were not made, because their key was deleted meanwhile.
    pub mirror_dropped_total: u64,
    /// The most keys that ever waited in the outbox at once.
    pub outbox_high_water: usize,
    /// Flips that happened.
    pub flips_total: u64,
    /// How long the last one took, from request to swap.
    pub last_flip_took_ms: Option<u64>,
    /// Whether a flip to the other store is safe on this node, condition by condition.
    pub gates: Vec<Gate>,
    /// Whether the way back is open.
    pub rollback: Rollback,
    /// The last comparison of the stores.
    pub parity: Option<ParitySummary>,
    /// Why the last attempt to compare them failed, if it did.
    pub parity_error: Option<String>,
}

/// The last comparison of the stores, in short.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct ParitySummary {
    /// How long ago.
    pub age_ms: u64,
    /// Whether both hold the same.
    pub equal: bool,
    /// Whether the secondary has all that the primary has.
    pub secondary_has_all: bool,
    /// The part of the circle, 0 to 1, whose first owner a flip would change.
    pub ownership_delta: f64,
    /// The part of the circle whose replicas a flip would change.
    pub replica_set_delta: f64,
}

/// How far the backfill is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackfillStatus {
    /// Whether one is running.
    pub running: bool,
    /// Keys found so far by this run, or by the last one.
    pub keys: usize,
    /// Keys of which the other store has everything.
    pub done: usize,
    /// Keys that the other store does not take, because their values are too large for it.
    pub too_large: usize,
    /// Whether a whole run in the present direction is through, each key read back and compared.
    pub verified: bool,
}

/// A flip that waits.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PendingFlip {
    /// The store that should become primary.
    pub to: StoreKind,
    /// For how long it waits.
    pub since_ms: u64,
    /// What it waits for.
    pub reason: String,
}

/// For a status: whole milliseconds.
pub(crate) fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// What there is to see of a restore. Durations are in milliseconds.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreStatus {
    /// Whether operations wait for it.
    pub holds: bool,
    /// For how long it has been going on.
    pub since_ms: u64,
    /// Keys of the other store found so far.
    pub keys: usize,
    /// Of those, the ones that are in the primary now.
    pub joined: usize,
    /// Keys that could not be read or written, with the reason.
    pub left_out: BTreeMap<String, String>,
    /// What the store said that did not answer last.
    pub last_error: Option<String>,
}

/// A value of the primary that is near or above the limit of the other store.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LargeValue {
    /// Its key.
    pub key: String,
    /// Bytes that it has, or would have, in the other store.
    pub size: usize,
    /// The most that the other store takes for this key.
    pub limit: usize,
}

/// One condition for a flip to the other store.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Gate {
    /// Its name: `mirror`, `keys` (while there are some that do not fit), `size`, `backfill`, `outbox`, `lag`,
    /// `parity`, `primary`, `members`, `propagation`.
    pub name: Cow<'static, str>,
    /// Whether it is fulfilled.
    pub open: bool,
    /// What is so, in words.
    pub reason: String,
    /// Why it is closed, for programs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub objection: Option<Objection>,
    /// What will close it when it goes on like this, or what an operator should know although it is open.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
}

/// Whether the store that was primary before can become primary again without a loss.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase", tag = "state")]
pub enum Rollback {
    /// It has everything.
    Safe,
    /// It lacks what was written for this long. Going back joins what this node knows; what only others know comes with
    /// their own flip.
    Stale {
        /// Since it last had everything, in milliseconds.
        age_ms: u64,
    },
    /// It is being given up: `migration.teardown` is set, or a guided migration is sealed.
    Impossible,
}

impl std::fmt::Display for Rollback {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Safe => f.write_str("safe"),
            Self::Stale { age_ms } => write!(f, "stale ({} s)", age_ms / 1000),
            Self::Impossible => f.write_str("impossible"),
        }
    }
}

impl Gate {
    /// A gate that is open for this reason, or closed for that one.
    pub(crate) fn new(name: &'static str, state: Result<String, Objection>) -> Self {
        let (reason, objection) = match state {
            Ok(reason) => (reason, None),
            Err(objection) => (objection.to_string(), Some(objection)),
        };
        Self { name: name.into(), open: objection.is_none(), reason, objection, warning: None }
    }
}

/// How many keys a message names.
pub(super) const NAMED: usize = 3;

/// The first few, with their sizes.
pub(super) fn named(values: &[LargeValue]) -> String {
    let shown: Vec<_> = values
        .iter()
        .take(NAMED)
        .map(|LargeValue { key, size, limit }| format!("{key:?} has {size} bytes of at most {limit}"))
        .collect();
    let more = match values.len().saturating_sub(NAMED) {
        0 => String::new(),
        more => format!(", and {more} more"),
    };
    format!("{}{more}", shown.join(", "))
}
