//! The JSON of `consul kv export` and `consul kv import`.

use annulus::internal::{VALUE_LIMIT, consul_key_refusal};
use annulus_core::escape::quoted;
use annulus_core::kv::backup::Record;
use annulus_core::kv::raw::RawValue;
use annulus_core::kv::{Codec as _, LwwMap};
use annulus_core::text::Size;
use anyhow::{Context as _, Result, ensure};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use serde::{Deserialize, Deserializer};
use serde_json::{Value as Json, json};

use super::raw_key::{RawKey, decode_base64};
use crate::output::compact_json;

const RECODED_NAME: &str = "the file is UTF-16, and PowerShell may have changed the characters of this name";

/// One key. The aliases and a null value are the forms of Consul's HTTP API.
#[derive(Deserialize)]
#[serde(expecting = "an object with key, flags and value")]
struct Entry {
    #[serde(alias = "Key")]
    key: String,
    #[serde(alias = "Flags", default)]
    flags: u64,
    /// `None` if the field is missing.
    #[serde(alias = "Value", default, deserialize_with = "null_as_empty")]
    value: Option<String>,
    #[serde(alias = "Namespace")]
    namespace: Option<String>,
    #[serde(alias = "Partition")]
    partition: Option<String>,
}

fn null_as_empty<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<String>, D::Error> {
    Option::deserialize(deserializer).map(|text| Some(text.unwrap_or_default()))
}

/// An [`Entry`] that is converted as soon as it is parsed, which saves memory.
#[derive(Deserialize)]
#[serde(try_from = "Entry")]
struct Converted(RawKey);

impl TryFrom<Entry> for Converted {
    type Error = anyhow::Error;

    fn try_from(Entry { key, flags, value, namespace, partition }: Entry) -> Result<Self> {
        // A misspelt field must not be read as an empty value.
        ensure!(
            value.is_some() || key.ends_with('/'),
            "missing field `value` of {}, which is not a folder",
            quoted(&key)
        );
        let bytes = decode_base64(&value.unwrap_or_default());
        let bytes = bytes.with_context(|| format!("the value of {} is not Base64", quoted(&key)))?;

        let is_named = |name: &String| !name.is_empty() && name != "default";
        let namespace = match (namespace.filter(is_named), partition.filter(is_named)) {
            (None, None) => None,
            (Some(namespace), None) => Some(format!("namespace {namespace:?}").into()),
            (None, Some(partition)) => Some(format!("partition {partition:?}").into()),
            (Some(namespace), Some(partition)) => {
                Some(format!("namespace {namespace:?} in the partition {partition:?}").into())
            }
        };
        Ok(Self(RawKey { name: key, value: RawValue { bytes, flags }, warning: None, namespace }))
    }
}

pub(super) fn parse(text: &str, was_utf16: bool) -> Result<Vec<RawKey>> {
    let keys: Vec<Converted> = serde_json::from_str(text)?;
    let with_warning =
        |Converted(key)| RawKey { warning: (was_utf16 && !key.name.is_ascii()).then_some(RECODED_NAME), ..key };
    Ok(keys.into_iter().map(with_warning).collect())
}

/// A raw value with its name in Consul.
pub(super) struct ConsulKey<'a> {
    name: &'a str,
    value: RawValue,
}

impl<'a> ConsulKey<'a> {
    /// Returns `None` unless the record is a raw value with a name under `prefix`.
    pub(super) fn of(record: &'a Record, prefix: &str) -> Option<Self> {
        let name = record.key.strip_prefix(prefix).filter(|name| !name.is_empty())?;
        let value = RawValue::of(&LwwMap::<Json>::codec().decode(&record.value).ok()?)?;
        Some(Self { name, value })
    }

    /// Returns the reason why Consul would not store the key under its name, if one is known.
    pub(super) fn refusal(&self) -> Option<String> {
        let Self { name, value } = self;
        if let Some(reason) = consul_key_refusal(name) {
            return Some(format!("Consul cannot store the name {name:?}, because {reason}"));
        }
        (value.bytes.len() > VALUE_LIMIT)
            .then(|| format!("the value of {name:?} exceeds Consul's default limit of {}", Size(VALUE_LIMIT as u64)))
    }
}

/// Writes raw values. The caller concatenates the returned parts, which are valid JSON only with the last one.
#[derive(Default)]
pub(super) struct ConsulEncoder {
    has_entries: bool,
}

impl ConsulEncoder {
    pub(super) fn entry(&mut self, ConsulKey { name, value }: ConsulKey<'_>) -> String {
        let separator = if self.has_entries { ',' } else { '[' };
        self.has_entries = true;
        let key = compact_json(&json!(name));
        let RawValue { bytes, flags } = value;
        format!("{separator}\n{{\"key\":{key},\"flags\":{flags},\"value\":\"{}\"}}", BASE64_STANDARD.encode(bytes))
    }

    pub(super) fn finish(self) -> String {
        if self.has_entries { "\n]\n" } else { "[]\n" }.to_owned()
    }
}
