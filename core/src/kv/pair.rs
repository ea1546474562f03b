//! The wire format of gossiped keys. A user message holds one `KeyValuePair`, and a push/pull state holds many.
//!
//! The layout matches dskit's `memberlist` package. A user message is the protobuf encoding of one pair. The user state
//! of a push/pull is a sequence of pairs, each prefixed with its length as a big-endian `u32`. It has no count and no
//! checksum.
//!
//! ```
//! use annulus_core::kv::pair::{KeyValuePair, append_state, read_state};
//!
//! let pair =
//!     KeyValuePair { key: "ring".into(), value: vec![0].into(), codec: "ringDesc".into(), ..Default::default() };
//! let mut state = bytes::BytesMut::new();
//! append_state(&mut state, &pair.to_bytes());
//! let back: Vec<_> = read_state(state.freeze(), 10).collect::<Result<_, _>>().unwrap();
//! assert_eq!(back, [pair]);
//! ```

mod extended;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use prost::Message;

pub(crate) use self::extended::{ExtendedPair, Extension};

/// Maximum key length, in bytes.
pub const MAX_KEY_LEN: usize = 512;

/// Maximum size of an encoded value, in bytes (16 MiB).
pub const MAX_VALUE_LEN: usize = 16 << 20;

/// Maximum length of a codec id, in bytes.
pub const MAX_CODEC_LEN: usize = 128;

/// Maximum size of an encoded pair: the field limits plus room for tags, lengths and future fields.
pub const MAX_PAIR_LEN: usize = MAX_VALUE_LEN + MAX_KEY_LEN + MAX_CODEC_LEN + 1024;

/// Size of the length prefix of each pair in a state, in bytes.
pub const STATE_FRAME: usize = 4;

/// One key in its wire format (dskit: `memberlist.KeyValuePair`).
#[derive(Clone, PartialEq, Eq, Message)]
pub struct KeyValuePair {
    /// The key.
    #[prost(string, tag = "1")]
    pub key: String,
    /// The encoded value or delta.
    #[prost(bytes = "bytes", tag = "2")]
    pub value: Bytes,
    /// Id of the codec that encoded the value.
    #[prost(string, tag = "3")]
    pub codec: String,
    /// Whether the key is deleted.
    #[prost(bool, tag = "4")]
    pub deleted: bool,
    /// When the key was last deleted or created, in milliseconds since the Unix epoch, or 0 if unknown.
    #[prost(int64, tag = "5")]
    pub update_time_millis: i64,
}

/// An error from decoding a pair. No part of the pair was used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum PairError {
    /// The pair has zero bytes. It cannot hold a key, and accepting it would make a run of zeros look like data.
    #[error("the key-value pair is empty")]
    Empty,
    /// The bytes end inside a pair or its length.
    #[error("the push/pull state ends inside a key-value pair: {missing} bytes are missing")]
    Truncated {
        /// The number of missing bytes, as far as it is known.
        missing: usize,
    },
    /// A field is longer than its limit, or the key is empty.
    #[error("the {field} has {len} bytes, but must have {min} to {max}")]
    Length {
        /// The name of the field.
        field: &'static str,
        /// The actual length.
        len: usize,
        /// The minimum length.
        min: usize,
        /// The maximum length.
        max: usize,
    },
    /// The state has more pairs than the limit.
    #[error("the push/pull state has more than {limit} key-value pairs")]
    TooMany {
        /// The limit.
        limit: usize,
    },
    /// The bytes are not a protobuf encoding of a pair.
    #[error("not a key-value pair: {0}")]
    Protobuf(String),
}

const fn check_len(field: &'static str, len: usize, min: usize, max: usize) -> Result<(), PairError> {
    if len < min || len > max { Err(PairError::Length { field, len, min, max }) } else { Ok(()) }
}

/// Checks the length of a key.
///
/// # Errors
/// Returns [`PairError::Length`] unless the key has 1 to [`MAX_KEY_LEN`] bytes.
pub const fn check_key(key: &str) -> Result<(), PairError> {
    check_len("key", key.len(), 1, MAX_KEY_LEN)
}

