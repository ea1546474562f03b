//! The replicas of a key within a shard, found with nothing but the list of the shard's members.
//!
//! A shard behaves like a ring of only its members. A walk of that ring meets the members in the order of their next
//! token after the key, so a lookup finds that token in each member's own [`TokenList`], and takes the nearest members.
//! All shards share these lists. A large shard first tries the whole ring, and skips the other instances.

use std::sync::OnceLock;

use smallvec::SmallVec;

use super::token_list::TokenList;
use super::{Members, NO_ZONE, Topology};
use crate::ring::desc::InstanceState;
use crate::ring::lookup::instance_table::InstanceTable;
use crate::ring::lookup::operation::{Operation, bit_of, has_bit};
use crate::ring::lookup::placement::Placement;

/// Maximum members that a lookup compares without allocating. Larger shards try the whole ring first.
const INLINE_MEMBERS: usize = 128;

/// Up to this many members, comparing them all is faster than a walk of the whole ring.
const FEW_MEMBERS: usize = 16;

/// The data that all shards of a ring share.
#[derive(Debug)]
pub(super) struct ShardTokens {
    /// By number. Each list is built for the first lookup in a shard that includes the instance.
    lists: Box<[OnceLock<TokenList>]>,
    /// How many replicas a lookup must find: the replication factor, or the number of places if there are fewer. An
    /// instance that extends the set, such as a joining one, does not count.
    width: usize,
}

/// A member that owns a token in the shard.
#[derive(Clone, Copy)]
struct Candidate {
    /// The distance from the key to the member's next token in the high half, and its number in the low half.
    order: u64,
    place: u32,
}

type Candidates = SmallVec<[Candidate; INLINE_MEMBERS]>;

/// The `order` of a candidate that can no longer become a replica. No instance has the number `u32::MAX`.
const CLOSED: u64 = u64::MAX;

/// A shard as a ring of its own.
#[derive(Clone, Copy)]
pub(crate) struct ShardRing<'a> {
    pub(crate) whole: &'a Topology,
    pub(crate) table: &'a InstanceTable,
    /// Instance numbers in id order.
    pub(crate) members: &'a [u32],
}

impl<'a> ShardRing<'a> {
    /// Returns the replicas of a key regardless of health, like [`Topology::replicas`]. Empty if no member has tokens.
    #[inline]
    pub(crate) fn replicas(self, key: u32, op: Operation) -> Members {
        self.choose(key, self.whole.placement.extension(op))
    }

    /// Returns the first replica of a key that `serves`, or else the next such member on the ring.
    pub(crate) fn first_serving(self, key: u32, serves: impl Fn(u32) -> bool) -> Option<u32> {
        self.choose(key, 0).into_iter().find(|number| serves(*number)).or_else(|| {
            let serving = self.members.iter().filter(|number| serves(**number));
            let nearest = serving.filter_map(|number| self.order(self.shared(), *number, key)).min();
            nearest.map(|order| order as u32)
        })
    }

    /// Returns `true` if the instance with this number is a member.
    pub(crate) fn contains(self, number: u32) -> bool {
        let place = self.table.place_of(number);
        // A member's index in the shard is below its index in the ring by at most the number of other instances.
        let others = self.table.instances().len() - self.members.len();
        let first = (place as usize).saturating_sub(others);
        let end = self.members.len().min(place as usize + 1);
        self.members[first..end].binary_search_by_key(&place, |member| self.table.place_of(*member)).is_ok()
    }

    /// Returns the replicas of a key, plus one for each replica whose state is in `extension`.
    fn choose(self, key: u32, extension: u32) -> Members {
        let shared = self.shared();
        let spread_zones = self.spread_zones();
        let size = self.members.len();
        let is_large = size > INLINE_MEMBERS || (size > FEW_MEMBERS && size * 2 > self.table.instances().len());
        if is_large
            && spread_zones.is_none()
            && let Some(replicas) = self.choose_in_whole_ring(key, extension, shared.width)
        {
            return replicas;
        }
        let mut candidates = Candidates::new();
        candidates.extend(self.members.iter().filter_map(|number| {
            let order = self.order(shared, *number, key)?;
            Some(Candidate { order, place: self.whole.places[*number as usize] })
        }));
        match spread_zones {
            Some(zones) => self.spread(&mut candidates, extension, zones),
            None => self.take_nearest(&mut candidates, extension),
        }
    }

