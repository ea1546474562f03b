//! A client for the parts of Consul's key-value HTTP API that the store uses.
//!
//! Responses are untrusted input. Bodies are read in chunks up to a limit, redirects are not followed, and a response
//! that does not exactly match the request is an error.

use std::path::Path;
use std::time::Duration;

use annulus_core::escape::quoted;
use annulus_core::kv::{StoreError, StoreKind, StoreName};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use hyper::{Method, StatusCode};
use parking_lot::Mutex;
use serde::Deserialize;
use tokio::time::Instant;

use super::ConsulOptions;
use super::http::{Http, HttpResponse, escape};
use super::raw::RawReads;
use super::rejected_names::is_about_name;
use super::staleness::Staleness;
use super::store::VALUE_LIMIT;
use crate::config::consul_key;
use crate::stores::backend::Consistency;
use crate::stores::remote::Pair;
use crate::stores::target::Target;

/// Response size limit for one key. Servers may allow more than 512 KiB, so this fits 16 MiB in base64.
const KEY_BODY_LIMIT: usize = 22 * 1024 * 1024;
/// Response size limit for all keys under a prefix.
const PREFIX_BODY_LIMIT: usize = 32 * 1024 * 1024;
/// Response size limit for a listing. It fits 100,000 names of 1 KiB.
const LISTING_BODY_LIMIT: usize = 128 * 1024 * 1024;
/// Response size limit for a transaction with one write. The response omits the value.
const TRANSACTION_BODY_LIMIT: usize = 64 * 1024;
/// Maximum number of bytes read from an error response.
const ERROR_BODY_LIMIT: usize = 512;

/// The result of a read. `pairs` is empty if no key matches.
#[derive(Debug)]
pub(super) struct Reply {
    /// `X-Consul-Index`, if present and numeric.
    pub(super) index: Option<u64>,
    pub(super) pairs: Vec<Pair>,
}

/// The key names under a prefix.
#[derive(Debug)]
pub(super) struct Names {
    pub(super) keys: Vec<String>,
    /// The index of the latest change under the prefix.
    index: Option<u64>,
    /// Whether Consul reported that ACLs removed names.
    pub(super) is_filtered: bool,
}

/// Parameters of a blocking query, which returns when the index exceeds `index` or after `wait`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Block {
    pub(super) index: u64,
    pub(super) wait: Duration,
}

/// The header that Consul sets when ACLs filtered a listing.
const ACL_FILTERED_HEADER: &str = "x-consul-results-filtered-by-acls";
/// Minimum interval between warnings about filtered listings.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// Minimum time for which a server may be without a leader. Healthy followers lag by a fraction of this.
const MIN_MAX_STALE: Duration = Duration::from_secs(1);

/// The path prefix of the key-value API.
const KV_PATH: &str = "/v1/kv/";

/// The query parameter that requests a value without JSON around it.
const RAW: &str = "raw";

/// The Consul client of one store.
#[derive(Debug)]
pub(super) struct Client {
    pub(super) http: Http,
    /// When the last warning about a filtered listing was logged.
    hidden_logged: Mutex<Option<Instant>>,
    raw: RawReads,
    staleness: Mutex<Staleness>,
    /// How long a server may be without a leader before its stale reads fail. Shorter elections go unnoticed.
    max_stale: Duration,
}

/// One entry of Consul's JSON response. Unused fields are ignored.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct RawPair {
    key: String,
    /// Base64; null for an empty value.
    value: Option<String>,
    modify_index: u64,
}

impl RawPair {
    pub(super) fn decode(self) -> Result<Pair, StoreError> {
        if self.modify_index == 0 {
            return Err(malformed("a ModifyIndex is 0"));
        }
        let value = BASE64_STANDARD
            .decode(self.value.unwrap_or_default())
            .map_err(|error| malformed(&format!("the value is not base64: {error}")))?;
        Ok(Pair { key: self.key, value, version: self.modify_index })
    }
}

