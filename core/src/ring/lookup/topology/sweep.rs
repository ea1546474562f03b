//! Visits the replica set of every key range in one pass over the tokens.
//!
//! The pass runs backwards, because the replicas of the keys before a token follow from those of the keys after it. The
//! cost per token is proportional to the replication factor, however many joining or leaving instances extend the set.

use std::collections::VecDeque;
use std::mem;

use super::Topology;
use crate::ring::desc::InstanceState;
use crate::ring::lookup::operation::{Operation, has_bit};

/// An instance, with the properties that decide its effect on a replica set.
#[derive(Clone, Copy)]
struct Replica {
    number: u32,
    place: u32,
    /// Whether the instance joins a set without filling one of its slots.
    extends: bool,
    /// Whether the instance is READONLY and replaced by another, so that it has no effect on the quorum.
    is_replaced: bool,
    serves: bool,
    /// The step of the pass at which the instance was last added.
    step: u32,
}

/// The replicas of one key range.
pub(crate) struct SweptSet {
    replication_factor: usize,
    step: u32,
    /// The replicas that fill a slot, nearest first. They have distinct placements.
    slots: Vec<Replica>,
    /// The replicas that extend the set, farthest first. An entry is stale unless its step is in `extra_steps`.
    extras: VecDeque<Replica>,
    /// By placement: the extending replicas that were added since a replica last filled its slot.
    extras_by_place: Vec<Vec<Replica>>,
    /// By number: the step at which an extending replica was added, or 0 if it is not in the set.
    extra_steps: Vec<u32>,
    extra_count: usize,
    serving_extras: usize,
}

impl SweptSet {
    /// Returns the number of replicas regardless of health, without the READONLY ones that extend the set.
    pub(crate) fn size(&self) -> usize {
        self.slots.len() + self.extra_count
    }

    /// Returns the number of replicas that serve the operation.
    pub(crate) fn serving(&self) -> usize {
        self.serving_slots().count() + self.serving_extras
    }

    /// Iterates over the serving replicas that do not extend the set. For writes, these are all serving replicas.
    pub(crate) fn serving_slots(&self) -> impl Iterator<Item = u32> {
        self.slots.iter().filter(|replica| replica.serves).map(|replica| replica.number)
    }

    /// Converts the set of the keys after a token into that of the keys before it.
    #[inline]
    fn pass(&mut self, owner: Replica) {
        if owner.is_replaced {
            return;
        }
        self.step += 1;
        let owner = Replica { step: self.step, ..owner };
        if owner.extends {
            return self.add_extra(owner);
        }
        self.fill_slot(owner);
        if self.extra_count > 0 {
            self.drop_extras_behind(owner);
        }
    }

    /// Puts `owner` first. It displaces the replica with the same placement, or else the last one of a full set.
    #[inline]
    fn fill_slot(&mut self, owner: Replica) {
        let mut displaced = owner;
        for slot in &mut self.slots {
            displaced = mem::replace(slot, displaced);
            if displaced.place == owner.place {
                return;
            }
        }
        if self.slots.len() < self.replication_factor {
            self.slots.push(displaced);
        }
    }

    fn add_extra(&mut self, owner: Replica) {
        if mem::replace(&mut self.extra_steps[owner.number as usize], owner.step) == 0 {
            self.extra_count += 1;
            self.serving_extras += usize::from(owner.serves);
            self.extras_by_place[owner.place as usize].push(owner);
        }
        self.extras.push_back(owner);
    }

    /// Drops the extending replicas that a lookup does not reach: those in `owner`'s zone, and those behind the last
    /// slot of a full set.
    fn drop_extras_behind(&mut self, owner: Replica) {
        while let Some(extra) = self.extras_by_place[owner.place as usize].pop() {
            self.drop_extra(extra);
        }
        let Some(last) = self.slots.get(self.replication_factor - 1).copied() else { return };
        while let Some(extra) = self.extras.front().copied().filter(|extra| extra.step < last.step) {
            self.extras.pop_front();
            if self.extra_steps[extra.number as usize] == extra.step {
                self.drop_extra(extra);
            }
        }
    }

    fn drop_extra(&mut self, extra: Replica) {
        if mem::take(&mut self.extra_steps[extra.number as usize]) != 0 {
            self.extra_count -= 1;
            self.serving_extras -= usize::from(extra.serves);
        }
    }
}

impl Topology {
    /// Returns the owner and the number of keys of each range, in token order. The widths sum to 2^32.
    pub(crate) fn key_ranges(&self) -> Vec<(u32, u64)> {
        let Some((mut previous, _)) = self.claims.before(0) else { return Vec::new() };
        let mut ranges = Vec::with_capacity(self.tokens());
        for (token, owner) in self.claims.from(0) {
            // With a single token, the range is the whole ring.
            ranges.push((*owner, u64::from(token.wrapping_sub(previous).wrapping_sub(1)) + 1));
            previous = *token;
        }
        ranges
    }

    /// Calls `visit` with the width and the replicas of each of the [`key_ranges`](Self::key_ranges). The replicas equal
    /// those of [`Topology::replicas`]. `serves` returns whether an instance is healthy for `op`.
    pub(crate) fn sweep(
        &self,
        ranges: &[(u32, u64)],
        op: Operation,
        serves: impl Fn(u32) -> bool,
        mut visit: impl FnMut(u64, &SweptSet),
    ) {
        let extension = self.placement.extension(op);
        let replica = |(number, state): (usize, InstanceState)| Replica {
            number: number as u32,
            place: self.places[number],
            extends: has_bit(extension, state) && !self.has_no_substitute(number, extension),
            is_replaced: has_bit(extension, state) && state == InstanceState::READONLY,
            serves: serves(number as u32),
            step: 0,
        };
        let replicas: Vec<Replica> = self.states.iter().copied().enumerate().map(replica).collect();
        let mut set = SweptSet {
            replication_factor: self.replication_factor,
            step: 0,
            slots: Vec::new(),
            extras: VecDeque::new(),
            extras_by_place: vec![Vec::new(); self.owners_in_zone.len() + replicas.len()],
            extra_steps: vec![0; replicas.len()],
            extra_count: 0,
            serving_extras: 0,
        };
        if self.spreads {
            // Only serving replicas count towards Cortex's quorum, so the others that extend the set are left out. The
            // first lap finds the owners after the last token.
            let mut nearest = Vec::new();
            for (step, (owner, width)) in ranges.iter().rev().chain(ranges.iter().rev()).enumerate() {
                let one = replicas[*owner as usize];
                if one.serves || !one.extends {
                    self.put_nearest(&mut nearest, *owner, extension);
                }
                if step >= ranges.len() {
                    let members = self.spread(nearest.iter().copied(), extension);
                    set.slots.clear();
                    set.slots.extend(members.iter().map(|number| replicas[*number as usize]));
                    visit(*width, &set);
                }
            }
            return;
        }
        // Start with the replicas of the keys after the last token.
        for number in self.replicas(u32::MAX, op).iter().rev() {
            set.pass(replicas[*number as usize]);
        }
        for (owner, width) in ranges.iter().rev() {
            set.pass(replicas[*owner as usize]);
            visit(*width, &set);
        }
    }
}
