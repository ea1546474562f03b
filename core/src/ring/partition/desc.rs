//! The stored value of a partition ring and the changes allowed on it.

use std::sync::Arc;

use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize};

use super::future_timestamps::{is_ahead, next_timestamp};
use crate::names::UnknownName;
use crate::ring::protobuf::UnknownFields;
use crate::ring::tokens::spread_tokens;
use crate::shared_map::SharedMap;

/// The state timestamp of a partition that its owner has created without knowing whether it exists.
pub(super) const PLACEHOLDER_TIMESTAMP: i64 = 1;

/// The stored form of a partition ring: all partitions and their owners. Clones share structure.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PartitionRingDesc {
    /// The partitions by number, including tombstones.
    pub partitions: SharedMap<i32, Partition>,
    /// The owners by id, including tombstones. An id is an instance id, or `instance/partition` if instances own
    /// several partitions.
    pub owners: SharedMap<Arc<str>, PartitionOwner>,
    /// Ring-level protobuf fields that this version does not recognise.
    pub unknown: UnknownFields,
}

/// One partition. Its number is its key in [`PartitionRingDesc`].
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Partition {
    /// The stored tokens, sorted. dskit can omit them, and leave them to readers to derive.
    /// [`PartitionRing::tokens`](super::PartitionRing::tokens) returns them in both cases.
    pub tokens: Arc<[u32]>,
    /// The partition's state.
    pub state: PartitionState,
    /// When the state last changed, in Unix seconds.
    pub state_timestamp: i64,
    /// Whether state changes are blocked. A locked partition can still be removed.
    pub state_change_locked: bool,
    /// When the lock last changed, in Unix seconds.
    pub state_change_locked_timestamp: i64,
    /// Protobuf fields that this version does not recognise.
    pub unknown: UnknownFields,
}

/// An instance's ownership of a partition.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct PartitionOwner {
    /// The number of the partition.
    pub partition: i32,
    /// Whether the ownership is current or removed.
    pub state: OwnerState,
    /// When this entry last changed, in Unix seconds.
    pub updated_timestamp: i64,
    /// Protobuf fields that this version does not recognise.
    pub unknown: UnknownFields,
}

/// The state of a partition. Each variant lists its number on the wire.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum PartitionState {
    /// Any other number, which is preserved. The partition is neither read nor written.
    Unknown(i32),
    /// 1: waiting for owners; neither read nor written.
    #[default]
    Pending,
    /// 2: read and written.
    Active,
    /// 3: read-only, until its data is no longer needed.
    Inactive,
    /// 4: removed. The entry is a tombstone, which readers ignore.
    Deleted,
}

/// The state of a partition owner. Each variant lists its number on the wire.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub enum OwnerState {
    /// Any other number, which is preserved.
    Unknown(i32),
    /// 1: the instance owns the partition.
    #[default]
    Active,
    /// 2: removed. The entry is a tombstone.
    Deleted,
}

impl PartitionState {
    /// The states that a user can request.
    pub const ALL: [Self; 3] = [Self::Pending, Self::Active, Self::Inactive];

    /// Returns the state with this wire number.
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

    /// Returns the wire number.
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

    /// Returns `true` if a partition may change from this state to `to`. It can never return to PENDING, because
    /// written data must stay readable.
    #[must_use]
    pub const fn may_become(self, to: Self) -> bool {
        match to {
            Self::Active | Self::Inactive => matches!(self, Self::Pending | Self::Active | Self::Inactive),
            _ => false,
        }
    }
}

impl OwnerState {
    /// Returns the state with this wire number.
    #[must_use]
    pub const fn from_number(number: i32) -> Self {
        match number {
            1 => Self::Active,
            2 => Self::Deleted,
            other => Self::Unknown(other),
        }
    }

    /// Returns the wire number.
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

impl std::str::FromStr for PartitionState {
    type Err = UnknownName;

    fn from_str(name: &str) -> Result<Self, UnknownName> {
        let known = Self::ALL.into_iter().find(|state| state.to_string().eq_ignore_ascii_case(name));
        known.ok_or_else(|| UnknownName::new("partition state", name, &["PENDING", "ACTIVE", "INACTIVE"]))
    }
}

/// Deserialises from the display name.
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

/// An error from changing a partition.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum PartitionError {
    /// The partition is not in the ring.
    #[error("there is no partition {partition}")]
    Missing {
        /// The partition's number.
        partition: i32,
    },
    /// The state transition is not allowed.
    #[error("partition {partition} is {from} and cannot become {to}")]
    NotAllowed {
        /// The partition's number.
        partition: i32,
        /// The current state.
        from: PartitionState,
        /// The requested state.
        to: PartitionState,
    },
    /// The partition's state is locked.
    #[error("the state of partition {partition} is locked")]
    Locked {
        /// The partition's number.
        partition: i32,
    },
}

