//! The choice between dskit's and Cortex's rules for placing replicas.

use serde::{Deserialize, Serialize};

use super::operation::{Operation, bit_of, has_bit};
use crate::ring::desc::InstanceState;

/// The rules that choose a key's replicas. All readers of a ring must use the same placement.
///
/// Parses from and displays as `dskit` or `cortex`.
#[derive(
    Clone,
    Copy,
    Debug,
    Default,
    PartialEq,
    Eq,
    Hash,
    Serialize,
    Deserialize,
    strum::Display,
    strum::EnumString,
    strum::VariantNames,
)]
#[serde(rename_all = "kebab-case")]
#[strum(serialize_all = "kebab-case")]
#[non_exhaustive]
pub enum Placement {
    /// The rules of Mimir, Loki and Tempo. With zone awareness, a zone holds at most one replica of a key.
    #[default]
    Dskit,
    /// The rules of Cortex 1.21, which also replace the quorum rules of the
    /// [`LookupStrategy`](crate::ring::LookupStrategy):
    ///
    /// - With fewer zones than replicas, a zone holds several replicas of a key. Such lookups walk the ring instead of
    ///   reading an index, and are slower.
    /// - The quorum is a majority of the replication factor or of the healthy replicas, whichever is larger.
    /// - A JOINING instance serves [`Operation::Read`], and does not extend its replica set.
    /// - A shuffle shard whose size is at least the number of instances is the whole ring. Smaller shards omit
    ///   instances without tokens.
    Cortex,
}

impl Placement {
    /// Returns `true` if an instance in this state can serve the operation.
    pub(crate) const fn serves(self, op: Operation, state: InstanceState) -> bool {
        has_bit(op.serving() | self.also_serving(op), state)
    }

    /// Returns `true` if a replica in this state extends the set by one more instance.
    pub(crate) const fn extends(self, op: Operation, state: InstanceState) -> bool {
        has_bit(self.extension(op), state)
    }

    /// Returns the bit mask of the states that extend the set.
    pub(crate) const fn extension(self, op: Operation) -> u32 {
        op.extension() & !self.also_serving(op)
    }

    /// Returns the bit mask of the states that count as ACTIVE for `op` under this placement only.
    const fn also_serving(self, op: Operation) -> u32 {
        match (self, op) {
            (Self::Cortex, Operation::Read) => bit_of(InstanceState::Joining),
            _ => 0,
        }
    }
}
