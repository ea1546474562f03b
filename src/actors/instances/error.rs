//! The errors of starting an instance's actor.

/// The reason why the actor of an instance, or a gateway to it, is not available.
///
/// Requires the feature `messages`.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum InstanceActorError {
    /// A setting of the builder is invalid, or the port cannot be opened.
    #[error("actor {actor:?}: {setting} {reason}")]
    #[non_exhaustive]
    Invalid {
        /// The actor's name.
        actor: String,
        /// The setting.
        setting: &'static str,
        /// What is wrong, and what to do.
        reason: String,
    },
    /// The function that creates the actor returned an error.
    #[error("actor {actor:?} failed to load: {reason}")]
    #[non_exhaustive]
    Load {
        /// The actor's name.
        actor: String,
        /// The text of the error.
        reason: String,
    },
    /// This node already runs an actor of this name in this ring.
    #[error("actor {0:?} was already started on this node; clone its handle instead")]
    AlreadyStarted(String),
    /// This node runs no actor of this name in this ring.
    #[error("actor {0:?} does not run in this ring on this node; check its name")]
    NotStarted(String),
    /// The node has left its rings, or has ended.
    #[error("the node has left its rings or has ended")]
    Closed,
}
