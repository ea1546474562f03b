//! The ring value stored under one key: all instances with their tokens, states and heartbeats.
//!
//! Token conflicts are stored unresolved. A token claimed by two instances appears in both lists, and readers decide
//! its owner ([`super::tokens`]). This lets copies of the ring merge in any order.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use sha2::{Digest, Sha256};

use super::name::NAME_FEATURE;
use super::protobuf::UnknownFields;
use crate::kv::DigestMap;
use crate::kv::types::digest_map::MapEntry;
use crate::shared_map::Change;

/// The stored form of a ring: its instances by id.
///
/// Every instance's tokens must be sorted and distinct, and a LEFT entry must have none.
///
/// Clones share structure, so cloning is cheap and a heartbeat does not copy the whole ring.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Desc {
    /// The instances by id, including tombstones (LEFT).
    #[doc(hidden)]
    pub instances: DigestMap<Instance>,
    /// Ring-level protobuf fields that this version does not recognise.
    #[doc(hidden)]
    pub unknown: UnknownFields,
}

impl Desc {
    /// Iterates over all instances except tombstones, in id order. Includes unhealthy instances.
    pub fn live(&self) -> impl Iterator<Item = (&Arc<str>, &Instance)> {
        self.instances.iter().filter(|(_, instance)| !instance.state.is_left())
    }

    /// Returns a digest of the ring that ignores heartbeats and tombstones: the sum of [`Instance::digest`] over
    /// its instances. Equal rings have equal digests on every node, in every store, and in every version of Annulus
    /// with the same rules.
    ///
    /// The first call visits every instance. Later changes update the digest incrementally, and heartbeats do not
    /// affect it.
    #[must_use]
    pub fn digest(&self) -> u128 {
        self.instances.digest()
    }

    /// Iterates in id order over the instances added, changed or removed since this ring was cloned from `earlier`.
    /// Heartbeats count as changes. The cost is proportional to the number of writes, not to the size of the ring.
    #[doc(hidden)]
    pub fn changes_since<'a>(&'a self, earlier: &'a Self) -> impl Iterator<Item = Change<'a, Arc<str>, Arc<Instance>>> {
        self.instances.changes_since(&earlier.instances)
    }
}

/// Returns the digest of a ring; see [`Desc::digest`].
#[must_use]
pub fn digest(desc: &Desc) -> u128 {
    desc.digest()
}

/// One instance's entry in a ring. Its id is its key in [`Desc`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Instance {
    /// The instance's address, as `host:port`.
    #[serde(serialize_with = "serialize_text")]
    pub addr: Arc<str>,
    /// The time of the last heartbeat, in Unix seconds. The newer entry wins a merge.
    pub timestamp: i64,
    /// The lifecycle state.
    pub state: InstanceState,
    /// The tokens that the instance claims, sorted and distinct. Empty when LEFT.
    #[serde(serialize_with = "serialize_tokens")]
    pub tokens: Arc<[u32]>,
    /// The failure domain, or empty for none.
    #[serde(serialize_with = "serialize_text")]
    pub zone: Arc<str>,
    /// The time of first registration, in Unix seconds. If unknown, it is 0 and stays 0.
    pub registered_timestamp: i64,
    /// When `read_only` last changed, in Unix seconds, or 0 if never or unknown.
    pub read_only_updated_timestamp: i64,
    /// Whether the instance is read-only. This is independent of the state and affects shards; lookups in the whole
    /// ring ignore it.
    pub read_only: bool,
    /// Versions of application features, by feature id.
    pub versions: BTreeMap<u64, u64>,
    /// Protobuf fields that this version does not recognise. They are preserved and sent with the entry.
    #[serde(skip)]
    #[doc(hidden)]
    pub unknown: UnknownFields,
}

impl Instance {
    /// The id in `versions` under which an instance publishes a random number. It distinguishes the instance
    /// from one of another fleet with the same id, tokens and registration time, and lasts as long as the registration.
    ///
    /// A new field would not do: dskit drops unknown fields.
    #[doc(hidden)]
    pub const IDENTITY_FEATURE: u64 = u64::from_be_bytes(*b"\0annulus");

    /// Sorts and deduplicates the tokens, or clears them if the instance is LEFT.
    pub fn normalize(&mut self) {
        if self.is_normal() {
            return;
        }
        let mut tokens = if self.state.is_left() { Vec::new() } else { self.tokens.to_vec() };
        tokens.sort_unstable();
        tokens.dedup();
        self.tokens = tokens.into();
    }

    /// Iterates over the versions of the application's features, without those that Annulus reserves.
    pub(super) fn application_versions(&self) -> impl Iterator<Item = (u64, u64)> {
        let all = self.versions.iter().map(|(feature, version)| (*feature, *version));
        all.filter(|(feature, _)| ![NAME_FEATURE, Self::IDENTITY_FEATURE].contains(feature))
    }

