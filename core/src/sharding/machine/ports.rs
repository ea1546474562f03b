//! Checks that the participants can reach each other's message ports, and keeps shards away from a node that is blocked.
//!
//! Each participant probes the ports of the few that follow it in id order, and publishes the results. A new process
//! neither starts nor hands off shards until it knows the result for its own port. A blocked node publishes weight 0.
//! Peers could not fetch the states of the shards that it already runs, so those are *pinned* to it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::handoff::Slot;
use super::{Output, ShardMachine};
use crate::claims::{PortNotes, process_tag};
use crate::sharding::participants::Member;
use crate::sharding::table::Peer;
use crate::wording::list;

/// The number of peers that each participant probes.
const PROBED_PEERS: usize = 3;

/// The delays before the next probe, after a success and after a failure.
const PROBE_INTERVAL: Duration = Duration::from_secs(15);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// How long a new process waits for the first results. Its peers may have crashed.
const RESULT_TIMEOUT: Duration = Duration::from_secs(8);

/// How long failures must last if the port has worked before. A pause or a short partition also fails probes.
const CONFIRMATION_TIME: Duration = Duration::from_secs(5);

/// This node's probes, and its assessment of its own port.
#[derive(Debug, Default)]
pub(super) struct Ports {
    /// By the peer's incarnation.
    probes: BTreeMap<u64, Probe>,
    was_reached: bool,
    has_reached_peer: bool,
    /// Since when this node has lacked the first result in either direction.
    unknown_since: Option<Duration>,
    /// Since when a peer has been reporting that it cannot reach this node.
    failing_since: Option<Duration>,
    is_blocked: bool,
    pub(super) problem: Option<String>,
    /// The placement's targets for the pinned shards.
    displaced: Vec<(usize, Option<Peer>)>,
}

#[derive(Debug, Default)]
struct Probe {
    result: Option<Result<(), String>>,
    in_flight: bool,
    next: Duration,
}

impl Ports {
    pub(super) fn on_probed(&mut self, now: Duration, incarnation: u64, result: Result<(), String>) {
        let Some(probe) = self.probes.get_mut(&incarnation) else { return };
        self.has_reached_peer |= result.is_ok();
        let delay = if result.is_ok() { PROBE_INTERVAL } else { RETRY_INTERVAL };
        *probe = Probe { result: Some(result), in_flight: false, next: now + delay };
    }

    fn tags(&self, select: fn(&Result<(), String>) -> bool) -> BTreeSet<u32> {
        let selected = self.probes.iter().filter(|(_, probe)| probe.result.as_ref().is_some_and(select));
        selected.map(|(incarnation, _)| process_tag(*incarnation)).collect()
    }
}

impl ShardMachine {
    pub(super) fn update_ports(&mut self, now: Duration) {
        if let Some(port) = self.config.message_port.filter(|_| self.takes_part()) {
            self.send_probes(now);
            self.assess_port(now, port);
        }
    }

    fn probing_peers(&self) -> impl Iterator<Item = &Member> {
        self.participants.live().filter(|member| member.claim.notes.port.probes)
    }

    fn send_probes(&mut self, now: Duration) {
        let own = &self.config.own.id;
        let after = self.probing_peers().filter(|member| member.peer.id > *own);
        let before = self.probing_peers().filter(|member| member.peer.id < *own);
        let endpoints: Vec<_> =
            after.chain(before).filter_map(|member| self.endpoint(&member.peer.id)).take(PROBED_PEERS).collect();

        self.ports.probes.retain(|incarnation, _| endpoints.iter().any(|one| one.incarnation == *incarnation));
        for endpoint in endpoints {
            let probe = self.ports.probes.entry(endpoint.incarnation).or_default();
            if probe.result.is_none() {
                self.urgent_for.insert(endpoint.peer.id.clone());
            }
            if !probe.in_flight && now >= probe.next {
                probe.in_flight = true;
                self.outputs.push_back(Output::Probe(endpoint));
            }
        }
    }

    fn is_reached(&self, incarnation: u64) -> bool {
        self.participants.live().any(|member| member.claim.notes.port.reached.contains(&process_tag(incarnation)))
    }

