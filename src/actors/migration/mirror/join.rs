//! Mirrors a write to the other store of a migration without resurrecting deleted keys.
//!
//! Consul and etcd keep no tombstones for keys, so a delayed write could recreate a key that another node has since
//! deleted. A mirrored write therefore only updates existing keys. A missing key is created only if the source store
//! still has it.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use annulus_core::kv::{CasAction, CasOutcome, Store, StoreError, Value};
use parking_lot::Mutex;

/// Merges `delta` into `key` in `store`. If the key is missing there, creates it only if `source` has the key, or if
/// `source` cannot be queried within `patience`. Returns the value that the key had before, if it existed.
///
/// # Errors
/// Returns [`StoreError::Absent`] if neither store has the key, and otherwise the store's error.
pub(super) async fn join(
    store: &dyn Store,
    source: &dyn Store,
    key: &str,
    delta: Value,
    patience: Duration,
) -> Result<Option<Value>, StoreError> {
    if let Some(found) = join_if_exists(store, key, &delta).await? {
        return Ok(Some(found));
    }
    let ask = async || {
        let asked = tokio::time::timeout(patience, key_exists(source, key)).await;
        asked.unwrap_or(Err(StoreError::timeout(source.name(), patience)))
    };
    match ask().await {
        Ok(true) => {
            store.join(key, delta).await?;
            // Another node may have deleted the key from both stores between the first check and the write above, so
            // check again. Any deletion after this second check reaches `store` after the write, and so removes the key
            // itself.
            if matches!(ask().await, Ok(false)) {
                store.delete(key).await?;
                return Err(StoreError::Absent { key: key.to_owned() });
            }
            Ok(None)
        }
        Ok(false) => Err(StoreError::Absent { key: key.to_owned() }),
        // `source` is unavailable and `store` remembers that the key was deleted. Fail rather than risk recreating it.
        Err(error) if store.remembers_deletion(key) => Err(error),
        // An unavailable primary must not block writes to the other store.
        Err(_) => store.join(key, delta).await.map(|_| None),
    }
}

/// Merges `delta` into the key if it exists. Returns the value that it had before.
async fn join_if_exists(store: &dyn Store, key: &str, delta: &Value) -> Result<Option<Value>, StoreError> {
    let before = Arc::new(Mutex::new(None));
    let (seen, delta) = (before.clone(), delta.clone());
    let join = move |found: Option<&Value>| {
        *seen.lock() = found.cloned();
        found.map_or(CasAction::Keep, |_| CasAction::Join(delta.clone()))
    };
    store.cas(key, Box::new(join)).await?;
    Ok(before.lock().take())
}

/// Returns whether a key exists. Uses a CAS rather than a read, so that a lagging server cannot give a stale result.
pub(super) async fn key_exists(store: &dyn Store, key: &str) -> Result<bool, StoreError> {
    if store.refuses_key(key).is_some() {
        return Ok(false);
    }
    let there = Arc::new(AtomicBool::new(false));
    let seen = there.clone();
    let look = move |found: Option<&Value>| {
        seen.store(found.is_some(), Ordering::Relaxed);
        CasAction::Keep
    };
    let outcome = store.cas(key, Box::new(look)).await?;
    assert!(matches!(outcome, CasOutcome::Unchanged));
    Ok(there.load(Ordering::Relaxed))
}
