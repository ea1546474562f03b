//! A codec for any mergeable value that serde can serialise. Uses CBOR on the wire and JSON for display.

mod records;
#[cfg(test)]
mod tests;

use std::any::TypeId;
use std::marker::PhantomData;

use serde::Serialize;
use serde::de::DeserializeOwned;

pub use self::records::RecordCodec;
use super::codec::{Codec, CodecError};
pub(crate) use super::encoding::added_defaults::ignoring_added_defaults;
use super::encoding::sink;
use super::encoding::source::{self, OnFailure};
use super::pair::MAX_VALUE_LEN;
use super::types::lww_map::json_map::EncodedMap;
use super::types::lww_map::{LATEST_MICROS, LWW_MAP_CODEC, LwwMap, LwwValue};
use super::value::{Mergeable, Value};

/// A codec that encodes values of type `T` as CBOR.
///
/// Replicas are sometimes compared by their bytes, so the encoding should be canonical. Use `BTreeMap` rather than
/// `HashMap` inside `T`.
///
/// The entries of each [`LwwMap`] and [`LwwRegister`](super::LwwRegister) inside `T` keep the bytes that they were
/// decoded from, including fields that this program does not know.
///
/// ```
/// # use annulus_core as annulus;
/// use annulus::kv::{CborCodec, Codec, LwwMap, Value};
///
/// let codec = CborCodec::<LwwMap<u32>>::new("my-app.limits");
/// let value = codec.parse_json(serde_json::json!({"burst": {"value": 10, "stamp": 1}}))?;
/// assert_eq!(value.downcast_ref::<LwwMap<u32>>().and_then(|map| map.get("burst")), Some(&10));
/// let bytes = codec.encode(&value)?;
/// assert_eq!(codec.to_json(&codec.decode(&bytes)?)?, codec.to_json(&value)?);
/// # Ok::<(), annulus_core::kv::CodecError>(())
/// ```
pub struct CborCodec<T> {
    id: String,
    value: PhantomData<fn() -> T>,
}

impl<T> CborCodec<T> {
    /// Creates a codec with the given id. The id is sent with every value, so all nodes must use the same id for the
    /// same type.
    pub fn new(id: impl Into<String>) -> Self {
        Self { id: id.into(), value: PhantomData }
    }

    fn error(&self, reason: impl ToString) -> CodecError {
        CodecError::new(&self.id, reason.to_string())
    }
}

impl<T: Mergeable> CborCodec<T> {
    fn typed<'a>(&self, value: &'a Value) -> Result<&'a T, CodecError> {
        value.downcast_ref().ok_or_else(|| self.error("the value has the wrong type"))
    }

    fn decode_with(
        &self,
        bytes: &[u8],
        decode: impl FnOnce(&[u8]) -> serde_cbor::Result<Value>,
    ) -> Result<Value, CodecError> {
        if bytes.len() > MAX_VALUE_LEN {
            return Err(
                self.error(format!("the value has {} bytes, more than the limit of {MAX_VALUE_LEN}", bytes.len()))
            );
        }
        // The decoder limits nesting to 128 levels, and serde caps allocations based on a declared length.
        decode(bytes).map_err(|error| self.error(error))
    }
}

impl<V: LwwValue> LwwMap<V> {
    /// Returns a CBOR codec for this map type, with the id `annulus.lwwmap`.
    ///
    /// Its JSON form shows the stamps: `{"entry": {"value": …, "stamp": …}}`, without `value` for a tombstone. For
    /// plain JSON use [`LwwMap::from_plain_json`].
    #[doc(hidden)]
    #[must_use]
    pub fn codec() -> CborCodec<Self> {
        CborCodec::new(LWW_MAP_CODEC)
    }
}

fn is_json<T: Mergeable>() -> bool {
    TypeId::of::<T>() == TypeId::of::<LwwMap<serde_json::Value>>()
}

/// Decodes an application's value.
fn decode_value<T>(bytes: &[u8], on_failure: OnFailure) -> serde_cbor::Result<Value>
where
    T: Mergeable + Serialize + DeserializeOwned,
{
    if is_json::<T>() { decode_json(bytes, on_failure) } else { decode_losslessly::<T, T>(bytes, on_failure) }
}

