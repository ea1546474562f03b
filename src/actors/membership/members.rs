//! A node's view of the gossip cluster's members.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use annulus_core::cold::ColdSort as _;
use annulus_core::ring::health::membership::{MemberStatus, MemberVerdict};
use annulus_core::swim::{Detour, ForeignLabels, HeardLabels, MAX_ZONES, Member, NodeRole, QueuedUpdates};
use annulus_core::wire::Label;
use annulus_core::wire::message::{MemberState, NodeName};
use serde::{Deserialize, Serialize};

/// A zone that members advertise for zone-aware routing.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ZoneStatus {
    /// The zone's name.
    pub zone: String,
    /// Number of live members, including bridges and excluding suspected members.
    pub members: usize,
    /// Number of live bridges. If there is none, all members of the zone gossip directly with other zones.
    pub bridges: usize,
}

/// An immutable snapshot of the members known to this node.
#[derive(Clone, Debug, Default)]
pub struct Members {
    /// All known members, sorted by name. Includes members that are suspected, dead or have left.
    pub list: Arc<[Arc<Member>]>,
    /// The members that are dead or have left, but whose name another process has announced from a new address.
    pub(crate) replaced: BTreeSet<NodeName>,
    /// The dead members whose kernel has shown that their process has ended.
    pub(crate) crashed: BTreeSet<NodeName>,
    /// The local health score of Lifeguard, an extension of SWIM. 0 is healthy; a higher score means that this node
    /// itself is slow.
    pub health_score: u32,
    /// Number of messages queued for gossip.
    pub queued_broadcasts: usize,
    /// The queued messages that are store updates.
    pub(crate) queued_updates: QueuedUpdates,
    /// Messages dropped before being gossiped, because they were too large or the queue was full.
    pub(crate) broadcasts_dropped: u64,
    /// Counts of rejected packets and messages, by reason. `label_mismatch` indicates traffic from another cluster.
    pub refused: BTreeMap<&'static str, u64>,
    /// The label last received from each address. See [`Members::label_of`].
    #[doc(hidden)]
    pub heard_labels: Arc<HeardLabels>,
    /// Counts of packets and responses with labels that this node does not accept.
    #[doc(hidden)]
    pub foreign_labels: ForeignLabels,
    /// Number of implausibly large increases in a member's incarnation number. These may indicate forged messages.
    pub incarnation_jumps: u64,
    /// Number of members evicted early because the member table was full.
    pub evicted: u64,
    /// Live members that answered their last probe only by a fallback: over TCP, or indirectly through other members.
    #[doc(hidden)]
    pub detours: Arc<BTreeMap<NodeName, Detour>>,
    /// Number of probes answered only over TCP. Reset when the membership actor restarts.
    pub probes_tcp_only: u64,
    /// Number of probes answered only through other members. Reset when the membership actor restarts.
    pub probes_indirect_only: u64,
    /// Number of zone-aware selections of peers for gossip or push/pull. Reset when the membership actor restarts.
    pub zone_choices: u64,
    /// Number of those selections during which some zone had no live bridge.
    pub zone_choices_without_bridge: u64,
}

impl Members {
    /// Returns the member with this name.
    pub(crate) fn find(&self, name: &str) -> Option<&Member> {
        self.list.binary_search_by(|member| member.name.as_str().cmp(name)).ok().map(|at| &*self.list[at])
    }

    /// Returns whether any member other than this node is alive or suspected.
    pub(crate) fn has_live_peers(&self) -> bool {
        self.list.iter().filter(|member| member.is_live()).nth(1).is_some()
    }

    /// Returns whether any live member is not known to run Annulus.
    pub(crate) fn has_foreign_member(&self) -> bool {
        self.list.iter().any(|member| member.is_live() && !member.reads_own_types())
    }

    /// Returns the status of the member with this name, on which the health of its instance depends.
    pub(crate) fn status(&self, name: &str) -> Option<MemberStatus> {
        let member = self.find(name)?;
        Some(MemberStatus { verdict: self.verdict(member), since: member.since, is_foreign: !member.reads_own_types() })
    }

    pub(crate) fn verdict(&self, member: &Member) -> MemberVerdict {
        match member.state {
            MemberState::Alive => MemberVerdict::Alive,
            MemberState::Suspect => MemberVerdict::Suspected,
            _ if self.replaced.contains(&member.name) => MemberVerdict::Replaced,
            MemberState::Dead => MemberVerdict::Failed,
            MemberState::Left => MemberVerdict::Left,
        }
    }

    /// Returns the zones advertised by live members, sorted by name. Only the 16 largest are returned.
    #[must_use]
    pub fn zones(&self) -> Vec<ZoneStatus> {
        let mut zones = BTreeMap::<&str, ZoneStatus>::new();
        for place in self.list.iter().filter(|member| member.state == MemberState::Alive).filter_map(|one| one.place())
        {
            let zone = zones.entry(place.zone).or_default();
            zone.members += 1;
            zone.bridges += usize::from(place.role == NodeRole::Bridge);
        }
        let mut all: Vec<ZoneStatus> =
            zones.into_iter().map(|(name, zone)| ZoneStatus { zone: name.to_owned(), ..zone }).collect();
        if all.len() > MAX_ZONES {
            all.cold_sort_by_key(|zone| Reverse(zone.members));
            all.truncate(MAX_ZONES);
            all.cold_sort_by(|a, b| a.zone.cmp(&b.zone));
        }
        all
    }

    /// Returns the label last received from a live member. Returns `None` for dead members, for this node itself, and
    /// if no packet has been received from the member yet.
    #[doc(hidden)]
    #[must_use]
    pub fn label_of(&self, member: &Member) -> Option<&Label> {
        self.heard_labels.of(member.socket_addr().filter(|_| member.is_live())?)
    }
}
