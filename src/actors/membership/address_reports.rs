//! Reports advertised addresses that cannot be dialed, work only on the same host, or do not lead to this node.
//! Also reports that the path to this node's address loses large messages.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use annulus_core::swim::LocalNode;
use annulus_core::wire::message::Alive;

use crate::actors::diagnostics::events::EventHub;
use crate::actors::diagnostics::problem_code::ProblemCode;
use crate::actors::diagnostics::problems::Severity;
use crate::actors::membership::members::Members;

/// Maximum members reported individually. A sender can announce any number of names.
const MAX_REPORTED_MEMBERS: usize = 16;

/// The members for which problems are currently raised.
#[derive(Debug, Default)]
pub(super) struct AddressReports {
    undialable: BTreeMap<String, Instant>,
    loopback: BTreeSet<String>,
}

impl AddressReports {
    /// Reports an announcement that was rejected because of its address. The member repeats it with every push/pull.
    pub(super) fn undialable(
        &mut self,
        now: Instant,
        heartbeat_timeout: Duration,
        events: &EventHub,
        alive: &Alive,
        reason: &'static str,
    ) {
        let lasts = heartbeat_timeout.saturating_mul(2);
        self.undialable.retain(|_, at| now.saturating_duration_since(*at) < lasts);
        let name = alive.node.to_string();
        if self.undialable.len() >= MAX_REPORTED_MEMBERS && !self.undialable.contains_key(&name) {
            return;
        }
        let address = match alive.addr.to_ip() {
            Some(ip) => SocketAddr::new(ip, alive.port).to_string(),
            None => format!("no address, port {}", alive.port),
        };
        let text = format!(
            "this member advertises {address}, which cannot be dialed, so it is rejected ({reason}). That member \
             sees the others, but they do not see it. Set memberlist.advertise_addr on that member to an address \
             that the others can reach"
        );
        events.raise_for(lasts, ProblemCode::UndialableMember, &name, Severity::Warning, text);
        self.undialable.insert(name, now);
    }

    /// Reports members, including this node, that advertise a loopback address in a cluster that spans hosts.
    pub(super) fn loopback(
        &mut self,
        events: &EventHub,
        own: (&str, SocketAddr),
        members: &Members,
        seeds: &[SocketAddr],
    ) {
        let (own, own_addr) = own;
        let is_loopback = |address: &SocketAddr| address.ip().to_canonical().is_loopback();
        let others = || {
            let others = members.list.iter().filter(|member| member.is_live() && member.name.as_str() != own);
            others.filter_map(|member| Some((member.name.as_str(), member.socket_addr()?)))
        };
        let mut found = BTreeSet::new();
        if is_loopback(&own_addr) {
            let mut all = others().map(|(_, address)| address).chain(seeds.iter().copied());
            if let Some(elsewhere) = all.find(|address| !is_loopback(address)) {
                let text = format!(
                    "this node advertises the loopback address {own_addr}, but its peer {elsewhere} is on another \
                     host. Other hosts cannot reach that address and will consider this node dead. Set \
                     memberlist.advertise_addr, or bind to an address that they can reach"
                );
                events.raise(ProblemCode::AdvertisesLoopback, own, Severity::Warning, text);
                found.insert(own.to_owned());
            }
        } else {
            for (name, address) in others().filter(|(_, address)| is_loopback(address)).take(MAX_REPORTED_MEMBERS) {
                let text = format!(
                    "this member advertises the loopback address {address}. Other hosts cannot reach that address \
                     and will consider the member dead. Set memberlist.advertise_addr on that member"
                );
                events.raise(ProblemCode::AdvertisesLoopback, name, Severity::Warning, text);
                found.insert(name.to_owned());
            }
        }
        for name in self.loopback.difference(&found) {
            events.clear(ProblemCode::AdvertisesLoopback, name);
        }
        self.loopback = found;
    }
}

