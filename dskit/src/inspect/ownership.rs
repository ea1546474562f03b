//! Saves which instance owns which keys, and measures the movement between two saved states.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use serde::{Deserialize, Serialize};
use serde_json::json;

use annulus_core::clock::Now;
use annulus_core::cold::CollectMap as _;
use annulus_core::ring::{Desc, Instance, Placement, RingOptions, Snapshot};
use annulus_core::text::Size;

/// The value of the field `format`, which distinguishes the file from other JSON.
const FORMAT: &str = "annulus-ownership";

const VERSION: u64 = 1;

/// The largest replication factor for which replica sets are compared. It bounds the work that a file can cause.
const MAX_REPLICAS: usize = 32;

/// The tokens and zones of the instances of some rings at one time. States and heartbeats are left out, so a key moves
/// only if tokens or zones change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ownership {
    /// The time, in Unix seconds.
    saved_at: i64,
    rings: BTreeMap<String, (Desc, Option<Replicas>)>,
    unread: Vec<String>,
}

/// The reason why a file is not a saved [`Ownership`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OwnershipError {
    /// The file exceeds [`Ownership::MAX_BYTES`].
    #[error("the file is larger than the limit of {}", Size(Ownership::MAX_BYTES))]
    TooLarge,
    /// The file has other content.
    #[error("the file was not written by `annulus inspect --save`")]
    OtherFormat,
    /// The file has a version that this release does not read.
    #[error("the file has version {0}, which this release cannot read; use the release that saved it")]
    OtherVersion(u64),
    /// The file is truncated or has invalid content.
    #[error("the file is not valid: {0}")]
    Invalid(String),
}

/// The key movement between two saved states.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Movement {
    /// The time of the earlier state, in Unix seconds.
    pub since: i64,
    /// The rings of either state, in key order.
    pub rings: Vec<RingMovement>,
}

/// The key movement in one ring.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct RingMovement {
    /// The ring's key.
    pub key: String,
    /// Whether the ring was compared. The figures are `None` if it was not.
    pub status: MovementStatus,
    /// The share of keys, from 0 to 1, whose first replica changed.
    pub owner_changed: Option<f64>,
    /// The share of keys whose replicas or replica order changed, if the replication is known for both states.
    pub replicas_changed: Option<f64>,
    /// The number of the 2³² keys whose first replica changed.
    pub keys_moved: Option<u64>,
    /// The instances that only the later state has.
    pub added: Vec<String>,
    /// The instances that only the earlier state has.
    pub removed: Vec<String>,
}

/// Which of two saved states have a ring.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, strum::Display)]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
pub enum MovementStatus {
    /// Both have the ring.
    Compared,
    /// Only the later state has the ring.
    Added,
    /// Only the earlier state has the ring.
    Removed,
    /// The ring could not be read for one of the states, or is empty in both.
    NotCompared,
}

/// The rules that choose a key's replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Replicas {
    pub(super) factor: usize,
    pub(super) zone_aware: bool,
    pub(super) placement: Placement,
}

/// The fields that every version of the file has.
#[derive(Deserialize)]
struct Header {
    format: Option<String>,
    version: Option<u64>,
}

#[derive(Deserialize)]
struct SavedFile {
    saved_at: i64,
    rings: BTreeMap<String, SavedRing>,
    unread: Vec<String>,
}

#[derive(Serialize, Deserialize)]
struct SavedRing {
    replication: Option<Replicas>,
    instances: BTreeMap<String, SavedInstance>,
}

#[derive(Serialize, Deserialize)]
struct SavedInstance {
    zone: String,
    /// The tokens as big-endian 32-bit numbers, in Base64.
    tokens: String,
}

/// The latest sample of one ring.
pub(super) struct SampledRing<'a> {
    pub(super) key: &'a str,
    pub(super) replication: Option<Replicas>,
    /// `None` if the ring could not be read.
    pub(super) value: Option<&'a Desc>,
}

impl Ownership {
    /// The size limit of an encoded state. It allows for about six million tokens.
    pub const MAX_BYTES: u64 = 32 << 20;

