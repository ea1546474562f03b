//! Reads many keys through read-only transactions, with verbs that every Consul version has.
//!
//! An absent key fails a transaction, but the response names all such keys, so a second transaction reads the rest.
//! `get` does not report a missing permission: it omits a denied key that exists, and calls any other absent. A third
//! transaction therefore confirms the absent keys with `check-index`, which does report it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use annulus_core::kv::{StoreError, StoreKind};
use hyper::{Method, StatusCode};
use serde::Deserialize;
use tokio::time::Instant;

use super::ConsulBackend;
use super::client::{RawPair, kv_operation, malformed, parameter};
use super::connections::Purpose;
use crate::stores::backend::{BackendError, Batch, Consistency, Versioned, get_each};
use crate::stores::remote::store::Remote as _;
use crate::stores::timed::Operation;

/// The maximum number of operations in a transaction.
pub(super) const MAX_BATCH: usize = 64;
/// Response size limit. It fits a batch of the largest values, in base64.
const BODY_LIMIT: usize = 48 * 1024 * 1024;
/// How long keys are read one by one after a transaction was rejected.
const FALLBACK_TIME: Duration = Duration::from_secs(60);
/// Maximum transactions for each verb. Keys that keep changing in between are read one by one.
const MAX_ROUNDS: usize = 3;

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Response {
    results: Option<Vec<OperationResult>>,
    errors: Option<Vec<OperationError>>,
}

#[derive(Deserialize)]
struct OperationResult {
    #[serde(rename = "KV")]
    pair: RawPair,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct OperationError {
    op_index: usize,
    what: String,
}

/// The result of the transactions for one key.
pub(super) enum Finding {
    Present(Versioned),
    Absent,
    Denied,
}

enum Failure {
    /// Consul is unreachable or overloaded.
    Outage(StoreError),
    /// Single reads may still work, for example behind a proxy that permits only `/v1/kv`.
    Rejected(StoreError),
}

impl ConsulBackend {
    /// Reads at most [`MAX_BATCH`] keys.
    pub(super) async fn read_batch(&self, keys: &[&str], consistency: Consistency) -> Result<Batch, BackendError> {
        if keys.len() == 1 || self.max_batch() == 1 {
            return get_each(self, keys, consistency).await;
        }
        let mut findings = BTreeMap::new();
        let mut rejection = match self.find(keys, consistency, &mut findings).await {
            Ok(()) => None,
            Err(Failure::Rejected(error)) => Some(error),
            Err(Failure::Outage(error)) => return Err(error.into()),
        };

        let mut batch = Batch::with_capacity(keys.len());
        for &key in keys {
            match findings.get(key) {
                Some(Finding::Present(found)) => batch.push(Ok(Some(found.clone()))),
                Some(Finding::Absent) => batch.push(Ok(None)),
                Some(Finding::Denied) => {
                    batch.push(Err(StoreError::refused(StoreKind::Consul, "read", key, "Permission denied").into()));
                }
                None => {
                    batch.extend(get_each(self, &[key], consistency).await?);
                    if let Some(error) = rejection.take_if(|_| batch.last().is_some_and(Result::is_ok)) {
                        tracing::warn!(%error, "cannot read through Consul's /v1/txn; reading keys one by one");
                        *self.single_reads_until.lock() = Some(Instant::now() + FALLBACK_TIME);
                    }
                }
            }
        }
        Ok(batch)
    }

    /// Returns the state of one key, if transactions can establish it.
    pub(super) async fn find_one(&self, key: &str, consistency: Consistency) -> Result<Option<Finding>, StoreError> {
        let mut findings = BTreeMap::new();
        match self.find(&[key], consistency, &mut findings).await {
            Ok(()) | Err(Failure::Rejected(_)) => Ok(findings.remove(key)),
            Err(Failure::Outage(error)) => Err(error),
        }
    }

