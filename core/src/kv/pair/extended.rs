//! The fields that Annulus adds to dskit's pair. Other programs skip them.

use std::ops::Deref;

use bytes::Bytes;
use prost::Message;

use super::{KeyValuePair, PairError};

/// A pair with the added fields.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ExtendedPair {
    pub(crate) pair: KeyValuePair,
    pub(crate) added: Extension,
}

/// The added fields, whose encoding follows that of the pair. The high tags leave room for dskit's future fields.
#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct Extension {
    /// The time of the last delete before a live key's creation, in milliseconds since the Unix epoch, or 0 if unknown.
    #[prost(int64, tag = "1001")]
    pub(crate) cutoff_millis: i64,
    /// The Unix time in seconds before which the key's tombstones may have been dropped.
    #[prost(int64, tag = "1002")]
    pub(crate) horizon_secs: i64,
    /// The tombstones that only the removal window keeps, encoded as a value.
    #[prost(bytes = "bytes", tag = "1003")]
    pub(crate) old_tombstones: Bytes,
    /// Whether the pair is a delete whose value was dropped.
    #[prost(bool, tag = "1004")]
    pub(crate) no_content: bool,
    /// The exact time of the delete or the cutoff, in microseconds from the start of its millisecond.
    #[prost(sint64, optional, tag = "1005")]
    pub(crate) delete_offset_micros: Option<i64>,
    /// How long before the key's latest creation its oldest content may have been written, in microseconds.
    #[prost(int64, tag = "1006")]
    pub(crate) span_micros: i64,
    /// In a request to confirm the pair, when the writer began to wait, in microseconds since the Unix epoch.
    #[prost(int64, tag = "1007")]
    pub(crate) asked_micros: i64,
    /// The key's [keyless tombstones](crate::kv::gossip::merge::keyless), encoded as a value.
    #[prost(bytes = "bytes", tag = "1008")]
    pub(crate) keyless_tombstones: Bytes,
}

impl ExtendedPair {
    /// Like [`KeyValuePair::from_bytes`]. A field of another type under the same tag is skipped.
    pub(crate) fn from_bytes(bytes: Bytes) -> Result<Self, PairError> {
        let pair = KeyValuePair::from_bytes(bytes.clone())?;
        let has_more = bytes.len() > pair.encoded_len();
        let added = if has_more { Extension::decode(bytes).ok() } else { None };
        Ok(Self { pair, added: added.unwrap_or_default() })
    }

    /// Returns the pair of a key that the node does not know: a delete without a time, which no node applies.
    pub(crate) fn absent(key: &str, codec: &str) -> Self {
        let pair = KeyValuePair { key: key.to_owned(), codec: codec.to_owned(), deleted: true, ..Default::default() };
        Self { pair, added: Extension::default() }
    }

    /// Returns `true` for a pair from [`ExtendedPair::absent`].
    pub(crate) fn is_absent(&self) -> bool {
        self.deleted && self.update_time_millis == 0
    }

    /// Returns the length of [`ExtendedPair::to_bytes`].
    pub(crate) fn size(&self) -> usize {
        self.pair.encoded_len() + self.added.encoded_len()
    }

    pub(crate) fn to_bytes(&self) -> Bytes {
        let mut bytes = Vec::with_capacity(self.size());
        // Encoding fails only in a buffer that cannot grow.
        let _ = self.pair.encode(&mut bytes);
        let _ = self.added.encode(&mut bytes);
        bytes.into()
    }
}

impl Deref for ExtendedPair {
    type Target = KeyValuePair;

    fn deref(&self) -> &KeyValuePair {
        &self.pair
    }
}
