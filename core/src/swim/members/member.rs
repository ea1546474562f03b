//! A member of the cluster, as this node sees it.

use std::net::SocketAddr;
use std::time::Instant;

use bytes::Bytes;

use super::destination::Destination;
use super::place::Place;
use super::trailer::{ANNOUNCEMENTS, COMPACT, OBSERVER, OWN_TYPES, application, has_entry, tag_in};
use crate::wire::ProcessTag;
use crate::wire::compact::Process;
use crate::wire::message::{Alive, MemberState, NodeName, PushNode, Vsn, WireIp};

/// A member of the cluster as this node sees it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// The member's name, unique in the cluster.
    pub name: NodeName,
    /// The member's IP address, exactly as announced.
    #[doc(hidden)]
    pub addr: WireIp,
    /// The member's gossip port.
    #[doc(hidden)]
    pub port: u16,
    /// The metadata set by the member's application.
    pub meta: Bytes,
    /// The complete announced metadata: an optional [`Place`], then `meta`, then an optional
    /// [`Trailer`](crate::swim::Trailer).
    #[doc(hidden)]
    pub announced: Bytes,
    /// The highest known incarnation number. A member increases it to refute a suspicion or to update its metadata.
    pub incarnation: u32,
    /// The member's state, as seen by this node.
    pub state: MemberState,
    /// The member's protocol versions.
    #[doc(hidden)]
    pub vsn: Vsn,
    /// When `state` last changed.
    pub since: Instant,
}

impl Member {
    /// Returns the member's gossip address, or `None` if it announced none.
    #[must_use]
    pub fn socket_addr(&self) -> Option<SocketAddr> {
        self.addr.to_ip().map(|ip| SocketAddr::new(ip, self.port))
    }

    /// Returns the tag that traffic for the member's process must carry, if it announces one.
    #[doc(hidden)]
    #[must_use]
    pub fn tag(&self) -> Option<ProcessTag> {
        tag_in(&self.announced)
    }

    /// Returns the destination of traffic that only this member's process may receive.
    pub(crate) fn destination(&self) -> Option<Destination> {
        self.socket_addr().map(|addr| Destination { addr, tag: self.tag() })
    }

    /// Returns the identity of the member's current process.
    pub(crate) fn process(&self) -> Process {
        Process { name: self.name.clone(), incarnation: self.incarnation, tag: self.tag() }
    }

    /// Returns whether the member is still this process. Without a tag, a higher incarnation may be a successor's.
    pub(crate) fn is_process(&self, process: &Process) -> bool {
        let is_same_tag = self.name == process.name && self.tag() == process.tag;
        is_same_tag && (process.tag.is_some() || self.incarnation <= process.incarnation)
    }

    /// Returns `true` if the member is alive or suspect.
    #[must_use]
    pub fn is_live(&self) -> bool {
        matches!(self.state, MemberState::Alive | MemberState::Suspect)
    }

    /// Returns whether the member supports the [compact encoding](crate::wire::compact) of heartbeats and state
    /// comparisons.
    #[doc(hidden)]
    #[must_use]
    pub fn reads_compact(&self) -> bool {
        has_entry(&self.announced, &[COMPACT])
    }

    /// Returns whether the member supports value types that exist only in Annulus.
    #[doc(hidden)]
    #[must_use]
    pub fn reads_own_types(&self) -> bool {
        has_entry(&self.announced, &[OWN_TYPES, OBSERVER])
    }

    /// Returns whether the member is an observer (`node.observer`). An observer relays gossip, but writes to no store
    /// and takes no part in migrations.
    #[must_use]
    pub fn is_observer(&self) -> bool {
        has_entry(&self.announced, &[OBSERVER])
    }

