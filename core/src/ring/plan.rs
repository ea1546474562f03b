//! Predicts how many keys a change to a ring would move.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use rand::SeedableRng;
use rand::rngs::SmallRng;
use serde::Serialize;

use super::desc::{Desc, Instance, InstanceState};
use super::lookup::operation::Operation;
use super::lookup::options::RingOptions;
use super::lookup::ranges::Segments;
use super::lookup::snapshot::Snapshot;
use super::tokens::{key_hash, random_tokens, taken_tokens};
use crate::cold::ColdSort as _;

#[cfg(test)]
mod tests;

/// Token count for a new instance when no existing instance has tokens.
const DEFAULT_TOKEN_COUNT: usize = 128;

/// Maximum number of tokens that a plan generates. A stored ring, at most 16 MiB, holds fewer.
const MAX_NEW_TOKENS: usize = 1 << 22;

/// A hypothetical change to a ring.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum PlannedChange {
    /// Add an instance.
    Add {
        /// The instance's id.
        id: String,
        /// The instance's zone, or empty for none.
        zone: String,
        /// The number of tokens. Defaults to the median of the other instances.
        tokens: Option<usize>,
    },
    /// Remove an instance.
    Remove {
        /// The instance's id.
        id: String,
    },
    /// Move an instance to another zone.
    Zone {
        /// The instance's id.
        id: String,
        /// The new zone, or empty for none.
        zone: String,
    },
    /// Change an instance's token count. An increase keeps the existing tokens. A decrease regenerates all of them, as
    /// if the instance had been forgotten and had rejoined.
    Tokens {
        /// The instance's id, or `None` for all instances.
        id: Option<String>,
        /// The new token count.
        count: usize,
    },
    /// Set the replication factor.
    ReplicationFactor(usize),
    /// Enable or disable zone awareness.
    ZoneAwareness(bool),
}

/// The error for a change that does not apply to the ring.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum PlanError {
    /// The instance is not in the ring.
    #[error("there is no instance {id:?} in this ring")]
    Unknown {
        /// The id.
        id: String,
    },
    /// An instance with this id is already in the ring.
    #[error("instance {id:?} is already in this ring")]
    Taken {
        /// The id.
        id: String,
    },
    /// The changes would generate too many tokens.
    #[error("the changes need more than the limit of {limit} new tokens; use fewer tokens or instances")]
    #[non_exhaustive]
    TooManyTokens {
        /// The maximum number of tokens that a plan generates.
        limit: usize,
    },
}

/// The predicted effect of changes to a ring. New tokens are random, so the real figures will differ slightly. The same
/// ring and changes always produce the same plan.
#[derive(Clone, Debug, PartialEq, Serialize)]
#[non_exhaustive]
pub struct Plan {
    /// The number of keys that instances would gain, summed over all instances.
    pub keys_to_copy: u64,
    /// `keys_to_copy` as a fraction of all key replicas after the change, from 0 to 1.
    pub share_to_copy: f64,
    /// The fraction of keys whose first replica would change, from 0 to 1.
    pub share_of_primaries: f64,
    /// The number of key ranges whose replicas or replica order would change.
    pub ranges: u64,
    /// The key balance before the change.
    pub before: Balance,
    /// The key balance after the change.
    pub after: Balance,
    /// Every instance in the ring before or after the change, in id order.
    pub instances: Vec<PlannedInstance>,
}

/// How evenly keys are spread over the instances that have tokens. Loads are relative to the mean, so 1 is an even
/// share.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
#[non_exhaustive]
pub struct Balance {
    /// The smallest relative load.
    pub least: f64,
    /// The largest relative load. Every instance must be sized for this factor.
    pub most: f64,
    /// The standard deviation of the relative loads.
    pub deviation: f64,
}

impl Balance {
    /// Computes the balance from per-instance key counts.
    fn of(keys: impl Iterator<Item = u64> + Clone) -> Self {
        let count = keys.clone().count() as f64;
        let mean = keys.clone().map(|keys| keys as f64).sum::<f64>() / count;
        if count == 0.0 || mean == 0.0 {
            return Self::default();
        }
        let shares = keys.map(|keys| keys as f64 / mean);
        Self {
            least: shares.clone().fold(f64::INFINITY, f64::min),
            most: shares.clone().fold(0.0, f64::max),
            deviation: (shares.map(|share| (share - 1.0).powi(2)).sum::<f64>() / count).sqrt(),
        }
    }
}

