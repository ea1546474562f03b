//! Mirrors a write to the other store of a migration without resurrecting deleted keys.
//!
//! Consul and etcd keep no tombstones for keys, so a delayed write could recreate a key that another node has since
//! deleted. A mirrored write therefore only updates existing keys. A missing key is created only if the source store
//! still has it.

use std::sync::Arc;

use futures_util::future::join_all;
use parking_lot::Mutex;

use super::host::Host;
use super::overwrite;
use super::requests::{check_caught_up, orders_mirrored, peek, read_many, within_timeout};
use crate::escape::quoted;
use crate::kv::{CasAction, StoreError, Value};
use crate::migration::model::config::side::Side;
use crate::migration::model::message::{KeyCopy, TaskResult};
use crate::migration::model::order::{creates_key, recently_removed};
use crate::migration::model::values::{Overwrite, emptied, is_membership, still_valid};

/// The key's value in the source store, or the error of reading it.
type Source = Result<Option<Value>, StoreError>;

/// Merges a new write into `key` in the store `side`. If the key is missing there, creates it only if the source store
/// has the key or cannot be read.
///
/// # Errors
/// Returns [`StoreError::Absent`] if neither store has the key, and otherwise the store's error.
pub(super) async fn send(
    host: &impl Host,
    side: Side,
    key: &str,
    delta: Value,
    written_at: Option<i64>,
) -> Result<TaskResult, StoreError> {
    let write = Write { host, side, key, delta: &delta, written_at, is_recent: true };
    let found = write.merge(&delta, false).await?;
    if found.is_some() || !write.creates(&delta) {
        return Ok(TaskResult::Value(found));
    }
    match peek(host, side.other(), key).await {
        Ok(None) => Err(write.absent()),
        // The source is unavailable and the target remembers that the ring was deleted. Fail rather than recreate it.
        Err(error) if is_membership(&delta) && host.store(side).remembers_deletion(key) => Err(error),
        source => write.run(&source).await,
    }
}

/// Merges the part of a delayed write that the source store still holds. If that store cannot be read, merges all of
/// it, unless `must_check` is set.
pub(super) async fn resend(
    host: &impl Host,
    side: Side,
    key: &str,
    delta: Value,
    written_at: Option<i64>,
    is_old: bool,
    must_check: bool,
) -> Result<TaskResult, StoreError> {
    match peek(host, side.other(), key).await {
        // This is no outage of the target, which would pause the other keys too.
        Err(error) if must_check => {
            Err(StoreError::Aborted(format!("an old write of {} cannot be confirmed: {error}", quoted(key))))
        }
        source => Write { host, side, key, delta: &delta, written_at, is_recent: !is_old }.run(&source).await,
    }
}

/// Like [`resend`] for each copy, with at most two requests to the source store for all of them.
pub(super) async fn copy_many(host: &impl Host, side: Side, copies: &[KeyCopy]) -> Vec<Result<TaskResult, StoreError>> {
    let keys: Vec<_> = copies.iter().map(|copy| copy.key.clone()).collect();
    let read_sources =
        async || read_many(host, side.other(), &keys).await.unwrap_or_else(|error| vec![Err(error); keys.len()]);
    let writes =
        copies.iter().map(|KeyCopy { key, delta }| Write { host, side, key, delta, written_at: None, is_recent: true });

    let merges = writes.clone().zip(read_sources().await).map(|(write, source)| async move {
        check_caught_up(host, side, write.key)?;
        within_timeout(host, side, write.merge_unless_removed(&source)).await
    });
    let results = join_all(merges).await;
    if !results.iter().any(|result| matches!(result, Ok(TaskResult::Created))) {
        return results;
    }

    let checks = writes.zip(results).zip(read_sources().await).map(|((write, result), source)| async move {
        match result? {
            TaskResult::Created => within_timeout(host, side, write.confirm_creation(&source)).await,
            merged => Ok(merged),
        }
    });
    join_all(checks).await
}

/// A write to be mirrored to the store `side`.
struct Write<'a, H> {
    host: &'a H,
    side: Side,
    key: &'a str,
    delta: &'a Value,
    /// Set for recent plain changes, which keep their original time.
    written_at: Option<i64>,
    /// Whether the write is newer than any expired tombstone.
    is_recent: bool,
}

