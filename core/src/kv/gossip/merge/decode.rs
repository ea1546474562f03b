//! Decodes the value in a pair.

use super::outcome::Rejection;
use crate::kv::codec::Codec;
use crate::kv::value::Value;

/// Decodes a value. Empty input is treated as the Snappy block of an empty message, as dskit's receivers do, although
/// dskit's protobuf codecs never produce empty output.
pub(crate) fn decode(codec: &dyn Codec, bytes: &[u8], stored: Option<&Value>) -> Result<Value, Rejection> {
    let decoded = match codec.decode_partly(bytes, stored) {
        Err(error) if bytes.is_empty() && error.panicked().is_none() => codec.decode(&[0]),
        decoded => decoded,
    };
    decoded.map_err(|error| if error.panicked().is_some() { Rejection::Panicked } else { Rejection::Value })
}
