//! What a ring look-up needs and heartbeats leave alone: who owns which token, and the replicas of each key.
//!
//! The replicas of a key depend only on the token that it falls to, so they are worked out beforehand ([`index`]). That
//! is without those that coming and going instances add (see [`Operation`]): where such an instance is among them, a
//! look-up walks on.

mod claims;
mod index;
mod settled;

use smallvec::SmallVec;

use self::claims::Claims;
use self::index::{INLINE, Index};
use self::settled::Settled;
use super::desc::InstanceState;
use super::operation::{Operation, bit_of, has_bit};
use super::options::{LookupStrategy, RingOptions};
use super::roster::Roster;
use crate::shared_map::Cursor;

/// Numbers of instances; up to eight without an allocation.
pub(super) type Members = SmallVec<[u32; 8]>;

/// The zone index of an instance without a zone.
const NO_ZONE: u32 = u32::MAX;

/// The part of a snapshot that stays the same while only heartbeats arrive.
#[derive(Debug)]
pub(super) struct Topology {
    replication_factor: usize,
    zone_aware: bool,
    claims: Claims,
    /// By number: the state and zone of an instance.
    states: Vec<InstanceState>,
    zone_of: Vec<u32>,
    /// By number: the zone where that counts, or else the instance itself. The replicas of a key are in different
    /// places.
    places: Vec<u32>,
    /// How many zones there are, those of instances without tokens included.
    zone_count: usize,
    /// Whether a zone in which everybody comes or goes is gathered whole, as dskit does.
    gathers_zones: bool,
    /// The states of those who own a token, one bit each; by zone, and of all.
    states_in_zone: Vec<u32>,
    states_of_owners: u32,
    /// How many instances of each zone own a token; how many without a zone do; how many at all.
    owners_in_zone: Vec<u32>,
    owners_without_zone: u32,
    owning: usize,
    /// Absent where nobody has a token, or a key has more replicas than are kept.
    index: Option<Index>,
}

/// What a walk has found in a zone.
#[derive(Clone, Copy, Default)]
struct Zone {
    found: u32,
    examined: u32,
    done: bool,
}

impl Topology {
    /// Builds the indexes. What did not change since others were there `before` is taken from them.
    pub(super) fn build(roster: &Roster, options: &RingOptions, before: Option<(&Self, &Roster)>) -> Self {
        let mut touched = None;
        let claims = before.and_then(|(before, others)| {
            let mut claims = before.claims.clone();
            touched = claims.follow(others, roster);
            touched.is_some().then_some(claims)
        });
        let claims = claims.unwrap_or_else(|| Claims::of(roster));
        let mut topology = Self::without_index(roster, options, claims);
        let followed = before.zip(touched).and_then(|((before, _), touched)| {
            let same_rule = before.zone_aware == topology.zone_aware;
            before.index.as_ref().filter(|_| same_rule)?.follow(&topology.settled_ring(), &touched)
        });
        topology.index = followed.or_else(|| Index::new(&topology.settled_ring()));
        topology
    }

    fn without_index(roster: &Roster, options: &RingOptions, claims: Claims) -> Self {
        let mut zones: Vec<&str> = roster.instances().iter().map(|one| &*one.zone).collect();
        zones.sort_unstable();
        zones.dedup();
        let zone_count = zones.len();
        zones.retain(|zone| !zone.is_empty());
        let numbers = roster.numbers();
        let mut topology = Self {
            replication_factor: options.replication_factor.max(1),
            zone_aware: options.zone_awareness,
            gathers_zones: options.lookup_strategy == LookupStrategy::Dskit,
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
        };
        for (number, one) in roster.numbered() {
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

    /// The ring as if nobody came or went.
    fn settled_ring(&self) -> Settled<'_> {
        let zones = self.owners_in_zone.iter().filter(|owners| **owners > 0).count();
        let places = if self.zone_aware { zones + self.owners_without_zone as usize } else { self.owning };
        Settled { claims: &self.claims, places: &self.places, width: places.min(self.replication_factor) }
    }

    /// The same without what makes look-ups fast in a large ring: it takes a fraction of the memory.
    pub(super) fn plain(roster: &Roster, options: &RingOptions) -> Self {
        Self::without_index(roster, options, Claims::of(roster))
    }

    /// Whether an instance owns a token.
    pub(super) fn is_owner(&self, number: u32) -> bool {
        self.claims.is_owner(number)
    }

    /// How many tokens there are.
    pub(super) fn tokens(&self) -> usize {
        self.claims.len()
    }

    /// The tokens from one on with the numbers of their owners, in order.
    pub(super) fn tokens_from(&self, first: u32) -> Cursor<'_, u32, u32> {
        self.claims.from(first)
    }

    /// How many zones there are, those without tokens included, and `""` if somebody has no zone.
    pub(super) fn zone_count(&self) -> usize {
        self.zone_count
    }

