//! Finds the participants' message ports.

use super::ShardMachine;
use crate::sharding::table::Peer;

/// The place where one process accepts the messages of a table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Endpoint {
    /// The participant. The port is on the host of its address.
    pub peer: Peer,
    /// The message port.
    pub port: u16,
    /// Identifies the process and the table, because another may reuse the port.
    pub incarnation: u64,
}

impl ShardMachine {
    /// Returns the endpoint in a participant's latest claim, or `None` if the participant accepts no messages.
    #[must_use]
    pub fn endpoint(&self, id: &str) -> Option<Endpoint> {
        let member = self.participants.members.get(id)?;
        let port = member.claim.message_port()?;
        let incarnation = member.claim.incarnation;
        Some(Endpoint { peer: member.peer.clone(), port, incarnation })
    }

    /// Returns the other live participants.
    #[must_use]
    pub fn live_peers(&self) -> Vec<Peer> {
        self.participants.live().map(|member| member.peer.clone()).collect()
    }
}
