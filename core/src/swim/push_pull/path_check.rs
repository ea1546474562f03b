//! Detects that this node's network loses large messages, as it does with a wrong MTU.
//!
//! Probes and heartbeats are small, so such a node stays alive. It misses large updates, and the push/pulls that should
//! repair them time out. A *stall* is a push/pull that times out with a member that then answers a ping over a stream.
//!
//! The first stall may be that member's fault, so the node starts push/pulls with several members. If none succeeds and
//! one stalls too, the node reports its own network. It keeps trying, and the first success ends the report.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use super::{DialedPushPull, Purpose};
use crate::swim::api::{ExchangeId, Output};
use crate::swim::shared::Shared;
use crate::swim::timers::{Timer, TimerId};

/// The number of members that are tried after the first stall.
const FIRST_ATTEMPTS: usize = 3;

/// The number of probe intervals between a reported stall and the next attempt.
const RETRY_SPACING: u32 = 5;

/// See the [module](self).
#[derive(Debug, Default)]
pub(crate) struct PathCheck {
    /// The pings to members whose push/pull has timed out.
    pings: BTreeSet<ExchangeId>,
    /// When the last stall is forgotten, unless a push/pull succeeds earlier.
    suspected_until: Option<Instant>,
    retry: Option<TimerId>,
    /// Increases with each stall and each success, which make the earlier attempts obsolete.
    round: u64,
}

impl PathCheck {
    /// Returns the purpose of a push/pull that this check requests now.
    pub(crate) const fn purpose(&self) -> Purpose {
        Purpose::PathCheck(self.round)
    }

    /// Handles the timeout of a push/pull by pinging its member.
    pub(crate) fn timed_out(&mut self, now: Instant, dialed: DialedPushPull, shared: &mut Shared) {
        let counts = match dialed.purpose {
            Purpose::PathCheck(round) => round == self.round,
            // It may have begun before the last stall, and then has the same cause.
            _ => !self.is_suspected(now),
        };
        if !counts || shared.is_leaving {
            return;
        }
        let member =
            shared.members.iter().find(|member| member.is_live() && member.socket_addr() == Some(dialed.to.addr));
        let Some(member) = member.cloned() else { return };
        let seq_no = shared.effects.next_seq_no();
        self.pings.extend(shared.stream_ping(&member, seq_no, shared.config.probe_timeout.saturating_mul(2)));
    }

    /// Handles the end of any stream. Returns the number of members with which to start a push/pull now.
    pub(crate) fn stream_ended(
        &mut self,
        now: Instant,
        exchange: ExchangeId,
        is_ack: bool,
        shared: &mut Shared,
    ) -> usize {
        if !self.pings.remove(&exchange) || !is_ack {
            return 0;
        }
        let is_repeated = self.is_suspected(now);
        let pause = shared.config.probe_interval.saturating_mul(RETRY_SPACING);
        let lasts = pause + shared.config.stream_timeout.saturating_mul(2) + Duration::from_secs(1);
        self.reset(shared);
        self.suspected_until = Some(now + lasts);
        if !is_repeated {
            return FIRST_ATTEMPTS;
        }
        self.retry = Some(shared.effects.timers.schedule(now + pause, Timer::PathCheck));
        shared.effects.push(Output::LargeMessagesLost { lasts });
        0
    }

    /// Handles a response that contains a peer's full state.
    pub(crate) fn state_received(&mut self, shared: &mut Shared) {
        if self.suspected_until.is_some() {
            shared.effects.push(Output::LargeMessagesArrive);
        }
        self.reset(shared);
    }

    fn is_suspected(&self, now: Instant) -> bool {
        self.suspected_until.is_some_and(|until| now < until)
    }

    fn reset(&mut self, shared: &mut Shared) {
        if let Some(retry) = self.retry {
            shared.effects.timers.cancel(retry);
        }
        *self = Self { round: self.round.wrapping_add(1), ..Self::default() };
    }
}