    /// Returns the member's zone and role, or `None` if it does not use zone-aware routing.
    #[doc(hidden)]
    #[must_use]
    pub fn place(&self) -> Option<Place<'_>> {
        Place::of(&self.announced)
    }

    /// Returns whether the member accepts announcements in place of updates.
    pub(crate) fn accepts_announcements(&self) -> bool {
        has_entry(&self.announced, &[ANNOUNCEMENTS])
    }

    /// Returns whether `alive` is no newer than this entry. Incarnations are compared only if the address is unchanged,
    /// because a node that is allowed to reuse the name at another address can start at any incarnation.
    pub(crate) fn overrides(&self, alive: &Alive) -> bool {
        alive.incarnation <= self.incarnation && self.has_address(alive.addr, alive.port)
    }

    /// Stores newly announced metadata.
    pub(crate) fn set_announced(&mut self, announced: Bytes) {
        self.meta = application(&announced);
        self.announced = announced;
    }

    /// Returns whether the member supports stream pings, added in protocol 3 (memberlist v0.6.0, state.go,
    /// `probeNode`).
    pub(crate) fn supports_stream_pings(&self) -> bool {
        self.vsn[1] >= 3
    }

    /// Returns whether the member sends nacks, added in protocol 4 (memberlist v0.6.0, state.go, `probeNode`).
    pub(crate) fn sends_nacks(&self) -> bool {
        self.vsn[1] >= 4
    }

    /// Returns whether the member supports checksums, added in protocol 5 (memberlist v0.6.0, net.go,
    /// `rawSendMsgPacket`).
    pub(crate) fn supports_checksums(&self) -> bool {
        self.vsn[1] >= 5
    }

    /// Returns whether the member announced this address. The 4- and 16-byte forms of an IPv4 address are equivalent.
    pub(crate) fn has_address(&self, addr: WireIp, port: u16) -> bool {
        self.port == port && (self.addr == addr || self.addr.to_ip() == addr.to_ip())
    }

    pub(crate) fn to_alive(&self) -> Alive {
        Alive {
            incarnation: self.incarnation,
            node: self.name.clone(),
            addr: self.addr,
            port: self.port,
            meta: self.announced.clone(),
            vsn: Some(self.vsn),
        }
    }

    /// Returns the member as a push/pull lists it. For Annulus itself; it may change.
    #[doc(hidden)]
    #[must_use]
    pub fn to_push_node(&self) -> PushNode {
        PushNode {
            name: self.name.clone(),
            addr: self.addr,
            port: self.port,
            meta: self.announced.clone(),
            incarnation: self.incarnation,
            state: Some(self.state),
            vsn: Some(self.vsn),
        }
    }
}

/// Returns whether two nodes are compatible: each one's current protocol and delegate versions must be in the other's
/// supported range.
///
/// Source: memberlist v0.6.0, state.go, `verifyProtocol`, which compares with all members at once.
pub(crate) fn is_compatible(own: &Vsn, other: &Vsn) -> bool {
    let [pmin, pmax, pcur, dmin, dmax, dcur] = *other;
    let protocol = pmin > 0 && (pmin..=pmax).contains(&own[2]) && (own[0]..=own[1]).contains(&pcur);
    let delegate = (dmin..=dmax).contains(&own[5]) && (own[3]..=own[4]).contains(&dcur);
    protocol && delegate
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::message::VSN;

    #[test]
    fn versions_must_overlap_both_ways() {
        assert!(is_compatible(&VSN, &VSN));
        assert!(is_compatible(&VSN, &[1, 2, 2, 0, 3, 0]));
        for bad in [
            [0, 0, 0, 0, 0, 0],
            [3, 5, 3, 0, 0, 0],
            [1, 1, 1, 0, 0, 0],
            [1, 5, 6, 0, 0, 0],
            [5, 1, 2, 0, 0, 0],
            [1, 5, 2, 2, 5, 5],
            [1, 5, 2, 0, 5, 4],
        ] {
            assert!(!is_compatible(&VSN, &bad), "{bad:?}");
        }
        let serf = crate::swim::SwimConfig { delegate_versions: [2, 5, 5], ..Default::default() }.vsn();
        assert_eq!(serf, [1, 5, 2, 2, 5, 5]);
        assert!(is_compatible(&serf, &[1, 5, 2, 2, 5, 4]) && !is_compatible(&serf, &VSN));
    }
}
