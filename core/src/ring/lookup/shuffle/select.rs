//! Selects the members of a shard, exactly as dskit does.

use std::iter;
use std::sync::Arc;

use md5::{Digest, Md5};
use smallvec::SmallVec;

use super::go_random::GoRandom;
use crate::ring::desc::InstanceState;
use crate::ring::lookup::instance_table::InstanceTable;
use crate::ring::lookup::placement::Placement;
use crate::ring::lookup::ring_instance::RingInstance;
use crate::ring::lookup::topology::Topology;

/// Precomputed zone data, so that selecting a shard visits few instances.
#[derive(Debug)]
pub(super) struct Zones {
    /// All zones, or a single one without zone awareness.
    zones: Vec<Zone>,
    /// By instance number: the index of its zone in `zones`.
    zone_of: Vec<u32>,
    /// The numbers of the read-only instances.
    read_only: Vec<u32>,
    /// The earliest registration time, or 0 if any is unknown.
    oldest: i64,
    /// Whether Cortex's rules apply: a shard is either the whole ring, or selected by tokens only.
    is_cortex: bool,
    /// The largest shard size that does not select all instances.
    largest_partial: usize,
}

#[derive(Debug)]
struct Zone {
    name: Arc<str>,
    instances: usize,
    /// The number of instances that own a token and can therefore be selected.
    owners: usize,
}

/// The ring that a shard is selected from.
#[derive(Clone, Copy)]
pub(super) struct RingView<'a> {
    pub(super) zones: &'a Zones,
    pub(super) table: &'a InstanceTable,
    pub(super) topology: &'a Topology,
}

/// The members of a shard and how long they stay valid.
#[derive(Debug)]
pub(super) struct Selection {
    /// Instance numbers in id order, or `None` for all instances.
    pub(super) members: Option<Box<[u32]>>,
    /// The latest lookback start time (`since`) for which the selection gives the same members.
    pub(super) until: i64,
}

impl Zones {
    pub(super) fn of(table: &InstanceTable, topology: &Topology, zone_awareness: bool) -> Self {
        let is_cortex = topology.placement() == Placement::Cortex;
        let mut found = Self {
            zones: Vec::new(),
            zone_of: vec![0; table.numbers()],
            read_only: Vec::new(),
            oldest: 0,
            is_cortex,
            largest_partial: 0,
        };
        let nowhere = Arc::default();
        for (number, one) in table.numbered() {
            let name = if zone_awareness { &one.zone } else { &nowhere };
            let place = found.zones.iter().position(|zone| zone.name == *name).unwrap_or_else(|| {
                found.zones.push(Zone { name: name.clone(), instances: 0, owners: 0 });
                found.zones.len() - 1
            });
            found.zones[place].instances += 1;
            found.zones[place].owners += usize::from(topology.is_owner(number));
            found.zone_of[number as usize] = place as u32;
            if one.read_only {
                found.read_only.push(number);
            }
        }
        found.oldest = table.instances().iter().map(|one| one.registered_timestamp).min().unwrap_or(0);
        let largest_zone = found.zones.iter().map(|zone| zone.instances).max().unwrap_or(0);
        found.largest_partial = match is_cortex {
            true => table.instances().len().saturating_sub(1),
            false => largest_zone.saturating_sub(1) * found.zones.len(),
        };
        found
    }

    /// Returns `true` if a shard of this size contains every eligible instance.
    #[inline]
    pub(super) const fn includes_all(&self, size: usize) -> bool {
        size == 0 || size > self.largest_partial
    }
}

/// Returns dskit's seed for a tenant and zone. Each zone has its own sequence, so changes in one do not affect others.
fn seed(tenant: &str, zone: &str) -> i64 {
    let mut hash = Md5::new_with_prefix(tenant);
    if !zone.is_empty() {
        hash.update([0]);
        hash.update(zone);
    }
    hash.finalize().iter().take(8).fold(0, |seed, byte| seed << 8 | i64::from(*byte))
}

/// Returns `true` if the instance can be in a shard. A read-only instance still holds data written before it became
/// read-only.
fn is_eligible(one: &RingInstance, since: Option<i64>) -> bool {
    let changed = one.read_only_updated_timestamp;
    !one.read_only || since.is_some_and(|since| changed <= 0 || changed >= since)
}

