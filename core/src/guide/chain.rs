//! The log of recent migration decisions. The latest one is in effect.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::epoch::{Epoch, EpochId};
use crate::clock::Now;
use crate::cold::CollectMap as _;
use crate::kv::Mergeable;

/// Maximum number of decisions kept.
const MAX_DECISIONS: usize = 100;

/// The last 100 decisions of a migration. Merging two chains keeps the last 100 of their union.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "Vec<Epoch>", into = "Vec<Epoch>")]
pub struct Chain(BTreeMap<EpochId, Epoch>);

/// An inconsistency in the decision log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Break {
    /// The affected decision.
    pub at: EpochId,
    /// A description of the inconsistency.
    pub reason: String,
}

impl From<Vec<Epoch>> for Chain {
    fn from(epochs: Vec<Epoch>) -> Self {
        let mut chain = Self(epochs.into_iter().map(|epoch| (epoch.id(), epoch)).collect_map());
        chain.prune();
        chain
    }
}

impl From<Chain> for Vec<Epoch> {
    fn from(chain: Chain) -> Self {
        chain.0.into_values().collect()
    }
}

impl Chain {
    /// Returns the latest decision and its ID.
    #[must_use]
    pub fn latest(&self) -> Option<(&EpochId, &Epoch)> {
        self.0.last_key_value()
    }

    /// Returns when the fleet reached its current stage, in milliseconds since the Unix epoch. Only decisions still in
    /// the log are considered.
    #[must_use]
    pub fn since(&self) -> Option<i64> {
        let (_, latest) = self.latest()?;
        let here = self.0.values().rev().take_while(|epoch| epoch.stage == latest.stage);
        here.last().map(|epoch| epoch.unix_ms)
    }

    /// Returns the decisions, oldest first.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = (&EpochId, &Epoch)> {
        self.0.iter()
    }

    /// Adds a decision, dropping the oldest one if the log is full.
    pub fn push(&mut self, epoch: Epoch) {
        self.0.insert(epoch.id(), epoch);
        self.prune();
    }

    fn prune(&mut self) {
        while self.0.len() > MAX_DECISIONS {
            self.0.pop_first();
        }
    }

    /// Returns the decisions that have no predecessor in the log or that share a number.
    ///
    /// Either the log was modified, or two nodes led at once without a store that could exclude one of them. The oldest
    /// decision needs no predecessor, because that may have been pruned.
    #[must_use]
    pub fn breaks(&self) -> Vec<Break> {
        let mut found = Vec::new();
        let mut numbers: BTreeMap<u64, usize> = BTreeMap::new();
        for (at, epoch) in self.0.iter().skip(1) {
            let before = EpochId { number: at.number.saturating_sub(1), hash: epoch.previous.clone() };
            if !self.0.contains_key(&before) {
                found.push(Break {
                    at: at.clone(),
                    reason: "the preceding decision is missing from the log".to_owned(),
                });
            }
        }
        self.0.keys().for_each(|at| *numbers.entry(at.number).or_default() += 1);
        for at in self.0.keys().filter(|at| numbers[&at.number] > 1) {
            found.push(Break { at: at.clone(), reason: "another decision has the same number".to_owned() });
        }
        found
    }
}

impl Mergeable for Chain {
    fn join(&mut self, other: &Self, now: Now) -> Option<Self> {
        let mut added = other.delta(Some(self), now)?;
        self.0.extend(added.0.clone());
        self.prune();
        added.0.retain(|id, _| self.0.contains_key(id));
        (!added.0.is_empty()).then_some(added)
    }

    fn delta(&self, base: Option<&Self>, _: Now) -> Option<Self> {
        let is_new = |id: &EpochId| base.is_none_or(|base| !base.0.contains_key(id));
        let added: BTreeMap<_, _> =
            self.0.iter().filter(|(id, _)| is_new(id)).map(|(id, epoch)| (id.clone(), epoch.clone())).collect_map();
        (!added.is_empty()).then_some(Self(added))
    }

    fn content(&self) -> Vec<String> {
        self.0.keys().map(|id| format!("{}-{}", id.number, id.hash)).collect()
    }
}