impl Client {
    pub(super) fn new(config: &ConsulOptions, socket: Option<&Path>) -> Result<Self, StoreError> {
        Ok(Self {
            http: Http::new(config, socket)?,
            hidden_logged: Mutex::default(),
            raw: RawReads::default(),
            staleness: Mutex::default(),
            max_stale: config.watch_patience.max(MIN_MAX_STALE),
        })
    }

    /// Reads a key or all keys under a prefix. With `block`, waits for a change first.
    pub(super) async fn read(
        &self,
        target: &Target,
        consistency: Consistency,
        mut block: Option<Block>,
    ) -> Result<Reply, StoreError> {
        let (mut form, limit) = match target {
            Target::Key(_) => (self.raw.are_enabled().then_some(RAW), KEY_BODY_LIMIT),
            Target::Prefix(_) => (Some("recurse"), PREFIX_BODY_LIMIT),
        };
        loop {
            let mut url = self.url("read", target.name())?;
            let mut query: Vec<_> = form.into_iter().chain(parameter(consistency)).map(str::to_owned).collect();
            // Only the first request blocks.
            if let Some(Block { index, wait }) = block.take() {
                query.push(format!("index={index}&wait={}ms", wait.as_millis().max(1)));
            }
            append_query(&mut url, &query);
            let response = self.get(&url, consistency).await?;
            let index = index_of(&response);
            if response.status() == StatusCode::NOT_FOUND {
                let index = self.not_found_index(response, index).await?;
                return Ok(Reply { index: Some(index), pairs: Vec::new() });
            }
            let response = self.check("read", target.name(), response).await?;
            if form != Some(RAW) {
                return Ok(Reply { index, pairs: parse_pairs(&self.body(response, limit).await?, target)? });
            }
            if let Some(version) = self.raw.version(response.headers(), index) {
                let key = target.name().to_string();
                let value = self.body(response, limit).await?;
                return Ok(Reply { index, pairs: vec![Pair { key, value, version }] });
            }
            form = None;
        }
    }

    /// Returns the key names under a prefix.
    pub(super) async fn keys(&self, prefix: &str, consistency: Consistency) -> Result<Names, StoreError> {
        let mut url = self.url("list", prefix)?;
        let mut query = vec!["keys".to_owned()];
        query.extend(parameter(consistency).map(str::to_owned));
        append_query(&mut url, &query);
        let response = self.get(&url, consistency).await?;
        let index = index_of(&response);
        let is_filtered = response.headers().get(ACL_FILTERED_HEADER).is_some_and(|value| value.as_bytes() == b"true");
        if is_filtered {
            self.report_hidden(prefix);
        }
        if response.status() == StatusCode::NOT_FOUND {
            let index = Some(self.not_found_index(response, index).await?);
            return Ok(Names { keys: Vec::new(), index, is_filtered });
        }
        let response = self.check("list", prefix, response).await?;
        let body = self.body(response, LISTING_BODY_LIMIT).await?;
        let mut keys: Vec<String> = serde_json::from_slice(&body).map_err(|error| malformed(&error.to_string()))?;
        keys.retain(|key| key.starts_with(prefix));
        Ok(Names { keys, index, is_filtered })
    }

    /// Returns whether a read of `key` is forbidden.
    pub(super) async fn denies(&self, key: &str, consistency: Consistency) -> Result<bool, StoreError> {
        match self.read(&Target::Key(key.into()), consistency, None).await {
            Err(StoreError::Refused { reason, .. }) => Ok(reason.starts_with(StatusCode::FORBIDDEN.as_str())),
            read => read.map(|_| false),
        }
    }

    /// Returns the `ModifyIndex` of an existing key, without fetching its value if possible.
    pub(super) async fn modify_index(&self, key: &str) -> Result<Option<u64>, StoreError> {
        if let Names { keys, index: Some(index), .. } = self.keys(key, Consistency::Leader).await?
            && keys == [key]
        {
            return Ok(Some(index));
        }
        // The listing did not give this key's index, for example because other keys start with the same name. Read the
        // key itself.
        let reply = self.read(&Target::Key(key.into()), Consistency::Leader, None).await?;
        Ok(reply.pairs.first().map(|pair| pair.version))
    }

