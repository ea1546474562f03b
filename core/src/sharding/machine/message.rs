//! The inputs and outputs of the sharding state machine.

use std::sync::Arc;
use std::time::Duration;

use super::{Admission, Endpoint};
use crate::claims::lease_record::Lane;
use crate::claims::{Board, Publication};
use crate::sharding::leases::{LeaseOrder, Request, Response, Side};
use crate::sharding::participants::RingView;
use crate::sharding::table::{Peer, ShardTable};

/// An input to a [`ShardMachine`](super::ShardMachine).
#[derive(Clone, Debug)]
pub enum Input {
    /// The ring changed.
    Ring(RingView),
    /// The board changed, or is readable again.
    Board(Board),
    /// The store that holds the board is unreachable.
    BoardUnavailable,
    /// The last [`Output::Publish`] ended, with the store's error if it failed.
    Published(Result<(), String>),
    /// The response to an [`Output::Store`].
    Store(Side, Lane, Response),
    /// Begin or cancel a move of the leases. [`Output::Ordered`] repeats the number.
    Order(u64, LeaseOrder),
    /// An earlier process saved this [`Summary::epoch_sum`].
    SavedEpochSum(u64),
    /// A shard's task has loaded its state and accepts requests.
    Serving(u32),
    /// A shard's task failed or panicked, and is about to end. The text completes the sentence "The shard …".
    Failed(u32, String),
    /// A shard's task has ended.
    Stopped {
        /// The shard.
        shard: u32,
        /// Whether the task returned, as opposed to panicking or being cancelled.
        clean: bool,
    },
    /// The result of an [`Output::Probe`].
    Probed {
        /// The incarnation of the probed endpoint.
        incarnation: u64,
        /// The error, if the port did not accept this node.
        result: Result<(), String>,
    },
    /// A state has arrived at its next owner, or a loss was recorded.
    StatesChanged,
    /// The message port of the process with this incarnation refused a connection.
    PortClosed(u64),
    /// The application's runtime is responsive.
    Alive,
    /// Start (`true`) or stop (`false`) handing all of this node's shards to other nodes.
    Drain(bool),
    /// Give all shards away and leave the table.
    Leave,
}

impl Input {
    /// Returns `true` if the input concerns a single shard. A large table handles such inputs in batches.
    #[must_use]
    pub const fn can_wait(&self) -> bool {
        matches!(self, Self::Serving(_) | Self::Failed(..) | Self::Stopped { .. } | Self::StatesChanged)
    }
}

/// An action for the caller of a [`ShardMachine`](super::ShardMachine). Perform them in order.
#[derive(Clone, Debug)]
pub enum Output {
    /// Start a shard, and report its end with [`Input::Stopped`].
    Start {
        /// The shard.
        shard: u32,
        /// The fencing token, or 0 without leases.
        epoch: u64,
        /// How the previous owner's run ended.
        origin: Origin,
    },
    /// Set the new work that a running shard admits. Other work waits as if the shard were in transit.
    Admit(u32, Admission),
    /// Let this shard handle its queued tells before the other shards handle theirs.
    Favour(Option<u32>),
    /// Ask a shard to stop.
    Stop(u32, StopReason),
    /// Give a stopping shard its stop signal now, even if it has unfinished requests.
    Hurry(u32),
    /// Connect to a peer's message port, and report the result with [`Input::Probed`].
    Probe(Endpoint),
    /// Cancel a shard's task at once. This node no longer holds the shard.
    Cancel(u32),
    /// The lease on this node's running shards is valid until this time.
    LeaseUntil(Duration),
    /// Change the board, and report the result with [`Input::Published`].
    Publish(Box<Publication>),
    /// Send a request to the lease store.
    Store(Request),
    /// Report the result of an [`Input::Order`].
    Ordered(u64, Result<(), String>),
    /// Use this table to route requests from now on.
    Table(Arc<ShardTable>),
    /// Raise a problem with this description of the recent losses of state.
    Losses(String),
    /// Log that this node has planned a move for load.
    Planned {
        /// The shard.
        shard: u32,
        /// The shard's owner.
        from: Peer,
        /// The shard's new target.
        to: Peer,
        /// The loads that justify the move.
        reason: String,
    },
    /// Log that this node has called off a shard's move for load, for this reason.
    CalledOff(u32, &'static str),
    /// Inform the application.
    Event(ShardingEvent),
}

/// How a shard's previous run ended.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Origin {
    /// No previous owner is known. The shard is new, or all instances were restarted.
    Unknown,
    /// The previous owner finished stopping the shard, so its state is complete.
    Released(Peer),
    /// The previous owner died, lost the shard or did not finish stopping it. State that it had not saved is missing.
    Failed(Peer),
    /// The previous owner did not release the shard within the handoff timeout, and may still be running it. This never
    /// happens with leases.
    TimedOut(Peer),
}

/// The reason why a shard must stop.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum StopReason {
    /// The shard moves to this instance, which waits for the stop to finish. Save or send the shard's state.
    ///
    /// The instance is this node itself if the shard restarts in place: after a partition, or because the lease is about
    /// to lapse.
    Handoff(Peer),
    /// The node is leaving and no other instance accepts shards. Save the shard's state.
    Shutdown,
    /// The node sees fewer than half of the participants. The majority may already run the shard, so a write that is not
    /// conditional could overwrite newer state.
    Minority,
    /// The lease lapsed, another instance took the shard over, or the node ended. The shard's task is cancelled at
    /// once. Do not save its state, which may be outdated.
    Lost,
}

/// An event that affects all shards of a table on this node.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ShardingEvent {
    /// The node sees fewer than half of the last stable membership. Without leases, others may also run its shards.
    #[non_exhaustive]
    Minority {
        /// The number of live participants, including this node.
        live: usize,
        /// The size of the last stable membership, without the instances that left or were forgotten.
        stable: usize,
    },
    /// The node is no longer in a minority.
    MinorityEnded,
    /// The process did not run for a while. Without leases, others may have taken over its shards.
    #[non_exhaustive]
    Paused {
        /// The approximate length of the pause.
        duration: Duration,
    },
    /// The lease lapsed, and all shards on this node have stopped or were cancelled.
    LeaseLost,
}

/// A summary of this node's state in a shard table, which callers use to wait for conditions and to report problems.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Summary {
    /// Whether the configuration has been compared with the board and the lease table.
    pub checked: bool,
    /// The reason why this node cannot take part with its configuration.
    pub refusal: Option<String>,
    /// Whether the refusal means that this node started with a lease store that lacks the current table.
    pub wrong_store: bool,
    /// The sum of the epochs in the lease table, or 0 until this node knows that its store is the right one.
    pub epoch_sum: u64,
    /// Whether this process has created the lease table.
    pub created_table: bool,
    /// Any other reason why this node cannot take part normally.
    pub problem: Option<String>,
    /// A description of the shards that block their thread or make no progress.
    pub stuck: Option<String>,
    /// Whether every shard runs on its target.
    pub settled: bool,
    /// Whether a drain was requested.
    pub draining: bool,
    /// Whether this node runs no shard, and others have started those that it released and have their states.
    pub drained: bool,
    /// Whether another instance accepts shards.
    pub has_successor: bool,
    /// `None` until the node has left the table. Then holds whether it left within the handoff timeout.
    pub left: Option<bool>,
}