    /// Adds a finding for each key whose state the transactions establish.
    async fn find<'a>(
        &self,
        keys: &[&'a str],
        consistency: Consistency,
        findings: &mut BTreeMap<&'a str, Finding>,
    ) -> Result<(), Failure> {
        let is_valid = |key: &&str| !key.is_empty() && self.refuses_key(key).is_none();
        let mut unread: BTreeSet<&str> = keys.iter().copied().filter(is_valid).collect();
        let mut unconfirmed = BTreeSet::new();

        for _ in 0..MAX_ROUNDS {
            match self.transact("get", &unread, consistency).await? {
                Outcome::Failed(errors) => {
                    unread.retain(|key| !errors.contains_key(key));
                    unconfirmed.extend(errors.into_keys());
                }
                Outcome::Read(mut found) => {
                    for &key in &unread {
                        findings.insert(key, found.remove(key).map_or(Finding::Denied, Finding::Present));
                    }
                    break;
                }
            }
        }

        // If any key is denied, Consul reports only the denied keys.
        for _ in 0..MAX_ROUNDS {
            let Outcome::Failed(errors) = self.transact("check-index", &unconfirmed, consistency).await? else { break };
            for (key, error) in errors {
                unconfirmed.remove(key);
                if error.starts_with("Permission denied") {
                    findings.insert(key, Finding::Denied);
                } else if error.ends_with("doesn't exist") {
                    findings.insert(key, Finding::Absent);
                }
            }
        }
        Ok(())
    }

    /// Applies `verb` to each key in one transaction. Sends nothing if there are no keys.
    async fn transact<'a>(
        &self,
        verb: &str,
        keys: &BTreeSet<&'a str>,
        consistency: Consistency,
    ) -> Result<Outcome<'a>, Failure> {
        let Some(first) = keys.first() else { return Ok(Outcome::Read(BTreeMap::new())) };
        let operations: serde_json::Value = keys
            .iter()
            .map(|key| kv_operation(&self.options, serde_json::json!({ "Verb": verb, "Key": key })))
            .collect();
        let url = parameter(consistency).map_or_else(|| "/v1/txn".to_owned(), |mode| format!("/v1/txn?{mode}"));

        let client = &self.client;
        let mut status = None;
        let request = async {
            let response = client.http.send(Method::PUT, &url, operations.to_string().into_bytes()).await;
            let mut response = response.map_err(|failed| client.http.error(failed))?;
            status = Some(response.status());
            if response.status() != StatusCode::CONFLICT {
                response = client.check("read", "", response).await?;
            }
            let has_failed = response.status() == StatusCode::CONFLICT;
            parse(&client.body(response, BODY_LIMIT).await?, has_failed, keys)
        };
        let outcome = self.request(Operation::Get, Purpose::Read, first, request).await;

        outcome.map_err(|error| match status {
            None | Some(StatusCode::TOO_MANY_REQUESTS | StatusCode::SERVICE_UNAVAILABLE) => Failure::Outage(error),
            Some(StatusCode::REQUEST_TIMEOUT | StatusCode::GATEWAY_TIMEOUT) => Failure::Outage(error),
            _ if matches!(error, StoreError::Timeout { .. }) => Failure::Outage(error),
            _ => Failure::Rejected(error),
        })
    }
}

/// The result of one transaction, by key.
enum Outcome<'a> {
    Read(BTreeMap<String, Versioned>),
    Failed(BTreeMap<&'a str, String>),
}

fn parse<'a>(body: &[u8], has_failed: bool, keys: &BTreeSet<&'a str>) -> Result<Outcome<'a>, StoreError> {
    let response: Response = serde_json::from_slice(body).map_err(|error| malformed(&error.to_string()))?;
    let mismatch = || malformed("the result of a transaction does not match its request");

    let mut errors = BTreeMap::new();
    for error in response.errors.unwrap_or_default() {
        errors.insert(*keys.iter().nth(error.op_index).ok_or_else(mismatch)?, error.what);
    }
    if has_failed == errors.is_empty() {
        return Err(mismatch());
    }
    if has_failed {
        return Ok(Outcome::Failed(errors));
    }

    let mut found = BTreeMap::new();
    for result in response.results.unwrap_or_default() {
        let pair = result.pair.decode()?;
        if !keys.contains(pair.key.as_str()) {
            return Err(mismatch());
        }
        found.insert(pair.key.clone(), pair.into());
    }
    Ok(Outcome::Read(found))
}
