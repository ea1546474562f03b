//! Decodes and edits maps of JSON values without building the values' trees.

use std::fmt;
use std::sync::Arc;

use serde::de::{Error as _, MapAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::Value as Json;

use super::slot_value::SlotValue;
use super::{LwwMap, Slot};
use crate::clock::Now;
use crate::kv::json::{EncodedJson, JsonError};
use crate::kv::pair::MAX_VALUE_LEN;

/// A map whose values stay encoded. It equals the result of the map's own `Deserialize`.
pub(in crate::kv) struct EncodedMap(LwwMap<Json>);

impl<'de> Deserialize<'de> for EncodedMap {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let mut entries = Vec::new();
        deserializer.deserialize_map(EachEntry::new(|key, slot: Slot<EncodedJson>| {
            entries.push((key, Arc::new(Slot { value: slot.value.map(SlotValue::<Json>::from), stamp: slot.stamp })));
            true
        }))?;
        Ok(Self(LwwMap { entries: entries.into_iter().collect() }))
    }
}

impl From<EncodedMap> for LwwMap<Json> {
    fn from(map: EncodedMap) -> Self {
        map.0
    }
}

/// Changes to the entries of a map of JSON values.
#[derive(Debug)]
pub struct JsonEdit(Vec<(Arc<str>, SlotValue<Json>)>);

impl JsonEdit {
    /// Parses `{"entry": value}`, in which null removes an entry. Call [`check`](crate::kv::json::check) first.
    ///
    /// # Errors
    /// Fails if the text is not an object, or if peers could not decode its entries.
    pub fn parse(text: &str) -> Result<Self, JsonError> {
        /// The encoded size of a slot without its value: a map, two field names and a stamp.
        const SLOT: usize = 22;
        /// The maximum size of the CBOR header of a map or a key, in bytes.
        const HEAD: usize = 5;

        let mut entries = Vec::new();
        let mut size = HEAD;
        let mut refused = None;
        let mut deserializer = serde_json::Deserializer::from_str(text);
        let parsed = deserializer.deserialize_map(EachEntry::new(|key: Arc<str>, value: EncodedJson| {
            size += if key.len() < 24 { 1 } else { HEAD } + key.len() + SLOT + value.bytes().len();
            if size > MAX_VALUE_LEN {
                refused = Some(JsonError::TooLarge);
            } else if value.is_too_deep() {
                refused = Some(JsonError::TooDeep);
            } else {
                entries.push((key, SlotValue::from(value)));
            }
            refused.is_none()
        }));
        match (refused, parsed.and_then(|()| deserializer.end())) {
            (Some(refused), _) => Err(refused),
            (None, Err(error)) if error.is_data() => Err(JsonError::NotAnObject),
            (None, Err(error)) => Err(JsonError::Syntax(error)),
            (None, Ok(())) => Ok(Self(entries)),
        }
    }

    /// Writes and removes the entries. Entries that the edit does not list are kept.
    pub fn apply(&self, map: &mut LwwMap<Json>, now: Now) {
        for (key, value) in &self.0 {
            match value {
                SlotValue::Plain(Json::Null) => map.write(now, key.clone(), None),
                value => map.write(now, key.clone(), Some(value.clone())),
            }
        }
    }
}

/// Passes each entry of a map to a function, and fails if that returns `false`.
struct EachEntry<'a, T>(Box<dyn FnMut(Arc<str>, T) -> bool + 'a>);

impl<'a, T> EachEntry<'a, T> {
    fn new(accept: impl FnMut(Arc<str>, T) -> bool + 'a) -> Self {
        Self(Box::new(accept))
    }
}

impl<'de, T: Deserialize<'de>> Visitor<'de> for EachEntry<'_, T> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a map")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut map: A) -> Result<(), A::Error> {
        while let Some((key, value)) = map.next_entry::<String, T>()? {
            if !(self.0)(key.into(), value) {
                return Err(A::Error::custom("the entry was refused"));
            }
        }
        Ok(())
    }
}
