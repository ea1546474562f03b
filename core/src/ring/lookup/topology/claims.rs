//! Resolves token claims to owners.

use std::sync::Arc;

use crate::ring::desc::InstanceState;
use crate::ring::lookup::instance_table::InstanceTable;
use crate::ring::lookup::ring_instance::RingInstance;
use crate::shared_map::{Cursor, SharedMap};

/// All tokens with their owners' numbers. Shares unchanged data with the previous version.
///
/// The owners depend only on the entries, not on their history, so equal rings have equal owners.
#[derive(Clone, Debug, Default)]
pub(super) struct Claims {
    owners: SharedMap<u32, u32>,
    /// The claimants of each contested token.
    contested: SharedMap<u32, Arc<[u32]>>,
    /// By number: how many tokens the instance owns.
    owned: Vec<u32>,
}

/// The token map is rebuilt instead of updated if more than `1 / REBUILD_RATIO` of its tokens change.
const REBUILD_RATIO: usize = 16;

impl Claims {
    pub(super) fn of(table: &InstanceTable) -> Self {
        // Each claim packs the token and the claimant's rank: LEAVING instances last, then by index in id order.
        let mut claims: Vec<u64> = Vec::with_capacity(table.instances().iter().map(|one| one.tokens.len()).sum());
        for (place, one) in (0_u64..).zip(table.instances()) {
            let rank = u64::from(one.state == InstanceState::Leaving) << 31 | place;
            claims.extend(one.tokens.iter().map(|token| u64::from(*token) << 32 | rank));
        }
        claims.sort_unstable();
        let numbers: Vec<u32> = table.numbered().map(|(number, _)| number).collect();
        let number = |claim: &u64| numbers[(*claim & 0x7FFF_FFFF) as usize];
        let token = |claim: &u64| (*claim >> 32) as u32;
        let mut owners = Vec::with_capacity(claims.len());
        let mut contested = Vec::new();
        let mut owned = vec![0; table.numbers()];
        for claims in claims.chunk_by(|one, next| token(one) == token(next)) {
            let [first, rest @ ..] = claims else { continue };
            owners.push((token(first), number(first)));
            owned[number(first) as usize] += 1;
            if !rest.is_empty() {
                contested.push((token(first), claims.iter().map(number).collect()));
            }
        }
        // Free the claims first, so that the map can reuse their memory.
        drop(claims);
        Self { owners: owners.into_iter().collect(), contested: contested.into_iter().collect(), owned }
    }

    /// Updates the claims to match `now`. Returns the sorted tokens whose owner or zone may have changed, or `None` if
    /// rebuilding is cheaper.
    pub(super) fn update(&mut self, before: &InstanceTable, now: &InstanceTable) -> Option<Vec<u32>> {
        let numbers = before.numbers().max(now.numbers()) as u32;
        let changed = (0..numbers).filter(|number| !has_same_claims(before.get(*number), now.get(*number)));
        let changed: Vec<u32> = changed.collect();
        let claimed = |table: &InstanceTable| -> usize {
            changed.iter().filter_map(|number| table.get(*number)).map(|one| one.tokens.len()).sum()
        };
        if (claimed(before) + claimed(now)) * REBUILD_RATIO > self.len() {
            return None;
        }
        self.owned.resize(numbers as usize, 0);
        let mut touched = Vec::new();
        // Release all old claims before adding new ones, because an instance number may now belong to another instance.
        for number in &changed {
            for token in differing_tokens(before.get(*number), now.get(*number)) {
                self.release(token, *number);
                touched.push(token);
            }
        }
        for number in &changed {
            for token in differing_tokens(now.get(*number), before.get(*number)) {
                self.claim(token, *number);
                touched.push(token);
            }
        }
        touched.sort_unstable();
        touched.dedup();
        for token in &touched {
            if let Some(claimants) = self.contested.get(token) {
                let first = claimants.iter().copied().min_by_key(|number| now.rank(*number));
                self.set_owner(*token, first);
            }
        }
        Some(touched)
    }

    fn claim(&mut self, token: u32, number: u32) {
        let Some(owner) = self.owners.get(&token).copied() else { return self.set_owner(token, Some(number)) };
        let known = self.contested.get(&token).map_or_else(|| vec![owner], |claimants| claimants.to_vec());
        self.contested.insert(token, known.into_iter().chain([number]).collect());
    }

