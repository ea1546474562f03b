//! What a node answers when it cannot do what it was asked.

use std::time::Duration;

use crate::actors::exit::Exit;
use crate::actors::problems::Problem;

/// Why a node should be given no work yet, or no more. [`Node::ready`](super::Node::ready) lists all reasons there are.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum NotReady {
    /// It was asked to stop, and has.
    #[error("the node has stopped")]
    Stopped,
    /// It ended by itself.
    #[error("the node has failed: {actor}: {cause}")]
    Failed {
        /// The actor that could not be kept alive.
        actor: String,
        /// What it died of.
        cause: String,
    },
    /// It was asked to leave or to stop, and signs off.
    #[error("leaving: this node signs off, give it no more work")]
    Leaving,
    /// Its own instance of a ring is not there yet.
    #[error("ring {ring}: {reason}")]
    Ring {
        /// The ring's name.
        ring: String,
        /// What is missing, in words.
        reason: String,
    },
    /// It looks for its cluster.
    #[error("no seed has answered yet, and the first attempts to join are not over")]
    Joining,
    /// Something is wrong that forbids it.
    #[error("{0}")]
    Problem(Problem),
}

/// Why an instance was not switched to reads only, or back.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ReadOnlyError {
    /// It has no instance to switch.
    #[error("this node only reads ring {ring:?}, and has no instance in it")]
    NotJoined {
        /// The ring's name.
        ring: String,
    },
    /// The node has ended.
    #[error(transparent)]
    Ended(#[from] WaitError),
}

/// Why no member was joined.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum JoinError {
    /// There is nobody to join.
    #[error("this node's store is not memberlist, so it has no members to join")]
    NoGossip,
    /// Every address that was given is this node's own.
    #[error("only this node itself was contacted")]
    OnlyItself,
    /// None answered; what each of them did instead.
    #[error("{}", .0.join("; "))]
    NobodyAnswered(Vec<String>),
    /// The membership actor died over it.
    #[error("the membership actor died over the join; it tries its seeds again")]
    Interrupted,
}

/// Why the way to another label cannot be planned.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum LabelError {
    /// There is no gossip to label.
    #[error("this node's store is not memberlist, so it has no label")]
    NoGossip,
    /// Too many checks run at once, or the membership actor died over this one.
    #[error("{0}")]
    Unchecked(String),
    /// The node has ended.
    #[error("the node has ended")]
    Closed,
}

/// Why two stores could not be compared.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum CompareError {
    /// A store could not be read; which, and why, in words.
    #[error("{0}")]
    Unreadable(String),
    /// The mirror actor died over it.
    #[error("the mirror died over the comparison; ask again")]
    Interrupted,
    /// The node has ended.
    #[error("the node has ended")]
    Closed,
}

/// There is no actor of this name.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("no actor is called {name:?}; there are {}", .known.join(", "))]
pub struct UnknownActor {
    /// The name that was asked for.
    pub name: String,
    /// The names that there are.
    pub known: Vec<String>,
}

/// Why a ring is not waited for any longer.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum WaitError {
    /// The node has ended, so the ring will not change any more.
    #[error("{exit}, so ring {ring:?} does not change any more")]
    Ended {
        /// The ring that was waited for.
        ring: String,
        /// How the node ended.
        exit: Exit,
    },
    /// The time that was given is over.
    #[error("ring {ring:?} was not so within {}", humantime::format_duration(*.after))]
    Late {
        /// The ring that was waited for.
        ring: String,
        /// For how long.
        after: Duration,
    },
}
