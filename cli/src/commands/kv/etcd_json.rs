//! The JSON of `etcdctl get -w json` and of etcd's HTTP gateway. Both omit every field that is empty or zero.

use annulus_core::escape::quoted;
use annulus_core::kv::raw::RawValue;
use anyhow::{Context as _, Result, ensure};
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::Value as Json;

use super::raw_key::{RawKey, decode_base64};

const LEASED: &str = "the key has a lease in etcd, but its copy does not expire";

#[derive(Deserialize)]
struct Range {
    /// Distinguishes an empty range from other JSON.
    #[serde(rename = "header")]
    _header: IgnoredAny,
    #[serde(default)]
    kvs: Vec<Converted>,
    #[serde(default)]
    more: bool,
    #[serde(default)]
    count: Count,
}

/// A number of keys. The gateway writes numbers as strings.
#[derive(Default, Deserialize)]
#[serde(try_from = "Json")]
struct Count(usize);

impl TryFrom<Json> for Count {
    type Error = anyhow::Error;

    fn try_from(count: Json) -> Result<Self> {
        let digits = count.as_str().map_or_else(|| count.to_string(), str::to_owned);
        digits.parse().map(Self).context("the field `count` is not a whole number")
    }
}

#[derive(Deserialize)]
struct Entry {
    key: String,
    value: Option<String>,
    lease: Option<Json>,
}

/// An [`Entry`] that is converted as soon as it is parsed, which saves memory.
#[derive(Deserialize)]
#[serde(try_from = "Entry")]
struct Converted {
    key: RawKey,
    has_value: bool,
}

impl TryFrom<Entry> for Converted {
    type Error = anyhow::Error;

    fn try_from(Entry { key, value, lease }: Entry) -> Result<Self> {
        let name = decode_base64(&key).with_context(|| format!("the key {} is not Base64", quoted(&key)))?;
        // An invalid name is refused later, and only if it is selected.
        let name = String::from_utf8_lossy(&name).into_owned();
        let bytes = decode_base64(value.as_deref().unwrap_or_default());
        let bytes = bytes.with_context(|| format!("the value of {name:?} is not Base64"))?;
        let warning = lease.is_some_and(|lease| lease != 0 && lease != "0").then_some(LEASED);
        let key = RawKey { name, value: RawValue { bytes, flags: 0 }, warning, namespace: None };
        Ok(Self { key, has_value: value.is_some() })
    }
}

pub(super) fn parse(text: &str) -> Result<Vec<RawKey>> {
    let Range { kvs, more, count: Count(count), .. } = serde_json::from_str(text)?;
    ensure!(
        !more && kvs.len() >= count,
        "it has only {} of {count} keys; read them again without --limit and --count-only",
        kvs.len()
    );
    ensure!(
        kvs.iter().any(|entry| entry.has_value) || kvs.iter().all(|entry| entry.key.name.ends_with('/')),
        "no key has a value; read them again without --keys-only. If all values are empty, add \"value\":\"\" to one \
         key"
    );
    Ok(kvs.into_iter().map(|entry| entry.key).collect())
}
