//! Zone-aware routing, which reduces costly cross-zone traffic by sending it through a few members per zone.
//!
//! It is compatible with dskit's, and is enabled when this node announces a [`Place`](super::Place). A plain member
//! gossips, compares and exchanges state within its zone. A **bridge** also includes one bridge of another zone each
//! time, rotating through the zones. Probes ignore zones, so that failure detection does not depend on them.
//!
//! These rules keep the zones connected when bridges fail:
//!
//! * Only alive bridges are chosen. If a zone has none, even because its bridge is only suspected, every live member
//!   there acts as a bridge in both directions. Three of its members immediately start state exchanges, to recover the
//!   updates lost before the failure was detected.
//! * A bridge whose packets do not reach other zones announces itself as a plain member until they do. It would
//!   otherwise look healthy to its own zone.
//! * A plain member occasionally compares or exchanges state with a member of another zone. The whole zone does this
//!   about as often as each member does so within the zone. Updates therefore leave a zone eventually, even if all
//!   information about bridges is wrong.
//! * Members that announce no zone receive gossip from all zones.
//!
//! Source: dskit, kv/memberlist/node_zone_aware_routing.go, `SelectNodes`. In dskit, a bridge may choose a dead bridge,
//! and all members talk to all others while any zone lacks a bridge.

mod choice;

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use rand::rngs::SmallRng;

use super::members::member::Member;
use super::members::place::{NodeRole, Place, with_role};
use super::members::table::{MemberTable, sample_indexes};
use crate::cold::ColdSort as _;
use crate::wire::message::{MemberState, NodeName};

/// Maximum number of zones tracked. The limit is needed because zone names are easy to forge. Beyond it, members of the
/// smallest zones are treated as having no zone.
pub const MAX_ZONES: usize = 16;

/// Number of consecutive cross-zone probes that must need a fallback before a bridge considers itself cut off. It is
/// more than one because any single packet may be lost.
const CUT_OFF_PROBES: u32 = 4;

/// Number of members that immediately start state exchanges when their zone loses its last bridge.
const REPAIR_MEMBERS: usize = 3;

/// The purpose for which targets are chosen. Each has its own eligible members and its own rotation through the zones.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Traffic {
    /// Sending queued broadcasts.
    Gossip,
    /// Sending broadcasts of Annulus-only value types.
    OwnTypes,
    /// Comparing state in the compact encoding.
    Comparison,
    /// Exchanging the full state.
    State,
}

impl Traffic {
    /// Returns whether `member` supports this kind of traffic and so can be its target.
    fn is_eligible(self, member: &Member) -> bool {
        match self {
            Self::Gossip | Self::State => true,
            Self::OwnTypes => member.reads_own_types(),
            Self::Comparison => member.reads_compact(),
        }
    }

    /// Returns whether this kind of traffic repairs updates that gossip missed.
    fn repairs(self) -> bool {
        matches!(self, Self::Comparison | Self::State)
    }
}

/// The configured zone and role of this node.
#[derive(Debug, PartialEq, Eq)]
struct LocalZone {
    zone: Arc<str>,
    role: NodeRole,
}

impl LocalZone {
    fn of(meta: &[u8]) -> Option<Self> {
        Place::of(meta).map(|place| Self { zone: place.zone.into(), role: place.role })
    }

    /// Returns whether a member is known to be in another zone.
    fn is_in_other_zone(&self, member: &Member) -> bool {
        member.place().is_some_and(|place| place.zone != &*self.zone)
    }
}

/// The state of zone-aware routing.
#[derive(Debug, Default)]
pub(super) struct Zones {
    /// `None` if zone-aware routing is disabled.
    home: Option<LocalZone>,
    /// The number of consecutive cross-zone probes that succeeded only through a fallback.
    detours: u32,
    candidate_cache: [Candidates; 4],
    /// Set when the local zone has lost its last bridge and this node must start the recovery exchanges.
    pub(super) needs_push_pull: bool,
}

impl Zones {
    /// Creates the state for a node that announces `meta`.
    pub(super) fn of(meta: &[u8]) -> Self {
        Self { home: LocalZone::of(meta), ..Self::default() }
    }

    /// Resets the state if new metadata changes this node's zone or role.
    pub(super) fn update_from_meta(&mut self, meta: &[u8]) {
        if LocalZone::of(meta) != self.home {
            *self = Self::of(meta);
        }
    }

    /// Returns whether a member is known to be in a different zone than this node.
    pub(super) fn is_in_other_zone(&self, member: &Member) -> bool {
        self.home.as_ref().is_some_and(|home| home.is_in_other_zone(member))
    }

    /// Returns `meta` with the role to announce: a bridge that is cut off becomes a plain member.
    pub(super) fn with_effective_role(&self, meta: Bytes) -> Bytes {
        let Some(home) = &self.home else { return meta };
        let role = if self.detours < CUT_OFF_PROBES { home.role } else { NodeRole::Member };
        if Place::of(&meta).is_none_or(|said| said.role == role) { meta } else { with_role(&meta, role) }
    }
}

