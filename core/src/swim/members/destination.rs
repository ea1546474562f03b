//! The destination of a packet or stream.

use std::net::SocketAddr;

use super::trailer::tag_in;
use crate::wire::ProcessTag;

/// An address, and the process that is expected there.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Destination {
    pub(crate) addr: SocketAddr,
    /// If set, every other process drops the traffic.
    pub(crate) tag: Option<ProcessTag>,
}

impl Destination {
    /// Returns the process that announced `meta` at `addr`.
    pub(crate) fn announced(addr: SocketAddr, meta: &[u8]) -> Self {
        Self { addr, tag: tag_in(meta) }
    }

    /// Returns a destination that any process at `addr` accepts. That process may belong to another cluster, so use
    /// this only for seeds and for responses that carry no state.
    pub(crate) const fn any_at(addr: SocketAddr) -> Self {
        Self { addr, tag: None }
    }
}
