//! Replaces or removes the entries that were seen in a key, without touching later writes.

use annulus_core::kv::{Entry, Store, StoreError};
use annulus_core::migration::values::{Edit, Overwrite};

use crate::env::Env;

/// Maximum attempts of a conditional write to a key that keeps changing.
pub(crate) const ATTEMPTS: u32 = 10;

/// Carries out `overwrite` in `store`.
///
/// # Errors
/// Returns [`StoreError::Conflict`] if the overwrite is outdated or the key keeps changing, or the store's error.
pub(crate) async fn run(store: &dyn Store, key: &str, overwrite: &Overwrite, env: &Env) -> Result<(), StoreError> {
    run_from(store.get_latest(key).await?, store, key, overwrite, env).await
}

/// Like [`run`], for a key that was just read as `found`.
pub(super) async fn run_from(
    mut found: Option<Entry>,
    store: &dyn Store,
    key: &str,
    overwrite: &Overwrite,
    env: &Env,
) -> Result<(), StoreError> {
    let conflict = |attempts| Err(StoreError::Conflict { key: key.to_owned(), attempts });
    for attempt in 1..=ATTEMPTS {
        if attempt > 1 {
            found = store.get_latest(key).await?;
        }
        let (value, version) = found.take().map(|entry| (entry.value, entry.version)).unzip();
        match overwrite.edit(value.as_ref(), env.now()) {
            Edit::Done => return Ok(()),
            Edit::Outdated => return conflict(attempt),
            Edit::Merge(value) => return store.join(key, value).await.map(drop),
            Edit::Replace(value) => {
                if store.replace(key, version.unwrap_or_default(), value).await? {
                    return Ok(());
                }
            }
        }
    }
    conflict(ATTEMPTS)
}