    /// Returns `true` if [`Instance::normalize`] would change nothing.
    #[must_use]
    pub fn is_normal(&self) -> bool {
        if self.state.is_left() { self.tokens.is_empty() } else { are_normal(&self.tokens) }
    }

    /// Compares two entries of the same instance. The greater one is newer and wins a merge.
    ///
    /// Compares the heartbeat first, then LEFT over other states, then progress through the lifecycle, then content.
    /// The last step is arbitrary but makes the order total, so only identical entries are `Equal`. On equal heartbeats
    /// dskit keeps its local entry, and converges at the next heartbeat.
    #[must_use]
    pub fn version_cmp(&self, other: &Self) -> Ordering {
        self.timestamp
            .cmp(&other.timestamp)
            .then_with(|| self.state.is_left().cmp(&other.state.is_left()))
            .then_with(|| self.state.rank().cmp(&other.state.rank()))
            .then_with(|| self.state.number().cmp(&other.state.number()))
            .then_with(|| self.registered_timestamp.cmp(&other.registered_timestamp))
            .then_with(|| self.read_only_updated_timestamp.cmp(&other.read_only_updated_timestamp))
            .then_with(|| self.read_only.cmp(&other.read_only))
            .then_with(|| self.addr.cmp(&other.addr))
            .then_with(|| self.zone.cmp(&other.zone))
            .then_with(|| if self.same_tokens(other) { Ordering::Equal } else { self.tokens.cmp(&other.tokens) })
            .then_with(|| self.versions.cmp(&other.versions))
            .then_with(|| self.unknown.cmp(&other.unknown))
    }

    /// Returns a tombstone that removes this entry at `now` (Unix seconds). It is always newer than the entry,
    /// regardless of clock skew.
    #[must_use]
    pub fn tombstone(&self, now: i64) -> Self {
        Self {
            state: InstanceState::Left,
            timestamp: now.max(self.timestamp.saturating_add(1)),
            tokens: Arc::default(),
            ..self.clone()
        }
    }

    /// Returns `true` if the entries differ at most in their heartbeat.
    #[must_use]
    pub fn same_content(&self, other: &Self) -> bool {
        self.same_known_content(other)
            && (self.unknown.is_empty() && other.unknown.is_empty() || self.unknown == other.unknown)
    }

    /// Returns `true` if the entries differ at most in their heartbeat and unknown fields. An unknown field may change
    /// with every heartbeat.
    #[must_use]
    pub fn same_known_content(&self, other: &Self) -> bool {
        // Compare pointers first. An entry written by a heartbeat shares its strings with the previous entry, but `==`
        // would still compare their bytes.
        let same = |one: &Arc<str>, other: &Arc<str>| Arc::ptr_eq(one, other) || one == other;
        self.state == other.state
            && same(&self.addr, &other.addr)
            && same(&self.zone, &other.zone)
            && self.registered_timestamp == other.registered_timestamp
            && self.read_only == other.read_only
            && self.read_only_updated_timestamp == other.read_only_updated_timestamp
            && (self.versions.is_empty() && other.versions.is_empty() || self.versions == other.versions)
            && self.same_tokens(other)
    }

    /// Returns `true` if the tokens are equal. Takes constant time if the lists are shared, as they are between
    /// heartbeats.
    #[must_use]
    pub fn same_tokens(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.tokens, &other.tokens) || self.tokens == other.tokens
    }

    /// Returns this instance's contribution to [`Desc::digest`]. The hash covers the id, address, zone, state, tokens,
    /// registration time, read-only flag and its time, and feature versions. It omits the heartbeat, and also unknown
    /// fields, which may change with every heartbeat.
    #[must_use]
    pub fn digest(&self, id: &str) -> u128 {
        let mut bytes = Vec::with_capacity(128 + 4 * self.tokens.len());
        // Length prefixes keep different instances from producing the same bytes.
        for text in [id, &self.addr, &self.zone] {
            bytes.extend((text.len() as u64).to_le_bytes());
            bytes.extend(text.as_bytes());
        }
        bytes.extend(self.state.number().to_le_bytes());
        bytes.extend(self.registered_timestamp.to_le_bytes());
        bytes.push(u8::from(self.read_only));
        bytes.extend(self.read_only_updated_timestamp.to_le_bytes());
        bytes.extend((self.versions.len() as u64).to_le_bytes());
        for (feature, version) in &self.versions {
            bytes.extend(feature.to_le_bytes());
            bytes.extend(version.to_le_bytes());
        }
        for token in self.tokens.iter() {
            bytes.extend(token.to_le_bytes());
        }
        Sha256::digest(&bytes).iter().take(16).fold(0, |sum, byte| sum << 8 | u128::from(*byte))
    }
}

