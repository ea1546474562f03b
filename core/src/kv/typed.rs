//! The typed client: one type of value in a store, below a prefix, without tombstones.

use std::marker::PhantomData;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use futures_core::Stream;

use super::codec::Codecs;
use super::exchange::cas_here;
use super::store::{CasAction, CasOutcome, Entry, KeyChange, SharedStore, StoreError, Watch};
use super::value::{Mergeable, TypeMismatch, Value};

/// Values of type `T` in a store. Keys are relative to the prefix. Clones share the store.
///
/// A codec for `T` must be registered for the prefix ([`Codecs::register`](super::Codecs::register)).
///
/// ```
/// # use annulus_core::clock::Now;
/// # use annulus_core::kv::{Kv, LwwMap, SharedStore, StoreError};
/// # async fn example(store: SharedStore) -> Result<(), StoreError> {
/// let limits: Kv<LwwMap<u32>> = Kv::new(store, "limits/");
/// limits
///     .cas("tenant-1", |old| {
///         let mut map = old.unwrap_or_default();
///         map.insert(Now::read(), "burst", 100);
///         Ok(Some(map))
///     })
///     .await?;
/// let burst = limits.get("tenant-1").await?.and_then(|map| map.get("burst").copied());
/// # Ok(()) }
/// ```
pub struct Kv<T> {
    store: SharedStore,
    prefix: Arc<str>,
    /// Tells keys of other values below the prefix from ours.
    codecs: Option<Arc<Codecs>>,
    value: PhantomData<fn() -> T>,
}

impl<T: Mergeable> Kv<T> {
    /// A client of `store` for the keys that begin with `prefix`.
    pub fn new(store: SharedStore, prefix: impl Into<Arc<str>>) -> Self {
        Self { store, prefix: prefix.into(), codecs: None, value: PhantomData }
    }

    /// The same where prefixes may lie below this one that have values of other types: [`Kv::list`] leaves their keys
    /// out.
    #[must_use]
    pub fn with_codecs(self, codecs: Arc<Codecs>) -> Self {
        Self { codecs: Some(codecs), ..self }
    }

    /// The current value, or `None` when the key does not exist.
    ///
    /// # Errors
    /// What the store says, and [`StoreError::Type`] when the stored value is not a `T`.
    pub async fn get(&self, key: &str) -> Result<Option<T>, StoreError> {
        let key = self.key(key);
        let Some(entry) = self.store.get(&key).await? else { return Ok(None) };
        typed(&entry.value).map(Some).ok_or(StoreError::Type { key, source: TypeMismatch })
    }

    /// Compare-and-swap: `f` is given the current value and returns the new one, or `Ok(None)` to leave it, or an error
    /// to give up. It may be called several times.
    ///
    /// `f` runs in the task that awaits this, never on a node's own thread: so it may borrow, take its time and read
    /// the store, and when it panics, so does this.
    ///
    /// # Errors
    /// What the store says, [`StoreError::Aborted`] with the error of `f`, and [`StoreError::Type`] when the stored
    /// value is not a `T`.
    pub async fn cas<F>(&self, key: &str, mut f: F) -> Result<CasOutcome, StoreError>
    where
        F: FnMut(Option<T>) -> Result<Option<T>, String> + Send,
    {
        let key = self.key(key);
        let mut mismatch = false;
        let callback = |current: Option<&Value>| {
            let current = match current.map(typed::<T>) {
                Some(None) => {
                    mismatch = true;
                    return CasAction::Abort(TypeMismatch.to_string());
                }
                Some(value) => value,
                None => None,
            };
            match f(current) {
                Ok(Some(new)) => CasAction::Write(Value::new(new)),
                Ok(None) => CasAction::Keep,
                Err(reason) => CasAction::Abort(reason),
            }
        };
        let outcome = cas_here(&*self.store, &key, callback).await;
        if mismatch {
            return Err(StoreError::Type { key, source: TypeMismatch });
        }
        outcome
    }

    /// Changes the value of a key, and makes one first where there is none: a compare-and-swap for whoever only wants
    /// to change it in place, with errors of its own. `change` may be called several times; what it did before an error
    /// is dropped.
    ///
    /// ```
    /// # use annulus_core::clock::Now;
    /// # use annulus_core::kv::{Kv, LwwMap, SharedStore, UpdateError};
    /// #[derive(Debug, thiserror::Error)]
    /// #[error("{0} is more than anybody gets")]
    /// struct TooMuch(u32);
    ///
    /// # async fn example(limits: Kv<LwwMap<u32>>, burst: u32) -> Result<(), UpdateError<TooMuch>> {
    /// limits
    ///     .update("tenant-1", |map| {
    ///         if burst > 1000 {
    ///             return Err(TooMuch(burst));
    ///         }
    ///         map.insert(Now::read(), "burst", burst);
    ///         Ok(())
    ///     })
    ///     .await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// [`UpdateError`]: what `change` returned, or what the store says.
    pub async fn update<E, F>(&self, key: &str, mut change: F) -> Result<CasOutcome, UpdateError<E>>
    where
        T: Default,
        E: Send,
        F: FnMut(&mut T) -> Result<(), E> + Send,
    {
        let mut refused = None;
        let outcome = self.cas(key, |old| {
            let mut value = old.unwrap_or_default();
            match change(&mut value) {
                Ok(()) => Ok(Some(value)),
                Err(error) => {
                    refused = Some(error);
                    Err(String::new())
                }
            }
        });
        match (outcome.await, refused) {
            (Err(StoreError::Aborted(_)), Some(error)) => Err(UpdateError::Refused(error)),
            (outcome, _) => outcome.map_err(UpdateError::Store),
        }
    }