    pub(super) fn new<'a>(now: Now, rings: impl Iterator<Item = SampledRing<'a>>) -> Self {
        let mut state = Self { saved_at: now.unix_secs(), rings: BTreeMap::new(), unread: Vec::new() };
        for SampledRing { key, replication, value } in rings {
            let Some(value) = value else {
                state.unread.push(key.to_owned());
                continue;
            };
            let instances = value.live().map(|(id, one)| (id.clone(), owner(one.zone.clone(), one.tokens.clone())));
            state
                .rings
                .insert(key.to_owned(), (Desc { instances: instances.collect(), ..Desc::default() }, replication));
        }
        state
    }

    /// Returns the keys of the rings that could not be read.
    #[must_use]
    pub fn unread(&self) -> &[String] {
        &self.unread
    }

    /// Encodes the state as JSON.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        let rings: BTreeMap<_, _> =
            self.rings.iter().map(|(key, (ring, replication))| (key, SavedRing::of(ring, *replication))).collect_map();
        let file = json!({
            "format": FORMAT, "version": VERSION, "saved_at": self.saved_at, "rings": rings, "unread": self.unread,
        });
        format!("{file}\n").into_bytes()
    }

    /// Decodes the result of [`Ownership::encode`].
    ///
    /// # Errors
    /// Returns [`OwnershipError`] if the input is too large, has another format or version, or is damaged.
    pub fn decode(bytes: &[u8]) -> Result<Self, OwnershipError> {
        if bytes.len() as u64 > Self::MAX_BYTES {
            return Err(OwnershipError::TooLarge);
        }
        let invalid = |error: serde_json::Error| OwnershipError::Invalid(error.to_string());
        let header: Header = match serde_json::from_slice(bytes) {
            Err(error) if error.is_eof() => return Err(invalid(error)),
            header => header.map_err(|_| OwnershipError::OtherFormat)?,
        };
        match (header.format.as_deref(), header.version) {
            (Some(FORMAT), Some(VERSION)) => {}
            (Some(FORMAT), Some(version)) => return Err(OwnershipError::OtherVersion(version)),
            _ => return Err(OwnershipError::OtherFormat),
        }
        let file: SavedFile = serde_json::from_slice(bytes).map_err(invalid)?;
        let mut rings = BTreeMap::new();
        for (key, ring) in file.rings {
            let desc = ring.to_desc(&key)?;
            rings.insert(key, (desc, ring.replication));
        }
        Ok(Self { saved_at: file.saved_at, rings, unread: file.unread })
    }

    /// Returns the exact share of keys that changed owners between `earlier` and this state.
    #[must_use]
    pub fn movement_since(&self, earlier: &Self) -> Movement {
        let unread: BTreeSet<_> = self.unread.iter().chain(&earlier.unread).collect();
        let keys: BTreeSet<_> = self.rings.keys().chain(earlier.rings.keys()).chain(unread.iter().copied()).collect();
        let ring = |key: &String| {
            let (before, after) = (earlier.rings.get(key), self.rings.get(key));
            // A wrong prefix or a token without access looks like an empty ring, and must not read as "no key moved".
            let is_empty =
                before.zip(after).is_some_and(|(old, new)| old.0.live().chain(new.0.live()).next().is_none());
            if is_empty || unread.contains(key) {
                RingMovement::of(key, None, None)
            } else {
                RingMovement::of(key, before, after)
            }
        };
        Movement { since: earlier.saved_at, rings: keys.into_iter().map(ring).collect() }
    }
}

impl RingMovement {
    fn of(key: &str, before: Option<&(Desc, Option<Replicas>)>, after: Option<&(Desc, Option<Replicas>)>) -> Self {
        let old = before.map(|(ring, _)| ring);
        let new = after.map(|(ring, _)| ring);
        let keys_moved = old.zip(new).map(|(old, new)| moved_keys((old, None), (new, None)));
        let replication =
            |state: Option<&(Desc, Option<Replicas>)>| state?.1.filter(|one| (1..=MAX_REPLICAS).contains(&one.factor));
        let replicas_moved = old.zip(replication(before)).zip(new.zip(replication(after)));
        Self {
            key: key.to_owned(),
            status: match (old, new) {
                (Some(_), Some(_)) => MovementStatus::Compared,
                (None, Some(_)) => MovementStatus::Added,
                (Some(_), None) => MovementStatus::Removed,
                (None, None) => MovementStatus::NotCompared,
            },
            owner_changed: keys_moved.map(share),
            replicas_changed: replicas_moved
                .map(|((old, before), (new, after))| share(moved_keys((old, Some(before)), (new, Some(after))))),
            keys_moved,
            added: ids_only_in(new, old),
            removed: ids_only_in(old, new),
        }
    }
}

impl SavedRing {
    fn of(ring: &Desc, replication: Option<Replicas>) -> Self {
        let instances = ring.live().map(|(id, instance)| {
            let bytes: Vec<u8> = instance.tokens.iter().flat_map(|token| token.to_be_bytes()).collect();
            (id.to_string(), SavedInstance { zone: instance.zone.to_string(), tokens: BASE64.encode(bytes) })
        });
        Self { replication, instances: instances.collect_map() }
    }

    fn to_desc(&self, key: &str) -> Result<Desc, OwnershipError> {
        let mut ring = Desc::default();
        for (id, instance) in &self.instances {
            let bytes = BASE64.decode(&instance.tokens).ok().filter(|bytes| bytes.len().is_multiple_of(4));
            let bytes = bytes
                .ok_or_else(|| OwnershipError::Invalid(format!("the tokens of {id:?} in ring {key:?} are damaged")))?;
            let tokens = bytes.as_chunks::<4>().0.iter().map(|token| u32::from_be_bytes(*token)).collect();
            ring.instances.insert(id.as_str().into(), owner(instance.zone.as_str().into(), tokens));
        }
        Ok(ring)
    }
}

/// Returns an ACTIVE instance with only the fields that determine ownership.
fn owner(zone: Arc<str>, tokens: Arc<[u32]>) -> Instance {
    let mut instance = Instance { zone, tokens, ..Instance::default() };
    instance.normalize();
    instance
}

fn ids_only_in(ring: Option<&Desc>, other: Option<&Desc>) -> Vec<String> {
    let ids = ring.into_iter().flat_map(|ring| ring.instances.keys());
    ids.filter(|id| other.is_none_or(|other| !other.instances.contains_key(id))).map(|id| id.to_string()).collect()
}

/// Returns the number of keys whose replicas differ between two rings. Without a replication, only the first counts.
pub(super) fn moved_keys(before: (&Desc, Option<Replicas>), after: (&Desc, Option<Replicas>)) -> u64 {
    if before.1 == after.1 && before.0.digest() == after.0.digest() {
        return 0;
    }
    let build = |(ring, replication): (&Desc, Option<Replicas>)| {
        let first = Replicas { factor: 1, zone_aware: false, placement: Placement::Dskit };
        let Replicas { factor, zone_aware, placement } = replication.unwrap_or(first);
        let options =
            RingOptions { replication_factor: factor, zone_awareness: zone_aware, placement, ..RingOptions::default() };
        Snapshot::build(ring, &options, Duration::ZERO)
    };
    build(before).owners_changed(&build(after))
}

/// Converts a number of keys to their share of the key space.
pub(super) fn share(keys: u64) -> f64 {
    keys as f64 / 2_f64.powi(32)
}
