//! Reports peers whose gossip is rejected because of their label, keys, transport or network. They belong to another
//! cluster or are misconfigured.
//!
//! A misconfigured node sees only that its seeds do not respond. The nodes that reject it know the cause, so they
//! report the cause together with its address. A misconfigured node that used to be a member keeps receiving its former
//! peers' packets for a while. It uses those packets to explain why its seeds do not respond.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use annulus_core::wire::message::NodeName;
use annulus_core::wire::{Label, WireError};
use parking_lot::Mutex;

use super::keys::WireOptions;
use crate::actors::diagnostics::events::EventHub;
use crate::actors::diagnostics::problem_code::ProblemCode;
use crate::actors::diagnostics::problems::Severity;
use crate::actors::diagnostics::report_limiter::{PROBLEM_TTL, PeerReportLimiter};

/// Recently rejected peers.
#[derive(Debug)]
pub(crate) struct RejectedPeers {
    events: EventHub,
    wire: Arc<WireOptions>,
    /// Limits the reports per peer address. Holds the label for which each peer was rejected, or `None` if the cause
    /// was its encryption keys.
    limiter: Mutex<PeerReportLimiter<Option<Label>>>,
    /// The peers that use the other transport.
    tcp_peers: Mutex<PeerReportLimiter<()>>,
    /// The peers outside the allowed networks, with their names if known.
    outsiders: Mutex<PeerReportLimiter<Option<NodeName>>>,
}

impl RejectedPeers {
    pub(crate) fn new(events: EventHub, wire: Arc<WireOptions>) -> Arc<Self> {
        Arc::new(Self {
            events,
            wire,
            limiter: Mutex::default(),
            tcp_peers: Mutex::default(),
            outsiders: Mutex::default(),
        })
    }

    /// Records that a packet or stream from `from` was rejected.
    pub(crate) fn refused(&self, from: SocketAddr, error: &WireError) {
        let ip = from.ip().to_canonical();
        let label = match error {
            WireError::WrongLabel { got } => Some(got.clone()),
            WireError::NoKey | WireError::NotEncrypted | WireError::NotDecrypted => None,
            _ => return,
        };
        if !self.limiter.lock().should_report(self.events.env().instant(), ip, label.clone()) {
            return;
        }
        let subject = ip.to_string();
        match label {
            Some(got) => {
                let options = self.wire.options();
                let theirs = describe_label(&got);
                let own = describe_label(&options.label);
                let text = format!(
                    "gossip from this address is rejected because it has {theirs} and this node has {own}. If the \
                     sender belongs to this cluster, it is isolated with a ring of its own: correct its \
                     memberlist.cluster_label (`annulus label status` shows the labels in use). If it belongs to \
                     another cluster, remove this cluster's addresses from its memberlist.join_members"
                );
                self.events.raise_for(PROBLEM_TTL, ProblemCode::ForeignLabel, &subject, Severity::Warning, text);
            }
            None => {
                let text = format!(
                    "gossip from this address is rejected: {error}. A node with different keys is isolated from its \
                     cluster. Compare memberlist.encryption_keys, gossip_verify_incoming and gossip_verify_outgoing \
                     on both nodes (`annulus keys list` shows this node's keys)"
                );
                self.events.raise_for(PROBLEM_TTL, ProblemCode::ForeignKeys, &subject, Severity::Warning, text);
            }
        }
    }

    /// Records that `from` opened a connection of the transport `tcp`, while this node uses `udp`.
    pub(crate) fn uses_tcp(&self, from: SocketAddr) {
        let ip = from.ip().to_canonical();
        if self.tcp_peers.lock().should_report(self.events.env().instant(), ip, ()) {
            let text = "gossip from this address is rejected because it uses the transport tcp and this node uses udp. \
                        If the sender belongs to this cluster, set the same memberlist.transport on all members \
                        (Mimir, Loki and Tempo use tcp)";
            self.events.raise_for(PROBLEM_TTL, ProblemCode::ForeignTransport, &ip.to_string(), Severity::Warning, text);
        }
    }

