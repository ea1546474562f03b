//! The instances of a snapshot, by id and by number.
//!
//! Lookups refer to instances by number to save space. An instance keeps its number while it is in the ring, so data
//! indexed by number stays valid as others join and leave. A new instance takes the smallest free number.

use std::net::SocketAddr;
use std::sync::Arc;

use super::options::RingOptions;
use super::ring_instance::RingInstance;
use crate::ring::desc::{Desc, Instance, InstanceState};

/// Marks an unused number in `places`.
const UNUSED: u32 = u32::MAX;

/// See the module documentation.
#[derive(Debug, Default)]
pub(crate) struct InstanceTable {
    /// Sorted by id.
    instances: Vec<RingInstance>,
    /// The number of each instance, in the same order.
    numbers: Vec<u32>,
    /// For each instance number, that instance's index in `instances` and `numbers`.
    places: Vec<u32>,
}

impl InstanceTable {
    /// Builds the table of the instances visible with these options. Instances in `before` keep their numbers.
    pub(crate) fn of(ring: &Desc, options: &RingOptions, before: &Self) -> Self {
        let instances: Vec<RingInstance> =
            visible_instances(ring, options).map(|(id, instance)| RingInstance::new(id, instance)).collect();
        let mut places = vec![UNUSED; before.places.len()];
        // Both lists are sorted by id.
        let mut known = before.instances.iter().zip(&before.numbers).peekable();
        let mut numbers = vec![UNUSED; instances.len()];
        for (place, (one, number)) in (0_u32..).zip(instances.iter().zip(&mut numbers)) {
            while known.next_if(|(old, _)| old.id < one.id).is_some() {}
            if let Some((_, kept)) = known.next_if(|(old, _)| old.id == one.id) {
                *number = *kept;
                places[*kept as usize] = place;
            }
        }
        let mut free = 0;
        for (place, number) in (0_u32..).zip(&mut numbers).filter(|(_, number)| **number == UNUSED) {
            while places.get(free).is_some_and(|place| *place != UNUSED) {
                free += 1;
            }
            *number = free as u32;
            match places.get_mut(free) {
                Some(free) => *free = place,
                None => places.push(place),
            }
        }
        Self { instances, numbers, places }
    }

    /// Returns the instances in id order.
    pub(crate) fn instances(&self) -> &[RingInstance] {
        &self.instances
    }

    /// Iterates over the instances and their numbers, in id order.
    pub(crate) fn numbered(&self) -> impl ExactSizeIterator<Item = (u32, &RingInstance)> + Clone {
        self.numbers.iter().copied().zip(&self.instances)
    }

    /// Returns an exclusive upper bound on the numbers in use.
    pub(crate) fn numbers(&self) -> usize {
        self.places.len()
    }

    /// Returns the instance with this number, which must be in use.
    #[inline]
    pub(crate) fn at(&self, number: u32) -> &RingInstance {
        &self.instances[self.places[number as usize] as usize]
    }

    /// Returns the instance with this number, if any.
    pub(crate) fn get(&self, number: u32) -> Option<&RingInstance> {
        self.instances.get(*self.places.get(number as usize)? as usize)
    }

    /// Returns an instance's index in id order and its number.
    pub(crate) fn find(&self, id: &str) -> Option<(usize, u32)> {
        let place = self.instances.binary_search_by(|one| (*one.id).cmp(id)).ok()?;
        Some((place, self.numbers[place]))
    }

    /// Returns an instance's number.
    pub(crate) fn number_of(&self, id: &str) -> Option<u32> {
        self.find(id).map(|(_, number)| number)
    }

    /// Returns the number of the instance at this index in id order.
    pub(crate) fn number_at(&self, place: usize) -> u32 {
        self.numbers[place]
    }

    /// Returns the index, in id order, of the instance with this number. The number must be in use.
    pub(crate) fn place_of(&self, number: u32) -> u32 {
        self.places[number as usize]
    }

    /// Returns the numbers of the instances that have the same host and port, in groups of two or more.
    pub(crate) fn shared_addresses(&self) -> Vec<Vec<u32>> {
        let normalized = |addr: &str| {
            let parsed = addr.parse::<SocketAddr>().map_err(|_| addr.to_ascii_lowercase());
            parsed.map(|addr| (addr.ip().to_canonical(), addr.port()))
        };
        let addressed = self.numbered().filter(|(_, one)| !one.addr.is_empty());
        let mut all: Vec<_> = addressed.map(|(number, one)| (normalized(&one.addr), number)).collect();
        all.sort_by(|a, b| a.0.cmp(&b.0));
        let groups = all.chunk_by(|a, b| a.0 == b.0).filter(|group| group.len() > 1);
        groups.map(|group| group.iter().map(|(_, number)| *number).collect()).collect()
    }

    /// Returns an instance's rank for contested tokens. The smallest wins: non-LEAVING first, then the smallest id.
    pub(crate) fn rank(&self, number: u32) -> (bool, u32) {
        let place = self.places[number as usize];
        (self.instances[place as usize].state == InstanceState::Leaving, place)
    }
}

/// Iterates over the entries that are visible with these options.
pub(crate) fn visible_instances<'a>(
    ring: &'a Desc,
    options: &'a RingOptions,
) -> impl Iterator<Item = (&'a Arc<str>, &'a Instance)> {
    ring.instances.iter().filter(|(_, instance)| is_visible(instance, options))
}

pub(crate) fn is_visible(instance: &Instance, options: &RingOptions) -> bool {
    !instance.state.is_left() && !options.excluded_zones.iter().any(|zone| **zone == *instance.zone)
}
