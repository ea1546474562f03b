//! The ring value: all instances with their tokens, states and heartbeats, as one store key holds them.
//!
//! It keeps what each instance wrote, unresolved: a token that two instances claim is in both lists, and only a
//! reader decides who owns it ([`super::tokens`]). That is what lets copies of the value merge in any order.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use sha2::{Digest, Sha256};

use super::fields::UnknownFields;
use crate::kv::DigestMap;
use crate::kv::digest_map::MapEntry;
use crate::shared_map::Change;

/// A ring: its instances by id.
///
/// Two things hold for every instance inside, and whoever writes the map by hand keeps them (see
/// [`Instance::normalize`]): tokens are sorted and distinct, and a LEFT entry has none.
///
/// Copies share what they have in common: a copy costs nothing, and a heartbeat after it what one entry costs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Desc {
    /// The instances by id, tombstones (LEFT) included.
    pub instances: DigestMap<Instance>,
    /// Fields of the ring itself that this version does not know.
    pub unknown: UnknownFields,
}

impl Desc {
    /// The instances that are in the ring: all but tombstones, in the order of their ids.
    pub fn live(&self) -> impl Iterator<Item = (&Arc<str>, &Instance)> {
        self.instances.iter().filter(|(_, instance)| !instance.state.is_left())
    }

    /// A fingerprint of everything but heartbeats and tombstones: the sum of [`Instance::digest`] over the instances
    /// that are in the ring. Equal rings have equal digests on every node, in every store and version of Annulus with
    /// the same rules.
    ///
    /// The first call looks at all instances; after it, one that changes is subtracted as it was and added as it is. A
    /// heartbeat costs nothing.
    #[must_use]
    pub fn digest(&self) -> u128 {
        self.instances.digest()
    }

    /// The instances that were written since this ring was a copy of `earlier`, in the order of their ids: heartbeats,
    /// changes, those that came and those that are gone. Costs what was written, and not what the ring holds.
    pub fn changes_since<'a>(&'a self, earlier: &'a Self) -> impl Iterator<Item = Change<'a, Arc<str>, Arc<Instance>>> {
        self.instances.changes_since(&earlier.instances)
    }
}

/// The fingerprint of a ring value; see [`Desc::digest`].
#[must_use]
pub fn digest(desc: &Desc) -> u128 {
    desc.digest()
}

/// One instance of a ring. Its id is the key under which [`Desc`] keeps it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Instance {
    /// Where others reach it, `host:port`.
    #[serde(serialize_with = "serialize_text")]
    pub addr: Arc<str>,
    /// Its last heartbeat, in seconds since the Unix epoch. The newer entry wins a merge.
    pub timestamp: i64,
    /// Its state.
    pub state: InstanceState,
    /// Its tokens as it wrote them: sorted, distinct; none when LEFT.
    #[serde(serialize_with = "serialize_tokens")]
    pub tokens: Arc<[u32]>,
    /// Its failure domain; empty when it has none.
    #[serde(serialize_with = "serialize_text")]
    pub zone: Arc<str>,
    /// When it first registered, in Unix seconds; 0 when that is not known, and then it stays 0.
    pub registered_timestamp: i64,
    /// When `read_only` was last switched, either way, in Unix seconds; 0 when never or not known.
    pub read_only_updated_timestamp: i64,
    /// Whether it takes reads only. Independent of the state; look-ups in the whole ring ignore it.
    pub read_only: bool,
    /// Versions of application features, by feature id.
    pub versions: BTreeMap<u64, u64>,
    /// Fields that this version does not know. They belong to the entry like the others and travel with it.
    #[serde(skip)]
    pub unknown: UnknownFields,
}

impl Instance {
    /// Sorts the tokens, drops repeated ones, and drops all of a LEFT instance.
    pub fn normalize(&mut self) {
        if self.is_normal() {
            return;
        }
        let mut tokens = if self.state.is_left() { Vec::new() } else { self.tokens.to_vec() };
        tokens.sort_unstable();
        tokens.dedup();
        self.tokens = tokens.into();
    }

    /// Whether the tokens are as [`Instance::normalize`] leaves them.
    #[must_use]
    pub fn is_normal(&self) -> bool {
        if self.state.is_left() { self.tokens.is_empty() } else { are_normal(&self.tokens) }
    }

    /// Orders two entries of the same instance: the greater one is the newer one and wins.
    ///
    /// By heartbeat, then LEFT over the rest, then how far the state is along its path, then content. The last step
    /// means nothing, but makes the order total: two entries are `Equal` only when they are the same. dskit keeps the
    /// local entry on equal heartbeats; it takes ours with the next one.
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