    /// Records that a peer at `ip` tries to gossip from outside `memberlist.cidrs_allowed`.
    pub(crate) fn outside_networks(&self, ip: IpAddr, name: Option<NodeName>) {
        let ip = ip.to_canonical();
        let now = self.events.env().instant();
        let mut outsiders = self.outsiders.lock();
        let name = name.or_else(|| outsiders.last_fault(now, ip).cloned().flatten());
        if !outsiders.should_report(now, ip, name.clone()) {
            return;
        }
        drop(outsiders);
        let peer = name.map_or_else(|| "a peer".to_owned(), |name| format!("the peer {:?}", name.as_str()));
        let text = format!(
            "{peer} gossips from this address, which is outside memberlist.cidrs_allowed. Its traffic is dropped. \
             If it belongs to this cluster, or is a NAT or proxy in front of a member, add its network to the setting. \
             Otherwise remove this cluster's addresses from its memberlist.join_members"
        );
        self.events.raise_for(PROBLEM_TTL, ProblemCode::ForeignNetwork, &ip.to_string(), Severity::Warning, text);
    }

    /// Returns the label that `ip` recently sent and this node rejected, if any.
    pub(crate) fn label_of(&self, ip: IpAddr) -> Option<Label> {
        self.limiter.lock().last_fault(self.events.env().instant(), ip.to_canonical()).cloned().flatten()
    }
}

/// Formats a label for use in a message.
pub(crate) fn describe_label(label: &Label) -> String {
    if label.is_empty() { "no label".to_owned() } else { format!("the label {label}") }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use annulus_core::wire::PacketOptions;

    use super::*;
    use crate::actors::diagnostics::report_limiter::MAX_ADDRESSES;

    fn rejected_peers() -> (EventHub, Arc<RejectedPeers>) {
        let events = EventHub::default();
        let options = PacketOptions { label: Label::new("prod").unwrap(), ..PacketOptions::default() };
        (events.clone(), RejectedPeers::new(events, WireOptions::new(options)))
    }

    fn wrong(label: &str) -> WireError {
        WireError::WrongLabel { got: Label::new(label).unwrap() }
    }

    #[test]
    fn foreign_peer_is_reported_with_its_address_and_both_labels() {
        let (events, rejected_peers) = rejected_peers();
        rejected_peers.refused("[::ffff:10.0.0.7]:4711".parse().unwrap(), &wrong("prdo"));
        let problems = events.current_problems();
        assert_eq!(problems.len(), 1);
        assert_eq!((&*problems[0].code, problems[0].subject.as_str()), ("foreign_label", "10.0.0.7"));
        assert!(problems[0].text.contains(r#""prdo""#) && problems[0].text.contains(r#""prod""#), "{problems:?}");
        assert_eq!(rejected_peers.label_of("10.0.0.7".parse().unwrap()), Some(Label::new("prdo").unwrap()));
        rejected_peers.refused("10.0.0.8:1".parse().unwrap(), &WireError::NotDecrypted);
        rejected_peers.refused("10.0.0.9:1".parse().unwrap(), &WireError::Truncated);
        let codes: Vec<_> = events.current_problems().into_iter().map(|problem| problem.code).collect();
        assert_eq!(codes, ["foreign_keys", "foreign_label"], "a damaged packet is not a configuration problem");
    }

    #[test]
    fn foreign_peers_cannot_flood_the_problem_list() {
        let (events, rejected_peers) = rejected_peers();
        for number in 0..1_000_u32 {
            let ip = std::net::Ipv4Addr::from_bits(0x0a00_0000 + number);
            rejected_peers.refused(SocketAddr::from((ip, 7946)), &wrong(&number.to_string()));
        }
        assert_eq!(events.current_problems().len(), MAX_ADDRESSES);
    }
}
