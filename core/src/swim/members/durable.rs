//! The trailer entry with which a node announces that it keeps values on a disk.

use bytes::{Buf, BufMut};

use crate::wire::node_checksum;

/// The flag for [`Durable::holds_expiry`].
const HOLDS_EXPIRY: u8 = 1;

/// The flag for [`Durable::has_failed`].
const HAS_FAILED: u8 = 2;

/// A node's announcement of its disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Durable {
    /// A checksum of the node's id. Unlike the member's name, it is the same after every restart.
    pub node: u32,
    /// Whether all members must keep the removals that have left the window, because the disk may have some that they
    /// missed.
    pub holds_expiry: bool,
    /// Whether the disk cannot be written.
    pub has_failed: bool,
}

impl Durable {
    /// Returns the announcement of a node that has just started.
    #[must_use]
    pub fn new(id: &str) -> Self {
        Self { node: node_checksum(id), holds_expiry: true, has_failed: false }
    }

    /// Decodes an entry's value. Later versions may append fields.
    pub(super) fn read(mut value: &[u8]) -> Option<Self> {
        let flags = value.try_get_u8().ok()?;
        let node = value.try_get_u32().ok()?;
        Some(Self { node, holds_expiry: flags & HOLDS_EXPIRY != 0, has_failed: flags & HAS_FAILED != 0 })
    }

    pub(super) fn encode(self) -> Vec<u8> {
        let flag = |is_set: bool, flag: u8| if is_set { flag } else { 0 };
        let mut value = vec![flag(self.holds_expiry, HOLDS_EXPIRY) | flag(self.has_failed, HAS_FAILED)];
        value.put_u32(self.node);
        value
    }
}
