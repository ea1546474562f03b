//! Migration status types for operators.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::objection::Objection;
use super::view::Phase;
use crate::escape::quoted;
use crate::kv::StoreName;
use crate::wording::list;

/// A snapshot of a multi store's state. Durations are in milliseconds.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct MigrationStatus {
    /// The current phase.
    pub phase: Phase,
    /// The store that serves reads.
    pub primary: StoreName,
    /// The store that receives mirrored writes.
    pub secondary: StoreName,
    /// Whether writes go to both stores.
    pub mirror_enabled: bool,
    /// The number of flips since this multi store started.
    pub generation: u64,
    /// The number of keys with writes queued for a store.
    pub outbox_len: usize,
    /// The age of the oldest queued write, or 0 if there is none.
    pub oldest_outbox_age_ms: u64,
    /// The delay of the last mirrored write or the age of the oldest queued write, whichever is greater.
    pub mirror_lag_ms: u64,
    /// The progress of the backfill.
    pub backfill: BackfillStatus,
    /// Values in the primary that are near or above the secondary's size limit, worst first.
    pub large_values: Vec<LargeValue>,
    /// A flip that was requested but has not completed.
    pub pending_flip: Option<PendingFlip>,
    /// The number of unfinished user operations, including held ones.
    pub in_flight: usize,
    /// The progress of a restore from the secondary into the primary, if one is running.
    pub restore: Option<RestoreStatus>,
    /// The last error of a background task. Check `outbox_len` to see whether writes are still affected.
    pub last_error_secondary: Option<String>,
    /// Whether operations are held, either until the first runtime configuration arrives or for a restore.
    pub waiting_for_runtime: bool,
    /// The number of writes delivered from the outbox.
    pub mirrored_total: u64,
    /// The number of failed delivery attempts.
    pub mirror_errors_total: u64,
    /// The number of queued writes dropped because their key was deleted, or their entries were removed.
    pub mirror_dropped_total: u64,
    /// The maximum number of keys that have been in the outbox at once.
    pub outbox_high_water: usize,
    /// The number of completed flips.
    pub flips_total: u64,
    /// The duration of the last flip, from request to switch.
    pub last_flip_took_ms: Option<u64>,
    /// The conditions for a safe flip to the secondary on this node.
    pub gates: Vec<Gate>,
    /// Whether a rollback is safe.
    pub rollback: Rollback,
    /// A summary of the last comparison of the stores.
    pub parity: Option<ParitySummary>,
    /// The error from the last comparison, if it failed.
    pub parity_error: Option<String>,
    /// The objection of a rollback to the application values, for this node's part in a guided migration.
    #[serde(skip)]
    pub(crate) unequal_values: Option<Objection>,
    /// Whether the secondary is unreachable, for the same purpose.
    #[serde(skip)]
    pub(crate) secondary_fails: bool,
}

/// A summary of the last comparison of the stores.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ParitySummary {
    /// The age of the comparison, in milliseconds.
    pub age_ms: u64,
    /// Whether both stores hold the same data.
    pub equal: bool,
    /// Whether the secondary has all of the primary's data.
    pub secondary_has_all: bool,
    /// The fraction of the token space, from 0 to 1, whose first owner a flip would change.
    pub ownership_delta: f64,
    /// The fraction of the token space whose replica set a flip would change.
    pub replica_set_delta: f64,
}

/// The progress of the backfill, which copies existing keys to the secondary.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct BackfillStatus {
    /// Whether a backfill is running.
    pub running: bool,
    /// The number of keys found by the current or last run.
    pub keys: usize,
    /// The number of keys that are complete in the secondary.
    pub done: usize,
    /// The number of keys skipped because their values are too large for the secondary.
    pub too_large: usize,
    /// Whether a full run from the current primary has finished, with every key read back and compared.
    pub verified: bool,
}

/// A flip that was requested but has not completed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PendingFlip {
    /// The store that should become primary.
    pub to: StoreName,
    /// How long the flip has been pending, in milliseconds.
    pub since_ms: u64,
    /// Why the flip has not completed.
    pub reason: String,
}

/// Converts a duration to whole milliseconds, saturating.
pub fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// The progress of a restore from the secondary into the primary.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct RestoreStatus {
    /// Whether operations are held until the restore finishes.
    pub holds: bool,
    /// How long the restore has been running, in milliseconds.
    pub since_ms: u64,
    /// The number of keys found in the secondary so far.
    pub keys: usize,
    /// The number of those keys merged into the primary.
    pub joined: usize,
    /// The first few keys that could not be read or written, each with its error.
    pub left_out: BTreeMap<String, String>,
    /// The last error from either store.
    pub last_error: Option<String>,
}

