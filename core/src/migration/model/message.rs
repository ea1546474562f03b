//! The inputs and outputs of the multi store's state machine. All of them are plain data.

use std::sync::Arc;
use std::time::Duration;

use super::comparison::ParityReport;
use super::config::RuntimeMulti;
use super::config::side::Side;
use super::corrections::Corrections;
use super::data_loss::DiskObjections;
use super::event::MigrationEvent;
use super::order::{Removal, Retraction};
use super::peers::Peer;
use super::record::RecordUpdate;
use super::values::Overwrite;
use super::view::View;
use crate::kv::beacons::Arrival;
use crate::kv::{Listing, StoreError, StoreName, Value};

/// The ID of a user operation, chosen by the actor. It must never be reused, even after
/// [`crate::migration::MultiCore::resume`], because writes from operations before the restart may still be in flight.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct OpId(pub u64);

/// The ID of a background task, chosen by the core. It is never reused, even after
/// [`crate::migration::MultiCore::resume`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct TaskId(pub u64);

/// The kind of a user operation. The callback of a compare-and-swap stays with the actor.
#[derive(Clone, Debug)]
pub enum OpKind {
    /// Compare-and-swap.
    Cas,
    /// Merge this value into the key.
    Join(Value),
    /// Delete the key.
    Delete,
    /// Read the key.
    Get,
    /// List keys.
    List,
}

/// The effect of a successful operation on the store where it ran.
#[derive(Clone, Debug)]
pub enum OpEffect {
    /// The store acknowledged a write of this delta.
    Written(Value),
    /// The operation succeeded without changing the store.
    Unchanged,
    /// The store acknowledged the delete of a ring, or of a value that could not be read.
    Deleted,
    /// The store acknowledged the delete of an application value.
    Removed {
        /// The entries that it held, or `None` if the key was absent.
        seen: Option<Value>,
        /// The [time](super::order::time_of) just before the delete.
        at: i64,
    },
    /// The operation was a read. Its value is reported separately, as [`Input::Delivered`].
    Read,
}

/// A listing of a registered prefix of values.
#[derive(Clone, Debug)]
pub struct PrefixListing {
    /// The listed store.
    pub side: Side,
    /// The prefix.
    pub prefix: String,
    /// Whether every node registers the prefix, even in a fleet that has only rings.
    pub is_built_in: bool,
    /// The store's response.
    pub listing: Listing,
}

/// The result of a successful task.
#[derive(Clone, Debug)]
pub enum TaskResult {
    /// A merge or a delete was acknowledged.
    Done,
    /// A merge created the key.
    Created,
    /// These entries were removed, although no operation on this node had seen them in the other store.
    Removed(Value),
    /// The store keeps these entries, so the other one needs them again.
    Kept(Value),
    /// It is too early to tell whether the store should keep the entries.
    Undecided,
    /// The key's value, or `None` if the key does not exist.
    Value(Option<Value>),
    /// The keys under the prefix.
    Keys(Vec<String>),
    /// Like `Keys`, and states whether the store hides other keys.
    Listing(PrefixListing),
    /// Whether the key exists.
    Exists(bool),
    /// One result for each key of the task, in order.
    Each(Vec<Result<Self, StoreError>>),
}

