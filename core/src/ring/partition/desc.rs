//! The ring of partitions as one store key holds it, and what may be changed in it.

use std::sync::Arc;

use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize};

use crate::ring::fields::UnknownFields;
use crate::ring::tokens::spread_tokens;
use crate::shared_map::SharedMap;

/// All partitions, and who owns them. Copies share what they have in common.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PartitionRingDesc {
    /// The partitions by number, removed ones included.
    pub partitions: SharedMap<i32, Partition>,
    /// By id: an instance, or `instance/partition` where instances own several. Removed ones included.
    pub owners: SharedMap<Arc<str>, PartitionOwner>,
    /// Fields of the ring itself that this version does not know.
    pub unknown: UnknownFields,
}

/// One partition. Its number is the key under which [`PartitionRingDesc`] keeps it.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Partition {
    /// Its tokens, sorted. They never change.
    pub tokens: Arc<[u32]>,
    /// Its state.
    pub state: PartitionState,
    /// When that was last changed, in Unix seconds.
    pub state_timestamp: i64,
    /// Whether the state may not be changed. It may be removed all the same.
    pub state_change_locked: bool,
    /// When that was last switched, in Unix seconds.
    pub state_change_locked_timestamp: i64,
    /// Fields that this version does not know.
    pub unknown: UnknownFields,
}

/// Who owns a partition.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct PartitionOwner {
    /// The number of the partition.
    pub partition: i32,
    /// Whether it still does.
    pub state: OwnerState,
    /// When this was last changed, in Unix seconds.
    pub updated_timestamp: i64,
    /// Fields that this version does not know.
    pub unknown: UnknownFields,
}

/// What a partition is used for. Numbers as on the wire.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum PartitionState {
    /// Any other number, as it came: neither read nor written.
    Unknown(i32),
    /// 1: neither read nor written; waits for its owners.
    #[default]
    Pending,
    /// 2: read and written.
    Active,
    /// 3: read only, until what is in it is not needed any more.
    Inactive,
    /// 4: removed. The entry is a tombstone, and readers leave it out.
    Deleted,
}

/// Whether an owner still is one. Numbers as on the wire.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum OwnerState {
    /// Any other number, as it came.
    Unknown(i32),
    /// 1.
    #[default]
    Active,
    /// 2: the entry is a tombstone.
    Deleted,
}

impl PartitionState {
    /// The states that people can ask for.
    pub const ALL: [Self; 3] = [Self::Pending, Self::Active, Self::Inactive];

    /// The state with this number on the wire.
    #[must_use]
    pub const fn from_number(number: i32) -> Self {
        match number {
            1 => Self::Pending,
            2 => Self::Active,
            3 => Self::Inactive,
            4 => Self::Deleted,
            other => Self::Unknown(other),
        }
    }

    /// The number on the wire.
    #[must_use]
    pub const fn number(self) -> i32 {
        match self {
            Self::Unknown(other) => other,
            Self::Pending => 1,
            Self::Active => 2,
            Self::Inactive => 3,
            Self::Deleted => 4,
        }
    }

    /// Whether a partition in this state may go to another one. What was written once has to be read, so nothing goes
    /// back to PENDING.
    #[must_use]
    pub const fn may_become(self, to: Self) -> bool {
        match to {
            Self::Active | Self::Inactive => matches!(self, Self::Pending | Self::Active | Self::Inactive),
            _ => false,
        }
    }
}

impl OwnerState {
    /// The state with this number on the wire.
    #[must_use]
    pub const fn from_number(number: i32) -> Self {
        match number {
            1 => Self::Active,
            2 => Self::Deleted,
            other => Self::Unknown(other),
        }
    }

    /// The number on the wire.
    #[must_use]
    pub const fn number(self) -> i32 {
        match self {
            Self::Unknown(other) => other,
            Self::Active => 1,
            Self::Deleted => 2,
        }
    }
}

impl std::fmt::Display for PartitionState {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Unknown(number) => write!(f, "UNKNOWN({number})"),
            Self::Pending => f.pad("PENDING"),
            Self::Active => f.pad("ACTIVE"),
            Self::Inactive => f.pad("INACTIVE"),
            Self::Deleted => f.pad("DELETED"),
        }
    }
}

/// A name that no state of a partition has which people can ask for.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{name:?} is not a valid partition state: it must be one of PENDING, ACTIVE, INACTIVE")]
pub struct UnknownPartitionState {
    /// The name.
    pub name: String,
}

impl std::str::FromStr for PartitionState {
    type Err = UnknownPartitionState;

