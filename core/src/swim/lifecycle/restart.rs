//! Reconnects a node that has restarted at the same address, while peers still use its predecessor's
//! [tag](crate::wire::layers::tag).
//!
//! The node drops their traffic, because it cannot be told from the traffic of a cluster whose member had this address
//! before. It joins through its seeds instead, finds its predecessor in their response, and announces its own tag to
//! every member. If a member still pings the predecessor afterwards, the node starts a push/pull with that member.
//!
//! A node that has reached no seed knows no cluster. As the only exception, it responds to a ping that names it, and
//! puts its tag in the ack. The sender then starts a push/pull with that tag.

use std::time::Instant;

use bytes::Bytes;

use crate::swim::members::destination::Destination;
use crate::swim::members::trailer::tag_in;
use crate::swim::push_pull::merge::is_at;
use crate::swim::shared::Shared;
use crate::wire::ProcessTag;
use crate::wire::message::{Ack, Ping, PushNode};

/// The start of the ack payload that carries the tag of a restarted node.
const RESTARTED: &[u8] = b"annulus:restarted";

/// See the [module](self).
#[derive(Debug, Default)]
pub(crate) struct Restart {
    /// Whether this node has tried all its seeds, if it has any, and reached none.
    pub(crate) has_no_seed: bool,
    /// When a ping for the predecessor last caused a push/pull.
    contacted_at: Option<Instant>,
}

impl Restart {
    /// Returns the ack for a ping with another process's tag, if the exception applies.
    pub(crate) fn ack(&self, ping: &Ping, shared: &Shared) -> Option<Ack> {
        let has_had_peers = shared.members.with_former().any(|member| !shared.is_self(&member.name));
        if !self.has_no_seed || has_had_peers || shared.is_leaving || !shared.is_self(&ping.node) {
            return None;
        }
        let payload = Bytes::from([RESTARTED, shared.own_tag()?.as_bytes()].concat());
        Some(Ack { seq_no: ping.seq_no, payload })
    }

    /// Returns the member that sent a ping for this node's predecessor, at most once per probe interval.
    pub(crate) fn outdated_peer(&mut self, now: Instant, ping: &Ping, shared: &Shared) -> Option<Destination> {
        let interval = shared.config.probe_interval;
        let is_due = self.contacted_at.is_none_or(|at| now.saturating_duration_since(at) >= interval);
        let source = ping.source.as_ref().filter(|source| !shared.is_self(&source.node))?;
        if !is_due || shared.is_leaving || !shared.is_self(&ping.node) {
            return None;
        }
        let member = shared.members.get(&source.node).filter(|member| member.is_live())?;
        let peer = member.destination().filter(|peer| Some(peer.addr) == source.socket_addr())?;
        self.contacted_at = Some(now);
        Some(peer)
    }
}

/// Returns the new tag if `ack` comes from the successor of the process that was pinged.
pub(crate) fn successor_tag(ack: &Ack) -> Option<ProcessTag> {
    ProcessTag::read(ack.payload.strip_prefix(RESTARTED)?)
}

/// Returns whether `nodes` lists this node's name and address with another tag.
pub(crate) fn lists_predecessor(nodes: &[PushNode], shared: &Shared) -> bool {
    let mut namesakes = nodes.iter().filter(|node| shared.is_self(&node.name) && is_at(node, shared.local.addr));
    namesakes.any(|node| shared.is_for_another(tag_in(&node.meta)))
}