/// An event for the core to process.
#[derive(Clone, Debug)]
pub enum Input {
    /// The time returned by [`crate::migration::MultiCore::next_deadline`] was reached.
    Tick,
    /// A runtime configuration arrived. It may be the first, a changed one or a repeat.
    RuntimeLoaded(RuntimeMulti),
    /// A runtime configuration was unreadable or named an unknown store. Nothing changes. A node that is waiting for
    /// its first configuration keeps waiting, because it still does not know the primary.
    RuntimeInvalid(String),
    /// A user started an operation.
    Op {
        /// The operation's ID.
        id: OpId,
        /// The key, or the prefix for a listing.
        key: Arc<str>,
        /// The kind of operation.
        kind: OpKind,
    },
    /// The caller cancelled the operation and the actor dropped its future. A write may still have been applied.
    OpDropped {
        /// The operation's ID.
        id: OpId,
    },
    /// A compare-and-swap callback produced a delta that the store has not acknowledged yet. The core records this
    /// intent, so that the delta survives a failure of the actor or the store. Each retry sends a new intent, which
    /// replaces the previous one.
    Intent {
        /// The operation's ID.
        id: OpId,
        /// The change, relative to the value passed to the callback. For a delete, the value to delete.
        delta: Value,
    },
    /// An attempt requested by [`Output::RunOp`] finished.
    OpDone {
        /// The operation's ID.
        id: OpId,
        /// The side where it ran.
        side: Side,
        /// The result on that side.
        result: Result<OpEffect, StoreError>,
    },
    /// The response to [`Output::RunOpOnCached`].
    OpOnCachedDone {
        /// The operation's ID.
        id: OpId,
        /// The delta that the callback produced, or `None` if it kept the value or aborted.
        delta: Option<Value>,
    },
    /// This node has removed entries that a store lacked, so no operation has returned the change.
    Amended {
        /// The key.
        key: Arc<str>,
        /// The store.
        side: Side,
        /// The change, which consists of tombstones.
        delta: Value,
    },
    /// Another node's delete or removal in gossip may have discarded writes of this node.
    Discarded {
        /// The key.
        key: Arc<str>,
        /// The writes.
        change: Value,
        /// The [time](super::order::time_of) of the delete or removal.
        removed_at: i64,
        /// Whether the whole key was deleted or replaced.
        is_delete: bool,
    },
    /// A task finished. An attempt that exceeds the mirror timeout fails with [`StoreError::Timeout`].
    TaskDone {
        /// The task's ID.
        id: TaskId,
        /// The task's result.
        result: Result<TaskResult, StoreError>,
    },
    /// A watch or read delivered a value to a user.
    Delivered {
        /// The key.
        key: Arc<str>,
        /// The side that it was read from.
        side: Side,
        /// The value, or `None` if the key was reported as deleted.
        value: Option<Value>,
    },
    /// A caller requested a thorough comparison, which lists and reads both stores in full. The result is an
    /// [`Output::Parity`].
    ParityRequested {
        /// The request's ID, chosen by the actor.
        id: u64,
    },
    /// The key prefixes to migrate changed because a codec was registered.
    Prefixes(Vec<String>),
    /// An operator requested a restore, which merges the secondary's data into the primary.
    RestoreRequested,
    /// The store on this side refuses every conditional delete.
    LacksAtomicDelete(Side),
    /// The state of the gate `disks`.
    Disks(DiskObjections),
    /// An operator resolved a difference between the stores.
    Resolved,
    /// The live gossip members, including this node.
    Members(Vec<Peer>),
    /// The actor listed [`MultiConfig::shared_prefix`](crate::migration::MultiConfig::shared_prefix).
    Unmirrored {
        /// The store that was listed.
        store: StoreName,
        /// The keys that this node does not mirror, or the store's error.
        keys: Result<Vec<String>, String>,
    },
    /// The gossip delay at this node, or `None` if it is not measured.
    Arrival(Option<Arrival>),
    /// Drain the outbox and shut down.
    Shutdown {
        /// The maximum time to spend draining.
        drain: Duration,
    },
}

/// The outcome of an operation for its caller.
#[derive(Clone, Debug)]
pub enum OpOutcome {
    /// The operation succeeded. The caller gets the result of the last attempt.
    Done,
    /// The operation failed with this error.
    Failed(StoreError),
}

/// The part of an application value that the backfill found missing.
#[derive(Clone, Debug)]
pub struct KeyCopy {
    /// The key.
    pub key: Arc<str>,
    /// The change to merge.
    pub delta: Value,
}

