//! Merging the member list that a peer sent in a push/pull.
//!
//! Each entry is merged as if it had arrived by gossip, with one exception: a member that the peer considers dead only
//! becomes a suspect, so that it can refute.
//!
//! Sources: memberlist v0.6.0, net.go, `mergeRemoteState`; state.go, `mergeState` and `verifyProtocol`. The latter
//! rejects the whole exchange for one bad entry. Annulus skips that entry, unless it is the peer's own.

use std::net::{IpAddr, SocketAddr};

use super::contact::{ContactError, ContactErrorKind};
use crate::swim::members::member::is_compatible;
use crate::swim::rules::MemberMessage;
use crate::swim::rules::admission::Origin;
use crate::swim::shared::Shared;
use crate::wire::message::{Alive, Dead, MemberState, NodeName, PushNode, PushPull, StreamMessage, Suspect};

/// Extracts the peer's state from the response to a push/pull.
///
/// # Errors
///
/// Fails if the exchange failed or the response is not a push/pull.
pub(crate) fn remote_state(answer: Result<Option<StreamMessage>, ContactError>) -> Result<PushPull, ContactError> {
    match answer? {
        Some(StreamMessage::PushPull(remote)) => Ok(remote),
        Some(StreamMessage::Error(error)) => Err(ContactError::rejected(&error)),
        Some(_) => {
            Err(ContactError::new(ContactErrorKind::Unreadable, "the peer responded with an unexpected message type"))
        }
        None => Err(ContactError::closed()),
    }
}

/// Checks that the peer's protocol versions are compatible. `peer` is the peer's own entry, if it can be identified.
///
/// # Errors
///
/// Fails if the versions are incompatible. None of the peer's state may then be merged.
pub(crate) fn check_versions(peer: Option<&PushNode>, shared: &mut Shared) -> Result<(), ContactError> {
    let Some(PushNode { name, vsn, .. }) = peer else { return Ok(()) };
    let ours = shared.config.vsn();
    if vsn.as_ref().is_some_and(|vsn| is_compatible(&ours, vsn)) {
        return Ok(());
    }
    shared.effects.stats.merges_refused += 1;
    let text = format!("{name} has incompatible versions {vsn:?} of the gossip protocol; this node has {ours:?}");
    Err(ContactError::new(ContactErrorKind::Versions, text))
}

/// Returns whether this node exchanged state with itself. Every node lists itself, so a list that contains only this
/// node must be its own.
pub(crate) fn is_own_state(remote: &PushPull, shared: &Shared) -> bool {
    let is_own = |node: &PushNode| shared.is_self(&node.name) && is_at(node, shared.local.addr);
    !remote.nodes.is_empty() && remote.nodes.iter().all(is_own)
}

/// Converts a push/pull entry to a message, or returns `None` if its state is unknown. Suspicions are attributed to
/// this node, `own`.
pub(crate) fn to_message(node: PushNode, origin: Origin, own: &NodeName) -> Option<MemberMessage> {
    let PushNode { name, addr, port, meta, incarnation, state, vsn } = node;
    Some(match state? {
        MemberState::Alive => MemberMessage::Alive(Alive { incarnation, node: name, addr, port, meta, vsn }, origin),
        MemberState::Left => MemberMessage::Dead(Dead { incarnation, node: name.clone(), from: name }),
        MemberState::Dead | MemberState::Suspect => {
            MemberMessage::Suspect(Suspect { incarnation, node: name, from: own.clone() })
        }
    })
}

/// Returns whether `node` advertises the address `addr`.
pub(crate) fn is_at(node: &PushNode, addr: SocketAddr) -> bool {
    node.port == addr.port() && node.addr.to_ip() == Some(addr.ip().to_canonical())
}

/// Returns the alive node at `ip` if there is exactly one. This identifies the dialer of a stream, whose source port is
/// arbitrary.
pub(crate) fn sole_node_at(nodes: &[PushNode], ip: IpAddr) -> Option<&PushNode> {
    let ip = ip.to_canonical();
    let mut found = nodes.iter().filter(|node| node.state == Some(MemberState::Alive) && node.addr.to_ip() == Some(ip));
    found.next().filter(|_| found.next().is_none())
}