/// Returns `true` if another instance may have held this instance's keys after `since`. The shard must then include
/// both instances. That is always so for a READONLY instance, whose writes go to another.
fn changed_since(one: &RingInstance, since: Option<i64>) -> bool {
    let changed = |since| one.registered_timestamp >= since || one.read_only_updated_timestamp >= since;
    one.state == InstanceState::READONLY || since.is_some_and(|since| one.read_only || changed(since))
}

impl RingView<'_> {
    /// Selects a shard of `size` instances, or all for 0. With `since` (Unix seconds), also includes every instance
    /// that has been a member since then.
    pub(super) fn select(&self, tenant: &str, size: usize, since: Option<i64>) -> Selection {
        let everybody = self.table.instances().len();
        let mut shard = Selector::new(*self, since);
        if !self.zones.is_cortex && since.is_some_and(|since| self.zones.oldest > 0 && self.zones.oldest >= since) {
            shard.members.extend(self.table.numbered().map(|(number, _)| number));
        } else {
            let in_each = size.div_ceil(self.zones.zones.len().max(1));
            for (place, zone) in (0..).zip(&self.zones.zones) {
                match size {
                    0 => shard.take_all(place),
                    _ if in_each >= zone.instances && !self.zones.is_cortex => shard.take_all(place),
                    _ => shard.select_random(place, GoRandom::new(seed(tenant, &zone.name)), in_each),
                }
            }
        }
        let dates = |one: &RingInstance| [one.registered_timestamp, one.read_only_updated_timestamp];
        let until = since.map_or(i64::MAX, |since| {
            let dates = shard.members.iter().flat_map(|number| dates(self.table.at(*number)));
            dates.filter(|date| *date >= since).min().unwrap_or(i64::MAX)
        });
        let mut members = shard.members;
        members.sort_unstable_by_key(|number| self.table.place_of(*number));
        Selection { members: (members.len() < everybody).then(|| members.into_boxed_slice()), until }
    }
}

/// A selection in progress.
struct Selector<'a> {
    circle: RingView<'a>,
    since: Option<i64>,
    members: Vec<u32>,
    /// `members` as a bit set.
    chosen: SmallVec<[u64; 16]>,
}

impl<'a> Selector<'a> {
    fn new(circle: RingView<'a>, since: Option<i64>) -> Self {
        let chosen = SmallVec::from_elem(0, circle.table.numbers().div_ceil(64));
        Self { circle, since, members: Vec::new(), chosen }
    }

    fn is_in(&self, zone: u32, number: u32) -> bool {
        self.circle.zones.zone_of[number as usize] == zone
    }

    /// Adds all eligible instances of a zone. This is the only way that instances without tokens are selected.
    fn take_all(&mut self, zone: u32) {
        for (number, one) in self.circle.table.numbered() {
            if self.is_in(zone, number) && is_eligible(one, self.since) {
                self.members.push(number);
            }
        }
    }

    /// Selects `wanted` instances of a zone. For each random key, takes the next unselected instance on the ring, and
    /// continues past any that changed within the lookback.
    fn select_random(&mut self, zone: u32, mut random: GoRandom, wanted: usize) {
        let zones = self.circle.zones;
        let topology = self.circle.topology;
        let is_out = |number: &&u32| {
            self.is_in(zone, **number)
                && topology.is_owner(**number)
                && !is_eligible(self.circle.table.at(**number), self.since)
        };
        // Count the candidates, to avoid scanning the whole ring once none is left.
        let mut left = zones.zones[zone as usize].owners - zones.read_only.iter().filter(is_out).count();
        for _ in 0..wanted {
            let draw = random.next_u32();
            // The indexed replicas usually suffice, so try them before walking the ring.
            let at_hand = topology.settled(draw).into_iter();
            for number in at_hand.chain(iter::once_with(|| topology.owners_after(draw)).flatten()) {
                if left == 0 {
                    return;
                }
                let word = number as usize / 64;
                let bit = 1_u64 << (number % 64);
                if !self.is_in(zone, number) || self.chosen[word] & bit != 0 {
                    continue;
                }
                let one = self.circle.table.at(number);
                if is_eligible(one, self.since) {
                    self.chosen[word] |= bit;
                    self.members.push(number);
                    left -= 1;
                    if !changed_since(one, self.since) {
                        break;
                    }
                }
            }
        }
    }
}
