//! One key of a file from Consul or etcd.

use annulus_core::clock::Now;
use annulus_core::kv::backup::Record;
use annulus_core::kv::pair::{MAX_VALUE_LEN, check_key};
use annulus_core::kv::raw::RawValue;
use annulus_core::kv::{Codec as _, LwwMap};
use annulus_core::text::Size;
use anyhow::{Result, ensure};
use base64::prelude::BASE64_STANDARD;
use base64::{DecodeError, Engine as _};
use serde_json::Value as Json;

/// A key as the other store had it.
pub(super) struct RawKey {
    pub(super) name: String,
    pub(super) value: RawValue,
    pub(super) warning: Option<&'static str>,
    /// Describes the key's namespace and partition in Consul, unless both are the default.
    pub(super) namespace: Option<Box<str>>,
}

impl RawKey {
    /// Returns the key under which the value is stored.
    pub(super) fn key(&self, into: &str) -> String {
        [into, &self.name].concat()
    }

    pub(super) fn check_name(&self, into: &str) -> Result<()> {
        ensure!(!self.name.is_empty(), "its name is empty");
        let is_damaged = self.name.contains(char::REPLACEMENT_CHARACTER);
        ensure!(!is_damaged, "its name is not UTF-8, or was damaged by a conversion");
        Ok(check_key(&self.key(into))?)
    }

    pub(super) fn record(&self, into: &str) -> Result<Record> {
        let codec = LwwMap::<Json>::codec();
        let value = codec.encode(&self.value.written_to(LwwMap::new(), Now::read()))?;
        ensure!(value.len() <= MAX_VALUE_LEN, "its encoded value exceeds the limit of {}", Size(MAX_VALUE_LEN as u64));
        Ok(Record { key: self.key(into), codec: codec.id().to_owned(), value })
    }

    /// Returns the context for an error of [`Self::check_name`] or [`Self::record`].
    pub(super) fn unusable(&self) -> String {
        format!("the key {:?} is unusable", self.name)
    }
}

/// Decodes Base64 that may be wrapped, as the program `base64` writes it.
pub(super) fn decode_base64(text: &str) -> Result<Vec<u8>, DecodeError> {
    BASE64_STANDARD.decode(text).or_else(|_| BASE64_STANDARD.decode(text.split_ascii_whitespace().collect::<String>()))
}
