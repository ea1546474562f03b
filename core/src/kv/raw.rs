//! Raw values: any bytes with Consul's flags, held in a map of JSON values so that they need no codec of their own.
//!
//! The map has one entry, `{"raw": {"text": "…", "flags": 0}}`, with `base64` in place of `text` if the bytes are not
//! UTF-8. A single entry keeps concurrent writes from mixing.

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use serde::Deserialize;
use serde_json::{Value as Json, json};

use super::types::lww_map::LwwMap;
use super::value::{Mergeable as _, Value};
use crate::clock::Now;

/// The name of the map's entry.
const ENTRY: &str = "raw";

/// The content of a raw key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RawValue {
    /// The bytes, which may be empty.
    pub bytes: Vec<u8>,
    /// The number that Consul stores with each key for its clients.
    pub flags: u64,
}

#[derive(Deserialize)]
struct StoredMap {
    raw: StoredEntry,
}

#[derive(Deserialize)]
struct StoredEntry {
    value: Fields,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Fields {
    text: Option<String>,
    base64: Option<String>,
    flags: u64,
}

impl RawValue {
    /// Returns `None` if `value` holds anything but a raw value.
    #[must_use]
    pub fn of(value: &Value) -> Option<Self> {
        let map = value.downcast_ref::<LwwMap<Json>>().filter(|map| map.stamp(ENTRY).is_some() && map.len() == 1)?;
        // `LwwMap::get` would keep the decoded entry in the store's memory.
        let stored: StoredMap = serde_json::from_slice(&serde_json::to_vec(map).ok()?).ok()?;
        let Fields { text, base64, flags } = stored.raw.value;
        let bytes = match (text, base64) {
            (Some(text), None) => text.into_bytes(),
            (None, Some(base64)) => BASE64_STANDARD.decode(base64).ok()?,
            _ => return None,
        };
        Some(Self { bytes, flags })
    }

    /// Returns `map` with this value written to it.
    #[must_use]
    pub fn written_to(&self, mut map: LwwMap<Json>, now: Now) -> Value {
        let fields = match std::str::from_utf8(&self.bytes) {
            Ok(text) => json!({ "flags": self.flags, "text": text }),
            Err(_) => json!({ "base64": BASE64_STANDARD.encode(&self.bytes), "flags": self.flags }),
        };
        map.insert(now, ENTRY, fields);
        Value::new(map)
    }

    /// Like [`RawValue::written_to`], but also removes the other entries of `map`.
    #[must_use]
    pub fn replacing(&self, mut map: LwwMap<Json>, now: Now) -> Value {
        let mut live = map.clone();
        live.remove_tombstones(None);
        for name in live.content().iter().filter(|name| *name != ENTRY) {
            map.remove(now, name);
        }
        self.written_to(map, now)
    }
}
