//! The reads and writes that the state machine requests, one at a time.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;

use super::record::Record;
use crate::kv::codec::{CodecError, Codecs, Route, Scope};
use crate::kv::gossip::state::slot::Slot;

/// An operation on the disk.
#[derive(Debug)]
pub enum Task {
    /// Checks the disk, and responds with [`Outcome::Opened`].
    Open,
    /// Reads some pairs in key order, and responds with [`Outcome::Read`].
    Read {
        /// The keys to read.
        keys: Selection,
        /// The last key that was read, or the empty string.
        after: String,
    },
    /// Writes and syncs a batch atomically, and responds with [`Outcome::Written`].
    Write(Batch),
    /// Leaves a trace that there are unsaved changes, even on a full disk, and responds with [`Outcome::Written`]. The
    /// next batch with records removes it.
    Trace,
}

/// The result of a [`Task`].
#[derive(Debug)]
pub enum Outcome {
    /// The disk's records. A new disk has none.
    Opened(Vec<Record>),
    /// Encoded pairs by key, or none after the last one. Both pairs of a [`Row`] are in the same result.
    Read(Vec<(String, Bytes)>),
    /// The batch will survive a power cut.
    Written,
    /// The task failed for this reason, and can be repeated.
    Failed(String),
    /// The disk was damaged and is empty now. The text says what became of it.
    Lost(String),
}

/// The keys of a scope, without those of narrower registrations.
#[derive(Clone, Debug)]
pub struct Selection {
    /// All selected keys start with the name of this scope, and have its codec.
    pub scope: Scope,
    pub(crate) codecs: Arc<Codecs>,
}

impl Selection {
    /// Returns `true` if the key is selected.
    #[must_use]
    pub fn contains(&self, key: &str) -> bool {
        Scope::shared_by(&self.codecs, key).is_some_and(|scope| *scope == self.scope)
    }
}

/// Changes to the disk, in the order of the fields.
#[derive(Debug, Default)]
pub struct Batch {
    /// The keys to remove.
    pub replaced: Vec<Replaced>,
    /// The changed keys.
    pub rows: Vec<Row>,
    /// Each record replaces the one with the same scope.
    pub records: Vec<Record>,
}

/// Keys on the disk that were not merged.
#[derive(Clone, Debug)]
pub struct Replaced {
    /// The keys.
    pub keys: Selection,
    /// Their record.
    pub record: Record,
    /// The name of the file to copy them to first, if they must be kept.
    pub file: Option<String>,
}

/// The state of a key. It shares its value with the store, so it can be encoded on another thread.
pub struct Row {
    /// The key.
    pub key: Arc<str>,
    /// A further encoded pair with the key's tombstones that belong to no content. It must be stored apart, and
    /// read after the key's own pair.
    pub keyless: Option<Bytes>,
    pub(crate) route: Arc<Route>,
    pub(crate) slot: Option<Slot>,
}

impl Row {
    /// Returns the id of the key's codec.
    #[must_use]
    pub fn codec(&self) -> &str {
        &self.route.id
    }

    /// Returns the encoded pair, or `None` if the key was purged.
    ///
    /// # Errors
    /// Returns the codec's error.
    pub fn encode(&self) -> Result<Option<Bytes>, CodecError> {
        self.slot.as_ref().map(|slot| Ok(slot.pair()?.to_bytes())).transpose()
    }
}

impl fmt::Debug for Row {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Row").field("key", &self.key).finish_non_exhaustive()
    }
}
