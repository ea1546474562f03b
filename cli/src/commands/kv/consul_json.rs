//! The JSON of `consul kv export` and `consul kv import`.

use annulus_core::kv::backup::Record;
use annulus_core::kv::raw::RawValue;
use annulus_core::kv::{Codec as _, LwwMap};
use anyhow::{Context as _, Result};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use serde::{Deserialize, Serialize};
use serde_json::Value as Json;

use super::raw_file::RawKey;

const RECODED_NAME: &str = "the file is UTF-16, and PowerShell may have changed the characters of this name";

/// One key. The aliases and a null value are the forms of Consul's HTTP API.
#[derive(Deserialize, Serialize)]
#[serde(expecting = "an object with key, flags and value")]
struct Entry {
    #[serde(alias = "Key")]
    key: String,
    #[serde(alias = "Flags", default)]
    flags: u64,
    /// Required, so that a misspelt field is not read as an empty value.
    #[serde(alias = "Value", deserialize_with = "Option::deserialize")]
    value: Option<String>,
}

pub(super) fn parse(text: &str, was_utf16: bool) -> Result<Vec<RawKey>> {
    let entries: Vec<Entry> = serde_json::from_str(text)?;
    let convert = |Entry { key, flags, value }| {
        let bytes = BASE64_STANDARD.decode(value.unwrap_or_default());
        let bytes = bytes.with_context(|| format!("the value of {key:?} is not Base64"))?;
        let warning = (was_utf16 && !key.is_ascii()).then_some(RECODED_NAME);
        Ok(RawKey { name: key, value: RawValue { bytes, flags }, warning })
    };
    entries.into_iter().map(convert).collect()
}

/// Writes raw values. The caller concatenates the returned parts, which are valid JSON only with the last one.
pub(super) struct ConsulEncoder {
    /// The start of each key that is left out.
    prefix: String,
    has_entries: bool,
}

impl ConsulEncoder {
    pub(super) const fn new(prefix: String) -> Self {
        Self { prefix, has_entries: false }
    }

    /// Returns `None` unless the record is a raw value with a name under the prefix.
    pub(super) fn record(&mut self, record: &Record) -> Option<String> {
        let key = record.key.strip_prefix(&self.prefix).filter(|name| !name.is_empty())?.to_owned();
        let RawValue { bytes, flags } = RawValue::of(&LwwMap::<Json>::codec().decode(&record.value).ok()?)?;
        let entry = serde_json::to_string(&Entry { key, flags, value: Some(BASE64_STANDARD.encode(bytes)) }).ok()?;

        let separator = if self.has_entries { ',' } else { '[' };
        self.has_entries = true;
        Some(format!("{separator}\n{entry}"))
    }

    pub(super) fn finish(self) -> String {
        if self.has_entries { "\n]\n" } else { "[]\n" }.to_owned()
    }
}
