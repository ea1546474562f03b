//! Sends requests to the instances of a ring and waits for a quorum.
//!
//! [`Batch`] handles many keys, each with its own quorum. [`Quorum`] sends one request to a whole replication set. Both
//! are plain futures: they spawn no tasks, need no runtime, and cancel their calls when dropped.

mod batch;
mod group;
mod quorum;
mod quorum_tracker;
mod tally;
#[cfg(test)]
mod tests;

use std::fmt;
use std::sync::Arc;

pub use self::batch::{Batch, Rest};
pub use self::quorum::Quorum;
use super::lookup::replication::RingError;

/// An error from a [`Batch`] or a [`Quorum`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CallError<E> {
    /// The ring lookup failed, so no call was made.
    Ring(RingError),
    /// Too many calls failed. Holds the error that decided the outcome.
    Instance {
        /// The id of the instance.
        id: Arc<str>,
        /// The error from its call.
        error: E,
    },
}

impl<E: fmt::Display> fmt::Display for CallError<E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Ring(error) => error.fmt(f),
            Self::Instance { id, error } => write!(f, "instance {id}: {error}"),
        }
    }
}

impl<E: fmt::Debug + fmt::Display> std::error::Error for CallError<E> {}

impl<E> From<RingError> for CallError<E> {
    fn from(error: RingError) -> Self {
        Self::Ring(error)
    }
}