    fn assess_port(&mut self, now: Duration, port: u16) {
        let tag = process_tag(self.config.incarnation);
        let failed = self.participants.live().filter(|member| member.claim.notes.port.unreached.contains(&tag));
        let failed: Vec<String> = failed.map(|member| member.peer.id.to_string()).collect();
        let is_reached = self.is_reached(self.config.incarnation);
        let outbound_fault = self.outbound_fault();

        let ports = &mut self.ports;
        ports.was_reached |= is_reached;
        let knows_inbound = ports.was_reached || !failed.is_empty();
        let knows_outbound = ports.has_reached_peer || ports.probes.values().all(|probe| probe.result.is_some());
        let is_known = ports.probes.is_empty() || (knows_inbound && knows_outbound);
        ports.unknown_since = (!is_known).then(|| ports.unknown_since.unwrap_or(now));

        ports.failing_since = (!failed.is_empty()).then(|| ports.failing_since.unwrap_or(now));
        let is_failing =
            ports.failing_since.is_some_and(|since| !ports.was_reached || now >= since + CONFIRMATION_TIME);
        ports.is_blocked = (is_failing && !is_reached) || outbound_fault.is_some();

        let inbound_fault =
            is_failing.then(|| format!("{} cannot reach this node's message port {port}", list(failed, PROBED_PEERS)));
        let effect = if self.declines_for_port() { "This node accepts no shards" } else { "Calls and moves can fail" };
        self.ports.problem = inbound_fault.or(outbound_fault).map(|fault| {
            format!(
                "{fault}. {effect} until that is fixed. Allow the port in the firewall, or choose one with \
                 ShardingBuilder::listen. Also compare the cluster labels, allowed networks and certificates"
            )
        });
    }

    /// Describes a port that others reach, if this process has never reached any. It could not fetch a state.
    fn outbound_fault(&self) -> Option<String> {
        if self.ports.has_reached_peer {
            return None;
        }
        self.probing_peers().find_map(|Member { peer, claim, .. }| {
            let error = self.ports.probes.get(&claim.incarnation)?.result.as_ref()?.as_ref().err()?;
            let port = claim.message_port().filter(|_| self.is_reached(claim.incarnation))?;
            Some(format!("this node cannot reach the message port {port} of {}: {error}", peer.id))
        })
    }

    /// Returns `true` while this node waits to learn whether states can travel to and from it.
    pub(super) fn awaits_probes(&self) -> bool {
        self.ports.unknown_since.is_some_and(|since| self.now < since + RESULT_TIMEOUT)
    }

    /// Returns `true` if this node is blocked, and a peer is better suited to run shards.
    pub(super) fn declines_for_port(&self) -> bool {
        if !self.ports.is_blocked {
            return false;
        }
        let is_empty = !self.slots.iter().any(Slot::is_held);
        let is_better = |peer: &Member| !peer.claim.notes.port.blocked || (is_empty && !peer.claim.held.is_empty());
        (is_empty || self.pins_shards()) && self.participants.accepting().any(is_better)
    }

    fn pins_shards(&self) -> bool {
        // A peer without a message port takes no part in the probes, so the shards are not pinned beside one.
        self.ports.is_blocked
            && !self.must_shed_shards()
            && self.participants.live().all(|member| member.claim.notes.port.probes)
    }

    /// Makes the owner of each pinned shard its target. That only prevents moves, so the nodes need not agree on it.
    pub(super) fn pin_shards(&mut self) {
        let peers = self.participants.live().filter(|member| member.claim.notes.port.pins).map(|member| &member.peer);
        let pinning: Vec<&Peer> = peers.chain(self.pins_shards().then_some(&self.config.own)).collect();
        for shard in 0..self.slots.len() {
            if let Some(owner) = self.owner(&self.slots[shard]).filter(|owner| pinning.contains(owner)).cloned() {
                self.ports.displaced.push((shard, self.slots[shard].target.replace(owner)));
            }
        }
    }

    pub(super) fn is_pinned_by_peer(&self, slot: &Slot) -> bool {
        let holder = slot.holder.as_ref().and_then(|holder| self.participants.members.get(&holder.id));
        holder.is_some_and(|holder| holder.claim.notes.port.pins)
    }

    /// Restores the targets of the placement.
    pub(super) fn unpin_shards(&mut self) {
        for (shard, target) in self.ports.displaced.drain(..) {
            self.slots[shard].target = target;
        }
    }

    pub(super) fn port_notes(&self) -> PortNotes {
        PortNotes {
            probes: self.config.message_port.is_some(),
            blocked: self.ports.is_blocked,
            pins: self.pins_shards() || self.has_slow_move(),
            reached: self.ports.tags(Result::is_ok),
            unreached: self.ports.tags(Result::is_err),
        }
    }
}