/// The effect of a plan on one instance. A key counts whether the instance is its first replica or a later one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct PlannedInstance {
    /// The instance's id.
    #[serde(serialize_with = "super::desc::serialize_text")]
    pub id: Arc<str>,
    /// The instance's zone after the change, or its last zone if it is removed.
    #[serde(serialize_with = "super::desc::serialize_text")]
    pub zone: Arc<str>,
    /// The number of the 2^32 keys that it holds before the change.
    pub keys_before: u64,
    /// The number of keys that it would hold after the change.
    pub keys_after: u64,
    /// The number of keys that it would gain.
    pub gained: u64,
    /// The number of keys that it would lose.
    pub lost: u64,
}

impl Plan {
    /// Computes the combined effect of applying `changes` in order. Ignores states and heartbeats, as if no instance
    /// were joining or leaving.
    ///
    /// # Errors
    /// Returns [`PlanError`] if a change names an unknown instance or adds an existing one, or if the changes need more
    /// than 4,194,304 new tokens.
    pub fn of(ring: &Desc, options: &RingOptions, changes: &[PlannedChange]) -> Result<Self, PlanError> {
        if new_tokens(ring, changes) > MAX_NEW_TOKENS {
            return Err(PlanError::TooManyTokens { limit: MAX_NEW_TOKENS });
        }
        let seed = ring.digest() as u64;
        let options_now = options.clone();
        let mut draft = Draft { ring: ring.clone(), options: options_now, taken: None, seed };
        for change in changes {
            draft.apply(change)?;
        }
        let build = |ring, options| Snapshot::build(ring, options, Duration::ZERO);
        Ok(Self::between(&build(ring, options), &build(&draft.ring, &draft.options)))
    }

    /// Computes the key movement between two snapshots of a ring.
    #[must_use]
    pub fn between(before: &Snapshot, after: &Snapshot) -> Self {
        let mut ids: Vec<(&Arc<str>, &Arc<str>)> =
            after.instances().iter().chain(before.instances()).map(|one| (&one.id, &one.zone)).collect();
        // The sort is stable, so an instance's zone from `after` comes first and is kept.
        ids.cold_sort_by_key(|(id, _)| *id);
        ids.dedup_by_key(|(id, _)| *id);
        let mut instances: Vec<PlannedInstance> = ids
            .into_iter()
            .map(|(id, zone)| PlannedInstance {
                id: id.clone(),
                zone: zone.clone(),
                keys_before: 0,
                keys_after: 0,
                gained: 0,
                lost: 0,
            })
            .collect();
        let places = |ring: &Snapshot| -> Vec<usize> {
            let place = |id: &Arc<str>| instances.binary_search_by(|one| one.id.cmp(id)).unwrap_or_default();
            (0..ring.numbers() as u32).map(|number| ring.get_number(number).map_or(0, |one| place(&one.id))).collect()
        };
        let (old, new) = (places(before), places(after));

        let mut copies = 0_u64;
        let mut copied = 0_u64;
        let mut primaries = 0_u64;
        let mut ranges = 0_u64;
        let mut moved_before = false;
        let mut from: Vec<usize> = Vec::new();
        let mut to: Vec<usize> = Vec::new();
        for piece in Segments::of(before, after, Operation::Reporting) {
            let keys = piece.range.keys();
            let last_from = std::mem::take(&mut from);
            let last_to = std::mem::take(&mut to);
            from.extend(piece.before.iter().map(|number| old[*number as usize]));
            to.extend(piece.after.iter().map(|number| new[*number as usize]));
            for place in &from {
                instances[*place].keys_before += keys;
                instances[*place].lost += if to.contains(place) { 0 } else { keys };
            }
            for place in &to {
                instances[*place].keys_after += keys;
                copies += keys;
                if !from.contains(place) {
                    instances[*place].gained += keys;
                    copied += keys;
                }
            }
            primaries += if from.first() == to.first() { 0 } else { keys };
            let moved = from != to;
            // Count adjacent segments as one range if they have the same replicas before and the same replicas after.
            ranges += u64::from(moved && !(moved_before && from == last_from && to == last_to));
            moved_before = moved;
        }
        let balance = |ring: &Snapshot, places: &[usize], keys: fn(&PlannedInstance) -> u64| {
            let holds = |number: u32| ring.get_number(number).is_some_and(|one| !one.tokens.is_empty());
            let holders = (0_u32..).zip(places).filter(|(number, _)| holds(*number));
            Balance::of(holders.map(|(_, place)| keys(&instances[*place])).collect::<Vec<_>>().into_iter())
        };
        Self {
            keys_to_copy: copied,
            share_to_copy: if copies == 0 { 0.0 } else { copied as f64 / copies as f64 },
            share_of_primaries: primaries as f64 / 2_f64.powi(32),
            ranges,
            before: balance(before, &old, |one| one.keys_before),
            after: balance(after, &new, |one| one.keys_after),
            instances,
        }
    }
}

