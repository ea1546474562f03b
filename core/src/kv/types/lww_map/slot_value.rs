//! The value of a map entry, which stays encoded if it is JSON.

use std::borrow::Cow;
use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::Value as Json;

use crate::kv::json::EncodedJson;

/// A value of type `V`.
#[derive(Clone)]
pub(super) enum SlotValue<V> {
    Plain(V),
    /// Exists only if `V` is [`serde_json::Value`].
    Encoded(Arc<Encoded<V>>),
}

pub(super) struct Encoded<V> {
    json: EncodedJson,
    /// Always [`EncodedJson::tree`]. Storing it as a function pointer lets generic code return a `&V` without a trait
    /// bound on `V`.
    tree: fn(&EncodedJson) -> &V,
}

impl<V> Encoded<V> {
    /// Calls `f` with a temporary tree.
    fn peek<R>(&self, f: impl FnOnce(&V) -> R) -> R {
        f((self.tree)(&self.json.copy()))
    }
}

impl From<EncodedJson> for SlotValue<Json> {
    fn from(json: EncodedJson) -> Self {
        match json.is_small() {
            true => Self::Plain(json.to_tree()),
            false => Self::Encoded(Arc::new(Encoded { json, tree: EncodedJson::tree })),
        }
    }
}

impl<V> SlotValue<V> {
    /// Returns the value. An encoded value is decoded on first use, and the result is cached for the life of the entry.
    pub(super) fn get(&self) -> &V {
        match self {
            Self::Plain(value) => value,
            Self::Encoded(encoded) => (encoded.tree)(&encoded.json),
        }
    }
}

impl<V: Serialize> SlotValue<V> {
    /// Returns the CBOR encoding, or `None` if the value fails to encode. Such a value cannot be sent either, so only
    /// one replica can hold it.
    pub(super) fn encoding(&self) -> Option<Cow<'_, [u8]>> {
        match self {
            Self::Plain(value) => serde_cbor::to_vec(value).ok().map(Cow::Owned),
            Self::Encoded(encoded) => Some(Cow::Borrowed(encoded.json.bytes())),
        }
    }
}

impl<V: PartialEq> PartialEq for SlotValue<V> {
    fn eq(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Plain(one), Self::Plain(other)) => one == other,
            (Self::Encoded(one), Self::Encoded(other)) => one.json.bytes() == other.json.bytes(),
            (Self::Plain(plain), Self::Encoded(encoded)) | (Self::Encoded(encoded), Self::Plain(plain)) => {
                encoded.peek(|value| value == plain)
            }
        }
    }
}

impl<V: fmt::Debug> fmt::Debug for SlotValue<V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Plain(value) => value.fmt(f),
            Self::Encoded(encoded) => encoded.peek(|value| value.fmt(f)),
        }
    }
}

impl<V: Serialize> Serialize for SlotValue<V> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::Plain(value) => value.serialize(serializer),
            Self::Encoded(encoded) => encoded.json.serialize(serializer),
        }
    }
}

impl<'de, V: Deserialize<'de>> Deserialize<'de> for SlotValue<V> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        V::deserialize(deserializer).map(Self::Plain)
    }
}