impl Partition {
    /// Creates a PENDING partition at `now` (Unix seconds). As in dskit, it gets the spread-minimizing tokens of an
    /// instance with the same number.
    #[must_use]
    pub fn new(number: i32, now: i64) -> Self {
        let tokens = u32::try_from(number).map(|number| spread_tokens(number, 0)).unwrap_or_default();
        Self { tokens: tokens.into(), state_timestamp: now, ..Self::default() }
    }

    /// Returns `true` if the partition is a tombstone.
    #[must_use]
    pub fn is_deleted(&self) -> bool {
        self.state == PartitionState::Deleted
    }

    /// Sets the state, with a timestamp that replaces the previous change.
    pub(super) fn set_state(&mut self, state: PartitionState, now: i64) {
        self.state = state;
        self.state_timestamp = next_timestamp(self.state_timestamp, now);
    }
}

impl PartitionOwner {
    /// Returns `true` if the owner is a tombstone.
    #[must_use]
    pub fn is_deleted(&self) -> bool {
        self.state == OwnerState::Deleted
    }
}

/// Extracts the instance id from an owner id, by removing the suffix `/<partition>` if there is one.
pub(super) fn instance_of(owner: &str, partition: i32) -> &str {
    match owner.rsplit_once('/') {
        Some((instance, of)) if of.parse() == Ok(partition) => instance,
        _ => owner,
    }
}

impl PartitionRingDesc {
    /// Iterates over all partitions except tombstones, in numeric order.
    pub fn live(&self) -> impl Iterator<Item = (i32, &Partition)> {
        self.partitions.iter().filter(|(_, one)| !one.is_deleted()).map(|(number, one)| (*number, one))
    }

    /// Iterates over all owners except tombstones, in id order.
    pub fn live_owners(&self) -> impl Iterator<Item = (&Arc<str>, &PartitionOwner)> {
        self.owners.iter().filter(|(_, owner)| !owner.is_deleted())
    }

    /// Changes a partition's state at `now` (Unix seconds). Returns `false` if it was already in that state.
    ///
    /// A timestamp over 30 minutes after `now` is reset even if the state stays the same, which counts as a change.
    ///
    /// # Errors
    /// Returns [`PartitionError`] and changes nothing if the partition is missing or locked, or the transition is not
    /// allowed.
    pub fn change_state(&mut self, partition: i32, to: PartitionState, now: i64) -> Result<bool, PartitionError> {
        let known = self.partition_mut(partition)?;
        let from = known.state;
        if from == to {
            let needs_reset = is_ahead(known.state_timestamp, now);
            if needs_reset {
                known.state_timestamp = now;
            }
            return Ok(needs_reset);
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

    /// Locks or unlocks a partition's state at `now` (Unix seconds). Returns `true` if the lock changed, or if
    /// its timestamp was reset because it was over 30 minutes after `now`.
    ///
    /// # Errors
    /// Returns [`PartitionError::Missing`] if the partition is not in the ring.
    pub fn lock_state(&mut self, partition: i32, locked: bool, now: i64) -> Result<bool, PartitionError> {
        let known = self.partition_mut(partition)?;
        if known.state_change_locked == locked && !is_ahead(known.state_change_locked_timestamp, now) {
            return Ok(false);
        }
        known.state_change_locked = locked;
        known.state_change_locked_timestamp = next_timestamp(known.state_change_locked_timestamp, now);
        Ok(true)
    }

    /// Removes the owner with this id, or all ownerships of the instance with this id. Returns `false` if there are none.
    pub fn remove_owner(&mut self, id: &str) -> bool {
        let matching =
            self.live_owners().filter(|(known, owner)| ***known == *id || instance_of(known, owner.partition) == id);
        let matching: Vec<Arc<str>> = matching.map(|(known, _)| known.clone()).collect();
        for known in &matching {
            self.owners.remove(&**known);
        }
        !matching.is_empty()
    }

    fn partition_mut(&mut self, partition: i32) -> Result<&mut Partition, PartitionError> {
        let missing = PartitionError::Missing { partition };
        self.partitions.get_mut(&partition).filter(|known| !known.is_deleted()).ok_or(missing)
    }
}
