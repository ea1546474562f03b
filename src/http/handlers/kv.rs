//! Handlers that read and write store values as JSON.

mod application;
mod changes;
pub(crate) mod condition;
mod raw;

use std::num::NonZeroUsize;
use std::sync::Arc;
use std::time::Duration;

use annulus_core::clock::Now;
use annulus_core::escape::quoted;
use annulus_core::kv::json::{self as json_text, JsonError};
use annulus_core::kv::pair::{MAX_VALUE_LEN, check_key};
use annulus_core::kv::placeholder::without_placeholder;
use annulus_core::kv::types::lww_map::{JsonEdit, LWW_MAP_CODEC};
use annulus_core::kv::{
    CasAction, CasOutcome, Codec, Codecs, Entry, KeyChange, LwwMap, Store, StoreError, Value, Watch,
};
use bytes::Bytes;
use futures_util::StreamExt;
use parking_lot::Mutex;
use serde::Serialize;
use serde_json::Value as Json;

use self::changes::SentMaps;
use self::condition::Condition;
use super::json_form::JsonForm;
use crate::actors::gossip::catch_up::Keys;
use crate::config::JSON_PREFIX;
use crate::http::call::Call;
use crate::http::error::ApiError;
use crate::http::response::{Response, json};
use crate::http::types::{Deleted, StoreKeys, Written};
use crate::node::{Concern, Node};
use crate::stores::shared_values::{self, SharedValues};

/// Maximum wait for peers to confirm a write, in milliseconds.
const MAX_CONFIRM_WAIT_MS: u64 = 8000;

type JsonMap = LwwMap<Json>;

/// Like [`StoreEntry`](crate::http::types::StoreEntry), but can serialise the value without building a JSON tree.
#[derive(Serialize)]
pub(crate) struct StoreEntry {
    key: String,
    pub(crate) version: u64,
    pub(crate) codec: String,
    pub(crate) value: JsonForm,
}

/// Like [`StoreChange`](crate::http::types::StoreChange), but can serialise the value without building a JSON tree.
#[derive(Serialize)]
struct StoreChange {
    key: String,
    version: Option<u64>,
    value: Option<JsonForm>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    partial: bool,
}

impl StoreChange {
    fn new(change: &KeyChange, value: Option<JsonForm>) -> Self {
        Self {
            key: change.key.to_string(),
            version: change.entry.as_ref().map(|entry| entry.version),
            value,
            partial: false,
        }
    }
}

pub(crate) async fn list(call: Call) -> Result<Response, ApiError> {
    call.allow_only(&["prefix", "watch", "application", "deleted", "raw", "hidden", "changes"])?;
    check_changes(&call)?;
    let prefix = call.parameter("prefix").unwrap_or_default();
    let checks_access = call.flag("hidden")?;
    if checks_access && !call.flag("application")? {
        return Err(ApiError::bad_request("hidden needs application=true"));
    }

    let store = call.node().store();
    let keys = match (call.flag("watch")?, call.flag("application")?) {
        (true, _) | (_, false) if call.flag("deleted")? => {
            return Err(ApiError::bad_request("deleted needs application=true, and cannot be combined with watch"));
        }
        (true, true) => return Err(ApiError::bad_request("watch and application cannot be combined")),
        (true, false) => {
            call.node().check_watchable(Keys::Prefix(prefix))?;
            return watch(&call, prefix, without_placeholder(store.watch_prefix(prefix), prefix));
        }
        (false, _) if call.flag("raw")? => return Err(ApiError::bad_request("raw needs a key, or watch=true")),
        (false, true) if call.flag("deleted")? => application::deleted_keys(call.node(), prefix),
        (false, true) => application::keys(call.node(), prefix).await?,
        (false, false) => store.list(prefix).await?,
    };
    let hidden = if checks_access { application::hidden_prefixes(call.node(), prefix).await? } else { Vec::new() };
    Ok(json(&StoreKeys { keys, hidden }))
}

