//! A watch of a prefix that separates the existing keys from later changes.
//!
//! A store's watch does not mark the end of its first items, so a listing says which keys to wait for. All values come
//! from the watch itself, which therefore reports every later change to them.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::pin::pin;

use futures_util::StreamExt as _;
use futures_util::future::{Either, select};
use futures_util::stream::BoxStream;

use super::{Kv, typed};
use crate::kv::store::{KeyChange, StoreError};
use crate::kv::value::{Mergeable, TypeMismatch};

/// The values under a prefix and their later changes; see [`Kv::load_and_watch`]. Keys omit the prefix.
#[non_exhaustive]
pub struct PrefixWatch<T> {
    /// The values from which the changes continue.
    pub existing: BTreeMap<String, T>,
    /// Each changed key with its value, or with `None` if it was deleted, as in [`Kv::watch_prefix`].
    pub changes: BoxStream<'static, (String, Option<T>)>,
}

impl<T: Mergeable> Kv<T> {
    /// Watches the prefix, and returns once all existing keys have arrived. Use it to keep a local copy.
    ///
    /// ```
    /// # use futures_util::StreamExt as _;
    /// # use annulus_core::kv::{Kv, LwwMap, StoreError};
    /// # async fn example(limits: Kv<LwwMap<u32>>) -> Result<(), StoreError> {
    /// let mut watch = limits.load_and_watch().await?;
    /// let mut copy = watch.existing; // The copy is complete, so the service can start.
    /// while let Some((key, value)) = watch.changes.next().await {
    ///     match value {
    ///         Some(value) => copy.insert(key, value),
    ///         None => copy.remove(&key),
    ///     };
    /// }
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Returns the store's error if it cannot list the keys or read one of them, or [`StoreError::Type`] if a value is
    /// not a `T`.
    pub async fn load_and_watch(&self) -> Result<PrefixWatch<T>, StoreError> {
        let mut awaited = BTreeSet::from_iter(self.list().await?);
        let mut watch = self.watch_keys();
        let mut existing = BTreeMap::new();
        while let Some(last) = awaited.last().cloned() {
            // The watch never mentions a key that was deleted before it began, or one that it cannot decode.
            let mut deleted = pin!(self.wait_until_deleted(&last));
            while awaited.contains(&last) {
                match select(watch.next(), deleted.as_mut()).await {
                    Either::Left((Some(change), _)) => self.apply(change, &mut awaited, &mut existing)?,
                    Either::Left((None, _)) => return Err(StoreError::Closed(self.store.name())),
                    Either::Right((result, _)) => {
                        result?;
                        awaited.remove(&last);
                    }
                }
            }
        }
        Ok(PrefixWatch { existing, changes: self.by_relative_key(watch).boxed() })
    }

    fn apply(
        &self,
        change: KeyChange,
        awaited: &mut BTreeSet<String>,
        existing: &mut BTreeMap<String, T>,
    ) -> Result<(), StoreError> {
        if !change.fresh {
            return Ok(());
        }
        let key = self.relative(&change.key);
        let Some(entry) = change.entry else {
            existing.remove(&key);
            return Ok(());
        };
        let was_awaited = awaited.remove(&key);
        match typed(&entry.value) {
            Some(value) => drop(existing.insert(key, value)),
            None if was_awaited => return Err(StoreError::Type { key: change.key.to_string(), source: TypeMismatch }),
            None => {}
        }
        Ok(())
    }

    /// Fails if the key cannot be read.
    async fn wait_until_deleted(&self, key: &str) -> Result<(), StoreError> {
        let key = self.key(key);
        let mut watch = self.store.watch_key(&key);
        while let Some(change) = watch.next().await {
            let exists = change.fresh && change.entry.is_some();
            if !exists && self.store.get_latest(&key).await?.is_none() {
                return Ok(());
            }
        }
        Err(StoreError::Closed(self.store.name()))
    }
}

impl<T> fmt::Debug for PrefixWatch<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PrefixWatch").field("existing", &self.existing.keys()).finish_non_exhaustive()
    }
}
