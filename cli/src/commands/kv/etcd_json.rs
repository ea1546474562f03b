//! The JSON of `etcdctl get -w json`, which omits every field that is empty or zero.

use annulus_core::kv::raw::RawValue;
use anyhow::{Context as _, Result, ensure};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::Value as Json;

use super::raw_file::RawKey;

const LEASED: &str = "the key has a lease in etcd, but its copy does not expire";

#[derive(Deserialize)]
struct Range {
    /// Distinguishes an empty range from other JSON.
    #[serde(rename = "header")]
    _header: IgnoredAny,
    #[serde(default)]
    kvs: Vec<Entry>,
    #[serde(default)]
    more: bool,
    #[serde(default)]
    count: usize,
}

#[derive(Deserialize)]
struct Entry {
    key: String,
    value: Option<String>,
    lease: Option<Json>,
}

pub(super) fn parse(text: &str) -> Result<Vec<RawKey>> {
    let Range { kvs, more, count, .. } = serde_json::from_str(text)?;
    ensure!(
        !more && kvs.len() >= count,
        "it has only {} of {count} keys; run etcdctl without --limit and --count-only",
        kvs.len()
    );
    ensure!(
        kvs.is_empty() || kvs.iter().any(|entry| entry.value.is_some()),
        "no key has a value; run etcdctl without --keys-only. If all values are empty, add \"value\":\"\" to one key"
    );
    kvs.into_iter().map(convert).collect()
}

fn convert(Entry { key, value, lease }: Entry) -> Result<RawKey> {
    let name = BASE64_STANDARD.decode(&key).with_context(|| format!("the key {key:?} is not Base64"))?;
    // An invalid name is refused later, and only if it is selected.
    let name = String::from_utf8_lossy(&name).into_owned();
    let bytes = BASE64_STANDARD.decode(value.unwrap_or_default());
    let bytes = bytes.with_context(|| format!("the value of {name:?} is not Base64"))?;
    let warning = lease.is_some_and(|lease| lease != 0).then_some(LEASED);
    Ok(RawKey { name, value: RawValue { bytes, flags: 0 }, warning })
}
