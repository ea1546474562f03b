//! The error that the sender of a message gets.

use std::fmt;
use std::sync::Arc;

use annulus_core::sharding::frame::MessageErrorKind;

use super::Fault;

/// The error of an [ask](crate::sharding::ShardRouter::ask) or a [tell](crate::sharding::ShardRouter::tell) to a shard,
/// or of an [ask to an instance](crate::instances::InstanceActors::ask).
///
/// Requires the feature `messages`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MessageError {
    name: &'static str,
    to: Addressee,
    fault: Fault,
}

impl MessageError {
    pub(crate) const fn new(name: &'static str, to: Addressee, fault: Fault) -> Self {
        Self { name, to, fault }
    }

    /// Returns the reason.
    #[must_use]
    pub const fn kind(&self) -> MessageErrorKind {
        self.fault.kind
    }

    /// Returns the explanation, without the message's name and receiver.
    pub(crate) fn cause(&self) -> &str {
        &self.fault.text
    }

    /// Returns `false` if the message was not handled and never will be, so that sending it again is safe.
    #[must_use]
    pub const fn may_have_been_handled(&self) -> bool {
        matches!(self.kind(), MessageErrorKind::Timeout | MessageErrorKind::Interrupted | MessageErrorKind::BadReply)
    }
}

impl fmt::Display for MessageError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let outcome = if self.may_have_been_handled() { "may have been handled" } else { "was not delivered" };
        write!(f, "message {:?} to {} {outcome}: {}", self.name, self.to, self.fault.text)
    }
}

impl std::error::Error for MessageError {}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Addressee {
    Shard(u32),
    Instance(Arc<str>),
}

impl fmt::Display for Addressee {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Shard(shard) => write!(f, "shard {shard}"),
            Self::Instance(id) => write!(f, "instance {id}"),
        }
    }
}