    /// Writes a value if the key's `ModifyIndex` is still `index` (0: the key must not exist). Returns whether it was
    /// written.
    pub(super) async fn write(&self, key: &str, value: Vec<u8>, index: u64) -> Result<bool, StoreError> {
        let size = value.len();
        let too_large = |limit| StoreError::TooLarge { store: StoreName::CONSUL, key: key.to_owned(), size, limit };
        if size > VALUE_LIMIT {
            return Err(too_large(VALUE_LIMIT));
        }
        let url = format!("{}?cas={index}", self.key_url("write", key)?);
        // Never treat a connection reset as "too large": the server may have stopped just after the write. A server
        // that rejects the size responds before reading the body, and keeps the connection open long enough for the
        // response to arrive.
        let response = self.http.send(Method::PUT, &url, value).await.map_err(|failed| self.http.error(failed))?;
        if response.status() == StatusCode::PAYLOAD_TOO_LARGE {
            let text = self.error_text(response).await;
            // "Request body(600000 bytes) too large, max size: 524288 bytes. …"
            let limit = text.split("max size: ").nth(1).and_then(|rest| rest.split(' ').next()?.parse().ok());
            return Err(too_large(limit.unwrap_or_else(|| size.saturating_sub(1))));
        }
        let response = self.check("write", key, response).await?;
        self.parse_bool(response).await
    }

    /// Like [`Client::write`], but through the transaction API. Returns the new `ModifyIndex`, or `None` on a conflict.
    pub(super) async fn write_in_transaction(
        &self,
        options: &ConsulOptions,
        key: &str,
        value: &[u8],
        index: u64,
    ) -> Result<Option<u64>, StoreError> {
        // Validate the key as a read would, so that a transaction cannot write a key that cannot be read back.
        self.key_url("write", key)?;
        // If a write changes nothing, Consul may leave the key's index unchanged. Setting `Flags` to the expected index
        // makes every write a change.
        let write = serde_json::json!({
            "Verb": "cas", "Key": key, "Value": BASE64_STANDARD.encode(value), "Index": index, "Flags": index,
        });
        let body = serde_json::json!([kv_operation(options, write)]).to_string().into_bytes();
        let response = self.http.send(Method::PUT, "/v1/txn", body).await.map_err(|failed| self.http.error(failed))?;
        // Consul returns this status for every rollback, including a denied permission.
        if response.status() == StatusCode::CONFLICT {
            let body = self.body(response, TRANSACTION_BODY_LIMIT).await?;
            let reason = transaction_field(&body, "/Errors/0/What")?;
            let reason = reason.as_str().unwrap_or_default();
            if reason.ends_with("index is stale") {
                return Ok(None);
            }
            return Err(StoreError::refused(StoreKind::Consul, "write", key, reason.escape_debug().to_string()));
        }
        let response = self.check("write", key, response).await?;
        let body = self.body(response, TRANSACTION_BODY_LIMIT).await?;
        match transaction_field(&body, "/Results/0/KV/ModifyIndex")?.as_u64() {
            Some(written) if written > index => Ok(Some(written)),
            _ => Err(malformed("the ModifyIndex of a write did not increase")),
        }
    }

    /// Deletes a key unconditionally.
    pub(super) async fn delete(&self, key: &str) -> Result<(), StoreError> {
        let response = self.send(Method::DELETE, &self.key_url("delete", key)?).await?;
        let response = self.check("delete", key, response).await?;
        match self.parse_bool(response).await? {
            true => Ok(()),
            false => Err(unavailable("the key was not deleted")),
        }
    }

    /// Deletes a key if its `ModifyIndex` is still `index`. Returns whether the key is now absent.
    pub(super) async fn delete_if(&self, key: &str, index: u64) -> Result<bool, StoreError> {
        let url = format!("{}?cas={index}", self.key_url("delete", key)?);
        let response = self.send(Method::DELETE, &url).await?;
        let response = self.check("delete", key, response).await?;
        self.parse_bool(response).await
    }

