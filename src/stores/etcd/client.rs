//! A client for the parts of etcd's v3 API that the store uses.
//!
//! Responses are untrusted input. gRPC messages have a size limit, and a response that does not exactly match the
//! request is an error.

use std::path::Path;

use annulus_core::kv::{StoreError, StoreName};
use futures_util::{StreamExt as _, stream};
use prost::Message as _;
use tonic::Streaming;

use super::EtcdOptions;
use super::channel::{Rpc, RpcClient, describe, is_size_error};
use super::error::{malformed, unavailable};
use super::proto::{
    ALARM_NOSPACE, AlarmRequest, AlarmResponse, COMPARE_MOD, Compare, DeleteRangeRequest, DeleteRangeResponse,
    EVENT_DELETE, Event, KeyValue, PutRequest, RangeRequest, RangeResponse, RequestOp, ResponseHeader, TxnRequest,
    TxnResponse, WatchCreateRequest, WatchRequest, WatchResponse, path,
};
use crate::stores::remote::Pair;
use crate::stores::target::Target;

/// Bytes reserved for the header that etcd adds to a request before checking its size. The user name in that header is
/// counted separately.
const REQUEST_OVERHEAD: usize = 128;

/// The number of keys in one page of a listing. etcd loads the values of a whole page, even if it returns only the
/// keys. Smaller pages cost more time, because it counts all remaining keys for each one.
const PAGE_SIZE: i64 = 2_500;

/// A response's position in the store's history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Position {
    pub(super) cluster: u64,
    /// Never 0.
    pub(super) revision: u64,
}

impl Position {
    /// Returns whether this position can come after `earlier` in the history of one cluster.
    pub(super) const fn follows(self, earlier: Self) -> bool {
        self.cluster == earlier.cluster && self.revision >= earlier.revision
    }
}

/// The result of a read. `pairs` is empty if no key matches.
#[derive(Debug)]
pub(super) struct Reply {
    pub(super) position: Position,
    pub(super) pairs: Vec<Pair>,
}

/// A write to a key, or a deletion if `pair` is `None`.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Change {
    pub(super) key: String,
    pub(super) pair: Option<Pair>,
    pub(super) revision: u64,
}

/// One response on a watch stream.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum WatchUpdate {
    /// A batch of changes. Empty for a progress notification.
    Changes(Vec<Change>),
    /// The watch's start revision has been compacted.
    Compacted,
    /// The server ended the watch.
    Cancelled(String),
}

/// The etcd client of one store.
#[derive(Debug)]
pub(super) struct Client {
    rpc: RpcClient,
    overhead: usize,
    max_request: usize,
}

impl Client {
    pub(super) fn new(config: &EtcdOptions, socket: Option<&Path>) -> Result<Self, StoreError> {
        let overhead = REQUEST_OVERHEAD + config.username.len();
        Ok(Self { rpc: RpcClient::new(config, socket)?, overhead, max_request: config.max_request_bytes })
    }

    /// Returns the underlying gRPC client.
    pub(super) fn rpc(&self) -> &RpcClient {
        &self.rpc
    }

    /// Reads a key or all keys under a prefix.
    pub(super) async fn read(&self, target: &Target) -> Result<Reply, StoreError> {
        self.range(target, false).await
    }

    /// Returns the keys under a prefix and their revisions, without values.
    pub(super) async fn keys(&self, prefix: &str) -> Result<Vec<Pair>, StoreError> {
        let target = Target::Prefix(prefix.into());
        let (key, range_end) = range_of("list", &target)?;
        let mut request = RangeRequest { key, range_end, limit: PAGE_SIZE, serializable: false, keys_only: true };
        let call = Rpc { operation: "list", key: prefix, path: path::RANGE, idempotent: true };

        let mut pairs = Vec::new();
        loop {
            let page: RangeResponse = self.rpc.unary(&call, request.clone()).await?;
            let has_more = page.more;
            let next = page.kvs.last().map(|last| [&last.key[..], &[0]].concat());
            pairs.extend(checked_range(page, &target)?.pairs);
            if !has_more {
                return Ok(pairs);
            }
            request.key =
                next.filter(|next| *next > request.key).ok_or_else(|| malformed("a listing does not advance"))?;
        }
    }