    /// The tombstone that removes this entry at `now` (Unix seconds): newer than the entry whatever the clocks say.
    #[must_use]
    pub fn tombstone(&self, now: i64) -> Self {
        Self {
            state: InstanceState::Left,
            timestamp: now.max(self.timestamp.saturating_add(1)),
            tokens: Arc::default(),
            ..self.clone()
        }
    }

    /// Whether two entries differ in nothing but the heartbeat.
    #[must_use]
    pub fn same_content(&self, other: &Self) -> bool {
        self.same_known_content(other)
            && (self.unknown.is_empty() && other.unknown.is_empty() || self.unknown == other.unknown)
    }

    /// Whether two entries differ in nothing but the heartbeat and fields that this version does not know. One of those
    /// may change with every heartbeat.
    #[must_use]
    pub fn same_known_content(&self, other: &Self) -> bool {
        // A heartbeat shares its texts with the entry before it, and `==` would read them all the same.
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

    /// Whether the tokens are the same. A glance where they are shared, as they are while only heartbeats arrive.
    #[must_use]
    pub fn same_tokens(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.tokens, &other.tokens) || self.tokens == other.tokens
    }

    /// What [`Desc::digest`] adds up: a hash of the instance under its id, without the heartbeat. Equal exactly when
    /// the two have the same id, address, zone, state, tokens, registration time, reads-only flag with its time, and
    /// feature versions. Fields that this version does not know are left out: one may change with every heartbeat.
    #[must_use]
    pub fn digest(&self, id: &str) -> u128 {
        let mut bytes = Vec::with_capacity(128 + 4 * self.tokens.len());
        // Each list after its length, so that no two instances have the same bytes.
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

/// Whether tokens are sorted and distinct. All are looked at, whatever the first ones say: so the processor compares
/// several at once.
pub(super) fn are_normal(tokens: &[u32]) -> bool {
    let next = tokens.get(1..).unwrap_or_default();
    tokens.iter().zip(next).fold(0, |wrong, (one, next)| wrong | u32::from(one >= next)) == 0
}

impl MapEntry for Instance {
    /// Nothing, when it has left.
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

/// Where an instance is on its way through a ring. Numbers as on the wire.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum InstanceState {
    /// 0: takes reads and writes.
    #[default]
    Active,
    /// 1: about to go; still takes reads.
    Leaving,
    /// 2: registered, without tokens of its own as yet.
    Pending,
    /// 3: has chosen its tokens and watches whether somebody else has them too.
    Joining,
    /// 4: gone. The entry is a tombstone, and readers leave it out.
    Left,
    /// Any other number, as it came. Passed on as it is and never taken for ACTIVE. (Cortex has READONLY = 5.)
    Unknown(i32),
}

impl InstanceState {
    /// The state with this number on the wire.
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

    /// The number on the wire.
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

    /// Whether the entry is a tombstone.
    #[must_use]
    pub const fn is_left(self) -> bool {
        matches!(self, Self::Left)
    }

    /// How far along its path the state is; of two entries with the same heartbeat the farther one is the later one.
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
        match self {
            Self::Active => f.pad("ACTIVE"),
            Self::Leaving => f.pad("LEAVING"),
            Self::Pending => f.pad("PENDING"),
            Self::Joining => f.pad("JOINING"),
            Self::Left => f.pad("LEFT"),
            Self::Unknown(number) => write!(f, "UNKNOWN({number})"),
        }
    }
}

/// By the name that it is shown with.
impl<'de> Deserialize<'de> for InstanceState {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        const KNOWN: std::ops::RangeInclusive<i32> = 0..=4;
        let name = String::deserialize(deserializer)?;
        let number = name.strip_prefix("UNKNOWN(").and_then(|rest| rest.strip_suffix(')')).and_then(|n| n.parse().ok());
        let known = || KNOWN.map(Self::from_number).find(|state| state.to_string() == name);
        let unknown = || D::Error::custom(format_args!("{name:?} is not a valid instance state"));
        number.map(Self::Unknown).or_else(known).ok_or_else(unknown)
    }
}

impl Serialize for InstanceState {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

/// Shared slices need a feature of serde that nothing else here uses.
pub(super) fn serialize_tokens<S: Serializer>(tokens: &Arc<[u32]>, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_seq(tokens.iter())
}

pub(super) fn serialize_text<S: Serializer>(text: &Arc<str>, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(text)
}
