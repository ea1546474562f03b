//! The requests to one node: typed values through the library, and records, raw values and backups over HTTP.
//!
//! Records and raw values hold their numbers as text, padded with zeros to a length that the seed draws.

use std::collections::BTreeMap;

use annulus::Node;
use annulus::http::Method;
use annulus::http::types::{ImportOutcome, Imported};
use annulus::kv::{Codec as _, LwwMap, Value};
use annulus_core::kv::backup::{Decoder, Encoder, Record};
use annulus_core::kv::raw::RawValue;
use annulus_testkit::api_request;
use anyhow::{Context as _, Result, ensure};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use serde_json::json;

use super::ledger::{Change, RAW_ENTRY};
use crate::values::{Entries, type_of};

/// The prefix of the records, which are JSON maps.
pub(super) const RECORDS: &str = "annulus/kv/records/";

/// The prefix of the raw values.
pub(super) const RAW: &str = "annulus/kv/raw/";

/// The number of keys that the command imports with one request.
pub(super) const KEYS_PER_IMPORT: usize = 128;

const CONCURRENT_READS: usize = 64;

type JsonMap = LwwMap<serde_json::Value>;

/// The live entries of each key in one copy of the values.
pub(super) type Contents = BTreeMap<String, Entries>;

pub(super) async fn change(node: &Node, key: &str, change: Change, text_length: usize) -> Result<()> {
    let path = format!("/api/v1/kv/{key}");
    match change {
        Change::Put { number, .. } if key.starts_with(RAW) => {
            http(node, Method::PUT, &format!("{path}?raw=true"), &text_of(number, text_length)).await?;
        }
        Change::Put { entry, number } if key.starts_with(RECORDS) => {
            http(node, Method::PUT, &path, &json!({ entry: text_of(number, text_length) }).to_string()).await?;
        }
        Change::Remove { entry } if key.starts_with(RECORDS) => {
            http(node, Method::PUT, &path, &json!({ entry: null }).to_string()).await?;
        }
        Change::Put { entry, number } => _ = type_of(key).set(node, key, entry, Some(number)).await?,
        Change::Remove { entry } => _ = type_of(key).set(node, key, entry, None).await?,
        Change::Delete => _ = http(node, Method::DELETE, &path, "").await?,
        Change::Import { number } => import(node, &[(key.to_owned(), number)].into(), text_length).await?,
    }
    Ok(())
}

/// Sends one request of `annulus kv import --into --overwrite`.
pub(super) async fn import(node: &Node, numbers: &BTreeMap<String, u64>, text_length: usize) -> Result<()> {
    let codec = JsonMap::codec();
    let mut encoder = Encoder::default();
    let mut body = String::new();
    for (key, number) in numbers {
        let raw = RawValue { bytes: text_of(*number, text_length).into_bytes(), flags: 0 };
        let value = codec.encode(&raw.written_to(LwwMap::new(), node.now()))?;
        body += &encoder.record(Record { key: key.clone(), codec: codec.id().to_owned(), value });
    }
    body += &encoder.finish();

    let response = http(node, Method::POST, "/api/v1/import?overwrite=true&raw=true", &body).await?;
    let imported: Imported = serde_json::from_str(&response)?;
    ensure!(imported.keys.len() == numbers.len(), "the import did not report every key: {response}");
    for key in imported.keys {
        let succeeded =
            matches!(key.outcome, ImportOutcome::Added | ImportOutcome::Replaced | ImportOutcome::Unchanged);
        ensure!(succeeded, "the import reports {key:?}");
    }
    Ok(())
}

/// Runs `annulus kv export`, and decodes the backup.
pub(super) async fn export(node: &Node) -> Result<Contents> {
    let backup = http(node, Method::GET, "/api/v1/export", "").await?;
    let mut decoder = Decoder::default();
    let records = decoder.push(backup.as_bytes())?;
    decoder.finish()?;
    records.into_iter().map(|record| Ok((record.key.clone(), decode(node, &record.key, &record.value)?))).collect()
}

pub(super) async fn read(node: &Node, keys: Vec<String>) -> Result<Contents> {
    let store = &node.store();
    let read_key = |key: String| async move {
        let entries = match store.get(&key).await? {
            Some(stored) => entries_of(&key, &stored.value)?,
            None => Entries::new(),
        };
        anyhow::Ok((key, entries))
    };
    stream::iter(keys).map(read_key).buffered(CONCURRENT_READS).try_collect().await
}

/// Decodes the bytes of a key, as a server or a backup holds them.
pub(super) fn decode(node: &Node, key: &str, bytes: &[u8]) -> Result<Entries> {
    let codec = node.codecs().for_key(key).with_context(|| format!("{key} has no codec"))?;
    entries_of(key, &codec.decode(bytes)?)
}

fn entries_of(key: &str, value: &Value) -> Result<Entries> {
    if !key.starts_with(RECORDS) && !key.starts_with(RAW) {
        return Ok(type_of(key).entries(value));
    }
    if let Some(raw) = RawValue::of(value) {
        let number = String::from_utf8(raw.bytes)?.parse()?;
        return Ok([(RAW_ENTRY.to_owned(), number)].into());
    }

    let map = value.downcast_ref::<JsonMap>().with_context(|| format!("{key} is not a JSON map"))?;
    let entries = map.iter().map(|(name, text)| Some((name.to_owned(), text.as_str()?.parse().ok()?)));
    entries.collect::<Option<_>>().with_context(|| format!("no client wrote {value:?} to {key}"))
}

fn text_of(number: u64, length: usize) -> String {
    format!("{number:0length$}")
}

async fn http(node: &Node, method: Method, path: &str, body: &str) -> Result<String> {
    let (status, response) = api_request(node, method, path, body).await;
    ensure!(status == 200, "{path} returned {status}: {}", response.trim());
    Ok(response)
}
