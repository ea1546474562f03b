//! Replaces or removes the entries that were seen in a key, without touching later writes.

use super::host::Host;
use crate::kv::{Entry, StoreError};
use crate::migration::model::config::side::Side;
use crate::migration::model::values::{Edit, Overwrite};

/// Maximum attempts of a conditional write to a key that keeps changing.
pub const ATTEMPTS: u32 = 10;

/// Carries out `overwrite` in the store `side`.
///
/// # Errors
/// Returns [`StoreError::Conflict`] if the overwrite is outdated or the key keeps changing, or the store's error.
pub async fn run(host: &impl Host, side: Side, key: &str, overwrite: &Overwrite) -> Result<(), StoreError> {
    run_from(host.store(side).get_latest(key).await?, host, side, key, overwrite).await
}

/// Like [`run`], for a key that was just read as `found`.
pub(super) async fn run_from(
    mut found: Option<Entry>,
    host: &impl Host,
    side: Side,
    key: &str,
    overwrite: &Overwrite,
) -> Result<(), StoreError> {
    let store = host.store(side);
    let conflict = |attempts| Err(StoreError::Conflict { key: key.to_owned(), attempts });
    for attempt in 1..=ATTEMPTS {
        if attempt > 1 {
            found = store.get_latest(key).await?;
        }
        let (value, version) = found.take().map(|entry| (entry.value, entry.version)).unzip();
        match overwrite.edit(value.as_ref(), host.now()) {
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
