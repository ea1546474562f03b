//! The encoding of messages, replies, states and rows.

use serde::Serialize;
use serde::de::DeserializeOwned;

/// Encodes a message, reply or state as CBOR.
///
/// # Errors
/// Returns the error of the value's `Serialize` implementation.
pub fn to_payload(value: &impl Serialize) -> Result<Vec<u8>, String> {
    let mut payload = Vec::with_capacity(128);
    serde_cbor::to_writer(&mut payload, value).map_err(|error| error.to_string())?;
    Ok(payload)
}

/// Decodes a payload. Nesting is limited to 128 levels.
///
/// # Errors
/// Returns a description of the mismatch, which is shortened because it can quote the payload.
pub fn from_payload<T: DeserializeOwned>(payload: &[u8]) -> Result<T, String> {
    serde_cbor::from_slice(payload).map_err(|error| error.to_string().chars().take(200).collect())
}
