//! Gossip members for tests that need a member list without a cluster.

use std::net::SocketAddr;
use std::time::Instant;

use bytes::Bytes;

use crate::swim::Member;
use crate::wire::message::{MemberState, VSN, WireIp};

/// Returns a live member without an address or metadata.
#[must_use]
pub fn alive(name: &str, since: Instant) -> Member {
    Member {
        name: name.into(),
        addr: WireIp::NONE,
        port: 1,
        meta: Bytes::new(),
        announced: Bytes::new(),
        incarnation: 1,
        state: MemberState::Alive,
        vsn: VSN,
        since,
    }
}

/// Like [`alive`], with an address.
#[must_use]
pub fn alive_at(name: &str, address: SocketAddr, since: Instant) -> Member {
    Member { addr: address.ip().into(), port: address.port(), ..alive(name, since) }
}
