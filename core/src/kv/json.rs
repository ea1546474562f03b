//! JSON values that stay encoded in memory.
//!
//! A tree of [`serde_json::Value`] takes up to 100 times the size of its encoding. `EncodedJson` holds the CBOR that
//! such a tree would encode to, and is read and written without building the tree.

mod canonical;
mod items;
mod numbers;
#[cfg(test)]
mod tests;

use std::sync::{Arc, LazyLock, OnceLock};

use serde::de::{DeserializeSeed, Error as _, IgnoredAny};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::Value as Json;

use self::canonical::Canonical;
use self::items::Items;
use super::encoding::sink;
use super::encoding::source::Original;
use super::pair::MAX_VALUE_LEN;

/// Maximum nesting depth of an entry's value. The CBOR decoder accepts 127 levels, of which the map takes two.
pub(super) const MAX_DEPTH: usize = 125;

/// Why a JSON text cannot be stored.
#[derive(Debug, thiserror::Error)]
pub enum JsonError {
    /// The text is not JSON.
    #[error("is not JSON: {0}")]
    Syntax(serde_json::Error),
    /// The text contains this number, which would be rounded.
    #[error(
        "contains the number {0}, which fits neither a 64-bit integer nor a double without rounding; write it as a \
         string"
    )]
    Inexact(String),
    /// The top level is not an object.
    #[error("must be an object: {{\"entry\": value, …}}")]
    NotAnObject,
    /// Peers could not decode the value.
    #[error("has an entry that is nested deeper than the limit of {MAX_DEPTH} levels")]
    TooDeep,
    /// The encoded value is too large.
    #[error("is too large when encoded; the limit is {MAX_VALUE_LEN} bytes")]
    TooLarge,
}

/// Checks that a text is one JSON value, and that parsing preserves all its numbers. Builds no tree.
///
/// # Errors
/// Returns [`JsonError::Syntax`] or [`JsonError::Inexact`].
pub fn check(text: &str) -> Result<(), JsonError> {
    serde_json::from_str::<IgnoredAny>(text).map_err(JsonError::Syntax)?;
    match numbers::of(text).find(|number| !numbers::is_preserved(number)) {
        Some(number) if number.len() > 60 => Err(JsonError::Inexact(format!("{number:.60}…"))),
        Some(number) => Err(JsonError::Inexact(number.to_owned())),
        None => Ok(()),
    }
}

/// Whether `serde_json` sorts keys and serialises numbers as numbers. Any crate in the program can change that by
/// enabling the feature `preserve_order` or `arbitrary_precision`. If this is `false`, values are converted through a
/// temporary tree.
static IS_STANDARD: LazyLock<bool> = LazyLock::new(|| {
    serde_cbor::to_vec(&serde_json::json!({ "b": 1, "a": 2 })).is_ok_and(|bytes| bytes == b"\xa2\x61a\x02\x61b\x01")
});

/// A JSON value as canonical CBOR.
pub(super) struct EncodedJson {
    bytes: Arc<[u8]>,
    /// The decoded value. It is built the first time that the application reads the value by reference.
    tree: OnceLock<Box<Json>>,
}

impl EncodedJson {
    pub(super) fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Returns the tree, and keeps it for later calls.
    pub(super) fn tree(&self) -> &Json {
        self.tree.get_or_init(|| Box::new(self.to_tree()))
    }

    /// Builds the tree without keeping it.
    pub(super) fn to_tree(&self) -> Json {
        // Neither conversion can fail, because the bytes were encoded from a valid value.
        match *IS_STANDARD {
            true => serde_json::to_value(Items::new(&self.bytes)).unwrap_or_default(),
            false => serde_cbor::from_slice(&self.bytes).unwrap_or_default(),
        }
    }

    /// Returns a copy without the tree.
    pub(super) fn copy(&self) -> Self {
        Self { bytes: self.bytes.clone(), tree: OnceLock::new() }
    }

    /// Returns `true` for a short scalar, whose tree takes no more memory than its encoding.
    pub(super) fn is_small(&self) -> bool {
        self.bytes.len() <= 64 && !matches!(self.bytes.first(), Some(0x80..=0xbf))
    }

    /// Returns `true` if the value is nested deeper than [`MAX_DEPTH`].
    pub(super) fn is_too_deep(&self) -> bool {
        const TWO_LEVELS: &[u8] = &[0x81, 0x81];
        self.bytes.len() > MAX_DEPTH
            && serde_cbor::from_slice::<IgnoredAny>(&[TWO_LEVELS, self.bytes()].concat()).is_err()
    }
}

impl Serialize for EncodedJson {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if sink::accepts_bytes::<S>() {
            return sink::write_bytes(serializer, Original { bytes: self.bytes.clone(), decoded: Ok(()) });
        }
        match *IS_STANDARD {
            true => Items::new(&self.bytes).serialize(serializer),
            false => self.to_tree().serialize(serializer),
        }
    }
}

impl<'de> Deserialize<'de> for EncodedJson {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let mut bytes = Vec::with_capacity(sink::FIRST_CAPACITY);
        match *IS_STANDARD {
            true => Canonical::value(&mut bytes).deserialize(deserializer)?,
            false => serde_cbor::to_writer(&mut bytes, &Json::deserialize(deserializer)?).map_err(D::Error::custom)?,
        }
        Ok(Self { bytes: bytes.into(), tree: OnceLock::new() })
    }
}
