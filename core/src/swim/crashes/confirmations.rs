//! Dials a member's port for another member, which has found that the port refuses connections.
//!
//! Only members may ask, and only members are dialed, so a request cannot send traffic to a third party.

use std::collections::BTreeMap;

use super::{DIAL_TIMEOUT, DialResult, find, is_refusal, packet};
use crate::swim::api::ExchangeId;
use crate::swim::members::destination::Destination;
use crate::swim::shared::Shared;
use crate::wire::compact::{CrashMessage, Process};
use crate::wire::message::{MemberState, NodeName};

/// Maximum number of concurrent dials. Further requests are ignored and counted.
const MAX_DIALS: usize = 32;

/// The dials in progress.
#[derive(Debug, Default)]
pub(crate) struct Confirmations {
    dials: BTreeMap<ExchangeId, Request>,
}

#[derive(Debug)]
struct Request {
    requester: Destination,
    seq_no: u32,
}

impl Confirmations {
    /// Handles [`CrashMessage::CheckPort`].
    pub(crate) fn requested(&mut self, from: &NodeName, seq_no: u32, process: &Process, shared: &mut Shared) {
        let requester = shared.members.get(from).and_then(|member| member.destination());
        let Some(requester) = requester.filter(|requester| requester.tag.is_some()) else {
            return shared.effects.stats.refuse_message("port_check_from_stranger");
        };
        let Some(member) = find(process, shared) else { return };
        let request = Request { requester, seq_no };
        if member.state == MemberState::Left {
            // The port refuses connections, but the process has not crashed.
            request.respond(false, shared);
        } else if self.dials.len() >= MAX_DIALS {
            shared.effects.stats.refuse_message("too_many_port_checks");
        } else if let Some(exchange) = shared.stream_ping(&member, seq_no, DIAL_TIMEOUT) {
            self.dials.insert(exchange, request);
        }
    }

    /// Reports the result of a dial to its requester. Returns `false` if the stream was no such dial.
    pub(crate) fn dialed(&mut self, exchange: ExchangeId, result: &DialResult, shared: &mut Shared) -> bool {
        let Some(request) = self.dials.remove(&exchange) else { return false };
        request.respond(is_refusal(result), shared);
        true
    }
}

impl Request {
    fn respond(&self, is_refused: bool, shared: &mut Shared) {
        let response = packet(CrashMessage::PortChecked { seq_no: self.seq_no, is_refused }, shared);
        shared.send(self.requester, &response);
    }
}