pub(crate) async fn get(call: Call) -> Result<Response, ApiError> {
    call.allow_only(&["watch", "raw", "changes"])?;
    check_changes(&call)?;
    let key = call.name("key");
    if call.flag("watch")? {
        codec(call.node(), key)?;
        call.node().check_watchable(Keys::One(key))?;
        let store = call.node().store();
        return watch(&call, key, store.watch_key(key));
    }
    if call.flag("raw")? {
        codec(call.node(), key)?;
        return raw::response(&entry(call.node(), key).await?.value);
    }
    Ok(json(&read(call.node(), key).await?))
}

/// Reads a key and converts its value to JSON.
pub(crate) async fn read(node: &Node, key: &str) -> Result<StoreEntry, ApiError> {
    let codec = codec(node, key)?;
    let entry = entry(node, key).await?;
    let value = JsonForm::of(&*codec, &entry.value)?;
    Ok(StoreEntry { key: key.to_owned(), version: entry.version, codec: codec.id().to_owned(), value })
}

async fn entry(node: &Node, key: &str) -> Result<Entry, ApiError> {
    node.store().get(key).await?.ok_or_else(|| ApiError::not_found(format!("there is no key {}", quoted(key))))
}

fn check_changes(call: &Call) -> Result<(), ApiError> {
    if call.flag("changes")? && (!call.flag("watch")? || call.flag("raw")?) {
        return Err(ApiError::bad_request("changes needs watch=true, and cannot be combined with raw"));
    }
    Ok(())
}

/// Streams the changes of the key or prefix `name`. Skips notifications that only report an unreachable store.
fn watch(call: &Call, name: &str, changes: Watch) -> Result<Response, ApiError> {
    let codecs = call.node().codecs();
    if SharedValues::of(call.node().config(), &codecs).is_some_and(|shared| shared.contains(name)) {
        return Err(ApiError::forbidden(format!("cannot watch {name:?}: {}", shared_values::REFUSAL)));
    }
    let is_raw = call.flag("raw")?;
    let fresh = changes.filter(|change| std::future::ready(change.fresh));
    let shown = fresh.map(move |change| if is_raw { raw::show(&change) } else { show(&codecs, &change) });
    let env = call.node().env().clone();
    let mut sent = call.flag("changes")?.then(SentMaps::default);
    let events = shown.map(move |event| match &mut sent {
        Some(sent) => sent.reduce(event, env.now()),
        None => event,
    });
    call.shared.streams.begin(call.node(), events)
}

/// Converts a change for a watcher.
fn show(codecs: &Codecs, change: &KeyChange) -> StoreChange {
    let value = match &change.entry {
        // A value without a JSON form is sent as null with a version. A deleted key has no version.
        Some(entry) => codecs.for_key(&change.key).and_then(|codec| JsonForm::of(&*codec, &entry.value).ok()),
        None => None,
    };
    StoreChange::new(change, value)
}

pub(crate) async fn delete(call: Call) -> Result<Response, ApiError> {
    // No store supports conditional deletes, so reject `version` instead of ignoring it.
    call.allow_only(&["disks", "within_ms", "application"])?;
    let key = call.name("key");
    let disks = disks(&call)?;
    let within = within(&call)?;
    codec(call.node(), key)?;
    if call.flag("application")? && !application::has_key(call.node(), key) {
        return Err(ApiError::conflict(format!(
            "key {} holds a ring or a record of Annulus, and was kept",
            quoted(key)
        )));
    }

    call.node().store().delete(key).await?;
    let on_disks = await_disks(&call, None, disks, within).await?;
    Ok(json(&Deleted { deleted: true, on_disks }))
}

