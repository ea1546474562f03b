//! The value of a map entry, which keeps its encoding if it is JSON or was written with another version of its type.

use std::borrow::Cow;
use std::cmp::Ordering;
use std::fmt;
use std::sync::Arc;

use serde::ser::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::Value as Json;

use crate::kv::encoding::source::Original;
use crate::kv::encoding::{added_defaults, sink, structure};
use crate::kv::json::EncodedJson;

/// A value of type `V`.
#[derive(Clone)]
pub(super) enum SlotValue<V> {
    Plain(V),
    /// Exists only if `V` is [`serde_json::Value`].
    Encoded(Arc<Encoded<V>>),
    /// Exists only in values that this node's type would not encode to the same bytes again.
    Original(Box<Original<Self>>),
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

impl From<SlotValue<EncodedJson>> for SlotValue<Json> {
    fn from(value: SlotValue<EncodedJson>) -> Self {
        match value {
            SlotValue::Plain(json) => json.into(),
            SlotValue::Encoded(encoded) => encoded.json.copy().into(),
            SlotValue::Original(original) => {
                let Original { bytes, decoded } = *original;
                Self::Original(Box::new(Original { bytes, decoded: decoded.map(Self::from) }))
            }
        }
    }
}

impl<V> SlotValue<V> {
    /// Returns the value, unless it is undecodable. A JSON value is decoded on first use, and the result is cached for
    /// the life of the entry.
    pub(super) fn get(&self) -> Option<&V> {
        match self {
            Self::Plain(value) => Some(value),
            Self::Encoded(encoded) => Some((encoded.tree)(&encoded.json)),
            Self::Original(_) => self.readable()?.get(),
        }
    }

    /// Returns the value as this node's type sees it, without its writer's bytes, or `None` if it is undecodable.
    pub(super) fn readable(&self) -> Option<&Self> {
        match self {
            Self::Original(original) => original.decoded.as_ref().ok(),
            _ => Some(self),
        }
    }
}

impl<V: Serialize> SlotValue<V> {
    /// Returns the CBOR encoding. It is empty if the value fails to encode. Such a value cannot be sent either, so only
    /// one replica can hold it.
    pub(super) fn encoding(&self) -> Cow<'_, [u8]> {
        match self {
            Self::Plain(value) => Cow::Owned(sink::encode(value).unwrap_or_default()),
            Self::Encoded(encoded) => Cow::Borrowed(encoded.json.bytes()),
            Self::Original(original) => Cow::Borrowed(&original.bytes),
        }
    }

    /// Orders two values that have the same stamp.
    pub(super) fn break_tie(&self, other: &Self) -> Ordering {
        let order = structure::compare(&self.encoding(), &other.encoding());
        match order {
            Ordering::Greater if added_defaults::are_ignored() && self.is_copy_of(other) => Ordering::Equal,
            Ordering::Less if added_defaults::are_ignored() && other.is_copy_of(self) => Ordering::Equal,
            _ => order,
        }
    }

    /// Returns `true` if decoding `original` and encoding the result gives this value's bytes.
    fn is_copy_of(&self, original: &Self) -> bool {
        original.readable().is_some_and(|decoded| decoded.encoding() == self.encoding())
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
            (Self::Original(one), Self::Original(other)) if one.bytes == other.bytes => true,
            _ => self.readable().is_some_and(|one| Some(one) == other.readable()),
        }
    }
}

impl<V: fmt::Debug> fmt::Debug for SlotValue<V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Plain(value) => value.fmt(f),
            Self::Encoded(encoded) => encoded.peek(|value| value.fmt(f)),
            Self::Original(original) => match &original.decoded {
                Ok(value) => value.fmt(f),
                Err(reason) => write!(f, "<undecodable: {reason}>"),
            },
        }
    }
}

impl<V: Serialize> Serialize for SlotValue<V> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Original { bytes, decoded } = match self {
            Self::Plain(value) => return value.serialize(serializer),
            Self::Encoded(encoded) => return encoded.json.serialize(serializer),
            Self::Original(original) => &**original,
        };
        match decoded {
            _ if sink::accepts_bytes::<S>() => {
                let decoded = decoded.as_ref().map(|_| ()).map_err(Arc::clone);
                sink::write_bytes(serializer, Original { bytes: bytes.clone(), decoded })
            }
            Ok(value) => value.serialize(serializer),
            Err(_) => {
                serde_cbor::from_slice::<serde_cbor::Value>(bytes).map_err(S::Error::custom)?.serialize(serializer)
            }
        }
    }
}

impl<'de, V: Deserialize<'de>> Deserialize<'de> for SlotValue<V> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        V::deserialize(deserializer).map(Self::Plain)
    }
}