impl<H: Host> Write<'_, H> {
    async fn run(&self, source: &Source) -> Result<TaskResult, StoreError> {
        match self.merge_unless_removed(source).await? {
            // A write that gossip orders needs no undo, because the mirrored copy of a later delete discards it.
            // An undo would delete the key there, including the entries that other nodes have written.
            TaskResult::Created if source.is_ok() && self.time_in_gossip().is_none() => {
                self.confirm_creation(&peek(self.host, self.side.other(), self.key).await).await
            }
            result => Ok(result),
        }
    }

    /// Merges the part of the write that `source` still holds. An unavailable source must not block the write.
    async fn merge_unless_removed(&self, source: &Source) -> Result<TaskResult, StoreError> {
        let valid = match source {
            Ok(source) if !is_membership(self.delta) => still_valid(self.delta, source.as_ref(), self.host.now()),
            _ => Some(self.delta.clone()),
        };
        let valid = valid.ok_or_else(|| self.absent())?;
        let creates = self.creates(&valid);
        let may_create = creates && !matches!(source, Ok(None));
        match self.merge(&valid, may_create).await? {
            None if may_create => {
                // A merge creates no key for a value without entries.
                if let Some(empty) = emptied(&valid, self.host.now()).filter(|_| source.is_ok()) {
                    self.host.store(self.side).create_empty(self.key, empty).await?;
                }
                Ok(TaskResult::Created)
            }
            None if creates => Err(self.absent()),
            found => Ok(TaskResult::Value(found)),
        }
    }

    /// Merges `delta` into the key. Returns the value that it had before.
    async fn merge(&self, delta: &Value, may_create: bool) -> Result<Option<Value>, StoreError> {
        let host = self.host;
        if let Some(at) = self.time_in_gossip() {
            return host
                .write_gossip(self.key, |store, now| store.merge_mirrored(now, self.key, delta, at, may_create))
                .await;
        }

        let config = host.config();
        let store = host.store(self.side);
        let before = Arc::new(Mutex::new(None));
        let seen = before.clone();
        let joined = delta.clone();
        let merge = move |found: Option<&Value>| {
            *seen.lock() = found.cloned();
            if found.is_some() || may_create { CasAction::Join(joined.clone()) } else { CasAction::Keep }
        };
        store.cas(self.key, Box::new(merge)).await?;

        let Some(found) = before.lock().take() else { return Ok(None) };
        if let Some(at) = self.written_at
            && orders_mirrored(host, self.side.other(), self.key, Some(delta))
            && let Some(removed) = recently_removed(delta, &found, at, config.in_flight, host.now())
        {
            // The delivery has succeeded in any case. A node that is shutting down refuses this.
            let _ =
                host.write_gossip(self.key, |store, now| store.follow_mirrored_removal(now, self.key, &removed)).await;
        }
        if !is_membership(delta)
            && self.is_recent
            && let Some(overwrite) = Overwrite::past_expired(&found, delta, config.tombstone_ttl, host.now())
        {
            overwrite::run(host, self.side, self.key, &overwrite).await?;
        }
        Ok(Some(found))
    }

    /// Undoes the creation of the key if `source`, which was read afterwards, lacks it: another node has deleted it
    /// from both stores meanwhile. A deletion after that read reaches the target after the write, and needs no help.
    async fn confirm_creation(&self, source: &Source) -> Result<TaskResult, StoreError> {
        let Ok(None) = source else { return Ok(TaskResult::Created) };
        if is_membership(self.delta) {
            self.host.store(self.side).delete(self.key).await?;
        } else {
            let removal = Overwrite { seen: self.delta.clone(), with: None };
            overwrite::run(self.host, self.side, self.key, &removal).await?;
        }
        Err(self.absent())
    }

    /// Returns the write's original time, if the write goes to gossip with that time.
    fn time_in_gossip(&self) -> Option<i64> {
        self.written_at.filter(|_| orders_mirrored(self.host, self.side, self.key, Some(self.delta)))
    }

    /// Returns whether this part of the write needs the key to exist.
    fn creates(&self, part: &Value) -> bool {
        self.written_at.is_none() || creates_key(part, self.host.now())
    }

    fn absent(&self) -> StoreError {
        StoreError::Absent { key: self.key.to_owned() }
    }
}
