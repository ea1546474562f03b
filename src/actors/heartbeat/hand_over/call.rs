//! The argument of the callback from `NodeBuilder::try_hand_over`.

use std::fmt;
#[cfg(feature = "messages")]
use std::sync::Arc;

use annulus_core::ring::lifecycle::Lifecycle;

#[cfg(feature = "messages")]
use crate::actors::instances::{InstanceActorError, InstanceActors, OwnActors};

/// The reason for a [`HandOver`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum HandOverReason {
    /// The ring has no entry for the instance, or one whose join has not ended. The instance is JOINING.
    Joining,
    /// The instance has found its entry in the ring, after [`Restarting`](Self::Restarting) or a crash. It is JOINING.
    ///
    /// Work that every start needs belongs to [`Joining`](Self::Joining) too. That is the reason after a crash during
    /// this call, and after a ring in gossip was lost in a stop of all nodes.
    Returning,
    /// The instance is shutting down, but keeps its place in the ring. It is LEAVING.
    Restarting,
    /// The instance is leaving the ring for good. It is LEAVING.
    Leaving,
}

impl HandOverReason {
    /// Returns the reason for the hand-over that a lifecycle has requested.
    pub(crate) fn of(lifecycle: &Lifecycle, leaving: bool) -> Self {
        match leaving {
            true if lifecycle.unregisters() => Self::Leaving,
            true => Self::Restarting,
            false if lifecycle.has_returned() => Self::Returning,
            false => Self::Joining,
        }
    }
}

/// One call of the callback from [`NodeBuilder::try_hand_over`](crate::NodeBuilder::try_hand_over).
#[derive(Clone)]
pub struct HandOver {
    pub(super) reason: HandOverReason,
    pub(super) ring: String,
    #[cfg(feature = "messages")]
    pub(super) actors: Arc<OwnActors>,
}

impl HandOver {
    /// Returns the reason for this call.
    #[must_use]
    pub fn reason(&self) -> HandOverReason {
        self.reason
    }

    /// Returns the handle of an actor that was declared with
    /// [`NodeBuilder::instance_actor`](crate::NodeBuilder::instance_actor). It starts before the first hand-over, and
    /// serves until the last one has ended.
    ///
    /// Requires the feature `messages`.
    ///
    /// # Errors
    /// Returns [`InstanceActorError`] if this ring has no such actor.
    #[cfg(feature = "messages")]
    pub fn actors(&self, name: &str) -> Result<InstanceActors, InstanceActorError> {
        self.actors.get(name)
    }
}

impl fmt::Debug for HandOver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("HandOver").field("ring", &self.ring).field("reason", &self.reason).finish_non_exhaustive()
    }
}