    fn from_str(name: &str) -> Result<Self, UnknownPartitionState> {
        let known = Self::ALL.into_iter().find(|state| state.to_string().eq_ignore_ascii_case(name));
        known.ok_or_else(|| UnknownPartitionState { name: name.to_owned() })
    }
}

/// By the name that it is shown with.
impl<'de> Deserialize<'de> for PartitionState {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let name = String::deserialize(deserializer)?;
        let number = name.strip_prefix("UNKNOWN(").and_then(|rest| rest.strip_suffix(')')).and_then(|n| n.parse().ok());
        match number {
            Some(number) => Ok(Self::Unknown(number)),
            None if name == "DELETED" => Ok(Self::Deleted),
            None => name.parse().map_err(D::Error::custom),
        }
    }
}

impl Serialize for PartitionState {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

/// Why a partition was not changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum PartitionError {
    /// It is not in the ring.
    #[error("there is no partition {partition}")]
    Missing {
        /// Its number.
        partition: i32,
    },
    /// Its state does not allow it.
    #[error("partition {partition} is {from} and cannot become {to}")]
    NotAllowed {
        /// Its number.
        partition: i32,
        /// Its state.
        from: PartitionState,
        /// The state that was asked for.
        to: PartitionState,
    },
    /// Somebody locked its state.
    #[error("the state of partition {partition} is locked")]
    Locked {
        /// Its number.
        partition: i32,
    },
}

impl Partition {
    /// A new partition at `now` (Unix seconds), with the tokens that dskit gives it: those of an instance of its number
    /// ([`spread_tokens`]).
    #[must_use]
    pub fn new(number: i32, now: i64) -> Self {
        let tokens = u32::try_from(number).map(|number| spread_tokens(number, 0)).unwrap_or_default();
        Self { tokens: tokens.into(), state_timestamp: now, ..Self::default() }
    }

    /// Whether it was removed.
    #[must_use]
    pub fn is_deleted(&self) -> bool {
        self.state == PartitionState::Deleted
    }

    /// Changes the state at `now`, which is later than the last change whatever the clocks say.
    pub(super) fn set_state(&mut self, state: PartitionState, now: i64) {
        self.state = state;
        self.state_timestamp = now.max(self.state_timestamp.saturating_add(1));
    }
}

impl PartitionOwner {
    /// Whether it was removed.
    #[must_use]
    pub fn is_deleted(&self) -> bool {
        self.state == OwnerState::Deleted
    }
}

impl PartitionRingDesc {
    /// The partitions that are in the ring, in the order of their numbers.
    pub fn live(&self) -> impl Iterator<Item = (i32, &Partition)> {
        self.partitions.iter().filter(|(_, one)| !one.is_deleted()).map(|(number, one)| (*number, one))
    }

    /// The owners of all partitions, in the order of their ids.
    pub fn live_owners(&self) -> impl Iterator<Item = (&Arc<str>, &PartitionOwner)> {
        self.owners.iter().filter(|(_, owner)| !owner.is_deleted())
    }

    /// Changes the state of a partition at `now` (Unix seconds). Returns whether it was another one.
    ///
    /// # Errors
    /// [`PartitionError`]; nothing is changed then.
    pub fn change_state(&mut self, partition: i32, to: PartitionState, now: i64) -> Result<bool, PartitionError> {
        let known = self.partition_mut(partition)?;
        let from = known.state;
        if from == to {
            return Ok(false);
        }
        if !from.may_become(to) {
            return Err(PartitionError::NotAllowed { partition, from, to });
        }
        if known.state_change_locked {
            return Err(PartitionError::Locked { partition });
        }
        known.set_state(to, now);
        Ok(true)
    }

    /// Locks the state of a partition at `now` (Unix seconds), or unlocks it. Returns whether it was otherwise.
    ///
    /// # Errors
    /// [`PartitionError::Missing`].
    pub fn lock_state(&mut self, partition: i32, locked: bool, now: i64) -> Result<bool, PartitionError> {
        let known = self.partition_mut(partition)?;
        if known.state_change_locked == locked {
            return Ok(false);
        }
        known.state_change_locked = locked;
        known.state_change_locked_timestamp = now.max(known.state_change_locked_timestamp.saturating_add(1));
        Ok(true)
    }

    fn partition_mut(&mut self, partition: i32) -> Result<&mut Partition, PartitionError> {
        let missing = PartitionError::Missing { partition };
        self.partitions.get_mut(&partition).filter(|known| !known.is_deleted()).ok_or(missing)
    }
}
