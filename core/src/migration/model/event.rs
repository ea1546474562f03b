//! Migration events for logs and subscribers.

use std::fmt;
use std::time::Duration;

use super::view::Phase;
use crate::escape::quoted;
use crate::kv::StoreName;
use crate::plural::{count, counted};
use crate::wording::percent;

/// An event in a migration.
///
/// [`name`](Self::name) returns the identifier used in logs, the API and the documentation. `Display` gives a message
/// for people.
#[derive(Clone, Debug, PartialEq, strum::EnumCount)]
pub enum MigrationEvent {
    /// Writes now go to both stores.
    MirrorEnabled,
    /// Writes now go only to the primary. Writes already in the outbox are still sent.
    MirrorDisabled,
    /// The backfill started copying all keys from the primary to the secondary.
    BackfillStarted,
    /// The backfill finished: every key of the primary is in the secondary.
    BackfillVerified {
        /// The number of keys checked.
        keys: usize,
        /// The number of keys that had data missing in the secondary.
        joined: usize,
    },
    /// The backfill finished but skipped values that are too large for the secondary.
    BackfillIncomplete {
        /// The secondary store.
        store: StoreName,
        /// The number of keys checked.
        keys: usize,
        /// The number of keys that are complete in the secondary.
        done: usize,
        /// The first few skipped keys, with their sizes.
        too_large: String,
    },
    /// A key cannot be copied although both stores are reachable: it is unreadable, or the secondary does not retain
    /// the data written to it. The backfill retries with backoff, and the `backfill` gate stays closed until it
    /// succeeds.
    KeyNotCopied {
        /// The key.
        key: String,
        /// Why the key cannot be copied.
        reason: String,
    },
    /// A value in the primary exceeds 80 % of the secondary's size limit.
    ValueLarge {
        /// The secondary store.
        store: StoreName,
        /// The key.
        key: String,
        /// The value's size in that store, in bytes.
        size: usize,
        /// The size limit, in bytes.
        limit: usize,
    },
    /// A value in the primary exceeds the secondary's size limit.
    ValueTooLarge {
        /// The secondary store.
        store: StoreName,
        /// The key.
        key: String,
        /// The value's size in that store, in bytes.
        size: usize,
        /// The size limit, in bytes.
        limit: usize,
    },
    /// A value that was too large now fits.
    ValueFits {
        /// The secondary store.
        store: StoreName,
        /// The key.
        key: String,
    },
    /// A queued write was dropped because its key had been deleted.
    DeletedKeyLeft {
        /// The store that the write was queued for.
        store: StoreName,
        /// The key.
        key: String,
    },
    /// A value in the secondary held data that the primary had removed, and was made equal to the primary's.
    KeyRepaired {
        /// The secondary store.
        store: StoreName,
        /// The key.
        key: String,
    },
    /// A flip needs a write that has been queued for longer than tombstones last. It is sent even if the store that
    /// acknowledged it cannot confirm it.
    OldWriteSent {
        /// The new primary.
        store: StoreName,
        /// The key.
        key: String,
    },
    /// A store was restored from a snapshot or lost its data.
    StoreWentBack {
        /// The store.
        store: StoreName,
    },
    /// This node's phase changed.
    Phase {
        /// The previous phase.
        from: Phase,
        /// The new phase.
        to: Phase,
    },
    /// A gate opened. Reported while mirroring is on or a flip is pending.
    GateOpened {
        /// The gate's name.
        gate: String,
        /// A description of the gate's state.
        reason: String,
    },
    /// A gate closed or became unknown. Reported while mirroring is on or a flip is pending.
    GateClosed {
        /// The gate's name.
        gate: String,
        /// Why the gate is closed.
        reason: String,
    },
    /// The outbox reached a new maximum length. Reported each time the length doubles.
    OutboxHighWater {
        /// The number of queued keys.
        keys: usize,
        /// The age of the oldest queued write.
        oldest: Duration,
    },
    /// A flip was requested. The node copies its last known values to the new primary before switching.
    FlipBegun {
        /// The current primary.
        from: StoreName,
        /// The new primary.
        to: StoreName,
    },
    /// A flip is blocked by a closed gate or because the new primary does not accept the copied values. It stays
    /// pending and continues automatically when the blocker clears.
    FlipHeld {
        /// The store that should become primary.
        to: StoreName,
        /// The blocker.
        reason: String,
    },
    /// The operator let a pending flip pass a gate.
    GateOverridden {
        /// The gate's name.
        gate: String,
        /// The operator's reason.
        reason: String,
    },
    /// A newer runtime configuration cancelled a pending flip.
    FlipCancelled {
        /// The store that stays primary.
        stays: StoreName,
    },
    /// Reads and writes now use the new primary.
    Flipped {
        /// The old primary.
        from: StoreName,
        /// The new primary.
        to: StoreName,
        /// The time from the request to the switch.
        took: Duration,
        /// The number of flips on this node, including this one.
        generation: u64,
    },
    /// The node started merging the secondary's data into the primary, either on request or because the primary is a
    /// gossip store with no live data.
    RestoreStarted {
        /// The secondary store.
        from: StoreName,
    },
    /// The secondary did not respond in time. The node continues with an empty primary and completes the restore later.
    RestoreDelayed {
        /// The secondary store.
        from: StoreName,
        /// The last error.
        reason: String,
    },
    /// The restore finished: the secondary's data is in the primary.
    Restored {
        /// The secondary store.
        from: StoreName,
        /// The number of keys restored.
        keys: usize,
        /// The first few keys that could not be read or written, with the reasons. Empty if there were none.
        left_out: String,
    },
    /// A runtime configuration was rejected as a whole. Nothing changed.
    RuntimeRefused {
        /// Why it was rejected.
        reason: String,
    },
    /// The secondary has all the data that this node has seen in the primary.
    ParityRegained {
        /// The secondary store.
        store: StoreName,
    },
    /// The secondary is missing data.
    ParityLost {
        /// The secondary store.
        store: StoreName,
        /// The fraction of the token space, from 0 to 1, whose owner a flip would change.
        ownership_delta: f64,
    },
    /// A store is reachable again and all writes queued for it have been delivered.
    OutboxDrained {
        /// The store that recovered.
        store: StoreName,
    },
    /// The shutdown finished.
    ShutdownDrained {
        /// The number of keys whose queued writes were not delivered.
        left: usize,
    },
}

