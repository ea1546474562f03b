//! Error types returned by [`Node`](super::Node) and its handles.

use std::time::Duration;

use crate::actors::diagnostics::exit::Exit;
use crate::actors::diagnostics::problems::Problem;

/// A reason why a node should not receive work. [`Node::ready`](super::Node::ready) returns all reasons that apply.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum NotReady {
    /// The node has shut down on request.
    #[error("the node has stopped")]
    Stopped,
    /// The node shut down because an actor failed.
    #[error("the node has failed: {actor}: {cause}")]
    Failed {
        /// The actor that could not be kept running.
        actor: String,
        /// The cause of the actor's failure.
        cause: String,
    },
    /// The node is shutting down after a call to `leave` or `stop`.
    #[error("leaving: the node is shutting down and should receive no more work")]
    Leaving,
    /// The node has not read a ring yet, or its own instance is not ready to serve in it.
    #[error("ring {ring}: {reason}")]
    Ring {
        /// The ring's name.
        ring: String,
        /// A description of the unmet condition.
        reason: String,
    },
    /// The node is still trying to join its gossip cluster.
    #[error("still joining the cluster: no seed has answered yet")]
    Joining,
    /// A problem of severity [`Severity::NotReady`](super::Severity::NotReady) is active.
    #[error("{0}")]
    Problem(Problem),
    /// The node does not have all values of a prefix in gossip yet.
    #[error("catching up on {progress}")]
    #[non_exhaustive]
    CatchingUp {
        /// The prefix and a description of the progress.
        progress: String,
    },
    /// The node is refilling gossip from the other store of a migration.
    #[error("restoring from {progress}")]
    #[non_exhaustive]
    Restoring {
        /// The store and a description of the progress.
        progress: String,
    },
    /// The node has returned at a new address, and its peers do not send it gossip yet.
    #[error("waiting for peers to accept this node's new address: they still reserve its name for the old one")]
    AwaitingName,
}

/// The error returned by [`RingHandle::set_read_only`](super::RingHandle::set_read_only).
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ReadOnlyError {
    /// The node has no instance in the ring, because the ring is configured with `join: false`.
    #[error("this node only reads ring {ring:?} (join: false), so it has no instance in it")]
    NotJoined {
        /// The ring's name.
        ring: String,
    },
    /// The node has shut down.
    #[error(transparent)]
    Ended(#[from] WaitError),
}

/// The error returned by [`Node::join`](super::Node::join).
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum JoinError {
    /// The node does not use gossip.
    #[error("this node's store is not memberlist, so the node has no members to join")]
    NoGossip,
    /// Every given address belongs to this node.
    #[error("only this node itself was contacted; give the address of another member")]
    OnlyItself,
    /// No address responded. Contains one error message for each.
    #[error("{}", .0.join("; "))]
    NobodyAnswered(Vec<String>),
    /// The membership actor crashed during the join.
    #[error("the membership actor crashed during the join; the node will retry its seeds")]
    Interrupted,
}

/// The error returned by [`Node::plan_label`](super::Node::plan_label).
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum LabelError {
    /// The node does not use gossip.
    #[error("this node's store is not memberlist, so the node has no label")]
    NoGossip,
    /// The members could not be checked: too many checks are running, or the membership actor crashed.
    #[error("{0}")]
    Unchecked(String),
    /// The node has shut down.
    #[error("the node has ended")]
    Closed,
}

/// The error returned by [`Node::parity`](super::Node::parity).
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum CompareError {
    /// A store could not be read. The message names the store and the cause.
    #[error("{0}")]
    Unreadable(String),
    /// The mirror actor crashed during the comparison.
    #[error("the mirror actor crashed during the comparison; try again")]
    Interrupted,
    /// The node has shut down.
    #[error("the node has ended")]
    Closed,
    /// The comparison made no progress for two minutes.
    #[error("the comparison made no progress for two minutes; check the stores with `annulus migrate status`")]
    Stalled,
}

/// The error returned by [`Node::drill`](super::Node::drill) when no actor has the given name.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("unknown actor {name:?}; valid names are {}", .known.join(", "))]
#[non_exhaustive]
pub struct UnknownActor {
    /// The requested name.
    pub name: String,
    /// The valid names.
    pub known: Vec<String>,
}

/// The error returned when waiting for a ring to meet a condition fails.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum WaitError {
    /// The node has shut down, so the ring receives no more updates.
    #[error("{exit}, so ring {ring:?} receives no more updates")]
    Ended {
        /// The ring's name.
        ring: String,
        /// How the node ended.
        exit: Exit,
    },
    /// The timeout expired.
    #[error("timed out after {} waiting for ring {ring:?}", humantime::format_duration(*.after))]
    Late {
        /// The ring's name.
        ring: String,
        /// The timeout.
        after: Duration,
    },
}