/// A working copy of the ring, to which the planned changes are applied one by one.
struct Draft {
    ring: Desc,
    options: RingOptions,
    /// The tokens in use, collected from the ring when tokens are first generated.
    taken: Option<BTreeSet<u32>>,
    /// Derived from the ring, so that equal rings generate equal tokens.
    seed: u64,
}

impl Draft {
    fn apply(&mut self, change: &PlannedChange) -> Result<(), PlanError> {
        match change {
            PlannedChange::Add { id, zone, tokens } => {
                if self.known(id).is_ok() {
                    return Err(PlanError::Taken { id: id.clone() });
                }
                let tokens = self.generate_tokens(id, &[], tokens.unwrap_or_else(|| median_token_count(&self.ring)));
                let zone = zone.as_str().into();
                self.put(id, Instance { zone, tokens, state: InstanceState::Active, ..Instance::default() });
            }
            PlannedChange::Remove { id } => {
                self.known(id)?;
                self.ring.instances.remove(id.as_str());
            }
            PlannedChange::Zone { id, zone } => {
                let instance = self.known(id)?;
                self.put(id, Instance { zone: zone.as_str().into(), ..instance });
            }
            PlannedChange::Tokens { id: Some(id), count } => {
                let instance = self.known(id)?;
                let kept = if instance.tokens.len() <= *count { &instance.tokens[..] } else { &[] };
                let tokens = self.generate_tokens(id, kept, *count);
                self.put(id, Instance { tokens, ..instance });
            }
            PlannedChange::Tokens { id: None, count } => {
                let ids: Vec<String> = self.ring.live().map(|(id, _)| id.to_string()).collect();
                for id in ids {
                    self.apply(&PlannedChange::Tokens { id: Some(id), count: *count })?;
                }
            }
            PlannedChange::ReplicationFactor(factor) => self.options.replication_factor = *factor,
            PlannedChange::ZoneAwareness(aware) => self.options.zone_awareness = *aware,
        }
        Ok(())
    }

    fn known(&self, id: &str) -> Result<Instance, PlanError> {
        let instance = self.ring.instances.get(id).filter(|one| !one.state.is_left());
        instance.cloned().ok_or_else(|| PlanError::Unknown { id: id.to_owned() })
    }

    fn put(&mut self, id: &str, instance: Instance) {
        self.ring.instances.insert(id.into(), instance);
    }

    /// Returns `kept` plus enough random tokens to reach `count`.
    fn generate_tokens(&mut self, id: &str, kept: &[u32], count: usize) -> Arc<[u32]> {
        let taken = self.taken.get_or_insert_with(|| taken_tokens(&self.ring, ""));
        let mut rng = SmallRng::seed_from_u64(self.seed ^ u64::from(key_hash(id)) << 32);
        let mut tokens = random_tokens(count.saturating_sub(kept.len()), taken, &mut rng);
        taken.extend(&tokens);
        tokens.extend(kept);
        tokens.sort_unstable();
        tokens.into()
    }
}

/// Returns an upper bound on the number of tokens that the changes generate.
fn new_tokens(ring: &Desc, changes: &[PlannedChange]) -> usize {
    let mut instances = ring.live().count();
    let mut largest = ring.live().map(|(_, one)| one.tokens.len()).fold(DEFAULT_TOKEN_COUNT, usize::max);
    let needs = changes.iter().map(|change| {
        let (times, count) = match change {
            PlannedChange::Add { tokens, .. } => {
                instances += 1;
                (1, tokens.unwrap_or(largest))
            }
            PlannedChange::Tokens { id, count } => (if id.is_some() { 1 } else { instances }, *count),
            _ => (0, 0),
        };
        largest = largest.max(count);
        count.saturating_mul(times)
    });
    needs.fold(0, usize::saturating_add)
}

/// Returns the median token count.
fn median_token_count(ring: &Desc) -> usize {
    let mut counts: Vec<usize> = ring.live().map(|(_, one)| one.tokens.len()).filter(|count| *count > 0).collect();
    counts.sort_unstable();
    counts.get(counts.len() / 2).copied().unwrap_or(DEFAULT_TOKEN_COUNT)
}