    /// The replicas of a key, healthy or not, as if no instance came or went. Nobody where there is no token.
    pub(super) fn settled(&self, key: u32) -> Members {
        let indexed = self.index.as_ref().and_then(|index| index.replicas(key));
        indexed.unwrap_or_else(|| self.settled_ring().replicas(key))
    }

    /// The same for nearly all keys, and quickly: the first ones count, as many as the number says.
    #[inline(always)]
    pub(super) fn glance(&self, key: u32) -> Option<([u32; INLINE], usize)> {
        let index = self.index.as_ref()?;
        // It is no more, but only so does the compiler know that the answer needs no allocation.
        Some((index.glance(key)?, index.width().min(INLINE)))
    }

    /// These keys will be looked up next.
    pub(super) fn prefetch(&self, keys: &[u32]) {
        self.index.iter().for_each(|index| index.prefetch(keys));
    }

    /// The replicas of a key, healthy or not, with those that coming and going ones add.
    pub(super) fn replicas(&self, key: u32, op: Operation) -> Members {
        let settled = self.settled(key);
        // Up to the first one that adds another, both are the same.
        match settled.iter().any(|number| op.extends(self.states[*number as usize])) {
            true => self.walk(key, op.extension()),
            false => settled,
        }
    }

    /// The owners of the tokens behind a key, around the circle; one who owns several comes again.
    pub(super) fn owners_behind(&self, key: u32) -> impl Iterator<Item = u32> {
        self.claims.owners_behind(key)
    }

    /// The last key up to which both have the same replicas from this one on, as far as that is known without work.
    pub(super) fn shared_until(&self, other: &Self, key: u32, op: Operation) -> Option<u32> {
        // Who comes or goes matters further than an index says.
        let settled = |ring: &Self| ring.states_of_owners & op.extension() == 0;
        let (one, other) = (self.index.as_ref(), other.index.as_ref().filter(|_| settled(self) && settled(other)));
        one?.shared_until(other?, key)
    }

    /// Collects the replicas of a key by walking the circle: distinct instances, with zone awareness
    /// one a zone, and one more for each that is in a state of `extension`.
    ///
    /// It ends when the set is full or when no further token could add to it; dskit walks the rest of the circle in
    /// the latter case, for the same result.
    ///
    /// Nothing of it allocates for up to eight replicas and zones and 1024 instances.
    fn walk(&self, key: u32, extension: u32) -> Members {
        let mut members = Members::new();
        let mut seen: SmallVec<[u64; 16]> = SmallVec::from_elem(0, self.states.len().div_ceil(64));
        let mut zones: SmallVec<[Zone; 8]> = SmallVec::from_elem(Zone::default(), self.owners_in_zone.len());
        let mut limit = self.replication_factor;
        let mut open_zones = self.owners_in_zone.iter().filter(|owners| **owners > 0).count();
        let mut open_without_zone = self.owners_without_zone;

        for owner in self.claims.owners_behind(key) {
            if members.len() >= limit.min(self.owning) || (self.zone_aware && open_zones == 0 && open_without_zone == 0)
            {
                break;
            }
            let number = owner as usize;
            let (word, bit) = (number / 64, 1_u64 << (number % 64));
            if seen[word] & bit != 0 {
                continue;
            }
            let extends = has_bit(extension, self.states[number]) && !self.is_replaced_by_nobody(number, extension);
            match zones.get_mut(self.zone_of[number] as usize) {
                Some(zone) if self.zone_aware => {
                    if zone.found > 0 {
                        continue;
                    }
                    zone.examined += 1;
                    // One that is coming or going does not fill its zone's place: the extra one comes from there.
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

    /// Whether all of an instance's zone comes or goes, so that looking for another one there is in vain. It stays the
    /// zone's one replica then: with all the others beside it more would have to be healthy than there are.
    fn is_replaced_by_nobody(&self, number: usize, extension: u32) -> bool {
        let states = self.states_in_zone.get(self.zone_of[number] as usize);
        self.zone_aware && !self.gathers_zones && states.is_some_and(|states| states & !extension == 0)
    }

    /// How much of the circle each instance owns, by number, out of 2^32, counted within its zone as dskit does: the
    /// width from the previous token of the same zone. Over all instances of one zone it adds up to 2^32.
    pub(super) fn owned_widths(&self) -> Vec<u64> {
        let mut widths = vec![0; self.states.len()];
        // By zone: the first and the last token seen. `""` comes last.
        let mut ends: Vec<Option<(u32, u32, u32)>> = vec![None; self.owners_in_zone.len() + 1];
        let slot = |owner: u32| (self.zone_of[owner as usize] as usize).min(self.owners_in_zone.len());
        for (token, owner) in self.claims.from(0) {
            let end = &mut ends[slot(*owner)];
            match end {
                Some((_, _, last)) => {
                    widths[*owner as usize] += u64::from(token - *last);
                    *last = *token;
                }
                None => *end = Some((*token, *owner, *token)),
            }
        }
        for (first, owner, last) in ends.into_iter().flatten() {
            widths[owner as usize] += (1_u64 << 32) - u64::from(last - first);
        }
        widths
    }
}
