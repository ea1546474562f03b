//! Token ownership and the replicas of each key: the lookup data that heartbeats do not change.
//!
//! A key's replicas depend only on its token, so they are precomputed ([`index`]). The index omits the extra replicas
//! added for joining and leaving instances (see [`Operation`]). A lookup that meets such an instance walks the ring.

mod claims;
mod index;
mod shard;
mod spread;
mod stable_ring;
mod sweep;
mod token_list;

use std::sync::OnceLock;

use smallvec::SmallVec;

use self::claims::Claims;
use self::index::{INLINE, Index};
pub(crate) use self::shard::ShardRing;
use self::shard::ShardTokens;
use self::stable_ring::StableRing;
use super::instance_table::InstanceTable;
use super::operation::{Operation, bit_of, has_bit};
use super::options::{LookupStrategy, RingOptions};
use super::placement::Placement;
use crate::ring::desc::InstanceState;
use crate::shared_map::Cursor;

/// Instance numbers. Holds up to eight without allocating.
pub(crate) type Members = SmallVec<[u32; 8]>;

/// The zone index of an instance without a zone.
const NO_ZONE: u32 = u32::MAX;

/// The part of a snapshot that stays the same while only heartbeats arrive.
#[derive(Debug)]
pub(crate) struct Topology {
    replication_factor: usize,
    zone_aware: bool,
    placement: Placement,
    /// Whether a zone may hold several replicas of a key; see [`spread`].
    spreads: bool,
    claims: Claims,
    /// The state and the zone of each instance, indexed by instance number.
    states: Vec<InstanceState>,
    zone_of: Vec<u32>,
    /// Each instance's placement, indexed by instance number. Under zone awareness, the placement is the instance's
    /// zone. Otherwise it is unique to the instance. The replicas of a key have distinct placements.
    places: Vec<u32>,
    /// The number of zones, including those without tokens.
    zone_count: usize,
    /// Whether to add all of a zone's instances to a replica set if they are all joining or leaving, as dskit does.
    gathers_zones: bool,
    /// Bit masks of the states of token owners, by zone and overall.
    states_in_zone: Vec<u32>,
    states_of_owners: u32,
    /// The number of instances that own tokens: in each zone, without a zone, and in total.
    owners_in_zone: Vec<u32>,
    owners_without_zone: u32,
    owning: usize,
    /// `None` if the ring has no tokens, keys have more replicas than the index supports, or `spreads` is set.
    index: Option<Index>,
    /// Built for the first lookup in a shard.
    shard_tokens: OnceLock<ShardTokens>,
}

/// The progress of a ring walk in one zone.
#[derive(Clone, Copy, Default)]
struct Zone {
    found: u32,
    examined: u32,
    done: bool,
}

impl Topology {
    /// Builds the indexes, reusing the unchanged parts of `before`.
    pub(crate) fn build(table: &InstanceTable, options: &RingOptions, before: Option<(&Self, &InstanceTable)>) -> Self {
        let mut touched = None;
        let claims = before.and_then(|(before, others)| {
            let mut claims = before.claims.clone();
            touched = claims.update(others, table);
            touched.is_some().then_some(claims)
        });
        let claims = claims.unwrap_or_else(|| Claims::of(table));
        let mut topology = Self::without_index(table, options, claims);
        if topology.spreads {
            return topology;
        }
        let followed = before.zip(touched).and_then(|((before, _), touched)| {
            let same_rule = before.zone_aware == topology.zone_aware;
            before.index.as_ref().filter(|_| same_rule)?.update(&topology.stable_ring(), &touched)
        });
        topology.index = followed.or_else(|| Index::new(&topology.stable_ring()));
        topology
    }

