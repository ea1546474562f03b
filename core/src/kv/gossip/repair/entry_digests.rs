//! The digests of a map's entries. They are computed for the changes between two versions of the map.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::kv::codec::{Codec as _, KeyCodec, Route};
use crate::kv::types::digest_map::digest_of;
use crate::kv::value::Value;

/// A version of a map, with the codec whose encoding decides the digests.
pub(super) struct Version {
    route: Arc<Route>,
    value: Value,
}

/// An entry whose digest has changed. An absent entry has none.
pub(super) struct EntryChange {
    pub(super) path: String,
    pub(super) before: Option<EntryDigest>,
    pub(super) after: Option<EntryDigest>,
}

/// The hash and the size of a value that holds a single entry.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct EntryDigest {
    pub(super) digest: u64,
    size: usize,
}

/// The error for a value that has no parts, or whose type or codec fails.
struct Indivisible;

impl Version {
    pub(super) fn new(codec: &KeyCodec, value: Value) -> Self {
        Self { route: codec.route.clone(), value }
    }

    /// Returns `false` if the key's codec was replaced since this version.
    pub(super) fn has_codec(&self, codec: &KeyCodec) -> bool {
        Arc::ptr_eq(&self.route, &codec.route)
    }

    /// Returns the entries that differ from those of `earlier`, or `None` if the value cannot be split.
    pub(super) fn changes_since(&self, earlier: Option<&Self>, codec: &KeyCodec) -> Option<Vec<EntryChange>> {
        let paths = match earlier {
            None => self.value.paths()?,
            Some(earlier) if earlier.value.is_same(&self.value) => Vec::new(),
            Some(earlier) => match self.value.changed_paths(&earlier.value) {
                Some(changed) => changed,
                None => [earlier.value.paths()?, self.value.paths()?].concat(),
            },
        };

        let mut changes = Vec::new();
        for path in BTreeSet::from_iter(paths) {
            let before = earlier.map_or(Ok(None), |earlier| earlier.entry(&path, codec)).ok()?;
            let after = self.entry(&path, codec).ok()?;
            if before != after {
                changes.push(EntryChange { path, before, after });
            }
        }
        Some(changes)
    }

    fn entry(&self, path: &str, codec: &KeyCodec) -> Result<Option<EntryDigest>, Indivisible> {
        let part = self.value.part_at(&[path]).ok_or(Indivisible)?;
        if !part.paths().ok_or(Indivisible)?.iter().any(|held| held == path) {
            return Ok(None);
        }
        let bytes = codec.encode(&part).map_err(|_| Indivisible)?;
        Ok(Some(EntryDigest { digest: digest_of([path.as_bytes(), &bytes]) as u64, size: bytes.len() }))
    }
}

/// The sum of the digests of a map's entries.
pub(crate) struct EntrySum {
    version: Version,
    pub(super) sum: u64,
    /// The bytes that were hashed for this version.
    pub(super) hashed_bytes: usize,
    /// The bytes of entries that may still change before the map must be measured again.
    pub(super) unmeasured_room: usize,
    /// The bound on the key's size above which the map must be measured again.
    pub(super) max_size_bound: usize,
}

impl EntrySum {
    /// Returns the sum for `value`, by updating an `earlier` one if there is any. Returns `None` if the type cannot
    /// list its changes, because hashing its whole encoding is then quicker.
    pub(super) fn of(codec: &KeyCodec, value: Value, earlier: Option<Self>) -> Option<Self> {
        value.changed_paths(&value)?;
        let version = Version::new(codec, value);
        let earlier = earlier.filter(|earlier| earlier.version.has_codec(codec));
        let changes = version.changes_since(earlier.as_ref().map(|earlier| &earlier.version), codec)?;

        let mut next = match earlier {
            Some(earlier) => Self { version, hashed_bytes: 0, ..earlier },
            None => Self { version, sum: 0, hashed_bytes: 0, unmeasured_room: 0, max_size_bound: 0 },
        };
        for change in changes {
            let before = change.before.unwrap_or_default();
            let after = change.after.unwrap_or_default();
            next.sum = next.sum.wrapping_sub(before.digest).wrapping_add(after.digest);
            next.hashed_bytes += before.size + after.size;
        }
        next.unmeasured_room = next.unmeasured_room.saturating_sub(next.hashed_bytes);
        Some(next)
    }
}
