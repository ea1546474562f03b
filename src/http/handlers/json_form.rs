//! The JSON form of a stored value in a response.

use annulus_core::kv::types::lww_map::LWW_MAP_CODEC;
use annulus_core::kv::{Codec, CodecError, LwwMap, Value};
use serde::Serialize;
use serde_json::Value as Json;

/// A stored value in a form that serialises to the same JSON as [`Codec::to_json`] returns.
#[derive(Serialize)]
#[serde(untagged)]
pub(crate) enum JsonForm {
    /// A map of JSON values. It is serialised directly, because a `serde_json::Value` tree could take 100 times as much
    /// memory.
    Map(LwwMap<Json>),
    Tree(Json),
}

impl JsonForm {
    pub(crate) fn of(codec: &dyn Codec, value: &Value) -> Result<Self, CodecError> {
        match value.downcast_ref::<LwwMap<Json>>().filter(|_| codec.id() == LWW_MAP_CODEC) {
            Some(map) => Ok(Self::Map(map.clone())),
            None => codec.to_json(value).map(Self::Tree),
        }
    }
}