/// A background request to one store.
#[derive(Clone, Debug)]
pub enum Task {
    /// Merge `delta` into the key.
    ///
    /// An absent key is created only if a fresh check finds it in the other store. If neither store has it, nothing is
    /// written and the task fails with [`StoreError::Absent`]. If the check fails and this store remembers deleting the
    /// key, nothing is written and the task fails with the check's error.
    ///
    /// The result is [`TaskResult::Value`] with the value before the merge, or [`TaskResult::Created`].
    Merge {
        /// The key.
        key: Arc<str>,
        /// The change to merge.
        delta: Value,
        /// For recent plain changes, the [time](super::order::time_of) at which the first was acknowledged.
        written_at: Option<i64>,
    },
    /// Like [`Task::Merge`], for a delayed write of an application value. Only the part that is
    /// [still valid](super::values::still_valid) according to the other store is merged.
    Resend {
        /// The key.
        key: Arc<str>,
        /// The change to merge.
        delta: Value,
        /// For recent plain changes, the [time](super::order::time_of) at which the first was acknowledged.
        written_at: Option<i64>,
        /// Whether the write has waited as long as a tombstone lives.
        is_old: bool,
        /// Whether to fail with [`StoreError::Aborted`], rather than merge everything, if the other store cannot be
        /// read.
        must_check: bool,
    },
    /// Like [`Task::Resend`] for several recent copies, which share their reads of the other store. The result is
    /// [`TaskResult::Each`].
    CopyMany {
        /// The copies.
        copies: Vec<KeyCopy>,
    },
    /// Replace or remove the entries that were seen.
    Overwrite {
        /// The key.
        key: Arc<str>,
        /// The change.
        overwrite: Overwrite,
    },
    /// Mirror the delete of an application value.
    ///
    /// The result is [`TaskResult::Removed`] if a central store had entries that the delete missed. If gossip cannot
    /// order the delete by its time, the result is [`TaskResult::Value`] with the value before the delete.
    Remove {
        /// The key.
        key: Arc<str>,
        /// The delete.
        removal: Removal,
    },
    /// Remove entries that the other store lacks. If there were any, the result is [`TaskResult::Removed`],
    /// [`TaskResult::Kept`] or [`TaskResult::Undecided`]. Fails with [`StoreError::Aborted`] if the other store cannot
    /// be read.
    Retract {
        /// The key.
        key: Arc<str>,
        /// The entries.
        retraction: Retraction,
    },
    /// Update the migration record. The result is [`TaskResult::Value`] with the record that the update was applied to.
    Record {
        /// The record's key.
        key: Arc<str>,
        /// The update.
        update: Arc<RecordUpdate>,
    },
    /// Merge `value` into the key, creating the key if necessary. Fails with [`StoreError::Absent`] if the store
    /// remembers deleting the key.
    Restore {
        /// The key.
        key: Arc<str>,
        /// The value to merge.
        value: Value,
    },
    /// Delete the key.
    Delete {
        /// The key.
        key: Arc<str>,
    },
    /// Read the key with the consistency of a write: not from a possibly stale server, and not before a gossip node has
    /// joined its cluster.
    Get {
        /// The key.
        key: Arc<str>,
    },
    /// Like [`Task::Get`] for several keys, in one request. The result is [`TaskResult::Each`].
    GetMany {
        /// The keys.
        keys: Vec<Arc<str>>,
    },
    /// Check whether the key exists, with the consistency of a write. A possibly stale server must not serve this.
    Exists {
        /// The key.
        key: Arc<str>,
    },
    /// List the keys under a prefix, with the same consistency as [`Task::Get`].
    List {
        /// The prefix.
        prefix: String,
    },
}

/// An action for the actor. Actions must be executed in order.
#[derive(Clone, Debug)]
pub enum Output {
    /// Run the operation on `side`. If it is already running on the other side, cancel that attempt and do not report
    /// its result.
    RunOp {
        /// The operation's ID.
        id: OpId,
        /// The side to run it on.
        side: Side,
    },
    /// Run the callback once on the last known value, without contacting a store. Used when the primary cannot be read,
    /// so that heartbeats still reach the secondary. Respond with exactly one [`Input::OpOnCachedDone`].
    RunOpOnCached {
        /// The operation's ID.
        id: OpId,
        /// The value to pass to the callback.
        base: Option<Value>,
    },
    /// Complete the operation for its caller.
    Reply {
        /// The operation's ID.
        id: OpId,
        /// The outcome.
        verdict: OpOutcome,
    },
    /// Run a background task, within [its time limit](crate::migration::MultiCore::timeout_of).
    Task {
        /// The task's ID.
        id: TaskId,
        /// The side to run it on.
        side: Side,
        /// The request.
        task: Task,
    },
    /// Publish this view. If its generation increased, reopen every watch on the new primary.
    View(View),
    /// Pass these corrections to every watch, including watches that are opened later.
    Corrections(Corrections),
    /// A requested comparison finished or failed.
    Parity {
        /// The IDs from [`Input::ParityRequested`] that this result answers.
        ids: Vec<u64>,
        /// The report, or an error message.
        result: Result<Arc<ParityReport>, String>,
    },
    /// Log this event and send it to subscribers.
    Event(MigrationEvent),
    /// The shutdown is complete. No further work follows.
    Drained,
}
