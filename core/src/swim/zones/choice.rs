//! Who is chosen for an errand, by what is known of zones.

use std::sync::Arc;

use rand::RngExt;

use super::{Errand, MAX_ZONES, some_of};
use crate::swim::detours::ProbeWay;
use crate::swim::member::Member;
use crate::swim::place::{NodeRole, Place};
use crate::swim::shared::Shared;
use crate::wire::message::{MemberState, NodeName};

impl Shared {
    /// Up to `count` different random members for an errand, of those that are wanted; never this node. Where zones
    /// count, a bridge gets somebody of another zone and the rest of its own; if it is to be one only, every other
    /// time.
    pub(in crate::swim) fn choose(
        &mut self,
        errand: Errand,
        count: usize,
        wanted: impl Fn(&Member) -> bool,
    ) -> Vec<Arc<Member>> {
        let Self { local, members, zones, effects, .. } = self;
        let rng = &mut effects.rng;
        let wanted = |member: &Member| member.name != local.name && errand.suits(member) && wanted(member);
        let Some(home) = zones.home.as_ref().filter(|_| count > 0) else { return members.random(count, rng, wanted) };
        let crossing = &mut zones.crossings[errand as usize];
        if crossing.made.is_none() {
            crossing.turns = [rng.random_range(0..1 << 16), rng.random_range(0..MAX_ZONES)];
        }
        zones.must_ask |= crossing.look(errand, home, &local.name, members) && errand == Errand::Gossip;
        effects.stats.zone_choices += 1;
        effects.stats.zone_choices_without_bridge += u64::from(crossing.has_gap);
        let turn = crossing.turns[0];
        crossing.turns[0] = turn.wrapping_add(1);

        let mut chosen = Vec::with_capacity(count);
        if crossing.is_bridge && (count > 1 || turn.is_multiple_of(2)) {
            chosen.extend(crossing.next_zone(members, rng, &wanted));
        } else if errand.repairs() && !crossing.is_bridge && turn.is_multiple_of(crossing.mates.max(1)) {
            chosen = members.random(1, rng, |member| wanted(member) && home.is_apart(member));
        }
        let inside = some_of(&crossing.near, count - chosen.len(), members, rng, &wanted);
        let is_alone = inside.is_empty();
        chosen.extend(inside);
        if is_alone && crossing.is_bridge {
            // There is nobody else in its zone, so it tells as many outside.
            let rest = |member: &Member| wanted(member) && chosen.iter().all(|one| one.name != member.name);
            let more = some_of(&crossing.far.concat(), count - chosen.len(), members, rng, &rest);
            chosen.extend(more);
        }
        chosen
    }

    /// Whom to tell what only members of ours know, besides those who are told anyway: there may be none of ours among
    /// them, or none in another zone although all bridges of ours are here. Few of ours among many others would hardly
    /// ever be drawn.
    pub(in crate::swim) fn missing_ours(
        &mut self,
        told: &[Arc<Member>],
        wanted: impl Fn(&Member) -> bool,
    ) -> Vec<Arc<Member>> {
        let knows = |apart| told.iter().any(|one| one.reads_own_types() && self.zones.are_apart(one) == apart);
        let (zones_count, known) = (self.zones.home.is_some(), [knows(false), knows(true)]);
        if known[0] && (known[1] || !zones_count) {
            return Vec::new();
        }
        let mut more = self.choose(Errand::OwnTypes, 1 + usize::from(zones_count), wanted);
        more.retain(|one| !known[usize::from(self.zones.are_apart(one))]);
        more
    }

    /// Who is asked to ping a member that does not answer us. From a third zone the way is twice as far, so at most one
    /// is from there: it may be the way between our zone and that one that is broken.
    pub(in crate::swim) fn helpers(&mut self, target: &Member) -> Vec<Arc<Member>> {
        let Self { config, local, members, zones, effects, .. } = self;
        let (count, rng) = (config.indirect_checks, &mut effects.rng);
        let wanted = |member: &Member| {
            member.state == MemberState::Alive && member.name != local.name && member.name != target.name
        };
        let Some(home) = &zones.home else { return members.random(count, rng, wanted) };
        let there = target.place().map(|place| place.zone);
        let is_on_the_way = |member: &Member| !home.is_apart(member) || member.place().map(|place| place.zone) == there;
        let mut helpers =
            members.random(count.saturating_sub(1), rng, |member| wanted(member) && is_on_the_way(member));
        let more = members.random(count - helpers.len(), rng, |member| {
            wanted(member) && helpers.iter().all(|helper| helper.name != member.name)
        });
        helpers.extend(more);
        helpers
    }

    /// Whether this node is a bridge, as others know it.
    pub(in crate::swim) fn is_bridge(&self) -> bool {
        self.zones.home.is_some() && Place::of(&self.local.meta).is_some_and(|place| place.role == NodeRole::Bridge)
    }

    /// A member answered a probe in this way: it shows a bridge whether it is one.
    pub(in crate::swim) fn answered_by(&mut self, name: &NodeName, way: ProbeWay) {
        let is_bridge = self.zones.home.as_ref().is_some_and(|home| home.role == NodeRole::Bridge);
        if !is_bridge || !self.members.get(name).is_some_and(|member| self.zones.are_apart(member)) {
            return;
        }
        self.zones.detours = if way == ProbeWay::Packets { 0 } else { self.zones.detours.saturating_add(1) };
        self.announce_meta(self.local.meta.clone());
    }
}