    fn release(&mut self, token: u32, number: u32) {
        let Some(claimants) = self.contested.get(&token) else { return self.set_owner(token, None) };
        let rest: Arc<[u32]> = claimants.iter().copied().filter(|other| *other != number).collect();
        if let [only] = *rest {
            self.contested.remove(&token);
            self.set_owner(token, Some(only));
        } else {
            self.contested.insert(token, rest);
        }
    }

    fn set_owner(&mut self, token: u32, owner: Option<u32>) {
        let old = match owner {
            Some(owner) => self.owners.insert(token, owner),
            None => self.owners.remove(&token),
        };
        if let Some(old) = old {
            self.owned[old as usize] -= 1;
        }
        if let Some(owner) = owner {
            self.owned[owner as usize] += 1;
        }
    }

    /// Returns the number of tokens.
    pub(super) fn len(&self) -> usize {
        self.owners.len()
    }

    /// Returns `true` if the instance owns a token.
    pub(super) fn is_owner(&self, number: u32) -> bool {
        self.owned.get(number as usize).is_some_and(|tokens| *tokens > 0)
    }

    /// Returns the number of tokens that the instance owns.
    pub(super) fn owned(&self, number: u32) -> usize {
        self.owned.get(number as usize).map_or(0, |tokens| *tokens as usize)
    }

    /// Returns the owner of a token.
    pub(super) fn owner(&self, token: u32) -> Option<u32> {
        self.owners.get(&token).copied()
    }

    /// Returns `true` if any token has several claimants.
    pub(super) fn has_conflicts(&self) -> bool {
        !self.contested.is_empty()
    }

    /// Returns `true` if the token has several claimants.
    pub(super) fn is_contested(&self, token: u32) -> bool {
        self.contested.contains_key(&token)
    }

    /// Iterates over the tokens from `first` on, with their owners.
    pub(super) fn from(&self, first: u32) -> Cursor<'_, u32, u32> {
        self.owners.iter_from(&first)
    }

    /// Returns the token before `token` and its owner, wrapping around the ring.
    pub(super) fn before(&self, token: u32) -> Option<(u32, u32)> {
        let found = self.owners.last_before(&token).or_else(|| self.owners.last());
        found.map(|(token, owner)| (*token, *owner))
    }

    /// Iterates over the owner of each token, starting after `key` and wrapping around the ring once. Owners may
    /// repeat.
    pub(super) fn owners_after(&self, key: u32) -> impl Iterator<Item = u32> {
        self.after(key).map(|(_, owner)| owner)
    }

    /// Iterates over the tokens and their owners, starting after `key` and wrapping around the ring once.
    #[inline]
    pub(super) fn after(&self, key: u32) -> impl Iterator<Item = (u32, u32)> {
        let behind = key.checked_add(1).map(|first| self.from(first));
        let before = self.from(0).take_while(move |(token, _)| **token <= key);
        behind.into_iter().flatten().chain(before).map(|(token, owner)| (*token, *owner))
    }
}

/// Returns `true` if a number refers to the same instance in both tables, with the same tokens, zone and rank.
fn has_same_claims(before: Option<&RingInstance>, now: Option<&RingInstance>) -> bool {
    match (before, now) {
        (Some(before), Some(now)) => is_unchanged(before, now) && now.same_tokens(before),
        (None, None) => true,
        _ => false,
    }
}

fn is_unchanged(before: &RingInstance, now: &RingInstance) -> bool {
    let leaves = |one: &RingInstance| one.state == InstanceState::Leaving;
    before.id == now.id && before.zone == now.zone && leaves(before) == leaves(now)
}

/// Returns the tokens of `one` that `other` does not claim with the same id, zone and rank.
fn differing_tokens<'a>(
    one: Option<&'a RingInstance>,
    other: Option<&'a RingInstance>,
) -> impl Iterator<Item = u32> + 'a {
    let other = one.zip(other).filter(|(one, other)| is_unchanged(one, other)).map(|(_, other)| other);
    let tokens = one.into_iter().flat_map(|one| one.tokens.iter().copied());
    tokens.filter(move |token| other.is_none_or(|other| other.tokens.binary_search(token).is_err()))
}
