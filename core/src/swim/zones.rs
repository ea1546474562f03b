//! Zones: traffic between them costs money, so only a few members of each talk to the others.
//!
//! This is dskit's zone-aware routing. It is on where this node announces a [`Place`](super::Place). A plain member
//! gossips, compares and exchanges state within its zone; a **bridge** does so, too, and each time also with one bridge
//! of another zone, each zone in turn. Probes go to everybody, as a member's death must not be a matter of zones.
//!
//! Nothing depends on a bridge that is not there:
//!
//! * Only bridges that are alive are chosen. In a zone without any, every live member **stands in** for one, in both
//!   directions; a suspected bridge is enough for that. What was told while nobody knew comes by three exchanges of
//!   state that members of that zone begin at once.
//! * A bridge whose packets reach nobody outside of its zone says that it is a plain member until they do: to everybody
//!   in its own zone it looks well.
//! * Now and then a plain member compares or exchanges state with anybody elsewhere, so rarely that its zone does it
//!   once where each member does it once within. So however wrong everybody is about the bridges, nothing stays in a
//!   zone for good.
//! * Whoever does not say where it is, is told by everybody.
//!
//! Source: dskit, kv/memberlist/node_zone_aware_routing.go, `SelectNodes`. There a bridge may choose one that is dead,
//! and all members talk to all while any zone lacks one.

mod choice;

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use rand::rngs::SmallRng;

use super::member::Member;
use super::place::{NodeRole, Place, with_role};
use super::table::{MemberTable, draw};
use crate::wire::message::{MemberState, NodeName};

/// Most zones that are told apart. Members of further ones, the smallest, are told by everybody: names of zones are
/// easily made up.
pub const MAX_ZONES: usize = 16;

/// So many members of other zones in a row must have answered probes by a detour only before a bridge takes itself for
/// cut off: any packet may get lost.
const CUT_OFF: u32 = 4;

/// How many members of a zone that lost its last bridge exchange state with others at once.
const RESCUERS: usize = 3;

/// What members are chosen for. Who can do it differs, and each kind goes around the zones by itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Errand {
    /// To be told what waits.
    Gossip,
    /// To be told what only members of ours know.
    OwnTypes,
    /// To compare what both hold, in few bytes.
    Comparison,
    /// To exchange everything.
    State,
}

impl Errand {
    /// Whether a member can do it.
    fn suits(self, member: &Member) -> bool {
        match self {
            Self::Gossip | Self::State => true,
            Self::OwnTypes => member.reads_own_types(),
            Self::Comparison => member.reads_compact(),
        }
    }

    /// Whether it finds out what gossip missed.
    fn repairs(self) -> bool {
        matches!(self, Self::Comparison | Self::State)
    }
}

/// Where this node is, as it was configured.
#[derive(Debug, PartialEq, Eq)]
struct Home {
    zone: Arc<str>,
    role: NodeRole,
}

impl Home {
    fn of(meta: &[u8]) -> Option<Self> {
        Place::of(meta).map(|place| Self { zone: place.zone.into(), role: place.role })
    }

    /// Whether a member is known to be in another zone.
    fn is_apart(&self, member: &Member) -> bool {
        member.place().is_some_and(|place| place.zone != &*self.zone)
    }
}

/// What this node knows of zones.
#[derive(Debug, Default)]
pub(super) struct Zones {
    /// `None` where zones do not count.
    home: Option<Home>,
    /// How many members of other zones in a row answered by a detour only.
    detours: u32,
    crossings: [Crossing; 4],
    /// The last bridge of our zone is gone, and it falls to this node to ask others at once.
    pub(super) must_ask: bool,
}

impl Zones {
    /// Of a node that announces this.
    pub(super) fn of(meta: &[u8]) -> Self {
        Self { home: Home::of(meta), ..Self::default() }
    }

    /// What this node announces has changed.
    pub(super) fn follow(&mut self, meta: &[u8]) {
        if Home::of(meta) != self.home {
            *self = Self::of(meta);
        }
    }

    /// Whether a member is known to be in another zone than this node.
    pub(super) fn are_apart(&self, member: &Member) -> bool {
        self.home.as_ref().is_some_and(|home| home.is_apart(member))
    }