pub(crate) async fn put(call: Call) -> Result<Response, ApiError> {
    call.allow_only(&["version", "confirm", "disks", "within_ms", "raw"])?;
    let key = call.name("key");
    let condition = Condition::of_request(&call)?;
    let disks = disks(&call)?;
    let concern = concern(&call, "confirm")?;
    let within = within(&call)?;
    let codec = codec(call.node(), key)?;
    let edit = Edit::of_request(&call, &*codec, key)?;
    let outcome = apply(call.node(), key, codec, edit, condition).await?;
    let mut response = written(call.node(), key, &outcome).await?;
    response.on_disks = await_disks(&call, Some(&outcome), disks, within).await?;
    if let Some(concern) = concern {
        let confirmed = call.node().confirm(key, &outcome, concern, within).await;
        let by = confirmed.map_err(|unconfirmed| ApiError::unavailable(unconfirmed.to_string()))?;
        response.confirmed_by = by.into_iter().map(|witness| witness.node).collect();
    }
    // Confirming a removal may have created the key.
    if response.version.is_none() && (disks.is_some() || concern.is_some()) {
        response.version = written(call.node(), key, &outcome).await?.version;
    }
    Ok(json(&response))
}

async fn await_disks(
    call: &Call,
    written: Option<&CasOutcome>,
    disks: Option<Concern>,
    within: Duration,
) -> Result<Vec<String>, ApiError> {
    let Some(disks) = disks else { return Ok(Vec::new()) };
    let confirmed = call.node().confirm_write_on_disks(call.name("key"), written, disks, within).await;
    confirmed.map_err(|error| ApiError::unavailable(error.to_string()))
}

fn disks(call: &Call) -> Result<Option<Concern>, ApiError> {
    match concern(call, "disks")? {
        Some(Concern::Nodes(0)) => Err(ApiError::bad_request("disks=0 would wait for no disk; use at least 1")),
        disks => Ok(disks),
    }
}

/// Returns how long to wait for confirmations.
fn within(call: &Call) -> Result<Duration, ApiError> {
    Ok(Duration::from_millis(call.number("within_ms")?.unwrap_or(2000).min(MAX_CONFIRM_WAIT_MS)))
}

/// Parses the parameter `name`: `majority`, `majority-of-N`, `zones`, or a number of nodes.
fn concern(call: &Call, name: &str) -> Result<Option<Concern>, ApiError> {
    let named = |text: &str| match text {
        "majority" => Ok(Concern::Majority),
        "zones" => Ok(Concern::MajorityOfZones),
        _ => match text.strip_prefix("majority-of-") {
            Some(size) => size.parse().map(|size: NonZeroUsize| Concern::majority_of(size.get())),
            None => text.parse().map(Concern::Nodes),
        }
        .map_err(|_| {
            ApiError::bad_request(format!(
                "{name}={text:?} is invalid; use majority, zones or a number of nodes, or majority-of-N for a fleet \
                 of N nodes"
            ))
        }),
    };
    call.parameter(name).map(named).transpose()
}

/// Builds the response to a write.
pub(crate) async fn written(node: &Node, key: &str, outcome: &CasOutcome) -> Result<Written, ApiError> {
    let (is_written, version) = match outcome {
        CasOutcome::Written { version, .. } => (true, Some(*version)),
        CasOutcome::Unchanged => (false, node.store().get(key).await?.map(|entry| entry.version)),
    };
    Ok(Written { written: is_written, version, confirmed_by: Vec::new(), on_disks: Vec::new() })
}

/// Writes JSON to a key, if the condition holds.
pub(crate) async fn write(node: &Node, key: &str, body: &str, condition: Condition) -> Result<CasOutcome, ApiError> {
    let codec = codec(node, key)?;
    let edit = Edit::parse(&*codec, key, body)?;
    apply(node, key, codec, edit, Some(condition)).await
}