/// Reports that members do not reach this node at its advertised address.
pub(super) fn report_unreachable(events: &EventHub, local: &LocalNode, members: &Members) {
    let address = local.addr;
    let mut others = members.list.iter().filter(|member| member.is_live() && member.name != local.name);
    let text = match others.find(|member| member.socket_addr() == Some(address)) {
        Some(owner) => format!(
            "this node advertises {address}, which is the address of {}, so members cannot reach this node and declare \
             it dead. Set memberlist.advertise_addr and advertise_port to this node's own address, and restart it",
            owner.name
        ),
        None => format!(
            "this node reaches other members, but none of their probes arrives at its advertised address {address}, so \
             they declare it dead. Check that memberlist.advertise_addr and advertise_port lead to this node. If they \
             do, a firewall blocks all incoming gossip"
        ),
    };
    events.raise(ProblemCode::AdvertisedAddressUnreachable, local.name.as_str(), Severity::Warning, text);
    events.clear(ProblemCode::BroadcastsLost, local.name.as_str());
}

/// Reports that push/pulls time out although pings are answered.
pub(super) fn report_large_messages_lost(events: &EventHub, local: &LocalNode, lasts: Duration) {
    let text = "push/pulls keep timing out, although members answer pings. Large packets to or from this node are \
         probably lost, so it misses updates, and running instances may look dead. Check the MTU of this node's \
         network. If the network is only slow, raise memberlist.stream_timeout";
    events.raise_for(lasts, ProblemCode::BroadcastsLost, &local.addr.to_string(), Severity::Warning, text);
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use std::borrow::Cow;
    use std::sync::Arc;

    use super::*;
    use annulus_core::test_support::members::alive_at;
    use annulus_core::wire::message::{VSN, WireIp};
    use bytes::Bytes;

    fn members(list: &[(&str, &str)]) -> Members {
        let member =
            |(name, address): &(&str, &str)| Arc::new(alive_at(name, address.parse().unwrap(), Instant::now()));
        Members { list: list.iter().map(member).collect(), ..Members::default() }
    }

    fn subjects(events: &EventHub) -> Vec<(Cow<'static, str>, String)> {
        let problems = events.current_problems();
        problems.into_iter().map(|problem| (problem.code, problem.subject)).collect()
    }

    #[test]
    fn loopback_address_is_reported_only_with_a_remote_member_or_seed() {
        let events = EventHub::default();
        let mut reports = AddressReports::default();
        let here = "127.0.0.1:7946".parse().unwrap();
        let there = "10.0.0.1:7946".parse().unwrap();
        let all_here = members(&[("me", "127.0.0.1:7946"), ("a", "127.0.0.1:1")]);
        reports.loopback(&events, ("me", here), &all_here, &[here]);
        assert!(subjects(&events).is_empty(), "a cluster on one machine");
        reports.loopback(&events, ("me", here), &all_here, &["10.0.0.2:7946".parse().unwrap()]);
        assert_eq!(subjects(&events), [("advertises_loopback".into(), "me".to_owned())], "with a remote seed");
        reports.loopback(&events, ("me", here), &all_here, &[]);
        assert!(subjects(&events).is_empty(), "over");
        let mixed = members(&[("me", "10.0.0.1:7946"), ("a", "127.0.0.1:1"), ("b", "10.0.0.2:1")]);
        reports.loopback(&events, ("me", there), &mixed, &[]);
        assert_eq!(subjects(&events), [("advertises_loopback".into(), "a".to_owned())]);
    }

    #[test]
    fn refused_announcements_are_reported_by_name_and_in_bounded_number() {
        let events = EventHub::default();
        let mut reports = AddressReports::default();
        for number in 0..100 {
            let alive = Alive {
                incarnation: 1,
                node: format!("n{number}").as_str().into(),
                addr: WireIp::from("0.0.0.0".parse::<std::net::IpAddr>().unwrap()),
                port: 7946,
                meta: Bytes::new(),
                vsn: Some(VSN),
            };
            reports.undialable(Instant::now(), Duration::from_secs(60), &events, &alive, "alive_address_unspecified");
        }
        assert_eq!(subjects(&events).len(), MAX_REPORTED_MEMBERS);
        let problems = events.current_problems();
        assert!(problems[0].text.contains("0.0.0.0:7946"), "{}", problems[0].text);
    }
}