    fn without_index(table: &InstanceTable, options: &RingOptions, claims: Claims) -> Self {
        let mut zones: Vec<&str> = table.instances().iter().map(|one| &*one.zone).collect();
        zones.sort_unstable();
        zones.dedup();
        let zone_count = zones.len();
        zones.retain(|zone| !zone.is_empty());
        let numbers = table.numbers();
        let is_cortex = options.placement == Placement::Cortex;
        let mut topology = Self {
            replication_factor: options.replication_factor.max(1),
            zone_aware: options.zone_awareness,
            placement: options.placement,
            spreads: is_cortex && options.zone_awareness && zone_count < options.replication_factor,
            gathers_zones: is_cortex || options.lookup_strategy == LookupStrategy::Dskit,
            claims,
            states: vec![InstanceState::Left; numbers],
            zone_of: vec![NO_ZONE; numbers],
            places: vec![NO_ZONE; numbers],
            zone_count,
            states_in_zone: vec![0; zones.len()],
            states_of_owners: 0,
            owners_in_zone: vec![0; zones.len()],
            owners_without_zone: 0,
            owning: 0,
            index: None,
            shard_tokens: OnceLock::new(),
        };
        for (number, one) in table.numbered() {
            let zone = zones.binary_search(&&*one.zone).map_or(NO_ZONE, |zone| zone as u32);
            let in_zone = topology.zone_aware && zone != NO_ZONE;
            topology.states[number as usize] = one.state;
            topology.zone_of[number as usize] = zone;
            topology.places[number as usize] = if in_zone { zone } else { zones.len() as u32 + number };
            if !topology.claims.is_owner(number) {
                continue;
            }
            topology.owning += 1;
            topology.states_of_owners |= bit_of(one.state);
            match topology.owners_in_zone.get_mut(zone as usize) {
                Some(count) => {
                    *count += 1;
                    topology.states_in_zone[zone as usize] |= bit_of(one.state);
                }
                None => topology.owners_without_zone += 1,
            }
        }
        topology
    }