/// Returns `true` if the tokens are sorted and distinct. Has no early exit, so that the loop is vectorised.
pub(super) fn are_normal(tokens: &[u32]) -> bool {
    let next = tokens.get(1..).unwrap_or_default();
    tokens.iter().zip(next).fold(0, |wrong, (one, next)| wrong | u32::from(one >= next)) == 0
}

impl MapEntry for Instance {
    /// Tombstones contribute 0.
    fn digest(&self, id: &str) -> u128 {
        if self.state.is_left() { 0 } else { Self::digest(self, id) }
    }

    fn same_digest(&self, other: &Self) -> bool {
        self.same_known_content(other)
    }

    fn is_tombstone(&self) -> bool {
        self.state.is_left()
    }
}

/// The lifecycle state of an instance. Each variant lists its number on the wire.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum InstanceState {
    /// 0: serves reads and writes.
    #[default]
    Active,
    /// 1: shutting down, but still serves reads.
    Leaving,
    /// 2: registered, but has not yet taken its tokens.
    Pending,
    /// 3: has chosen its tokens and is checking them for conflicts.
    Joining,
    /// 4: removed. The entry is a tombstone, which readers ignore.
    Left,
    /// Any other number, such as [`InstanceState::READONLY`]. It is preserved and never treated as ACTIVE.
    Unknown(i32),
}

impl InstanceState {
    /// Cortex's state for an ingester that is being drained. It serves reads, and writes go to another instance. This
    /// is unrelated to dskit's flag [`Instance::read_only`].
    ///
    /// It displays as `READONLY`, but serialises as `UNKNOWN(5)`, like every state that dskit does not define.
    pub const READONLY: Self = Self::Unknown(5);

    /// Returns the state with this wire number.
    #[must_use]
    pub const fn from_number(number: i32) -> Self {
        match number {
            0 => Self::Active,
            1 => Self::Leaving,
            2 => Self::Pending,
            3 => Self::Joining,
            4 => Self::Left,
            other => Self::Unknown(other),
        }
    }

    /// Returns the wire number.
    #[must_use]
    pub const fn number(self) -> i32 {
        match self {
            Self::Active => 0,
            Self::Leaving => 1,
            Self::Pending => 2,
            Self::Joining => 3,
            Self::Left => 4,
            Self::Unknown(other) => other,
        }
    }

    /// Returns `true` if the state marks a tombstone.
    #[must_use]
    pub const fn is_left(self) -> bool {
        matches!(self, Self::Left)
    }

    /// Returns the state's position in the lifecycle. The higher rank wins between entries with the same heartbeat.
    #[must_use]
    pub const fn rank(self) -> u8 {
        match self {
            Self::Unknown(_) => 0,
            Self::Pending => 1,
            Self::Joining => 2,
            Self::Active => 3,
            Self::Leaving => 4,
            Self::Left => 5,
        }
    }
}

impl fmt::Display for InstanceState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::Active => f.pad("ACTIVE"),
            Self::Leaving => f.pad("LEAVING"),
            Self::Pending => f.pad("PENDING"),
            Self::Joining => f.pad("JOINING"),
            Self::Left => f.pad("LEFT"),
            Self::READONLY => f.pad("READONLY"),
            Self::Unknown(number) => write!(f, "UNKNOWN({number})"),
        }
    }
}

/// Deserialises from the display name, or from `UNKNOWN(number)`.
impl<'de> Deserialize<'de> for InstanceState {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        const KNOWN: std::ops::RangeInclusive<i32> = 0..=5;
        let name = String::deserialize(deserializer)?;
        let number = name.strip_prefix("UNKNOWN(").and_then(|rest| rest.strip_suffix(')')).and_then(|n| n.parse().ok());
        let known = || KNOWN.map(Self::from_number).find(|state| state.to_string() == name);
        let unknown = || D::Error::custom(format_args!("{name:?} is not a valid instance state"));
        number.map(Self::Unknown).or_else(known).ok_or_else(unknown)
    }
}

impl Serialize for InstanceState {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::Unknown(number) => serializer.collect_str(&format_args!("UNKNOWN({number})")),
            known => serializer.collect_str(known),
        }
    }
}

/// Serialises shared tokens as a sequence. Deriving this would need serde's `rc` feature, which nothing else here uses.
pub(super) fn serialize_tokens<S: Serializer>(tokens: &Arc<[u32]>, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_seq(tokens.iter())
}

pub(super) fn serialize_text<S: Serializer>(text: &Arc<str>, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(text)
}
