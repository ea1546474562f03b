//! Checks which members accept a label, before the cluster switches to it.
//!
//! Members do not advertise the labels they accept. But a member responds to a ping only if it accepts the ping's
//! label. This also holds for Go's memberlist (v0.6.0, net.go, `ingestPacket`).

use std::collections::BTreeMap;
use std::time::Instant;

use bytes::Bytes;

use crate::swim::api::Output;
use crate::swim::shared::Shared;
use crate::swim::timers::Timer;
use crate::wire::message::{Message, NodeName, Ping};
use crate::wire::{Label, PacketOptions, decode_packet, encode_message, encode_packets};

/// Maximum pings per member, to tolerate packet loss.
const CHECK_PINGS: u32 = 4;

/// The checks in progress, by the id that the caller chose.
#[derive(Debug, Default)]
pub(crate) struct LabelChecks {
    by_id: BTreeMap<u64, LabelCheck>,
}

#[derive(Debug)]
struct LabelCheck {
    label: Label,
    /// The members that have not responded, by the sequence number of their ping.
    waiting: BTreeMap<u32, NodeName>,
    answered: Vec<NodeName>,
    pings_left: u32,
}

impl LabelChecks {
    /// Starts a check of all live members.
    pub(crate) fn begin(&mut self, now: Instant, id: u64, label: Label, shared: &mut Shared) {
        let others = shared.members.iter().filter(|m| m.is_live() && m.name != shared.local.name);
        let waiting = others.map(|m| (shared.effects.next_seq_no(), m.name.clone())).collect();
        self.by_id.insert(id, LabelCheck { label, waiting, answered: Vec::new(), pings_left: CHECK_PINGS });
        self.due(now, id, shared);
    }

    /// Handles [`Timer::LabelCheck`]: pings the members that have not responded, or ends the check after the last ping.
    pub(crate) fn due(&mut self, now: Instant, id: u64, shared: &mut Shared) {
        let Some(check) = self.by_id.get_mut(&id) else { return };
        if check.waiting.is_empty() || check.pings_left == 0 {
            let Some(check) = self.by_id.remove(&id) else { return };
            let silent = check.waiting.into_values().collect();
            return shared.effects.push(Output::LabelChecked { id, accept: check.answered, silent });
        }
        check.pings_left -= 1;
        check.ping_pending(shared);
        shared.effects.timers.schedule(now + shared.config.probe_timeout, Timer::LabelCheck(id));
    }

    /// Handles an ack that does not belong to a probe.
    pub(crate) fn ack(&mut self, now: Instant, seq_no: u32, shared: &mut Shared) {
        let answered = self.by_id.iter_mut().find_map(|(id, check)| {
            let name = check.waiting.remove(&seq_no)?;
            check.answered.push(name);
            Some((*id, check.waiting.is_empty()))
        });
        if let Some((id, true)) = answered {
            self.due(now, id, shared);
        }
    }
}

/// Returns `true` if a packet that was rejected for its `label` belongs to a check: it has nothing but a live member's
/// ping of this node. A member that really uses the label also sends acks, gossip and streams.
pub(crate) fn is_check(bytes: &Bytes, label: &Label, shared: &Shared) -> bool {
    let options = PacketOptions { label: label.clone(), ..shared.config.packet.clone() };
    let Ok(packet) = decode_packet(bytes, &options) else { return false };
    let [Message::Ping(Ping { node, source: Some(source), .. })] = packet.messages.as_slice() else { return false };
    let sender = shared.members.get(&source.node);
    shared.is_self(node) && sender.is_some_and(|one| one.is_live() && one.socket_addr() == source.socket_addr())
}

impl LabelCheck {
    fn ping_pending(&self, shared: &mut Shared) {
        let options = PacketOptions { label: self.label.clone(), ..shared.config.packet.clone() };
        for (seq_no, node) in &self.waiting {
            let Some(to) = shared.members.get(node).and_then(|member| member.destination()) else { continue };
            let ping = Message::Ping(Ping { seq_no: *seq_no, node: node.clone(), source: shared.source() });
            let packets = encode_packets(&[encode_message(&ping)], &options, false, &mut shared.effects.nonces);
            shared.send_packets(to, &packets);
        }
    }
}