    /// Reads several keys in one linearizable transaction.
    pub(super) async fn read_many(&self, keys: &[&str]) -> Result<Vec<Option<Pair>>, StoreError> {
        let mut request = TxnRequest::default();
        for key in keys {
            let range = RangeRequest { key: key.as_bytes().to_vec(), ..RangeRequest::default() };
            request.success.push(RequestOp { request_range: Some(range), ..RequestOp::default() });
        }
        let key = keys.first().copied().unwrap_or_default();
        let call = Rpc { operation: "read", key, path: path::TXN, idempotent: true };
        let TxnResponse { header, responses, .. } = self.rpc.unary(&call, request).await?;
        if responses.len() != keys.len() {
            return Err(malformed("a transaction does not have one result for each key"));
        }

        let pairs = keys.iter().zip(responses).map(|(&key, response)| {
            let range = response.response_range.ok_or_else(|| malformed("a result is not that of a read"))?;
            Ok(checked_range(RangeResponse { header, ..range }, &Target::Key(key.into()))?.pairs.pop())
        });
        pairs.collect()
    }

    /// Returns the revision of the key's last write, without fetching its value. Also serves as a liveness probe.
    pub(super) async fn revision_of(&self, key: &str) -> Result<Option<u64>, StoreError> {
        let reply = self.range(&Target::Key(key.into()), true).await?;
        Ok(reply.pairs.first().map(|pair| pair.version))
    }

    /// Returns the store's current position, by reading a key that need not exist.
    pub(super) async fn position(&self, key: &str) -> Result<Position, StoreError> {
        Ok(self.range(&Target::Key(key.into()), true).await?.position)
    }

    async fn range(&self, target: &Target, keys_only: bool) -> Result<Reply, StoreError> {
        let (key, range_end) = range_of("read", target)?;
        let request = RangeRequest { key, range_end, keys_only, ..RangeRequest::default() };
        let call = Rpc { operation: "read", key: target.name(), path: path::RANGE, idempotent: true };
        let answer: RangeResponse = self.rpc.unary(&call, request).await?;
        checked_range(answer, target)
    }

    /// Writes a value if the key's `mod_revision` is still `revision` (0: the key must not exist). Returns the revision
    /// of the write, or `None` on a conflict.
    pub(super) async fn write(&self, key: &str, value: Vec<u8>, revision: u64) -> Result<Option<u64>, StoreError> {
        let size = value.len();
        let request = write_request(key, value, revision)?;
        let limit = self.limit_of(&request, size);
        if size > limit {
            return Err(StoreError::TooLarge { store: StoreName::ETCD, key: key.to_owned(), size, limit });
        }
        let call = Rpc { operation: "write", key, path: path::TXN, idempotent: false };
        let answer: TxnResponse = match self.rpc.unary(&call, request).await {
            // The server's size limit is lower than the configured one. Its error does not state the limit, so report
            // the highest value that it could have.
            Err(StoreError::Refused { reason, .. }) if is_size_error(&reason) => {
                let limit = size.saturating_sub(1);
                return Err(StoreError::TooLarge { store: StoreName::ETCD, key: key.to_owned(), size, limit });
            }
            answer => answer?,
        };
        let position = position_of(answer.header)?;
        Ok(answer.succeeded.then_some(position.revision))
    }

    /// Returns the size limit for a value of about `size` bytes under `key`.
    pub(super) fn value_limit(&self, key: &str, size: usize) -> usize {
        write_request(key, vec![0; size], u64::MAX >> 1).map_or(0, |request| self.limit_of(&request, size))
    }

    fn limit_of(&self, request: &TxnRequest, size: usize) -> usize {
        let around = (request.encoded_len() - size).saturating_add(self.overhead);
        self.max_request.saturating_sub(around)
    }

