//! Keeps rings with different names apart if they have the same key only because it is the default.
//!
//! Each instance or partition owner announces a digest of its ring's name. The ring has the name of the one that
//! registered first. A node whose ring has another name neither joins nor reads it, unless the user wrote the key.
//! Entries without a digest, which come from dskit and from old stored rings, fit every name.
//!
//! An instance carries the digest among its feature versions. dskit preserves those, and unlike an unknown field they
//! allow compact heartbeats.

use std::sync::Arc;
use std::time::Duration;

use super::desc::{Desc, Instance};
use super::tokens::key_hash;
use crate::clock::Now;

/// The feature whose version is the digest of the ring's name. The number spells `annu`.
pub(super) const NAME_FEATURE: u64 = 0x616E_6E75;

/// The name of a ring that has the default key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RingName {
    pub(super) digest: u64,
    /// Whether the user wrote the key, and so allows a ring with another name.
    pub(super) is_shared: bool,
}

/// The name that one entry of a ring announces.
pub(super) struct NameClaim<'a> {
    pub(super) id: &'a Arc<str>,
    pub(super) digest: u64,
    /// The registration time, in Unix seconds.
    pub(super) since: i64,
    pub(super) is_dead: bool,
}

/// The name of a stored ring, compared with the local one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum StoredName {
    /// No entry announces a name.
    Unknown,
    Same,
    /// The entry with this id gives the ring another name.
    Other(Arc<str>),
}

impl RingName {
    /// Creates a name. Set `is_shared` if the user wrote the ring's key.
    #[must_use]
    pub fn new(name: &str, is_shared: bool) -> Self {
        Self { digest: key_hash(name).into(), is_shared }
    }

    /// Compares this name with that of the oldest claim. Dead instances decide only if no live one has a name.
    pub(super) fn compare<'a>(self, claims: impl Iterator<Item = NameClaim<'a>>) -> StoredName {
        match claims.min_by_key(|claim| (claim.is_dead, claim.since, claim.digest)) {
            None => StoredName::Unknown,
            Some(claim) if claim.digest == self.digest => StoredName::Same,
            Some(claim) => StoredName::Other(claim.id.clone()),
        }
    }

    /// Compares this name with that of a ring of instances.
    pub(super) fn compare_with_ring(self, desc: &Desc, heartbeat_timeout: Duration, now: Now) -> StoredName {
        let timeout = i64::try_from(heartbeat_timeout.as_secs()).unwrap_or(i64::MAX);
        self.compare(desc.live().filter_map(|(id, entry)| {
            let digest = *entry.versions.get(&NAME_FEATURE)?;
            let is_dead = now.unix_secs().saturating_sub(entry.timestamp) > timeout;
            Some(NameClaim { id, digest, since: entry.registered_timestamp, is_dead })
        }))
    }

    /// Returns `true` if the entry announces another name.
    pub(super) fn differs_from(self, entry: &Instance) -> bool {
        entry.versions.get(&NAME_FEATURE).is_some_and(|digest| *digest != self.digest)
    }
}

/// Follows the name of a stored ring.
///
/// Another name stays in effect until the ring has the local one. If an empty ring were enough, a refused service would
/// take over the ring while the other service restarts.
#[derive(Clone, Debug)]
pub struct NameGuard {
    pub(super) name: RingName,
    holder: Option<Arc<str>>,
    /// The digest of the last ring, if no entry had another name. Its heartbeats then need no check.
    uniform: Option<u128>,
}

impl NameGuard {
    /// Creates a guard that has seen no ring.
    #[must_use]
    pub const fn new(name: RingName) -> Self {
        Self { name, holder: None, uniform: None }
    }

    /// Checks the current value of a ring of instances.
    pub fn observe(&mut self, desc: &Desc, heartbeat_timeout: Duration, now: Now) {
        let digest = desc.digest();
        if self.uniform == Some(digest) {
            return;
        }
        self.record(self.name.compare_with_ring(desc, heartbeat_timeout, now));
        let is_mixed = desc.live().any(|(_, entry)| self.name.differs_from(entry));
        self.uniform = (!is_mixed).then_some(digest);
    }

    pub(super) fn record(&mut self, stored: StoredName) {
        self.uniform = None;
        match stored {
            StoredName::Unknown => {}
            StoredName::Same => self.holder = None,
            StoredName::Other(id) => self.holder = Some(id),
        }
    }

    /// Returns `true` if the ring has another name, and the user allows that.
    pub(super) const fn shares(&self) -> bool {
        self.name.is_shared && self.holder.is_some()
    }

    /// If the node must not use the ring, returns the id of the entry that gave the ring another name.
    #[must_use]
    pub fn refusal(&self) -> Option<&Arc<str>> {
        self.holder.as_ref().filter(|_| !self.name.is_shared)
    }
}
