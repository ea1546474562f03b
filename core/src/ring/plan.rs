//! What a change of a ring would move, before anybody makes it.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use rand::SeedableRng;
use rand::rngs::SmallRng;
use serde::Serialize;

use super::desc::{Desc, Instance, InstanceState};
use super::operation::Operation;
use super::options::RingOptions;
use super::ranges::Pieces;
use super::snapshot::Snapshot;
use super::tokens::{key_hash, random_tokens, taken_tokens};

#[cfg(test)]
mod tests;

/// Tokens of a newcomer where there is nobody to take the number from.
const TOKENS: usize = 128;

/// One thing that somebody considers.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum PlannedChange {
    /// An instance joins.
    Add {
        /// Its id.
        id: String,
        /// Its zone; empty for none.
        zone: String,
        /// How many tokens it draws. Default: as many as the middle one of the others has.
        tokens: Option<usize>,
    },
    /// An instance is gone: left, forgotten or dead for good.
    Remove {
        /// Its id.
        id: String,
    },
    /// An instance is in another zone.
    Zone {
        /// Its id.
        id: String,
        /// The zone; empty for none.
        zone: String,
    },
    /// An instance has so many tokens. It keeps those that it has and draws more; one that shall have fewer draws them
    /// all anew, as it would after it was forgotten.
    Tokens {
        /// Its id; all instances where there is none.
        id: Option<String>,
        /// How many.
        count: usize,
    },
    /// Keys have so many replicas.
    ReplicationFactor(usize),
    /// Whether the replicas of a key are in different zones.
    ZoneAwareness(bool),
}

/// Why something cannot be planned.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum PlanError {
    /// There is no such instance.
    #[error("there is no instance {id:?} in this ring")]
    Unknown {
        /// The id.
        id: String,
    },
    /// Somebody is there under the id already.
    #[error("instance {id:?} is already in this ring")]
    Taken {
        /// The id.
        id: String,
    },
}

/// What a change moves. Tokens that are drawn are random, and so is what they move: with another draw it is a little
/// more or less. The same ring and changes draw the same.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Plan {
    /// Keys that an instance must be given because it had them not, summed up over all instances.
    pub keys_to_copy: u64,
    /// The same, as a part of all keys with their replicas after the change: 0 to 1.
    pub share_to_copy: f64,
    /// The part of all keys that have another first replica: 0 to 1.
    pub share_of_primaries: f64,
    /// How many ranges of keys have other replicas, or the same in another order.
    pub ranges: u64,
    /// How evenly the keys are spread now.
    pub before: Balance,
    /// How evenly they would be.
    pub after: Balance,
    /// Everybody who is in the ring before or after, in the order of ids.
    pub instances: Vec<PlannedInstance>,
}

/// How evenly keys are spread over the instances that have tokens. 1 is what each would have if all had the same.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
pub struct Balance {
    /// What the one with the fewest keys has.
    pub least: f64,
    /// What the one with the most has: so much larger must every instance be.
    pub most: f64,
    /// The standard deviation.
    pub deviation: f64,
}

impl Balance {
    /// Of these numbers of keys.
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

/// What a change is to one instance. Keys are counted whether it is the first replica or another one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct PlannedInstance {
    /// Its id.
    #[serde(serialize_with = "super::desc::serialize_text")]
    pub id: Arc<str>,
    /// Its zone, after the change if it is there then.
    #[serde(serialize_with = "super::desc::serialize_text")]
    pub zone: Arc<str>,
    /// How many of the 2^32 keys it has.
    pub keys_before: u64,
    /// How many it would have.
    pub keys_after: u64,
    /// How many of these it has not now.
    pub gained: u64,
    /// How many of those that it has now it would not have.
    pub lost: u64,
}

impl Plan {
    /// Works out what these changes, made one after the other, move together. States and heartbeats do not count: the
    /// plan is of a ring in which nobody comes or goes.
    ///
    /// # Errors
    /// [`PlanError`] when a change does not fit the ring.
    pub fn of(ring: &Desc, options: &RingOptions, changes: &[PlannedChange]) -> Result<Self, PlanError> {
        let (seed, options_now) = (ring.digest() as u64, options.clone());
        let mut draft = Draft { ring: ring.clone(), options: options_now, taken: None, seed };
        for change in changes {
            draft.apply(change)?;
        }
        let build = |ring, options| Snapshot::build(ring, options, Duration::ZERO);
        Ok(Self::between(&build(ring, options), &build(&draft.ring, &draft.options)))
    }

    /// What moves from one state of a ring to another.
    #[must_use]
    pub fn between(before: &Snapshot, after: &Snapshot) -> Self {
        let mut ids: Vec<(&Arc<str>, &Arc<str>)> =
            after.instances().iter().chain(before.instances()).map(|one| (&one.id, &one.zone)).collect();
        // Stable: of the two zones of an instance the later one comes first.
        ids.sort_by_key(|(id, _)| *id);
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

        let (mut copies, mut copied, mut primaries, mut ranges) = (0_u64, 0_u64, 0_u64, 0_u64);
        let mut moved_before = false;
        let (mut from, mut to): (Vec<usize>, Vec<usize>) = (Vec::new(), Vec::new());
        for piece in Pieces::of(before, after, Operation::Reporting) {
            let keys = piece.range.keys();
            let (last_from, last_to) = (std::mem::take(&mut from), std::mem::take(&mut to));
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
            // Pieces that one range is cut into count once.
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

/// The ring as the changes before left it.
struct Draft {
    ring: Desc,
    options: RingOptions,
    /// The tokens that nobody can draw any more; those of the ring from the first draw on.
    taken: Option<BTreeSet<u32>>,
    /// Equal rings draw equal tokens.
    seed: u64,
}

impl Draft {
    fn apply(&mut self, change: &PlannedChange) -> Result<(), PlanError> {
        match change {
            PlannedChange::Add { id, zone, tokens } => {
                if self.known(id).is_ok() {
                    return Err(PlanError::Taken { id: id.clone() });
                }
                let tokens = self.draw(id, &[], tokens.unwrap_or_else(|| usual_tokens(&self.ring)));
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
                let tokens = self.draw(id, kept, *count);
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

    /// Random tokens beside those kept.
    fn draw(&mut self, id: &str, kept: &[u32], count: usize) -> Arc<[u32]> {
        let taken = self.taken.get_or_insert_with(|| taken_tokens(&self.ring, ""));
        let mut rng = SmallRng::seed_from_u64(self.seed ^ u64::from(key_hash(id)) << 32);
        let mut tokens = random_tokens(count.saturating_sub(kept.len()), taken, &mut rng);
        taken.extend(&tokens);
        tokens.extend(kept);
        tokens.sort_unstable();
        tokens.into()
    }
}

/// As many as the middle one has.
fn usual_tokens(ring: &Desc) -> usize {
    let mut counts: Vec<usize> = ring.live().map(|(_, one)| one.tokens.len()).filter(|count| *count > 0).collect();
    counts.sort_unstable();
    counts.get(counts.len() / 2).copied().unwrap_or(TOKENS)
}
