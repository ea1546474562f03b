//! The codec of Annulus's own records.

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::CborCodec;
use crate::kv::codec::{Codec, CodecError};
use crate::kv::value::{Mergeable, Value};

/// Like [`CborCodec`], but decodes a value whole or not at all, because a record is unsafe to read in part.
///
/// It is a type of its own so that the decoder that keeps entries' bytes is not compiled for every record.
#[derive(Debug)]
pub struct RecordCodec<T>(CborCodec<T>);

impl<T> RecordCodec<T> {
    /// Creates a codec with the given id.
    pub fn new(id: impl Into<String>) -> Self {
        Self(CborCodec::new(id))
    }
}

impl<T: Mergeable + Serialize + DeserializeOwned> Codec for RecordCodec<T> {
    fn id(&self) -> &str {
        self.0.id()
    }

    fn is_known_to_others(&self) -> bool {
        self.0.is_known_to_others()
    }

    fn encode(&self, value: &Value) -> Result<Vec<u8>, CodecError> {
        self.0.encode(value)
    }

    fn decode(&self, bytes: &[u8]) -> Result<Value, CodecError> {
        self.0.decode_with(bytes, |bytes| serde_cbor::from_slice::<T>(bytes).map(Value::new))
    }

    fn empty(&self) -> Option<Value> {
        self.0.empty()
    }

    fn to_json(&self, value: &Value) -> Result<serde_json::Value, CodecError> {
        self.0.to_json(value)
    }

    fn parse_json(&self, json: serde_json::Value) -> Result<Value, CodecError> {
        self.0.parse_json(json)
    }
}