impl KeyValuePair {
    /// Decodes the payload of a user message, or one pair of a state. The value shares the memory of `bytes`.
    ///
    /// # Errors
    /// Returns [`PairError`] if the pair is malformed or exceeds a limit. Unknown fields are skipped.
    pub fn from_bytes(bytes: Bytes) -> Result<Self, PairError> {
        if bytes.is_empty() {
            return Err(PairError::Empty);
        }
        check_len("pair", bytes.len(), 1, MAX_PAIR_LEN)?;
        let pair = Self::decode(bytes).map_err(|error| PairError::Protobuf(error.to_string()))?;
        check_key(&pair.key)?;
        check_len("value", pair.value.len(), 0, MAX_VALUE_LEN)?;
        check_len("codec id", pair.codec.len(), 0, MAX_CODEC_LEN)?;
        Ok(pair)
    }

    /// Encodes the pair, with fields in ascending order and zero values omitted.
    #[must_use]
    pub fn to_bytes(&self) -> Bytes {
        self.encode_to_vec().into()
    }
}

/// Appends an encoded pair to the user state of a push/pull. Returns `false` and appends nothing if the pair is empty
/// or longer than [`MAX_PAIR_LEN`], because receivers would reject it.
pub fn append_state(state: &mut BytesMut, pair: &[u8]) -> bool {
    let Some(len) = u32::try_from(pair.len()).ok().filter(|_| (1..=MAX_PAIR_LEN).contains(&pair.len())) else {
        return false;
    };
    state.reserve(STATE_FRAME + pair.len());
    state.put_u32(len);
    state.put_slice(pair);
    true
}

/// Returns an iterator over at most `max_pairs` pairs of a push/pull's user state.
///
/// Pairs before an error are still returned. A framing error (truncation, zero length, too many pairs) ends the
/// iteration, because the rest cannot be trusted. A correctly framed pair that fails to decode yields an error, and
/// iteration continues.
#[must_use]
pub const fn read_state(state: Bytes, max_pairs: usize) -> StatePairs {
    StatePairs { rest: state, left: max_pairs, limit: max_pairs }
}

/// The pairs of a push/pull state; see [`read_state`].
#[derive(Clone, Debug)]
pub struct StatePairs {
    rest: Bytes,
    left: usize,
    limit: usize,
}

impl StatePairs {
    /// Iterates over the remaining pairs, including the fields that Annulus adds.
    pub(crate) fn extended(&mut self) -> impl Iterator<Item = Result<ExtendedPair, PairError>> {
        std::iter::from_fn(|| Some(self.next_frame()?.and_then(ExtendedPair::from_bytes)))
    }

    fn next_frame(&mut self) -> Option<Result<Bytes, PairError>> {
        (!self.rest.is_empty()).then(|| self.frame().inspect_err(|_| self.rest = Bytes::new()))
    }

    fn frame(&mut self) -> Result<Bytes, PairError> {
        if self.left == 0 {
            return Err(PairError::TooMany { limit: self.limit });
        }
        let Some(head) = self.rest.first_chunk::<4>() else {
            return Err(PairError::Truncated { missing: 4 - self.rest.len() });
        };
        let len = usize::try_from(u32::from_be_bytes(*head)).unwrap_or(usize::MAX);
        if len == 0 {
            return Err(PairError::Empty);
        }
        let present = self.rest.len() - 4;
        if len > present {
            return Err(PairError::Truncated { missing: len - present });
        }
        self.rest.advance(4);
        self.left -= 1;
        Ok(self.rest.split_to(len))
    }
}

impl Iterator for StatePairs {
    type Item = Result<KeyValuePair, PairError>;

    fn next(&mut self) -> Option<Self::Item> {
        Some(self.next_frame()?.and_then(KeyValuePair::from_bytes))
    }
}

#[cfg(test)]
mod tests;
