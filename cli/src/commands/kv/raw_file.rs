//! Converts a file with keys from Consul or etcd into records of raw values.

use std::collections::{BTreeMap, BTreeSet};

use annulus_core::clock::Now;
use annulus_core::kv::backup::Record;
use annulus_core::kv::pair::{MAX_VALUE_LEN, check_key};
use annulus_core::kv::raw::RawValue;
use annulus_core::kv::{Codec as _, LwwMap};
use annulus_core::text::{self, Size};
use anyhow::{Context as _, Result, bail, ensure};
use serde_json::Value as Json;

use super::saved_file::{SavedFile, Text};
use super::{consul_json, etcd_json};

/// Maximum size of the JSON, which is read into memory.
const MAX_BYTES: u64 = 256 << 20;

/// A key as the other store had it.
pub(super) struct RawKey {
    pub(super) name: String,
    pub(super) value: RawValue,
    pub(super) warning: Option<&'static str>,
}

#[derive(Default)]
pub(super) struct RawFile {
    pub(super) records: Vec<Record>,
    /// Warnings by the key of their record.
    pub(super) warnings: BTreeMap<String, String>,
}

impl RawFile {
    /// Reads the keys that start with `prefix`, and puts `into` before their names.
    pub(super) fn read(mut file: SavedFile, prefix: &str, into: &str) -> Result<Self> {
        let keys = parse(file.text()?)?;
        let mut seen = BTreeSet::new();
        let mut converted = Self::default();
        for RawKey { name, value, warning } in keys.into_iter().filter(|key| key.name.starts_with(prefix)) {
            ensure!(seen.insert(name.clone()), "the key {name:?} occurs twice");
            let record = record(into, &name, &value).with_context(|| format!("the key {name:?} is unusable"))?;
            if let Some(warning) = warning {
                converted.warnings.insert(record.key.clone(), warning.to_owned());
            }
            converted.records.push(record);
        }
        Ok(converted)
    }
}

fn parse(Text { reader, was_utf16 }: Text<'_>) -> Result<Vec<RawKey>> {
    let text = text::read(reader, MAX_BYTES)?;
    match text.trim_start().as_bytes() {
        start if start.starts_with(br#"{"format":"annulus-values""#) => {
            bail!("it is a backup from `annulus kv export`; import it without --into")
        }
        [b'[', ..] => consul_json::parse(&text, was_utf16).context("cannot read it as `consul kv export` writes it"),
        [b'{', ..] => etcd_json::parse(&text).context("cannot read it as `etcdctl get -w json` writes it"),
        _ => bail!(
            "it does not start with the JSON of `consul kv export` or `etcdctl get -w json`. Remove any other output \
             that a terminal added"
        ),
    }
}

fn record(into: &str, name: &str, value: &RawValue) -> Result<Record> {
    ensure!(!name.is_empty(), "its name is empty");
    ensure!(!name.contains(char::REPLACEMENT_CHARACTER), "its name is not UTF-8, or was damaged by a conversion");
    let key = format!("{into}{name}");
    check_key(&key)?;

    let codec = LwwMap::<Json>::codec();
    let value = codec.encode(&value.written_to(LwwMap::new(), Now::read()))?;
    ensure!(value.len() <= MAX_VALUE_LEN, "its encoded value exceeds the limit of {}", Size(MAX_VALUE_LEN as u64));
    Ok(Record { key, codec: codec.id().to_owned(), value })
}