    /// Deletes a key unconditionally.
    pub(super) async fn delete(&self, key: &str) -> Result<(), StoreError> {
        let (bytes, _) = range_of("delete", &Target::Key(key.into()))?;
        let call = Rpc { operation: "delete", key, path: path::DELETE_RANGE, idempotent: false };
        let answer: DeleteRangeResponse = self.rpc.unary(&call, DeleteRangeRequest { key: bytes }).await?;
        position_of(answer.header).map(drop)
    }

    /// Deletes a key if its `mod_revision` is still `revision`. Returns whether the condition held.
    pub(super) async fn delete_if(&self, key: &str, revision: u64) -> Result<bool, StoreError> {
        let (bytes, _) = range_of("delete", &Target::Key(key.into()))?;
        let delete =
            RequestOp { request_delete_range: Some(DeleteRangeRequest { key: bytes.clone() }), ..RequestOp::default() };
        let call = Rpc { operation: "delete", key, path: path::TXN, idempotent: false };
        let answer: TxnResponse = self.rpc.unary(&call, conditional(bytes, revision, delete)?).await?;
        position_of(answer.header).map(|_| answer.succeeded)
    }

    /// Returns whether etcd has raised the alarm under which it refuses all writes.
    pub(super) async fn is_full(&self) -> Result<bool, StoreError> {
        let call = Rpc { operation: "status check", key: "", path: path::ALARM, idempotent: true };
        let answer: AlarmResponse = self.rpc.unary(&call, AlarmRequest {}).await?;
        Ok(answer.alarms.iter().any(|member| member.alarm == ALARM_NOSPACE))
    }

    /// Watches a key or prefix from revision `start`.
    pub(super) async fn watch(&self, target: &Target, start: u64) -> Result<WatchStream, StoreError> {
        let (key, range_end) = range_of("watch", target)?;
        let start_revision = i64::try_from(start).map_err(|_| malformed("a revision is out of range"))?;
        let create = WatchCreateRequest { key, range_end, start_revision, progress_notify: true, fragment: true };
        let request = WatchRequest { create_request: Some(create) };
        let call = Rpc { operation: "watch", key: target.name(), path: path::WATCH, idempotent: true };
        // Keep the request stream open, because closing it would end the watch.
        let requests = || stream::once(std::future::ready(request.clone())).chain(stream::pending());
        Ok(WatchStream { answers: self.rpc.streaming(&call, requests).await?, target: target.clone() })
    }

    /// Forces a new login before the next call, in case the account has changed.
    pub(super) async fn forget_token(&self) {
        self.rpc.forget_token().await;
    }
}

/// The response stream of one watch.
#[derive(Debug)]
pub(super) struct WatchStream {
    answers: Streaming<WatchResponse>,
    target: Target,
}

impl WatchStream {
    /// Returns the next response, or an error if the stream has ended.
    pub(super) async fn next(&mut self) -> Result<WatchUpdate, StoreError> {
        match self.answers.message().await {
            Ok(Some(answer)) => checked_watch(answer, &self.target),
            Ok(None) => Err(unavailable("the server closed the watch stream")),
            Err(status) => Err(unavailable(format!("the watch stream failed: {}", describe(&status)))),
        }
    }
}

/// Builds a write that is conditional on the key's `mod_revision`.
fn write_request(key: &str, value: Vec<u8>, revision: u64) -> Result<TxnRequest, StoreError> {
    let (bytes, _) = range_of("write", &Target::Key(key.into()))?;
    let put = RequestOp { request_put: Some(PutRequest { key: bytes.clone(), value }), ..RequestOp::default() };
    conditional(bytes, revision, put)
}

/// Builds a transaction that runs `operation` if the key's `mod_revision` is `revision`.
fn conditional(key: Vec<u8>, revision: u64, operation: RequestOp) -> Result<TxnRequest, StoreError> {
    let compare = Compare {
        result: 0,
        target: COMPARE_MOD,
        key,
        mod_revision: Some(i64::try_from(revision).map_err(|_| malformed("a revision is out of range"))?),
    };
    Ok(TxnRequest { compare: vec![compare], success: vec![operation] })
}

