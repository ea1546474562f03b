//! The facts about gossip members on which the health of instances depends.

use std::time::Instant;

/// The state of the gossip member that has an instance's id as its name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemberVerdict {
    /// The member is alive.
    Alive,
    /// The member has missed a probe, but may still refute that.
    Suspected,
    /// The member was declared dead.
    Failed,
    /// The member has announced its leave.
    Left,
    /// The member is dead or has left, but another process has announced its name.
    Replaced,
}

impl MemberVerdict {
    /// Returns whether the member is alive or suspected.
    #[must_use]
    pub const fn is_live(self) -> bool {
        matches!(self, Self::Alive | Self::Suspected)
    }
}

/// A gossip member, as this node sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemberStatus {
    /// The member's state.
    pub verdict: MemberVerdict,
    /// When the member entered that state.
    pub since: Instant,
    /// Whether the member is not known to run Annulus.
    pub is_foreign: bool,
}

/// A node's view of the gossip members. The view of a node without gossip is empty.
pub trait Membership {
    /// Returns the member with this name. Returns `None` if gossip has forgotten it, or has never known the name.
    fn member(&self, name: &str) -> Option<MemberStatus>;

    /// Returns whether the member is dead, and its kernel has shown that its process has ended.
    fn has_crashed(&self, name: &str) -> bool;

    /// Returns the number of members in this state, including this node.
    fn count(&self, verdict: MemberVerdict) -> usize;

    /// Returns whether any live member is foreign. dskit's members are not named after their instances.
    fn has_foreign_member(&self) -> bool;

    /// Returns whether an instance whose member died at that time may since have restarted without a member of its name.
    fn may_have_returned(&self, died: Instant) -> bool;
}