impl MigrationEvent {
    /// Returns the event's machine-readable name, such as `flip_held`.
    #[must_use]
    pub const fn name(&self) -> &'static str {
        match self {
            Self::MirrorEnabled => "mirror_enabled",
            Self::MirrorDisabled => "mirror_disabled",
            Self::BackfillStarted => "backfill_started",
            Self::BackfillVerified { .. } => "backfill_verified",
            Self::BackfillIncomplete { .. } => "backfill_incomplete",
            Self::KeyNotCopied { .. } => "key_not_copied",
            Self::ValueLarge { .. } => "value_large",
            Self::ValueTooLarge { .. } => "value_too_large",
            Self::ValueFits { .. } => "value_fits",
            Self::DeletedKeyLeft { .. } => "deleted_key_left",
            Self::KeyRepaired { .. } => "key_repaired",
            Self::OldWriteSent { .. } => "old_write_sent",
            Self::StoreWentBack { .. } => "store_went_back",
            Self::Phase { .. } => "phase",
            Self::GateOpened { .. } => "gate_opened",
            Self::GateClosed { .. } => "gate_closed",
            Self::OutboxHighWater { .. } => "outbox_high_water",
            Self::FlipBegun { .. } => "flip_begun",
            Self::FlipHeld { .. } => "flip_held",
            Self::GateOverridden { .. } => "gate_overridden",
            Self::FlipCancelled { .. } => "flip_cancelled",
            Self::Flipped { .. } => "flipped",
            Self::RestoreStarted { .. } => "restore_started",
            Self::RestoreDelayed { .. } => "restore_delayed",
            Self::Restored { .. } => "restored",
            Self::RuntimeRefused { .. } => "runtime_refused",
            Self::ParityRegained { .. } => "parity_regained",
            Self::ParityLost { .. } => "parity_lost",
            Self::OutboxDrained { .. } => "outbox_drained",
            Self::ShutdownDrained { .. } => "shutdown_drained",
        }
    }
}

