//! Leaving the cluster gracefully, so that peers do not have to detect a failure.
//!
//! The node broadcasts a dead message about itself (the leave message, or "goodbye") and is done once that has been
//! sent often enough. Afterwards it still responds to peers, but never announces itself again.
//!
//! Source: memberlist v0.6.0, memberlist.go, `Leave`.

use std::time::Instant;

use crate::swim::api::Output;
use crate::swim::members::destination::Destination;
use crate::swim::shared::Shared;
use crate::swim::timers::Timer;
use crate::wire::message::Message;

/// The progress of leaving, which cannot be undone.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Leave {
    /// The node is not leaving.
    #[default]
    No,
    /// The leave message is being sent.
    Waiting,
    /// The node has left.
    Done,
}

impl Leave {
    /// Starts leaving. Returns `false` if the node is already leaving or has left. If it has left, also emits
    /// `LeaveDone` again.
    pub(crate) fn begin(&mut self, shared: &mut Shared) -> bool {
        if *self == Self::Done {
            shared.effects.push(Output::LeaveDone);
        }
        let begins = *self == Self::No;
        if begins {
            *self = Self::Waiting;
            shared.is_leaving = true;
            shared.begin_shutdown();
        }
        begins
    }

    /// Schedules the leave timeout.
    pub(crate) fn schedule_timeout(self, now: Instant, shared: &mut Shared) {
        let timeout = shared.config.leave_timeout;
        if !timeout.is_zero() {
            shared.effects.timers.schedule(now + timeout, Timer::Leave);
        }
    }

    /// Sends the leave message directly to a peer whose join exchange was in flight when this node left. The peer may
    /// have added this node even if its response never arrived, and other members may not know the peer.
    pub(crate) fn send_leave_to(self, to: Destination, shared: &mut Shared) {
        if self != Self::No
            && let Some(leave_message) = shared.leave_message()
        {
            shared.send(to, &Message::Dead(leave_message));
        }
    }

    /// Completes the leave once its message has been sent often enough and has left the queue. A node without live
    /// peers waits only for its join exchanges in flight.
    pub(crate) fn check(&mut self, has_contacts: bool, shared: &mut Shared) {
        if *self != Self::Waiting {
            return;
        }
        let name = &shared.local.name;
        let waits = if shared.has_live_peers() { shared.broadcasts.members.has(name) } else { has_contacts };
        if !waits {
            self.end(shared);
        }
    }

    /// Handles [`Timer::Leave`], the leave timeout.
    pub(crate) fn timeout_due(&mut self, shared: &mut Shared) {
        if *self == Self::Waiting {
            shared.effects.stats.leaves_timed_out += 1;
            self.end(shared);
        }
    }

    fn end(&mut self, shared: &mut Shared) {
        *self = Self::Done;
        shared.effects.push(Output::LeaveDone);
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;
    use crate::clock::Now;
    use crate::swim::tests::fixture::{outputs, shared};

    #[test]
    fn leave_completes_after_the_leave_message_reaches_the_retransmit_limit() {
        let mut leave = Leave::default();
        let mut shared = shared(Now::read(), 3);
        assert!(leave.begin(&mut shared) && shared.is_leaving);
        let leave_message = shared.leave_message().unwrap();
        shared.broadcast_member(leave_message.node.clone(), &Message::Dead(leave_message));
        assert!(!leave.begin(&mut shared), "already leaving");
        for _ in 0..shared.retransmit_limit() {
            leave.check(false, &mut shared);
            assert!(outputs(&mut shared).is_empty());
            shared.broadcasts.fetch(1400, shared.retransmit_limits(), false);
        }
        leave.check(false, &mut shared);
        assert_eq!(outputs(&mut shared), [Output::LeaveDone]);
        leave.timeout_due(&mut shared);
        assert_eq!(shared.effects.stats.leaves_timed_out, 0);
        assert!(!leave.begin(&mut shared));
        assert_eq!(outputs(&mut shared), [Output::LeaveDone], "a repeated leave reports completion again");
    }

    #[test]
    fn node_without_peers_waits_for_pending_contacts_until_the_leave_timeout() {
        let mut leave = Leave::default();
        let mut shared = shared(Now::read(), 1);
        leave.begin(&mut shared);
        leave.check(true, &mut shared);
        assert!(outputs(&mut shared).is_empty());
        leave.timeout_due(&mut shared);
        assert_eq!(outputs(&mut shared), [Output::LeaveDone]);
        assert_eq!(shared.effects.stats.leaves_timed_out, 1);
    }
}
