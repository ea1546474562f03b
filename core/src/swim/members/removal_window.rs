//! The trailer entry with which a node announces that it keeps removals for a window.

use bytes::{Buf, BufMut};

/// A node's announcement of the removal window. Times are Unix seconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct RemovalWindow {
    /// Whether a central store is the primary of the node's two stores, which suspends the window.
    pub central_primary: bool,
    /// When the node's process started.
    pub started: u32,
    /// The time before which the node has dropped deleted keys that a peer still had, or 0.
    pub delete_horizon: u32,
}

impl RemovalWindow {
    /// Returns the announcement of a node that has just started.
    #[must_use]
    pub const fn new(started: u32) -> Self {
        Self { central_primary: false, started, delete_horizon: 0 }
    }

    /// Decodes an entry's value. Later versions may append fields.
    pub(super) fn read(mut value: &[u8]) -> Option<Self> {
        Some(Self {
            central_primary: value.try_get_u8().ok()? != 0,
            started: value.try_get_u32().ok()?,
            delete_horizon: value.try_get_u32().ok()?,
        })
    }

    pub(super) fn encode(self) -> Vec<u8> {
        let mut value = vec![u8::from(self.central_primary)];
        value.put_u32(self.started);
        value.put_u32(self.delete_horizon);
        value
    }
}