impl fmt::Display for MigrationEvent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::MirrorEnabled => f.write_str("mirroring is on"),
            Self::MirrorDisabled => f.write_str("mirroring is off"),
            Self::BackfillStarted => f.write_str("backfill started: copying all keys to the secondary store"),
            Self::BackfillVerified { keys, joined } => {
                write!(f, "backfill finished: {} checked, {joined} updated, all verified", count(keys, "key"))
            }
            Self::BackfillIncomplete { store, keys, done, too_large } => {
                write!(
                    f,
                    "backfill incomplete: {store} has {done} of {}; too large to copy: {too_large}",
                    count(keys, "key")
                )
            }
            Self::KeyNotCopied { key, reason } => {
                write!(f, "{} cannot be copied, which blocks the backfill: {reason}", quoted(key))
            }
            Self::ValueLarge { store, key, size, limit } => {
                write!(f, "the value of {} is near the limit of {store}: {size} bytes (limit {limit})", quoted(key))
            }
            Self::ValueTooLarge { store, key, size, limit } => {
                write!(f, "the value of {} is too large for {store}: {size} bytes (limit {limit})", quoted(key))
            }
            Self::ValueFits { store, key } => write!(f, "the value of {} fits {store} now", quoted(key)),
            Self::DeletedKeyLeft { store, key } => {
                write!(f, "dropped a queued write of {} to {store} because the key was deleted", quoted(key))
            }
            Self::KeyRepaired { store, key } => {
                write!(f, "made {} in {store} equal to the primary's value", quoted(key))
            }
            Self::OldWriteSent { store, key } => write!(
                f,
                "sending an old write of {} to {store}; if the other store is down, it may undo a removal",
                quoted(key)
            ),
            Self::StoreWentBack { store } => write!(f, "{store} was restored or wiped; comparing the stores"),
            Self::Phase { from, to } => write!(f, "from stage {} to {}", from.as_str(), to.as_str()),
            Self::GateOpened { gate, reason } => write!(f, "gate {gate} is open: {reason}"),
            Self::GateClosed { gate, reason } => write!(f, "gate {gate} is not open: {reason}"),
            Self::OutboxHighWater { keys, oldest } => {
                write!(
                    f,
                    "{} queued in the outbox, the oldest for {} s",
                    counted(keys, "key is", "keys are"),
                    oldest.as_secs()
                )
            }
            Self::FlipBegun { from, to } => write!(f, "flip from {from} to {to} started"),
            Self::FlipHeld { to, reason } => write!(f, "flip to {to} is blocked: {reason}"),
            Self::GateOverridden { gate, reason } => write!(f, "gate {gate} was overridden: {reason:?}"),
            Self::FlipCancelled { stays } => write!(f, "flip cancelled, {stays} stays primary"),
            Self::Flipped { from, to, took, .. } => write!(f, "flipped from {from} to {to} in {took:?}"),
            Self::RuntimeRefused { reason } => write!(f, "runtime config refused: {reason}"),
            Self::RestoreStarted { from } => write!(f, "restoring data from {from} into the primary store"),
            Self::RestoreDelayed { from, reason } => write!(
                f,
                "memberlist is empty and the restore from {from} timed out; this node starts without that data and \
                 restores it later: {reason}"
            ),
            Self::Restored { from, keys, left_out } if left_out.is_empty() => {
                write!(f, "restored {} from {from} into the primary store", count(keys, "key"))
            }
            Self::Restored { from, keys, left_out } => {
                write!(f, "restored {} from {from} into the primary store; skipped: {left_out}", count(keys, "key"))
            }
            Self::ParityRegained { store } => write!(f, "{store} has all the data that this node has seen"),
            Self::ParityLost { store, ownership_delta } => {
                let moved = percent(*ownership_delta);
                write!(f, "{store} differs from the primary store: a flip would move {moved} of the ring")
            }
            Self::OutboxDrained { store } => write!(f, "{store} is reachable again and has all queued writes"),
            Self::ShutdownDrained { left } => {
                write!(f, "outbox drained for shutdown, {} not delivered", count(left, "key"))
            }
        }
    }
}