    /// What is announced of a node whose application says this: a bridge that is cut off is none.
    pub(super) fn with_present_role(&self, meta: Bytes) -> Bytes {
        let Some(home) = &self.home else { return meta };
        let role = if self.detours < CUT_OFF { home.role } else { NodeRole::Member };
        if Place::of(&meta).is_none_or(|said| said.role == role) { meta } else { with_role(&meta, role) }
    }
}

/// Who is chosen for an errand, as the members are.
#[derive(Debug, Default)]
struct Crossing {
    /// The count of changes of the table when this was made.
    made: Option<u64>,
    /// Those in our zone, and those of whom no zone is known. Not this node.
    near: Vec<NodeName>,
    /// Of each other zone those that talk to us.
    far: Vec<Vec<NodeName>>,
    /// Whether this node talks to them.
    is_bridge: bool,
    /// How many live members our zone has, this node included.
    mates: usize,
    /// Whether our zone has a live bridge.
    has_bridge: bool,
    /// Whether some zone has none.
    has_gap: bool,
    /// How often somebody was chosen, and which zone comes next.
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

    /// Who talks to other zones: live bridges, or whoever is alive. If nobody is, they may only be cut off: they are
    /// told for as long as the dead are.
    fn speakers(self) -> Vec<NodeName> {
        let first = [self.bridges, self.live, self.lost].into_iter().find(|names| !names.is_empty());
        first.into_iter().flatten().cloned().collect()
    }
}

impl Crossing {
    /// Looks at the members, if they changed. Returns whether our zone has just lost its last bridge, and this node is
    /// among the first of those that are left.
    fn look(&mut self, errand: Errand, home: &Home, own: &NodeName, members: &MemberTable) -> bool {
        if self.made == Some(members.changes()) {
            return false;
        }
        let was_bridged = self.has_bridge;
        let (mut zones, mut near) = (BTreeMap::<&str, Zone<'_>>::new(), Vec::new());
        for member in members.iter().filter(|member| member.state != MemberState::Left && errand.suits(member)) {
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
            others.sort_by_key(|(_, zone)| Reverse(zone.live.len()));
            near.extend(others.drain(MAX_ZONES - 1..).flat_map(|(_, zone)| zone.all()));
            others.sort_by_key(|(name, _)| *name);
        }
        let lacks_bridge = |zone: &Zone<'_>| !zone.live.is_empty() && zone.bridges.is_empty();
        let has_company = others.iter().any(|(_, zone)| !zone.live.is_empty());
        self.has_gap = has_company && (lacks_bridge(&ours) || others.iter().any(|(_, zone)| lacks_bridge(zone)));
        self.has_bridge = !ours.bridges.is_empty();
        self.is_bridge = !self.has_bridge || ours.bridges.contains(&own);
        self.mates = ours.live.len();
        let rank = ours.live.iter().filter(|name| **name < own).count();
        near.extend(ours.all());
        self.near = near.into_iter().filter(|name| *name != own).cloned().collect();
        self.far = others.into_iter().map(|(_, zone)| zone.speakers()).filter(|names| !names.is_empty()).collect();
        self.made = Some(members.changes());
        was_bridged && !self.has_bridge && has_company && rank < RESCUERS
    }

    /// Somebody who talks to us in the zone whose turn it is, or in the next one where there is.
    fn next_zone(
        &mut self,
        members: &MemberTable,
        rng: &mut SmallRng,
        wanted: &impl Fn(&Member) -> bool,
    ) -> Option<Arc<Member>> {
        let count = self.far.len();
        for step in 0..count {
            let zone = self.turns[1].wrapping_add(step) % count;
            if let Some(found) = some_of(&self.far[zone], 1, members, rng, wanted).pop() {
                self.turns[1] = zone + 1;
                return Some(found);
            }
        }
        None
    }
}

/// Up to `count` random ones of these that are wanted.
fn some_of(
    names: &[NodeName],
    count: usize,
    members: &MemberTable,
    rng: &mut SmallRng,
    wanted: &impl Fn(&Member) -> bool,
) -> Vec<Arc<Member>> {
    let member = |i: usize| members.get(&names[i]).filter(|member| wanted(member));
    draw(count, names.len(), rng, |i| member(i).is_some()).into_iter().filter_map(member).cloned().collect()
}
