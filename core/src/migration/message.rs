//! What goes into the core and what comes out of it. All of it is plain data.

use std::sync::Arc;
use std::time::Duration;

use super::comparison::ParityReport;
use super::config::RuntimeMulti;
use super::event::MigrationEvent;
use super::side::Side;
use super::view::View;
use crate::kv::beacons::Arrival;
use crate::kv::{StoreError, Value};

/// Names an operation of a user. Chosen by the actor; never used twice, also not after [`super::MultiCore::resume`]:
/// intents of an earlier life may still be under way.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct OpId(pub u64);

/// Names a background task. Chosen by the core; never used twice, also not after [`super::MultiCore::resume`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct TaskId(pub u64);

/// What a user wants. The callback of a compare-and-swap stays with the actor.
#[derive(Clone, Debug)]
pub enum OpKind {
    /// Compare-and-swap.
    Cas,
    /// Join this value.
    Join(Value),
    /// Delete the key.
    Delete,
    /// Read the key.
    Get,
    /// List keys.
    List,
}

/// What an operation did on the store that it ran on.
#[derive(Clone, Debug)]
pub enum OpEffect {
    /// The store acknowledged a write of this δ.
    Written(Value),
    /// The store was left as it was: success.
    Unchanged,
    /// The store acknowledged that the key is gone.
    Deleted,
    /// It was a read. What was read goes in separately, as [`Input::Delivered`].
    Read,
}

/// What a task brought back.
#[derive(Clone, Debug)]
pub enum TaskResult {
    /// A join or a delete was acknowledged.
    Done,
    /// The value of the key, or `None` when the store does not have it.
    Value(Option<Value>),
    /// The keys under the prefix.
    Keys(Vec<String>),
    /// Whether the key is there.
    Exists(bool),
}

/// Something happened.
#[derive(Clone, Debug)]
pub enum Input {
    /// Time passed; due at [`super::MultiCore::next_deadline`].
    Tick,
    /// A runtime configuration arrived (the first one, a change, or the same again).
    Runtime(RuntimeMulti),
    /// A runtime configuration was unreadable or named a store that does not exist. Nothing changes, and a node that
    /// waits for its first one goes on waiting: this one did not say where the primary is.
    RuntimeInvalid(String),
    /// A user's operation.
    Op {
        /// Its name.
        id: OpId,
        /// The key, or for a list the prefix.
        key: Arc<str>,
        /// What to do.
        kind: OpKind,
    },
    /// The caller went away and the actor dropped the operation's future. A write may have happened.
    OpDropped {
        /// Which operation.
        id: OpId,
    },
    /// The callback of a running compare-and-swap produced δ and the store has not answered yet. Sent again for every
    /// further attempt of the same run; the last one counts. Recorded, so that nothing is lost if the actor or the
    /// store dies now.
    Intent {
        /// Which operation.
        id: OpId,
        /// What it is about to change, against the value that the callback was given.
        delta: Value,
    },
    /// A run that [`Output::RunOp`] asked for has ended.
    OpDone {
        /// Which operation.
        id: OpId,
        /// Where it ran.
        side: Side,
        /// How it ended there.
        result: Result<OpEffect, StoreError>,
    },
    /// The answer to [`Output::RunOpOnLast`]: the δ of the callback, or `None` when it kept or aborted.
    OpOnLastDone {
        /// Which operation.
        id: OpId,
        /// What it would have changed.
        delta: Option<Value>,
    },
    /// A task ended. An attempt that exceeded the mirror timeout ends as [`StoreError::Timeout`].
    TaskDone {
        /// Which task.
        id: TaskId,
        /// How.
        result: Result<TaskResult, StoreError>,
    },
    /// A watch or a read hands this to a user. `None`: it reported the key as deleted.
    Delivered {
        /// The key.
        key: Arc<str>,
        /// The side that it was read from.
        side: Side,
        /// The value.
        value: Option<Value>,
    },
    /// Somebody wants the stores compared thoroughly. Ends in [`Output::Parity`].
    ParityAsked {
        /// Chosen by the actor.
        id: u64,
    },
    /// The keys that are ours are under these prefixes now: a codec was registered.
    Prefixes(Vec<String>),
    /// Somebody says that what the other store has and the primary lacks is ours: it is joined into the primary.
    RestoreAsked,
    /// How many members of the gossip cluster are alive, this node included.
    Members(usize),
    /// How gossip arrives at this node, while that is measured.
    Arrival(Option<Arrival>),
    /// Send what waits in the outbox, for at most this long.
    Shutdown {
        /// The limit.
        drain: Duration,
    },
}

/// How an operation ends for its caller.
#[derive(Clone, Debug)]
pub enum Verdict {
    /// Success, with the result of the last run.
    Done,
    /// Failure.
    Failed(StoreError),
}

/// Work in the background.
#[derive(Clone, Debug)]
pub enum Task {
    /// Join `delta` into the key. Where it is not there, it is created only if the other side has it, asked now;
    /// when that does not have it either, the task ends as [`StoreError::Absent`] and nothing is written, and likewise
    /// when the other side cannot be asked and this one remembers that the key was deleted (then as the error of that
    /// question).
    Join {
        /// The key.
        key: Arc<str>,
        /// What to join.
        delta: Value,
    },
    /// Join `value` into the key, also where it is not there; but not where the store remembers that it was deleted:
    /// then the task ends as [`StoreError::Absent`].
    Restore {
        /// The key.
        key: Arc<str>,
        /// What to join.
        value: Value,
    },
    /// Delete the key.
    Delete {
        /// The key.
        key: Arc<str>,
    },
    /// Read the key, as a write would find it: not from a server that may be behind, nor before a node that gossips has
    /// joined.
    Get {
        /// The key.
        key: Arc<str>,
    },
    /// Find out whether the key is there, as a write would: a server that is behind must not answer this.
    Exists {
        /// The key.
        key: Arc<str>,
    },
    /// List the keys under a prefix, asked as [`Task::Get`] asks.
    List {
        /// The prefix.
        prefix: String,
    },
}

/// Something for the actor to do, in this order.
#[derive(Clone, Debug)]
pub enum Output {
    /// Run the operation on this side. When the operation runs elsewhere already, that run is dropped and not reported.
    RunOp {
        /// Which operation.
        id: OpId,
        /// Where.
        side: Side,
    },
    /// The primary could not be read: run the callback once on the last value known, so that heartbeats go on into the
    /// other store. Touches no store. Answer with exactly one [`Input::OpOnLastDone`].
    RunOpOnLast {
        /// Which operation.
        id: OpId,
        /// What to give to the callback.
        base: Option<Value>,
    },
    /// Answer the caller.
    Reply {
        /// Which operation.
        id: OpId,
        /// With what.
        verdict: Verdict,
    },
    /// Work in the background on one side, each attempt limited by the mirror timeout.
    Task {
        /// Its name.
        id: TaskId,
        /// Where.
        side: Side,
        /// What.
        task: Task,
    },
    /// Publish this; when the generation grew, re-home every watch.
    View(View),
    /// The stores were compared for those who asked, or could not be read.
    Parity {
        /// Who asked.
        ids: Vec<u64>,
        /// How the stores compare, or why that is not known.
        result: Result<Arc<ParityReport>, String>,
    },
    /// For logs and subscribers.
    Event(MigrationEvent),
    /// The shutdown is through; nothing follows.
    Drained,
}
