//! Admission of alive messages (announcements). The member must have compatible versions, a reachable address and a
//! name that no other member holds.
//!
//! Every member costs memory, probes and gossip, and announcements are easy to forge in unencrypted gossip. New names
//! are therefore rate-limited. Responses to push/pulls that this node started are exempt, because this node chose the
//! peer and a joining node must learn a cluster of any size at once. Rate-limited members arrive again with the next
//! push/pull.
//!
//! Source: memberlist v0.6.0, state.go, `aliveNode`, which accepts undialable addresses and has no rate limit.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::claims::Claims;
use super::rate_limits::{NewNameLimiter, ReportLimiter};
use crate::swim::api::{MemberEvent, Output};
use crate::swim::members::destination::Destination;
use crate::swim::members::member::{Member, is_compatible};
use crate::swim::shared::Shared;
use crate::wire::MAX_META;
use crate::wire::message::{Alive, MemberState, Vsn};

/// Minimum interval between searches for dead members to evict while the table is full of live ones.
const EVICTION_INTERVAL: Duration = Duration::from_secs(1);

/// How an announcement arrived.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Origin {
    /// In a packet from this address.
    Packet(SocketAddr),
    /// In a push/pull that a peer started.
    Request,
    /// In the response to a push/pull that this node started.
    Answer {
        /// Whether to rebroadcast the announcement, because other members may not have received it yet.
        rebroadcast: bool,
    },
}

/// Admits announcements, and counts and reports the rejected ones.
#[derive(Debug, Default)]
pub(crate) struct Announcements {
    new_names: NewNameLimiter,
    /// When the table was last found to be full of live members.
    full: Option<Instant>,
    pub(super) claims: Claims,
    /// Names recently reported to the application because of a name conflict.
    conflicts: ReportLimiter,
    /// Names recently reported to the application because of an undialable address.
    undialable: ReportLimiter,
}

impl Announcements {
    /// Returns the member's versions if the announcement is accepted. `known` is the existing member with that name.
    pub(crate) fn admit(
        &mut self,
        now: Instant,
        alive: &Alive,
        origin: Origin,
        known: Option<&Arc<Member>>,
        shared: &mut Shared,
    ) -> Option<Vsn> {
        if let Some(ip) = alive.addr.to_ip().filter(|ip| !shared.config.allowed_networks.allows(*ip)) {
            shared.effects.push(Output::Outsider { ip, name: Some(alive.node.clone()) });
        }
        let refusal = match alive.vsn {
            None => Some("alive_without_versions"),
            Some(vsn) if !is_compatible(&shared.config.vsn(), &vsn) => Some("alive_incompatible"),
            _ if alive.addr.is_none() || alive.node.is_empty() || alive.meta.len() > MAX_META => {
                Some("alive_malformed")
            }
            _ => disallowed(alive, origin, shared),
        };
        if let Some(reason) = refusal {
            shared.effects.stats.refuse_message(reason);
            return None;
        }
        let is_admitted = self.check_dialable(now, alive, shared)
            && match known {
                Some(known) => self.owns_name(now, alive, known, shared),
                None => self.admit_new_name(now, alive, origin, shared),
            };
        alive.vsn.filter(|_| is_admitted)
    }

    /// Returns whether the announced address can be dialed at all. An unreachable member would be gossiped to every
    /// node and suspected by all of them for as long as it keeps refuting.
    fn check_dialable(&mut self, now: Instant, alive: &Alive, shared: &mut Shared) -> bool {
        // Skip this check for this node's own name. An announcement of that name with another address is reported as a
        // name conflict instead.
        if shared.is_self(&alive.node) {
            return true;
        }
        let Some(reason) = alive.addr.to_ip().and_then(|ip| undialable(ip, alive.port)) else { return true };
        shared.effects.stats.refuse_message(reason);
        if self.undialable.is_due(now, &alive.node) {
            shared.effects.push(Output::Undialable { alive: alive.clone(), reason });
        }
        false
    }