async fn apply(
    node: &Node,
    key: &str,
    codec: Arc<dyn Codec>,
    edit: Edit,
    condition: Option<Condition>,
) -> Result<CasOutcome, ApiError> {
    let base = match condition {
        None => None,
        Some(condition) => {
            condition.check_fleet(node).await?;
            Some(base(&*node.store(), &*codec, key, condition.version).await?)
        }
    };
    // If the callback rejects the write, it saves its full error here, because the store returns only the error's
    // message.
    let refused = Arc::new(Mutex::new(None));
    let callback = {
        let refused = refused.clone();
        let node = node.clone();
        move |current: Option<&Value>| {
            // A flip since the first check moves the write to the new primary.
            let allowed = condition.map_or(Ok(()), |condition| condition.check_primary(&node));
            // The callback cannot see the key's version. To detect a concurrent change, compare the current value with
            // `base`, the bytes that were read when the version was checked.
            let written = allowed.and_then(|()| match &base {
                Some(base) if current.map(|value| codec.encode(value)).transpose().ok().as_ref() != Some(base) => {
                    Err(ApiError::conflict("the key was changed concurrently; read it again and retry"))
                }
                _ => edit.apply(current, node.env().now()),
            });
            written.map_or_else(
                |error| {
                    let reason = error.message.clone();
                    *refused.lock() = Some(error);
                    CasAction::Abort(reason)
                },
                CasAction::Write,
            )
        }
    };
    node.cas_nonblocking(key, Box::new(callback)).await.map_err(|error| {
        let refused = refused.lock().take();
        refused.filter(|_| matches!(error, StoreError::Aborted(_))).unwrap_or_else(|| error.into())
    })
}

/// Checks that the key has this version and returns its encoded value. Version 0 means a missing key and gives `None`.
async fn base(store: &dyn Store, codec: &dyn Codec, key: &str, version: u64) -> Result<Option<Vec<u8>>, ApiError> {
    let current = store.get(key).await?;
    let found = current.as_ref().map_or(0, |entry| entry.version);
    if found != version {
        return Err(ApiError::conflict(format!("key {} has version {found}, not {version}", quoted(key))));
    }
    Ok(current.map(|entry| codec.encode(&entry.value)).transpose()?)
}

fn codec(node: &Node, key: &str) -> Result<Arc<dyn Codec>, ApiError> {
    check_key(key).map_err(|error| ApiError::bad_request(error.to_string()))?;
    node.codecs().for_key(key).ok_or_else(|| StoreError::NoCodec { key: key.to_owned() }.into())
}

/// The change that a PUT makes to the current value.
enum Edit {
    /// Entries of a JSON map. Null removes an entry, and entries that are not listed are kept.
    Entries(JsonEdit),
    /// A whole value, merged into the current one.
    Join(Value),
    /// The bytes of a raw value.
    Raw(Bytes),
}

impl Edit {
    fn of_request(call: &Call, codec: &dyn Codec, key: &str) -> Result<Self, ApiError> {
        if !call.flag("raw")? {
            let body = annulus_core::text::decode(&call.body)
                .map_err(|error| ApiError::bad_request(format!("the body is not JSON: {error}")))?;
            return Self::parse(codec, key, &body);
        }
        if !holds_json_map(codec) {
            let message = format!("key {} cannot hold a raw value; use a key under {JSON_PREFIX}", quoted(key));
            return Err(ApiError::unprocessable(message));
        }
        Ok(Self::Raw(call.body.clone()))
    }

    fn parse(codec: &dyn Codec, key: &str, text: &str) -> Result<Self, ApiError> {
        json_text::check(text).map_err(unusable)?;
        if holds_json_map(codec) {
            return JsonEdit::parse(text).map(Self::Entries).map_err(unusable);
        }
        let value = codec.parse_json(serde_json::from_str(text).map_err(JsonError::Syntax).map_err(unusable)?)?;
        // Reject values that peers could not decode because they are too large or too deeply nested.
        let bytes = codec.encode(&value)?;
        if bytes.len() > MAX_VALUE_LEN {
            let message =
                format!("the value of key {} has {} bytes; the limit is {MAX_VALUE_LEN}", quoted(key), bytes.len());
            return Err(ApiError::too_large(message));
        }
        codec.decode(&bytes)?;
        Ok(Self::Join(value))
    }

    fn apply(&self, current: Option<&Value>, now: Now) -> Result<Value, ApiError> {
        match self {
            Self::Entries(entries) => {
                let mut map = json_map(current)?;
                entries.apply(&mut map, now);
                raw::keep_readable(current, map)
            }
            Self::Raw(bytes) => raw::write(current, bytes, now),
            Self::Join(value) => match current {
                None => Ok(value.clone()),
                Some(current) => Ok(current.join(value, now).map_err(|_| mismatch())?.value),
            },
        }
    }
}

