//! The copies of a scope on the other members, as their last summaries describe them.

use std::collections::BTreeMap;
use std::time::Instant;

use super::report::{Report, Standing, Summary};
use super::roster::{Participant, Storage};
use crate::kv::gossip::state::peers::Peer;
use crate::wire::NodeName;

/// The copies of the peers that have responded.
pub(crate) type PeerCopies = BTreeMap<NodeName, PeerCopy>;

/// What this node knows about a peer's copy.
#[derive(Debug)]
pub(crate) struct PeerCopy {
    pub(crate) summary: Summary,
    pub(crate) report: Report,
    /// When the summary arrived.
    pub(crate) at: Instant,
    /// Whether the two copies had the same digests.
    pub(crate) is_equal: bool,
    /// Whether the copies were equal, or a pass has ended since.
    pub(crate) merged: bool,
}

impl PeerCopy {
    pub(crate) const fn is_pulled(&self) -> bool {
        self.merged || self.summary.keys == 0
    }

    pub(crate) fn is_source(&self) -> bool {
        self.summary.standing() == Standing::Source
    }

    pub(crate) fn is_served(&self) -> bool {
        matches!(self.summary.standing(), Standing::Source | Standing::Unchecked)
    }

    pub(crate) fn participant(&self, peer: &Peer) -> Participant {
        let Some(seat) = self.report.seat else {
            return Participant { stays: !self.summary.leaving, ..by_name(peer) };
        };
        Participant {
            storage: seat.storage(),
            stays: !self.summary.leaving,
            kept_running: seat.kept_running,
            ..by_name(peer)
        }
    }
}

/// Describes a peer of which only its announcement is known.
pub(crate) fn by_name(peer: &Peer) -> Participant {
    let storage = if peer.durable.is_some() { Storage::UnknownDisk } else { Storage::Memory };
    Participant { name: peer.name.to_string(), node: peer.node(), storage, stays: true, kept_running: false }
}