/// Validates the response to a read of `target`, rejecting keys outside the target.
pub(super) fn checked_range(answer: RangeResponse, target: &Target) -> Result<Reply, StoreError> {
    let position = position_of(answer.header)?;
    if matches!(target, Target::Key(_)) && answer.kvs.len() > 1 {
        return Err(malformed("etcd returned more than one key for a single-key request"));
    }
    let mut pairs = Vec::with_capacity(answer.kvs.len());
    for kv in answer.kvs {
        let revision = revision_of(&kv, target)?;
        // Skip keys that are not UTF-8. They belong to other etcd clients.
        if let Ok(key) = String::from_utf8(kv.key) {
            pairs.push(Pair { key, value: kv.value, version: revision });
        }
    }
    pairs.sort_unstable_by(|a, b| a.key.cmp(&b.key));
    Ok(Reply { position, pairs })
}

/// Validates a response to a watch of `target`, rejecting keys outside the target.
pub(super) fn checked_watch(answer: WatchResponse, target: &Target) -> Result<WatchUpdate, StoreError> {
    if answer.compact_revision != 0 {
        return Ok(WatchUpdate::Compacted);
    }
    if answer.canceled {
        let reason = answer.cancel_reason.chars().map(|c| if c.is_control() { ' ' } else { c }).take(512).collect();
        return Ok(WatchUpdate::Cancelled(reason));
    }
    let mut changes = Vec::with_capacity(answer.events.len());
    for Event { kind, kv } in answer.events {
        let kv = kv.ok_or_else(|| malformed("a watch event has no key"))?;
        let revision = revision_of(&kv, target)?;
        let Ok(key) = String::from_utf8(kv.key) else { continue };
        let pair = match kind {
            0 => Some(Pair { key: key.clone(), value: kv.value, version: revision }),
            EVENT_DELETE => None,
            _ => return Err(malformed("a watch event is neither a write nor a deletion")),
        };
        changes.push(Change { key, pair, revision });
    }
    Ok(WatchUpdate::Changes(changes))
}

fn revision_of(kv: &KeyValue, target: &Target) -> Result<u64, StoreError> {
    match target {
        Target::Key(key) if kv.key != key.as_bytes() => {
            Err(malformed("etcd returned a result that does not match the requested key"))
        }
        Target::Prefix(prefix) if !kv.key.starts_with(prefix.as_bytes()) => {
            Err(malformed("etcd returned keys outside of the prefix that was requested"))
        }
        _ => positive(kv.mod_revision),
    }
}

fn position_of(header: Option<ResponseHeader>) -> Result<Position, StoreError> {
    let header = header.ok_or_else(|| malformed("it has no header"))?;
    Ok(Position { cluster: header.cluster_id, revision: positive(header.revision)? })
}

fn positive(revision: i64) -> Result<u64, StoreError> {
    u64::try_from(revision).ok().filter(|revision| *revision > 0).ok_or_else(|| malformed("a revision is not positive"))
}

/// Returns the `key` and `range_end` fields that select `target`.
pub(super) fn range_of(operation: &'static str, target: &Target) -> Result<(Vec<u8>, Vec<u8>), StoreError> {
    match target {
        Target::Key(key) if key.is_empty() => Err(StoreError::Refused {
            store: StoreName::ETCD,
            operation,
            key: String::new(),
            reason: "keys must not be empty".to_owned(),
        }),
        Target::Key(key) => Ok((key.as_bytes().to_vec(), Vec::new())),
        // This range selects all keys.
        Target::Prefix(prefix) if prefix.is_empty() => Ok((vec![0], vec![0])),
        Target::Prefix(prefix) => {
            let mut end = prefix.as_bytes().to_vec();
            // UTF-8 never contains the byte 255, so the increment cannot overflow.
            if let Some(last) = end.last_mut() {
                *last = last.saturating_add(1);
            }
            Ok((prefix.as_bytes().to_vec(), end))
        }
    }
}