    /// Deletes a key. Deleting a key that does not exist succeeds.
    ///
    /// # Errors
    /// What the store says.
    pub async fn delete(&self, key: &str) -> Result<(), StoreError> {
        self.store.delete(&self.key(key)).await
    }

    /// All keys, without the prefix, in order.
    ///
    /// # Errors
    /// What the store says.
    pub async fn list(&self) -> Result<Vec<String>, StoreError> {
        let keys = self.store.list(&self.prefix).await?;
        let is_ours = |key: &String| self.codecs.as_ref().is_none_or(|all| all.belong_together(&self.prefix, key));
        Ok(keys.into_iter().filter(is_ours).map(|key| self.relative(&key)).collect())
    }

    /// The value of a key, now and after each change; `None` while it does not exist. Changes that come faster than
    /// they are read are coalesced. While the store is out of reach nothing is reported.
    pub fn watch_key(&self, key: &str) -> impl Stream<Item = Option<T>> + Send + Unpin + use<T> {
        TypedWatch::new(self.store.watch_key(&self.key(key)), |_key: &str, value: Option<T>| value)
    }

    /// As [`Kv::watch_key`], and with each value the names of the entries in which it differs from the one before: so
    /// what a reader does for a change of one entry need not grow with the value. Between two items there may have been
    /// many writes.
    ///
    /// ```
    /// # use futures_core::Stream;
    /// # use futures_util::StreamExt as _;
    /// # use annulus_core::kv::{Changed, Kv, LwwMap};
    /// # async fn example(limits: Kv<LwwMap<u32>>) {
    /// let mut changes = limits.watch_changes("tenant-1");
    /// while let Some(Changed { value, names }) = changes.next().await {
    ///     for name in names {
    ///         println!("{name} is now {:?}", value.as_ref().and_then(|map| map.get(&name)));
    ///     }
    /// }
    /// # }
    /// ```
    pub fn watch_changes(&self, key: &str) -> impl Stream<Item = Changed<T>> + Send + Unpin + use<T> {
        // Boxed, so that it may move whatever it is.
        let mut last: Option<Box<T>> = None;
        TypedWatch::new(self.store.watch_key(&self.key(key)), move |_key: &str, value: Option<T>| {
            let names = match (&value, last.as_deref()) {
                (Some(new), Some(old)) => new.changed_since(old),
                (Some(only), None) | (None, Some(only)) => only.content(),
                (None, None) => Vec::new(),
            };
            last = value.clone().map(Box::new);
            Changed { value, names }
        })
    }

    /// The keys (without the prefix) and values below the prefix, now and after each change; `None` for a key that
    /// was deleted.
    pub fn watch_prefix(&self) -> impl Stream<Item = (String, Option<T>)> + Send + Unpin + use<T> {
        let this = self.clone();
        TypedWatch::new(self.store.watch_prefix(&self.prefix), move |key: &str, value: Option<T>| {
            (this.relative(key), value)
        })
    }

    fn key(&self, key: &str) -> String {
        format!("{}{key}", self.prefix)
    }

    fn relative(&self, key: &str) -> String {
        key.strip_prefix(&*self.prefix).unwrap_or(key).to_owned()
    }
}

/// Why [`Kv::update`] changed nothing.
#[derive(Debug, thiserror::Error)]
pub enum UpdateError<E> {
    /// The caller's own code gave up.
    #[error(transparent)]
    Refused(E),
    /// The store failed.
    #[error(transparent)]
    Store(StoreError),
}

/// A value that was written, and what of it is new; see [`Kv::watch_changes`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Changed<T> {
    /// The value as it is now; `None` while the key does not exist.
    pub value: Option<T>,
    /// Names of the entries that were written or removed since the item before; all, in the first item.
    pub names: Vec<String>,
}

/// A value as its real type, without tombstones.
fn typed<T: Mergeable>(value: &Value) -> Option<T> {
    let mut typed = value.downcast_ref::<T>()?.clone();
    typed.remove_tombstones(None);
    Some(typed)
}

/// A watch whose items are converted. Values of another type and reports without contact are passed over.
struct TypedWatch<T, F> {
    watch: Watch,
    map: F,
    value: PhantomData<fn() -> T>,
}

impl<T, F> TypedWatch<T, F> {
    const fn new(watch: Watch, map: F) -> Self {
        Self { watch, map, value: PhantomData }
    }
}

impl<T: Mergeable, R, F: FnMut(&str, Option<T>) -> R + Unpin> Stream for TypedWatch<T, F> {
    type Item = R;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        loop {
            let Some(KeyChange { key, entry, fresh }) = ready!(self.watch.as_mut().poll_next(context)) else {
                return Poll::Ready(None);
            };
            let value = match entry {
                _ if !fresh => continue,
                Some(Entry { value, .. }) => match typed::<T>(&value) {
                    Some(value) => Some(value),
                    None => continue,
                },
                None => None,
            };
            return Poll::Ready(Some((self.map)(&key, value)));
        }
    }
}

impl<T> Clone for Kv<T> {
    fn clone(&self) -> Self {
        let (store, prefix, codecs) = (self.store.clone(), self.prefix.clone(), self.codecs.clone());
        Self { store, prefix, codecs, value: PhantomData }
    }
}

impl<T> std::fmt::Debug for Kv<T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Kv").field("store", &self.store.kind()).field("prefix", &self.prefix).finish()
    }
}