    /// Returns whether a known name is announced with its existing address, or may be reused with a new one.
    fn owns_name(&mut self, now: Instant, alive: &Alive, known: &Arc<Member>, shared: &mut Shared) -> bool {
        let reclaim = shared.config.dead_reclaim_time;
        let is_free = match known.state {
            MemberState::Left => true,
            MemberState::Dead => !reclaim.is_zero() && now.saturating_duration_since(known.since) > reclaim,
            MemberState::Alive | MemberState::Suspect => false,
        };
        if is_free || known.has_address(alive.addr, alive.port) {
            return true;
        }
        shared.effects.stats.refuse_message("alive_conflict");
        self.claims.record(now, known, &shared.members);
        if self.conflicts.is_due(now, &alive.node) {
            if shared.is_self(&alive.node) {
                let ip = alive.addr.to_ip().filter(|ip| undialable(*ip, alive.port).is_none());
                shared.reported_twin =
                    ip.map(|ip| Destination::announced(SocketAddr::new(ip, alive.port), &alive.meta));
            }
            shared.effects.event(MemberEvent::Conflict { existing: Arc::clone(known), other: alive.clone() });
        }
        false
    }

    /// Returns whether a member with a new name may be added.
    fn admit_new_name(&mut self, now: Instant, alive: &Alive, origin: Origin, shared: &mut Shared) -> bool {
        let is_chosen = matches!(origin, Origin::Answer { .. });
        let refusal = if alive.incarnation == 0 {
            // No real member has incarnation 0. memberlist would add it as dead.
            "alive_incarnation_zero"
        } else if !is_chosen && !self.new_names.try_acquire(now) {
            "too_many_new_members"
        } else if shared.members.len() >= shared.config.max_members && !self.evict_dead(now, shared) {
            "too_many_members"
        } else {
            return true;
        };
        shared.effects.stats.refuse_message(refusal);
        false
    }

    /// Evicts the older half of the dead and left members. Returns whether any were evicted.
    fn evict_dead(&mut self, now: Instant, shared: &mut Shared) -> bool {
        if self.full.is_some_and(|last| now.saturating_duration_since(last) < EVICTION_INTERVAL) {
            return false;
        }
        let gone = shared.members.evict_oldest_dead(&shared.local.name);
        self.full = gone.is_empty().then_some(now);
        shared.effects.stats.members_evicted += gone.len() as u64;
        !gone.is_empty()
    }
}

/// Returns the reason if the network allow-list rejects an announcement. The list applies both to the announced address
/// and to the sender of the packet.
///
/// Source: memberlist v0.6.0, config.go, `IPAllowed`; net.go, `ensureCanConnect`.
fn disallowed(alive: &Alive, origin: Origin, shared: &Shared) -> Option<&'static str> {
    let networks = &shared.config.allowed_networks;
    match (origin, alive.addr.to_ip()) {
        _ if networks.is_empty() => None,
        (Origin::Packet(from), _) if !networks.allows(from.ip()) => Some("alive_from_disallowed_network"),
        (_, Some(ip)) if networks.allows(ip) => None,
        _ => Some("alive_in_disallowed_network"),
    }
}

/// Returns why the address cannot be dialed, as a counter label, or `None` if it can be.
fn undialable(ip: IpAddr, port: u16) -> Option<&'static str> {
    match ip.to_canonical() {
        _ if port == 0 => Some("alive_port_zero"),
        ip if ip.is_unspecified() => Some("alive_address_unspecified"),
        ip if ip.is_multicast() => Some("alive_address_multicast"),
        IpAddr::V4(ip) if ip.is_broadcast() => Some("alive_address_broadcast"),
        // A link-local address cannot be dialed without its interface (RFC 4007 §6), which announcements do not
        // include.
        IpAddr::V6(ip) if ip.is_unicast_link_local() => Some("alive_address_link_local"),
        _ => None,
    }
}