    #[inline]
    fn shared(self) -> &'a ShardTokens {
        self.whole.shard_tokens.get_or_init(|| {
            let mut places: Vec<u32> =
                self.table.numbered().map(|(number, _)| self.whole.places[number as usize]).collect();
            places.sort_unstable();
            places.dedup();
            let lists = (0..self.table.numbers()).map(|_| OnceLock::new()).collect();
            ShardTokens { lists, width: places.len().min(self.whole.replication_factor) }
        })
    }

    #[inline(always)]
    fn tokens(self, shared: &'a ShardTokens, number: u32) -> &'a TokenList {
        shared.lists[number as usize].get_or_init(|| TokenList::new(number, self.table.at(number), &self.whole.claims))
    }

    /// Returns a member's [`Candidate::order`], or `None` if it owns no token in the shard.
    #[inline(always)]
    fn order(self, shared: &'a ShardTokens, number: u32, key: u32) -> Option<u64> {
        let tokens = self.tokens(shared, number);
        let next = tokens.next_after(key)?;
        let next = if tokens.has_lost(next) { self.next_owned(shared, number, key)? } else { next };
        // A key equal to a token belongs to the next token.
        let distance = next.wrapping_sub(key).wrapping_sub(1);
        Some(u64::from(distance) << u32::BITS | u64::from(number))
    }

    /// Returns a member's next token after `key` that no member of a better rank claims.
    #[cold]
    fn next_owned(self, shared: &'a ShardTokens, number: u32, key: u32) -> Option<u32> {
        let tokens = self.tokens(shared, number);
        let rank = self.table.rank(number);
        let wins = |other: u32, token| self.table.rank(other) < rank && self.tokens(shared, other).contains(token);
        let is_lost = |token| tokens.has_lost(token) && self.members.iter().any(|other| wins(*other, token));
        tokens.all_after(key).find(|token| !is_lost(*token))
    }

    /// Takes the nearest candidate of each placement, by the rules of [`Topology::walk`].
    #[inline]
    fn take_nearest(self, candidates: &mut [Candidate], extension: u32) -> Members {
        let mut replicas = Members::new();
        let mut missing = self.whole.replication_factor;
        // A zone has a substitute if any of its owners does not extend the set. That owner stays among the candidates
        // until the zone is closed.
        let has_substitute = |candidates: &[Candidate], place: u32| {
            let mut open = candidates.iter().filter(|one| one.place == place && one.order != CLOSED);
            open.any(|one| bit_of(self.state(one.order as u32)) & !extension != 0)
        };
        while missing > 0 {
            let nearest = candidates.iter().fold(CLOSED, |nearest, one| nearest.min(one.order));
            if nearest == CLOSED {
                break;
            }
            let number = nearest as u32;
            let place = self.whole.places[number as usize];
            replicas.push(number);
            let extends = has_bit(extension, self.state(number))
                && (!self.needs_substitute(number) || has_substitute(candidates, place));
            missing -= usize::from(!extends);
            for one in &mut *candidates {
                let closes = if extends { one.order == nearest } else { one.place == place };
                one.order = if closes { CLOSED } else { one.order };
            }
        }
        replicas
    }

    /// Finds the replicas among those of the whole ring, or by a short walk of it. Returns `None` if that is not enough
    /// to be certain of them.
    fn choose_in_whole_ring(self, key: u32, extension: u32, width: usize) -> Option<Members> {
        let claims = &self.whole.claims;
        let extends = |number: u32| has_bit(extension, self.state(number));
        if !claims.has_conflicts()
            && let Some((replicas, count)) = self.whole.fast_lookup(key)
            && replicas[..count].iter().all(|number| self.contains(*number) && !extends(*number))
        {
            return Some(Members::from_slice(&replicas[..count]));
        }
        let place_of = |number: u32| self.whole.places[number as usize];
        let mut replicas = Members::new();
        let mut filled = Members::new();
        // Give up after one token for each member, because comparing all members would then be faster.
        for (token, owner) in claims.after(key).take(self.members.len()) {
            if !self.contains(owner) {
                // The winner of a contested token is outside the shard, so a member that also claims it may own it.
                if claims.is_contested(token) {
                    return None;
                }
            } else if !filled.contains(&place_of(owner)) && !replicas.contains(&owner) {
                replicas.push(owner);
                filled.extend((!extends(owner)).then(|| place_of(owner)));
                if filled.len() == width {
                    let is_certain = |one: &u32| !self.needs_substitute(*one) || filled.contains(&place_of(*one));
                    return replicas.iter().all(is_certain).then_some(replicas);
                }
            }
        }
        None
    }

    /// Returns the number of the shard's zones if a zone may hold several replicas of a key.
    #[inline]
    fn spread_zones(self) -> Option<usize> {
        if self.whole.placement != Placement::Cortex || !self.whole.zone_aware {
            return None;
        }
        let mut zones = Members::new();
        for zone in self.members.iter().map(|number| self.whole.zone_of[*number as usize]) {
            if !zones.contains(&zone) {
                zones.push(zone);
            }
            if zones.len() == self.whole.replication_factor {
                return None;
            }
        }
        Some(zones.len().max(1))
    }

    /// Divides the replicas among the shard's `zones`, by the rules of [`Topology::spread`].
    fn spread(self, candidates: &mut [Candidate], extension: u32, zones: usize) -> Members {
        let mut missing = self.whole.replication_factor;
        let share = missing / zones;
        let mut remainder = missing % zones;
        let mut filled: SmallVec<[usize; 8]> = SmallVec::from_elem(0, self.whole.owners_in_zone.len());
        let mut replicas = Members::new();
        candidates.sort_unstable_by_key(|one| one.order);
        for number in candidates.iter().map(|one| one.order as u32) {
            let fills = usize::from(!has_bit(extension, self.state(number)));
            if let Some(filled) = filled.get_mut(self.whole.zone_of[number as usize] as usize) {
                if *filled >= share + remainder.min(1) {
                    continue;
                }
                *filled += fills;
                remainder -= usize::from(*filled > share);
            }
            replicas.push(number);
            missing -= fills;
            if missing == 0 {
                break;
            }
        }
        replicas
    }

    /// Returns `true` if the instance extends a set only if its zone has a substitute for it. See
    /// [`Topology::has_no_substitute`].
    fn needs_substitute(self, number: u32) -> bool {
        self.whole.zone_aware
            && !self.whole.gathers_zones
            && self.whole.zone_of[number as usize] != NO_ZONE
            && self.state(number) != InstanceState::READONLY
    }

    #[inline]
    fn state(self, number: u32) -> InstanceState {
        self.whole.states[number as usize]
    }
}