/// Checks the type as well as the codec's ID, which an application may use with its own value type.
fn holds_json_map(codec: &dyn Codec) -> bool {
    codec.id() == LWW_MAP_CODEC && codec.encode(&Value::new(JsonMap::new())).is_ok()
}

/// Returns a key's map, which is empty if the key is missing.
fn json_map(current: Option<&Value>) -> Result<JsonMap, ApiError> {
    match current {
        None => Ok(JsonMap::new()),
        Some(value) => value.downcast_ref::<JsonMap>().cloned().ok_or_else(mismatch),
    }
}

fn unusable(error: JsonError) -> ApiError {
    let message = format!("the body {error}");
    match error {
        JsonError::Syntax(_) => ApiError::bad_request(message),
        JsonError::TooLarge => ApiError::too_large(message),
        JsonError::Inexact(_) | JsonError::NotAnObject | JsonError::TooDeep => ApiError::unprocessable(message),
    }
}

fn mismatch() -> ApiError {
    ApiError::unprocessable(annulus_core::kv::TypeMismatch.to_string())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::json;

    use super::*;

    fn parse(codec: &dyn Codec, json: Json) -> Result<Edit, ApiError> {
        Edit::parse(codec, "k", &json.to_string())
    }

    fn applied(edit: &Edit, current: Option<&Value>) -> Value {
        edit.apply(current, Now::read()).unwrap()
    }

    #[test]
    fn entries_are_written_removed_and_left_alone() {
        let codec = JsonMap::codec();
        let first = applied(&parse(&codec, json!({ "a": 1, "b": 2, "c": 3 })).unwrap(), None);
        let second = applied(&parse(&codec, json!({ "a": 10, "b": null, "new": [] })).unwrap(), Some(&first));
        let map = second.downcast_ref::<JsonMap>().unwrap();
        let entries: Vec<_> = map.iter().map(|(entry, value)| (entry, value.clone())).collect();
        assert_eq!(entries, [("a", json!(10)), ("c", json!(3)), ("new", json!([]))]);
        assert!(map.stamp("b").is_some(), "the removal leaves a tombstone, or other nodes would bring the entry back");
    }

    #[test]
    fn a_write_wins_over_one_from_a_clock_ahead_of_ours() {
        let ahead = Now::read() + std::time::Duration::from_secs(3600);
        let mut map = JsonMap::new();
        map.insert(ahead, "a", json!("theirs"));
        let edit = parse(&JsonMap::codec(), json!({ "a": "ours" })).unwrap();
        let current = Value::new(map);
        let written = applied(&edit, Some(&current));
        let joined = current.join(&written, Now::read()).unwrap().value;
        assert_eq!(joined.downcast_ref::<JsonMap>().unwrap().get("a"), Some(&json!("ours")));
    }

    #[test]
    fn typed_map_codec_requires_its_own_json_format() {
        let codec = LwwMap::<u32>::codec();
        let edit = parse(&codec, json!({ "a": { "value": 7, "stamp": 1 } })).unwrap();
        let value = applied(&edit, None);
        assert_eq!(value.downcast_ref::<LwwMap<u32>>().unwrap().get("a"), Some(&7));
        assert_eq!(parse(&codec, json!({ "a": 7 })).err().unwrap().status, 422);
        let other = Value::new(JsonMap::new());
        assert_eq!(edit.apply(Some(&other), Now::read()).unwrap_err().status, 422);
    }

    #[test]
    fn values_that_peers_could_not_decode_are_rejected() {
        let mut deep = json!(1);
        for _ in 0..126 {
            deep = json!([deep]);
        }
        assert_eq!(parse(&JsonMap::codec(), json!({ "a": deep })).err().unwrap().status, 422);
        let large = "x".repeat(MAX_VALUE_LEN);
        assert_eq!(parse(&JsonMap::codec(), json!({ "a": large })).err().unwrap().status, 413);
        assert_eq!(parse(&JsonMap::codec(), json!([1])).err().unwrap().status, 422);
    }
}