/// The cached candidate targets for one kind of traffic.
#[derive(Debug, Default)]
struct Candidates {
    /// The table's change count when the cache was built.
    built_at: Option<u64>,
    /// The members in the local zone or without a known zone, excluding this node.
    near: Vec<NodeName>,
    /// For each other zone, the members that handle its cross-zone traffic.
    far: Vec<Vec<NodeName>>,
    /// Whether this node acts as a bridge.
    is_bridge: bool,
    /// The number of live members in the local zone, including this node.
    zone_size: usize,
    /// Whether the local zone has a live bridge.
    has_bridge: bool,
    /// Whether any zone lacks a live bridge.
    has_gap: bool,
    /// Two rotation counters: the number of target selections made, and the index of the next zone to pick from.
    turns: [usize; 2],
}

/// The members of one zone that have not left.
#[derive(Debug, Default)]
struct Zone<'a> {
    bridges: Vec<&'a NodeName>,
    live: Vec<&'a NodeName>,
    lost: Vec<&'a NodeName>,
}

impl<'a> Zone<'a> {
    fn all(self) -> impl Iterator<Item = &'a NodeName> {
        self.live.into_iter().chain(self.lost)
    }

    /// Returns the members that handle cross-zone traffic: the live bridges, or all live members if there is no live
    /// bridge. If no member is live, returns the suspect and dead members, because the zone may only be partitioned.
    fn gateways(self) -> Vec<NodeName> {
        let first = [self.bridges, self.live, self.lost].into_iter().find(|names| !names.is_empty());
        first.into_iter().flatten().cloned().collect()
    }
}

impl Candidates {
    /// Rebuilds the cache if the table changed. Returns whether the local zone has just lost its last bridge and this
    /// node is among the first [`REPAIR_MEMBERS`] live members by name.
    fn refresh(&mut self, traffic: Traffic, home: &LocalZone, own: &NodeName, members: &MemberTable) -> bool {
        if self.built_at == Some(members.changes()) {
            return false;
        }
        let was_bridged = self.has_bridge;
        let mut zones = BTreeMap::<&str, Zone<'_>>::new();
        let mut near = Vec::new();
        for member in members.iter().filter(|member| member.state != MemberState::Left && traffic.is_eligible(member)) {
            let Some(place) = member.place() else {
                near.push(&member.name);
                continue;
            };
            let zone = zones.entry(place.zone).or_default();
            if member.state != MemberState::Alive {
                zone.lost.push(&member.name);
                continue;
            }
            zone.live.push(&member.name);
            if place.role == NodeRole::Bridge {
                zone.bridges.push(&member.name);
            }
        }
        let ours = zones.remove(&*home.zone).unwrap_or_default();
        let mut others: Vec<(&str, Zone<'_>)> = zones.into_iter().collect();
        if others.len() >= MAX_ZONES {
            others.cold_sort_by_key(|(_, zone)| Reverse(zone.live.len()));
            near.extend(others.drain(MAX_ZONES - 1..).flat_map(|(_, zone)| zone.all()));
            others.cold_sort_by_key(|(name, _)| *name);
        }
        let lacks_bridge = |zone: &Zone<'_>| !zone.live.is_empty() && zone.bridges.is_empty();
        let has_live_peers = others.iter().any(|(_, zone)| !zone.live.is_empty());
        self.has_gap = has_live_peers && (lacks_bridge(&ours) || others.iter().any(|(_, zone)| lacks_bridge(zone)));
        self.has_bridge = !ours.bridges.is_empty();
        self.is_bridge = !self.has_bridge || ours.bridges.contains(&own);
        self.zone_size = ours.live.len();
        let rank = ours.live.iter().filter(|name| **name < own).count();
        near.extend(ours.all());
        self.near = near.into_iter().filter(|name| *name != own).cloned().collect();
        self.far = others.into_iter().map(|(_, zone)| zone.gateways()).filter(|names| !names.is_empty()).collect();
        self.built_at = Some(members.changes());
        was_bridged && !self.has_bridge && has_live_peers && rank < REPAIR_MEMBERS
    }

    /// Picks a cross-zone target from the next zone in the rotation that has one.
    fn next_zone(
        &mut self,
        members: &MemberTable,
        rng: &mut SmallRng,
        wanted: &impl Fn(&Member) -> bool,
    ) -> Option<Arc<Member>> {
        let count = self.far.len();
        for step in 0..count {
            let zone = self.turns[1].wrapping_add(step) % count;
            if let Some(found) = sample(&self.far[zone], 1, members, rng, wanted).pop() {
                self.turns[1] = zone + 1;
                return Some(found);
            }
        }
        None
    }
}

/// Returns up to `count` random members from `names` that satisfy `wanted`.
fn sample(
    names: &[NodeName],
    count: usize,
    members: &MemberTable,
    rng: &mut SmallRng,
    wanted: &impl Fn(&Member) -> bool,
) -> Vec<Arc<Member>> {
    let member = |i: usize| members.get(&names[i]).filter(|member| wanted(member));
    sample_indexes(count, names.len(), rng, |i| member(i).is_some()).into_iter().filter_map(member).cloned().collect()
}
