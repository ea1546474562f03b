//! Reads, writes and watches keys as bytes, for the parameter `raw`.

use annulus_core::clock::Now;
use annulus_core::kv::raw::RawValue;
use annulus_core::kv::{KeyChange, Value};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;

use super::{JsonMap, StoreChange, json_map};
use crate::http::error::ApiError;
use crate::http::handlers::json_form::JsonForm;
use crate::http::response::{Response, buffered};

pub(super) fn response(value: &Value) -> Result<Response, ApiError> {
    Ok(buffered("application/octet-stream", read(value)?.bytes))
}

/// Converts a change for a watcher. A value that is not raw is sent as null with a version.
pub(super) fn show(change: &KeyChange) -> StoreChange {
    let raw = change.entry.as_ref().and_then(|entry| RawValue::of(&entry.value));
    StoreChange::new(change, raw.map(|raw| JsonForm::Tree(BASE64_STANDARD.encode(raw.bytes).into())))
}

/// Replaces the bytes of a key and keeps its flags. Fails if the key has other content.
pub(super) fn write(current: Option<&Value>, bytes: &[u8], now: Now) -> Result<Value, ApiError> {
    let map = json_map(current)?;
    let flags = match current {
        Some(value) if !map.is_empty() => read(value)?.flags,
        _ => 0,
    };
    Ok(RawValue { bytes: bytes.to_vec(), flags }.written_to(map, now))
}

/// Returns the map that a write of JSON entries has produced. Fails if it would turn a raw value into other content.
pub(super) fn keep_readable(current: Option<&Value>, edited: JsonMap) -> Result<Value, ApiError> {
    let must_stay_raw = current.and_then(RawValue::of).is_some();
    let edited = Value::new(edited);
    if must_stay_raw && RawValue::of(&edited).is_none() {
        return Err(ApiError::conflict(
            "the key's value is raw; write it with --raw or raw=true, or delete the key before you write JSON",
        ));
    }
    Ok(edited)
}

fn read(value: &Value) -> Result<RawValue, ApiError> {
    RawValue::of(value).ok_or_else(|| ApiError::conflict("the key's value is not raw; omit --raw or raw=true"))
}
