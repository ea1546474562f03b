//! The requests to one node: typed values through the library, and raw values and backups as the command sends them.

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

use super::ledger::{Change, RAW_ENTRY};
use crate::values::{Entries, type_of};

/// The prefix of the raw values. Each holds a number as text.
pub(super) const RAW: &str = "annulus/kv/raw/";

/// The number of keys that the command imports with one request.
pub(super) const KEYS_PER_IMPORT: usize = 128;

const CONCURRENT_READS: usize = 64;

/// The live entries of each key in one copy of the values.
pub(super) type Contents = BTreeMap<String, Entries>;

pub(super) async fn change(node: &Node, key: &str, change: Change) -> Result<()> {
    match change {
        Change::Put { number, .. } if key.starts_with(RAW) => {
            _ = http(node, Method::PUT, &format!("/api/v1/kv/{key}?raw=true"), &number.to_string()).await?;
        }
        Change::Put { entry, number } => _ = type_of(key).set(node, key, entry, Some(number)).await?,
        Change::Remove { entry } => _ = type_of(key).set(node, key, entry, None).await?,
        Change::Delete => node.store().delete(key).await?,
        Change::Import { number } => import(node, &[(key.to_owned(), number)].into()).await?,
    }
    Ok(())
}

/// Sends one request of `annulus kv import --into --overwrite`.
pub(super) async fn import(node: &Node, numbers: &BTreeMap<String, u64>) -> Result<()> {
    let codec = LwwMap::<serde_json::Value>::codec();
    let mut encoder = Encoder::default();
    let mut body = String::new();
    for (key, number) in numbers {
        let raw = RawValue { bytes: number.to_string().into_bytes(), flags: 0 };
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

/// Returns whether a flip or another stage of the migration interrupted an import, which the user then repeats.
pub(super) fn was_interrupted(error: &anyhow::Error) -> bool {
    error.to_string().contains("the migration moved to another stage meanwhile")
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
    if !key.starts_with(RAW) {
        return Ok(type_of(key).entries(value));
    }
    if value.downcast_ref::<LwwMap<serde_json::Value>>().is_some_and(LwwMap::is_empty) {
        return Ok(Entries::new());
    }
    let raw = RawValue::of(value).with_context(|| format!("{key} is not a raw value: {value:?}"))?;
    let number = String::from_utf8(raw.bytes)?.parse()?;
    Ok([(RAW_ENTRY.to_owned(), number)].into())
}

async fn http(node: &Node, method: Method, path: &str, body: &str) -> Result<String> {
    let (status, response) = api_request(node, method, path, body).await;
    ensure!(status == 200, "{path} returned {status}: {}", response.trim());
    Ok(response)
}
