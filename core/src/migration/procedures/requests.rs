//! Single requests and checks that several procedures share.

use std::sync::Arc;

use super::host::Host;
use crate::escape::quoted;
use crate::kv::{Store, StoreError, StoreKind, Value};
use crate::migration::model::config::side::Side;

/// Reads a key as a write would see it. A key that the store cannot hold is absent.
///
/// # Errors
/// Returns the store's error.
pub async fn read(store: &dyn Store, key: &str) -> Result<Option<Value>, StoreError> {
    if store.refuses_key(key).is_some() {
        return Ok(None);
    }
    Ok(store.get_latest(key).await?.map(|entry| entry.value))
}

/// Like [`read`], within a third of the mirror timeout, which leaves time for the write that depends on it.
pub(super) async fn peek(host: &impl Host, side: Side, key: &str) -> Result<Option<Value>, StoreError> {
    host.within(side, host.config().request_timeout() / 3, read(host.store(side), key)).await
}

/// Like [`read`] for as many keys as the store reads in one request, within the mirror timeout.
pub(super) async fn read_many(
    host: &impl Host,
    side: Side,
    keys: &[Arc<str>],
) -> Result<Vec<Result<Option<Value>, StoreError>>, StoreError> {
    let store = host.store(side);
    let storable: Vec<_> = keys.iter().filter(|key| store.refuses_key(key).is_none()).cloned().collect();
    let entries = within_timeout(host, side, store.get_many(&storable)).await?;

    let mut found = storable.iter().zip(entries).peekable();
    let value_of = |key: &Arc<str>| match found.next_if(|(read, _)| *read == key) {
        Some((_, entry)) => Ok(entry?.map(|entry| entry.value)),
        None => Ok(None),
    };
    Ok(keys.iter().map(value_of).collect())
}

/// Returns whether `key` marks a folder. Such a key reads as absent, but can be deleted.
///
/// # Errors
/// Returns the store's error.
pub async fn has_folder(store: &dyn Store, key: &str) -> Result<bool, StoreError> {
    if !key.ends_with('/') || store.name() == StoreKind::Memberlist || store.refuses_key(key).is_some() {
        return Ok(false);
    }
    Ok(store.get_bytes(key).await?.is_some_and(|bytes| bytes.is_empty()))
}

/// Runs `work` on the store `side` within the mirror timeout.
pub(super) async fn within_timeout<T>(
    host: &impl Host,
    side: Side,
    work: impl Future<Output = Result<T, StoreError>>,
) -> Result<T, StoreError> {
    host.within(side, host.config().request_timeout(), work).await
}

/// Fails if `side` is gossip and a write of `key` would wait for its catch-up. A timeout would count as an outage of
/// the whole store, and hold back the mirrored heartbeats.
pub(super) fn check_caught_up(host: &impl Host, side: Side, key: &str) -> Result<(), StoreError> {
    if host.config().is_gossip(side) && host.gossip_is_far_behind(key) {
        return Err(StoreError::Aborted(format!("gossip is still catching up on {}", quoted(key))));
    }
    Ok(())
}

/// Returns whether `side` is gossip, and orders the mirrored changes of `key` by their original times. `sample` is any
/// value of the key.
pub(super) fn orders_mirrored(host: &impl Host, side: Side, key: &str, sample: Option<&Value>) -> bool {
    host.config().is_gossip(side) && host.gossip_orders_mirrored(key, sample)
}
