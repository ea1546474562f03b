//! The field that Annulus adds to dskit's pair. Other programs and earlier versions skip it.

use std::ops::Deref;

use bytes::Bytes;
use prost::Message;

use super::{KeyValuePair, PairError};

/// A pair with the added field.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ExtendedPair {
    pub(crate) pair: KeyValuePair,
    /// The time of the last delete before a live key's creation, in milliseconds since the Unix epoch, or 0 if unknown.
    pub(crate) cutoff_millis: i64,
}

/// The field's encoding, which follows that of the pair. The high tag leaves room for dskit's future fields.
#[derive(Message)]
struct Extension {
    #[prost(int64, tag = "1001")]
    cutoff_millis: i64,
}

impl ExtendedPair {
    /// Like [`KeyValuePair::from_bytes`]. A field of another type under the same tag is skipped.
    pub(crate) fn from_bytes(bytes: Bytes) -> Result<Self, PairError> {
        let pair = KeyValuePair::from_bytes(bytes.clone())?;
        Ok(Self { pair, cutoff_millis: Extension::decode(bytes).unwrap_or_default().cutoff_millis })
    }

    pub(crate) fn to_bytes(&self) -> Bytes {
        let (mut bytes, extension) = (self.pair.encode_to_vec(), Extension { cutoff_millis: self.cutoff_millis });
        bytes.reserve_exact(extension.encoded_len());
        bytes.extend(extension.encode_to_vec());
        bytes.into()
    }
}

impl Deref for ExtendedPair {
    type Target = KeyValuePair;

    fn deref(&self) -> &KeyValuePair {
        &self.pair
    }
}
