//! Repeats the leave message over streams, if packets are being lost.
//!
//! A member that misses a leave waits for that node in its own [check](super::leave_check), and cannot ask a node that
//! has exited. A node therefore stays until it has sent its member list, with all the leaves that it knows, to the
//! members that are leaving too and to those that only streams reach. The result of the check does not depend on this.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Instant;

use crate::swim::members::destination::Destination;
use crate::swim::members::member::Member;
use crate::wire::message::NodeName;

/// Maximum concurrent notices.
const MAX_OPEN: usize = 32;

/// The notices of one leave.
#[derive(Debug)]
pub(super) struct Notices {
    /// When the node stops waiting. The address of a member that has exited may be silent.
    ends: Instant,
    sent: BTreeSet<NodeName>,
    open: BTreeSet<SocketAddr>,
}

impl Notices {
    pub(super) const fn until(ends: Instant) -> Self {
        Self { ends, sent: BTreeSet::new(), open: BTreeSet::new() }
    }

    /// Returns the next recipients among `members`, or `None` once the node may exit.
    pub(super) fn next<'a>(
        &mut self,
        now: Instant,
        members: impl Iterator<Item = &'a Arc<Member>>,
    ) -> Option<Vec<Destination>> {
        if now >= self.ends {
            return None;
        }
        let mut recipients = Vec::new();
        for member in members {
            // Without a tag, the list could reach another cluster's node at a reused address.
            let Some(to) = member.destination().filter(|to| to.tag.is_some()) else { continue };
            if self.open.len() < MAX_OPEN && !self.sent.contains(&member.name) && self.open.insert(to.addr) {
                self.sent.insert(member.name.clone());
                recipients.push(to);
            }
        }
        (!self.open.is_empty()).then_some(recipients)
    }

    /// Handles the end of a notice, whether or not it has arrived.
    pub(super) fn ended(&mut self, to: SocketAddr) {
        self.open.remove(&to);
    }
}