fn decode_json(bytes: &[u8], on_failure: OnFailure) -> serde_cbor::Result<Value> {
    decode_losslessly::<EncodedMap, LwwMap<serde_json::Value>>(bytes, on_failure)
}

/// Decodes a `T` by way of `Form`. Its entries keep their bytes only if that is needed to encode them again, so the
/// value takes no extra memory while all writers have the same type.
fn decode_losslessly<Form, T>(bytes: &[u8], on_failure: OnFailure) -> serde_cbor::Result<Value>
where
    Form: DeserializeOwned + Into<T>,
    T: Mergeable + Serialize,
{
    let with_originals = |on_failure| source::decode::<Form>(bytes, on_failure).map(Form::into);
    match serde_cbor::from_slice::<Form>(bytes).map(Form::into) {
        Ok(plain) if sink::encodes_to(&plain, bytes) => Ok(Value::new(plain)),
        // Entries must fail as they did in the first pass, or an untagged enum could select another variant. They
        // cannot be located if the application's type reads them through another format.
        Ok(plain) => Ok(Value::new(with_originals(OnFailure::Fail).unwrap_or(plain))),
        Err(error) if on_failure == OnFailure::Fail => Err(error),
        Err(_) => Ok(Value::partly_decoded(with_originals(OnFailure::Keep)?, sink::find_undecodable::<T>)),
    }
}

fn is_packable_json(bytes: &[u8]) -> bool {
    is_packable::<EncodedMap, LwwMap<serde_json::Value>>(bytes)
}

/// Drops the entries that a merge would not store as live ones, and checks that this leaves the same encoding.
fn is_packable<Form, T>(bytes: &[u8]) -> bool
where
    Form: DeserializeOwned + Into<T>,
    T: Mergeable + Serialize,
{
    let Ok(mut value) = serde_cbor::from_slice::<Form>(bytes).map(Form::into) else { return false };
    let has_stamps = value.retain_stamps(&mut |stamp| stamp < LATEST_MICROS);
    has_stamps && value.remove_tombstones(None) == 0 && !value.is_empty() && sink::encodes_to(&value, bytes)
}

impl<T: Mergeable + Serialize + DeserializeOwned> Codec for CborCodec<T> {
    fn id(&self) -> &str {
        &self.id
    }

    fn is_known_to_others(&self) -> bool {
        false
    }

    fn encode(&self, value: &Value) -> Result<Vec<u8>, CodecError> {
        sink::encode(self.typed(value)?).map_err(|error| self.error(error))
    }

    fn decode(&self, bytes: &[u8]) -> Result<Value, CodecError> {
        self.decode_with(bytes, |bytes| decode_value::<T>(bytes, OnFailure::Fail))
    }

    fn decode_partly(&self, bytes: &[u8], _: Option<&Value>) -> Result<Value, CodecError> {
        self.decode_with(bytes, |bytes| decode_value::<T>(bytes, OnFailure::Keep))
    }

    fn is_packable(&self, bytes: &[u8]) -> bool {
        if is_json::<T>() { is_packable_json(bytes) } else { is_packable::<T, T>(bytes) }
    }

    fn empty(&self) -> Option<Value> {
        // `T` may not implement `Default`, but serde represents a collection as a map or a list, so try those.
        const EMPTY_MAP: &[u8] = &[0xa0];
        const EMPTY_LIST: &[u8] = &[0x80];
        const TWO_MAPS: &[u8] = &[0x82, 0xa0, 0xa0];
        let decode = |bytes: &&[u8]| serde_cbor::from_slice::<T>(bytes).ok().filter(T::is_empty);
        [EMPTY_MAP, EMPTY_LIST, TWO_MAPS].iter().find_map(decode).map(Value::new)
    }

    fn to_json(&self, value: &Value) -> Result<serde_json::Value, CodecError> {
        serde_json::to_value(self.typed(value)?).map_err(|error| self.error(error))
    }

    fn parse_json(&self, json: serde_json::Value) -> Result<Value, CodecError> {
        serde_json::from_value::<T>(json).map(Value::new).map_err(|error| self.error(error))
    }
}

impl<T> Clone for CborCodec<T> {
    fn clone(&self) -> Self {
        Self { id: self.id.clone(), ..*self }
    }
}

impl<T> std::fmt::Debug for CborCodec<T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("CborCodec").field("id", &self.id).field("type", &std::any::type_name::<T>()).finish()
    }
}