    /// Returns a view of the ring that ignores joining and leaving states.
    fn stable_ring(&self) -> StableRing<'_> {
        let zones = self.owners_in_zone.iter().filter(|owners| **owners > 0).count();
        let places = if self.zone_aware { zones + self.owners_without_zone as usize } else { self.owning };
        StableRing { claims: &self.claims, places: &self.places, width: places.min(self.replication_factor) }
    }

    /// Returns the rules that choose replicas.
    #[inline]
    pub(crate) const fn placement(&self) -> Placement {
        self.placement
    }

    /// Returns `true` if the instance owns a token.
    pub(crate) fn is_owner(&self, number: u32) -> bool {
        self.claims.is_owner(number)
    }

    /// Returns the number of tokens.
    pub(crate) fn tokens(&self) -> usize {
        self.claims.len()
    }

    /// Iterates over the tokens from `first` on, with their owners' numbers.
    pub(crate) fn tokens_from(&self, first: u32) -> Cursor<'_, u32, u32> {
        self.claims.from(first)
    }

    /// Returns the number of zones, including those without tokens. Instances without a zone together count as one
    /// zone.
    pub(crate) fn zone_count(&self) -> usize {
        self.zone_count
    }

    /// Returns the replicas of a key, ignoring health and state. Empty if the ring has no tokens.
    pub(crate) fn settled(&self, key: u32) -> Members {
        let indexed = self.index.as_ref().and_then(|index| index.replicas(key));
        indexed.unwrap_or_else(|| match self.spreads {
            true => self.spread(self.claims.owners_after(key), 0),
            false => self.stable_ring().replicas(key),
        })
    }

    /// A fast form of `settled` that works for nearly all keys. Returns an array of replicas and the number of valid
    /// elements in it.
    #[inline(always)]
    pub(crate) fn fast_lookup(&self, key: u32) -> Option<([u32; INLINE], usize)> {
        let index = self.index.as_ref()?;
        // The `min` changes nothing, but proves to the compiler that the result needs no allocation.
        Some((index.fast_lookup(key)?, index.width().min(INLINE)))
    }

    /// Prefetches the index lines for these keys.
    pub(crate) fn prefetch(&self, keys: &[u32]) {
        self.index.iter().for_each(|index| index.prefetch(keys));
    }

    /// Returns the replicas of a key regardless of health, including extras for joining and leaving instances.
    pub(crate) fn replicas(&self, key: u32, op: Operation) -> Members {
        let extension = self.placement.extension(op);
        if self.spreads {
            return self.spread(self.claims.owners_after(key), extension);
        }
        let settled = self.settled(key);
        // The replicas from `settled`, which ignores states, are correct unless one of them extends the set.
        match settled.iter().any(|number| has_bit(extension, self.states[*number as usize])) {
            true => self.walk(key, extension),
            false => settled,
        }
    }

    /// Iterates over the owner of each token, starting after `key` and wrapping around the ring once. Owners may
    /// repeat.
    pub(crate) fn owners_after(&self, key: u32) -> impl Iterator<Item = u32> {
        self.claims.owners_after(key)
    }

    /// Returns the last key of the range, starting at `key`, for which both topologies share the same index data and so
    /// have the same replicas. Returns `None` if they share none at `key`, or if a token owner's state extends replica
    /// sets for `op`.
    pub(crate) fn shared_until(&self, other: &Self, key: u32, op: Operation) -> Option<u32> {
        // A state that extends replica sets has effects that the index does not capture.
        let settled = |ring: &Self| ring.states_of_owners & ring.placement.extension(op) == 0;
        let one = self.index.as_ref();
        let other = other.index.as_ref().filter(|_| settled(self) && settled(other));
        one?.shared_until(other?, key)
    }

    /// Collects the replicas of a key by walking the ring. They are distinct instances, one per zone with zone
    /// awareness, plus one for each replica whose state is in `extension`.
    ///
    /// Stops when the set is full or no further token can add to it. In the latter case dskit walks the rest of the
    /// ring, with the same result.
    ///
    /// Does not allocate for up to eight replicas, eight zones and 1024 instances.
    fn walk(&self, key: u32, extension: u32) -> Members {
        let mut members = Members::new();
        let mut seen: SmallVec<[u64; 16]> = SmallVec::from_elem(0, self.states.len().div_ceil(64));
        let mut zones: SmallVec<[Zone; 8]> = SmallVec::from_elem(Zone::default(), self.owners_in_zone.len());
        let mut limit = self.replication_factor;
        let mut open_zones = self.owners_in_zone.iter().filter(|owners| **owners > 0).count();
        let mut open_without_zone = self.owners_without_zone;

        for owner in self.claims.owners_after(key) {
            if members.len() >= limit.min(self.owning) || (self.zone_aware && open_zones == 0 && open_without_zone == 0)
            {
                break;
            }
            let number = owner as usize;
            let word = number / 64;
            let bit = 1_u64 << (number % 64);
            if seen[word] & bit != 0 {
                continue;
            }
            let extends = has_bit(extension, self.states[number]) && !self.has_no_substitute(number, extension);
            match zones.get_mut(self.zone_of[number] as usize) {
                Some(zone) if self.zone_aware => {
                    if zone.found > 0 {
                        continue;
                    }
                    zone.examined += 1;
                    // A joining or leaving instance does not fill its zone's slot, so the extra replica comes from the
                    // same zone.
                    zone.found += u32::from(!extends);
                    let owners = self.owners_in_zone[self.zone_of[number] as usize];
                    if !zone.done && (zone.found > 0 || zone.examined >= owners) {
                        zone.done = true;
                        open_zones -= 1;
                    }
                }
                Some(_) => {}
                None => open_without_zone -= 1,
            }
            seen[word] |= bit;
            members.push(owner);
            limit += usize::from(extends);
        }
        members
    }

    /// Returns `true` if the instance's whole zone is joining or leaving, so that no other instance there can
    /// substitute for it. The instance then stays the zone's only replica, because adding the rest of the zone would
    /// raise the quorum above the number of healthy replicas. READONLY instances do not raise the quorum.
    fn has_no_substitute(&self, number: usize, extension: u32) -> bool {
        let states = self.states_in_zone.get(self.zone_of[number] as usize);
        self.zone_aware
            && !self.gathers_zones
            && self.states[number] != InstanceState::READONLY
            && states.is_some_and(|states| states & !extension == 0)
    }

    /// Returns each instance's share of the 2^32 keys, by number. As in dskit, a token's width is measured from the
    /// previous token in the same zone, so each zone sums to 2^32.
    pub(crate) fn owned_widths(&self) -> Vec<u64> {
        /// The first and the last token seen in a zone.
        #[derive(Clone, Copy)]
        struct Ends {
            first: u32,
            first_owner: u32,
            last: u32,
        }

        let mut widths = vec![0; self.states.len()];
        // By zone. The final slot is for instances without a zone.
        let mut ends: Vec<Option<Ends>> = vec![None; self.owners_in_zone.len() + 1];
        let slot = |owner: u32| (self.zone_of[owner as usize] as usize).min(self.owners_in_zone.len());
        for (token, owner) in self.claims.from(0) {
            let end = &mut ends[slot(*owner)];
            match end {
                Some(Ends { last, .. }) => {
                    widths[*owner as usize] += u64::from(token - *last);
                    *last = *token;
                }
                None => *end = Some(Ends { first: *token, first_owner: *owner, last: *token }),
            }
        }
        for Ends { first, first_owner, last } in ends.into_iter().flatten() {
            widths[first_owner as usize] += (1_u64 << 32) - u64::from(last - first);
        }
        widths
    }
}