/// A value in the primary that is near or above the secondary's size limit.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct LargeValue {
    /// The value's key.
    pub key: String,
    /// The value's encoded size in the secondary, in bytes.
    pub size: usize,
    /// The secondary's size limit for this key, in bytes.
    pub limit: usize,
}

/// One condition for a safe flip to the secondary store.
///
/// The JSON form has the additional field `state`, which holds [`Gate::state`].
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub struct Gate {
    /// The gate's name, such as `parity`. `annulus explain` lists all gates.
    pub name: Cow<'static, str>,
    /// Whether the condition is met. `false` if it is violated or cannot be checked.
    pub open: bool,
    /// A human-readable description of the gate's state.
    pub reason: String,
    /// The machine-readable reason why the gate is not open.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub objection: Option<Objection>,
    /// A condition that needs attention or that will close the gate if it persists.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub warning: Option<String>,
}

/// The state of a gate. Only an open gate permits a flip.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum GateState {
    /// The condition is met.
    Open,
    /// The condition is violated.
    Closed,
    /// The condition cannot be checked, or has not been checked yet.
    Unknown,
}

impl std::fmt::Display for GateState {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Open => "open",
            Self::Closed => "closed",
            Self::Unknown => "unknown",
        })
    }
}

// Serialises the gate with the extra field `state`. The serde attributes of the other fields must match those on
// `Gate`, which read it back.
impl Serialize for Gate {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        #[derive(Serialize)]
        struct WithState<'a> {
            name: &'a str,
            open: bool,
            state: GateState,
            reason: &'a str,
            #[serde(skip_serializing_if = "Option::is_none")]
            objection: Option<&'a Objection>,
            #[serde(skip_serializing_if = "Option::is_none")]
            warning: Option<&'a str>,
        }
        let Self { name, open, reason, objection, warning } = self;
        let objection = objection.as_ref();
        let warning = warning.as_deref();
        WithState { name, open: *open, state: self.state(), reason, objection, warning }.serialize(serializer)
    }
}

/// Whether the original primary can become primary again without data loss.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase", tag = "state")]
pub enum Rollback {
    /// The old store has all the data.
    Safe,
    /// The old store may be missing recent writes. A rollback merges in the rings that this node knows and its
    /// queued writes. Other application values stay behind until the operator resolves them.
    Stale {
        /// The time since the old store last had all the data, in milliseconds.
        age_ms: u64,
    },
    /// The old store is being retired: `migration.teardown` is set, or a guided migration is sealed.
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
    /// Returns whether the gate is open, closed or unknown.
    #[must_use]
    pub const fn state(&self) -> GateState {
        match &self.objection {
            _ if self.open => GateState::Open,
            Some(objection) if objection.is_unknown() => GateState::Unknown,
            _ => GateState::Closed,
        }
    }

    /// Creates an open gate from `Ok(description)` or a closed one from `Err(objection)`.
    pub(crate) fn new(name: impl Into<Cow<'static, str>>, state: Result<String, Objection>) -> Self {
        let (reason, objection) = match state {
            Ok(reason) => (reason, None),
            Err(objection) => (objection.to_string(), Some(objection)),
        };
        Self { name: name.into(), open: objection.is_none(), reason, objection, warning: None }
    }
}

/// Maximum number of keys listed in a message.
pub(crate) const MAX_LISTED_KEYS: usize = 3;

/// Formats the first few values with their sizes.
pub(crate) fn format_large_values(values: &[LargeValue]) -> String {
    let describe =
        |LargeValue { key, size, limit }: &LargeValue| format!("{} has {size} bytes (limit {limit})", quoted(key));
    list(values.iter().map(describe), MAX_LISTED_KEYS)
}

/// Maximum number of names listed in a blocker.
const MAX_LISTED_NAMES: usize = 10;

/// Returns the number of distinct names and a list of the first few, or `None` if there are none.
pub fn summarize_names<'a>(names: impl Iterator<Item = &'a str>) -> Option<(usize, String)> {
    let names: BTreeSet<_> = names.collect();
    let shortened = names.iter().map(|name| format!("{name:.200}"));
    (!names.is_empty()).then(|| (names.len(), list(shortened, MAX_LISTED_NAMES)))
}
