//! Entries that a node holds but cannot decode, and the check that keeps a write from adding any.

use super::codec::{Codec, CodecError};
pub use super::value::Undecodable;
use super::value::Value;

/// Returns the undecodable entries of a value that came from a store.
#[must_use]
pub fn entries_of(value: &Value) -> Option<&Undecodable> {
    value.undecodable()
}

/// Checks that `bytes`, the encoding of a `value` that is about to be written, can be decoded. Other writers' entries
/// that the value only carries along are exempt.
///
/// # Errors
/// Returns the reason why the bytes do not decode.
pub fn check_write(codec: &dyn Codec, value: &Value, bytes: &[u8]) -> Result<(), CodecError> {
    match codec.decode_partly(bytes, None)?.undecodable() {
        Some(found) if value.undecodable().is_none_or(|carried| carried.count < found.count) => {
            Err(CodecError::new(codec.id(), found.to_string()))
        }
        _ => Ok(()),
    }
}