    /// Returns the URL of one key. Rejects the empty name, which would address all keys.
    fn key_url(&self, operation: &'static str, key: &str) -> Result<String, StoreError> {
        if key.is_empty() { Err(bad_key(operation, key)) } else { self.url(operation, key) }
    }

    fn url(&self, operation: &'static str, key: &str) -> Result<String, StoreError> {
        // Dot and empty segments would be normalised in transit and address a different key.
        if !key.is_empty() && consul_key::refusal(key).is_some() {
            return Err(bad_key(operation, key));
        }
        Ok(format!("{KV_PATH}{}", escape(key)))
    }

    /// Sends a read. A stale read fails if its server has been without a leader for too long.
    async fn get(&self, url: &str, consistency: Consistency) -> Result<HttpResponse, StoreError> {
        let sent = Instant::now();
        let response = self.send(Method::GET, url).await?;
        let has_data = matches!(response.status(), StatusCode::OK | StatusCode::NOT_FOUND);
        let is_stale_read = consistency == Consistency::Stale && has_data;
        if is_stale_read && self.staleness.lock().observe(sent, response.headers()) > self.max_stale {
            self.http.leave_server(&response);
            return Err(unavailable(format!(
                "the server has had no leader for more than {:.1} s, so its data is out of date; check that a majority \
                 of Consul's servers are running and connected",
                self.max_stale.as_secs_f64()
            )));
        }
        Ok(response)
    }

    async fn send(&self, method: Method, url: &str) -> Result<HttpResponse, StoreError> {
        self.http.send(method, url, Vec::new()).await.map_err(|failed| self.http.error(failed))
    }

    /// Returns the index of a 404 response that means "no such key". A 404 without an index comes from something else
    /// at this address, such as a proxy, and is an error.
    async fn not_found_index(&self, response: HttpResponse, index: Option<u64>) -> Result<u64, StoreError> {
        match index {
            Some(index) => Ok(index),
            None => {
                let text = self.error_text(response).await;
                Err(malformed(&format!(
                    "404 without X-Consul-Index, so the server is not Consul: {text}; check the address"
                )))
            }
        }
    }

    /// Warns, at most once a minute, that ACLs filtered a listing.
    fn report_hidden(&self, prefix: &str) {
        let mut logged = self.hidden_logged.lock();
        if logged.is_none_or(|logged| logged.elapsed() >= LOG_INTERVAL) {
            *logged = Some(Instant::now());
            tracing::warn!(
                prefix,
                "Consul hides some keys from this node's ACL token. See docs/stores.md for the rules that it needs"
            );
        }
    }

    /// Converts any status other than 200 into an error.
    pub(super) async fn check(
        &self,
        operation: &'static str,
        key: &str,
        response: HttpResponse,
    ) -> Result<HttpResponse, StoreError> {
        let status = response.status();
        if status == StatusCode::OK {
            return Ok(response);
        }
        let reason = format!("{status}: {}", self.error_text(response).await);
        let is_temporary = matches!(status, StatusCode::TOO_MANY_REQUESTS | StatusCode::REQUEST_TIMEOUT);
        if (status.is_client_error() && !is_temporary) || is_about_name(&reason) {
            return Err(StoreError::Refused { store: StoreName::CONSUL, operation, key: key.to_owned(), reason });
        }
        // Name the key, because a server or proxy may fail for this key alone.
        Err(unavailable(format!("{reason} ({operation} of {})", quoted(key))))
    }

    async fn parse_bool(&self, response: HttpResponse) -> Result<bool, StoreError> {
        match self.body(response, ERROR_BODY_LIMIT).await?.trim_ascii() {
            b"true" => Ok(true),
            b"false" => Ok(false),
            _ => Err(malformed("the body is neither true nor false")),
        }
    }

