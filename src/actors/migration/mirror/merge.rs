//! Mirrors a write to the other store of a migration without resurrecting deleted keys.
//!
//! Consul and etcd keep no tombstones for keys, so a delayed write could recreate a key that another node has since
//! deleted. A mirrored write therefore only updates existing keys. A missing key is created only if the source store
//! still has it.

use std::sync::Arc;

use annulus_core::kv::{CasAction, Store, StoreError, Value};
use annulus_core::migration::values::{Overwrite, is_membership, still_valid};
use annulus_core::migration::{Side, TaskResult};
use parking_lot::Mutex;

use super::overwrite;
use super::shared::MirrorShared;

/// Merges the part of a delayed write that the source store still holds. If that store cannot be read, merges all of
/// it, unless `must_check` is set.
pub(super) async fn resend(
    shared: &MirrorShared,
    side: Side,
    key: &str,
    delta: Value,
    is_old: bool,
    must_check: bool,
) -> Result<TaskResult, StoreError> {
    let valid = match shared.peek(side.other(), key).await {
        Ok(source) => still_valid(&delta, source.as_ref(), shared.env.now()),
        // This is no outage of the target, which would pause the other keys too.
        Err(error) if must_check => {
            return Err(StoreError::Aborted(format!("an old write of {key:?} cannot be confirmed: {error}")));
        }
        Err(_) => Some(delta),
    };
    send(shared, side, key, valid.ok_or_else(|| StoreError::Absent { key: key.to_owned() })?, !is_old).await
}

/// Merges `delta` into `key` in the store `side`. If the key is missing there, creates it only if the source store has
/// the key or cannot be read. `is_recent` means that the write is newer than any expired tombstone.
///
/// # Errors
/// Returns [`StoreError::Absent`] if neither store has the key, and otherwise the store's error.
pub(super) async fn send(
    shared: &MirrorShared,
    side: Side,
    key: &str,
    delta: Value,
    is_recent: bool,
) -> Result<TaskResult, StoreError> {
    let (store, env, is_value) = (&*shared.side(side), &shared.env, !is_membership(&delta));
    if let Some(found) = merge_if_exists(store, key, &delta).await? {
        if is_value
            && is_recent
            && let Some(overwrite) = Overwrite::past_expired(&found, &delta, shared.config.tombstone_ttl, env.now())
        {
            overwrite::run(store, key, &overwrite, env).await?;
        }
        return Ok(TaskResult::Value(Some(found)));
    }
    let absent = || Err(StoreError::Absent { key: key.to_owned() });
    let delta = match shared.peek(side.other(), key).await {
        // The key may have been deleted and created again since this write.
        Ok(Some(source)) if is_value => still_valid(&delta, Some(&source), env.now()),
        Ok(source) => source.map(|_| delta),
        // The source is unavailable and `store` remembers that the ring was deleted. Fail rather than recreate it.
        Err(error) if store.remembers_deletion(key) && !is_value => return Err(error),
        // An unavailable primary must not block writes to the other store.
        Err(_) => return store.join(key, delta).await.map(|_| TaskResult::Created),
    };
    let Some(delta) = delta else { return absent() };
    store.join(key, delta.clone()).await?;
    // Another node may have deleted the key from both stores between the first check and the write above, so check
    // again. Any deletion after this second check reaches `store` after the write, and so removes the key itself.
    match shared.peek(side.other(), key).await {
        Ok(None) if is_value => overwrite::run(store, key, &Overwrite { seen: delta, with: None }, env).await?,
        Ok(None) => store.delete(key).await?,
        _ => return Ok(TaskResult::Created),
    }
    absent()
}

/// Merges `delta` into the key if it exists. Returns the value that it had before.
async fn merge_if_exists(store: &dyn Store, key: &str, delta: &Value) -> Result<Option<Value>, StoreError> {
    let before = Arc::new(Mutex::new(None));
    let (seen, delta) = (before.clone(), delta.clone());
    let merge = move |found: Option<&Value>| {
        *seen.lock() = found.cloned();
        found.map_or(CasAction::Keep, |_| CasAction::Join(delta.clone()))
    };
    store.cas(key, Box::new(merge)).await?;
    Ok(before.lock().take())
}