    pub(super) async fn body(&self, mut response: HttpResponse, limit: usize) -> Result<Vec<u8>, StoreError> {
        let too_long =
            || unavailable(format!("the response has more than {limit} bytes, which is the limit of Annulus"));
        if response.length().is_some_and(|length| length > limit as u64) {
            return Err(too_long());
        }
        let mut body = Vec::new();
        while let Some(chunk) = self.http.chunk(&mut response).await.map_err(|failed| self.http.error(failed))? {
            if body.len() + chunk.len() > limit {
                return Err(too_long());
            }
            body.extend_from_slice(&chunk);
        }
        Ok(body)
    }

    /// Returns the body of an error response, truncated and safe to log.
    async fn error_text(&self, mut response: HttpResponse) -> String {
        let mut text = Vec::new();
        while text.len() < ERROR_BODY_LIMIT {
            let Ok(Some(chunk)) = self.http.chunk(&mut response).await else { break };
            text.extend_from_slice(&chunk);
        }
        text.truncate(ERROR_BODY_LIMIT);
        String::from_utf8_lossy(&text).trim().chars().map(|c| if c.is_control() { ' ' } else { c }).collect()
    }
}

/// Returns the query parameter that selects a consistency mode.
pub(super) fn parameter(consistency: Consistency) -> Option<&'static str> {
    match consistency {
        Consistency::Stale => Some("stale"),
        Consistency::Leader => None,
        Consistency::Linearizable => Some("consistent"),
    }
}

/// Parses the response to a read of `target`, rejecting keys outside the target.
pub(super) fn parse_pairs(body: &[u8], target: &Target) -> Result<Vec<Pair>, StoreError> {
    let raw: Vec<RawPair> = serde_json::from_slice(body).map_err(|error| malformed(&error.to_string()))?;
    match target {
        Target::Key(key) if raw.len() != 1 || raw.iter().any(|pair| pair.key != **key) => {
            return Err(malformed("Consul returned a result that does not match the requested key"));
        }
        Target::Prefix(prefix) if raw.iter().any(|pair| !pair.key.starts_with(&**prefix)) => {
            return Err(malformed("Consul returned keys outside of the prefix that was requested"));
        }
        _ => {}
    }
    raw.into_iter().map(RawPair::decode).collect()
}

/// Returns a key-value operation of a transaction, in the configured namespace and partition.
pub(super) fn kv_operation(options: &ConsulOptions, mut fields: serde_json::Value) -> serde_json::Value {
    for (field, scope) in [("Namespace", &options.namespace), ("Partition", &options.partition)] {
        if !scope.is_empty() {
            fields[field] = scope.as_str().into();
        }
    }
    serde_json::json!({ "KV": fields })
}

/// Returns the field at `pointer` in the response to a transaction.
fn transaction_field(body: &[u8], pointer: &str) -> Result<serde_json::Value, StoreError> {
    let response: serde_json::Value = serde_json::from_slice(body).map_err(|error| malformed(&error.to_string()))?;
    response.pointer(pointer).cloned().ok_or_else(|| malformed(&format!("the transaction result has no {pointer}")))
}

fn index_of(response: &HttpResponse) -> Option<u64> {
    response.headers().get("X-Consul-Index")?.to_str().ok()?.parse().ok()
}

fn append_query(url: &mut String, query: &[String]) {
    if !query.is_empty() {
        url.push('?');
        url.push_str(&query.join("&"));
    }
}

fn unavailable(reason: impl Into<String>) -> StoreError {
    StoreError::Unavailable { store: StoreName::CONSUL, reason: reason.into() }
}

pub(super) fn malformed(what: &str) -> StoreError {
    unavailable(format!("invalid response: {what}"))
}

fn bad_key(operation: &'static str, key: &str) -> StoreError {
    StoreError::Refused {
        store: StoreName::CONSUL,
        operation,
        key: key.to_owned(),
        reason:
            "keys must not be empty, begin with a slash, or contain control characters or segments that are empty, \
                 \".\" or \"..\""
                .to_owned(),
    }
}
