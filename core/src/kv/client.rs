//! The typed client: access to values of one type under a key prefix, with tombstones removed.

mod prefix_watch;

use std::marker::PhantomData;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_core::Stream;

pub use self::prefix_watch::PrefixWatch;
use super::codec::Codecs;
use super::confirmation::{Concern, NO_NODE, NotOnDisks, Unconfirmed, Witness};
use super::local_cas::cas_here;
use super::placeholder::without_placeholder;
use super::store::{CasAction, CasOutcome, Entry, KeyChange, SharedStore, StoreError, Watch};
use super::value::{Mergeable, TypeMismatch, Value};

/// A client for values of type `T` in a store. Keys are relative to the client's prefix. Clones share the store.
///
/// A codec for `T` must be registered for the prefix, as `NodeBuilder::values` does.
///
/// ```
/// # use annulus_core::clock::Now;
/// # use annulus_core::kv::{Kv, LwwMap, SharedStore, StoreError};
/// # async fn example(store: SharedStore, now: Now) -> Result<(), StoreError> {
/// let limits: Kv<LwwMap<u32>> = Kv::new(store, "limits/");
/// limits
///     .cas("tenant-1", |old| {
///         let mut map = old.unwrap_or_default();
///         map.insert(now, "burst", 100); // `now` is from `Node::now`
///         Ok(Some(map))
///     })
///     .await?;
/// let burst = limits.get("tenant-1").await?.and_then(|map| map.get("burst").copied());
/// # Ok(()) }
/// ```
pub struct Kv<T> {
    store: SharedStore,
    prefix: Arc<str>,
    /// Used to exclude keys under the prefix that belong to another codec.
    codecs: Option<Arc<Codecs>>,
    value: PhantomData<fn() -> T>,
}

impl<T: Mergeable> Kv<T> {
    /// Creates a client for the keys in `store` that begin with `prefix`.
    pub fn new(store: SharedStore, prefix: impl Into<Arc<str>>) -> Self {
        Self { store, prefix: prefix.into(), codecs: None, value: PhantomData }
    }

    /// Makes [`Kv::list`] skip keys that belong to a more specific registration in `codecs`. Use this if nested
    /// prefixes hold values of other types.
    #[doc(hidden)]
    #[must_use]
    pub fn with_codecs(self, codecs: Arc<Codecs>) -> Self {
        Self { codecs: Some(codecs), ..self }
    }

    /// Returns the current value, or `None` if the key does not exist.
    ///
    /// In gossip, the value hides the entries that this node cannot decode, and the node reports a problem. In other
    /// stores, such an entry makes reads and updates fail with [`StoreError::Decode`].
    ///
    /// # Errors
    /// Returns the store's error, or [`StoreError::Type`] if the stored value is not a `T`.
    pub async fn get(&self, key: &str) -> Result<Option<T>, StoreError> {
        let key = self.key(key);
        let Some(entry) = self.store.get(&key).await? else { return Ok(None) };
        typed(&entry.value).map(Some).ok_or(StoreError::Type { key, source: TypeMismatch })
    }

    /// Runs a compare-and-swap. `f` receives the current value and returns the new value, `Ok(None)` to keep it, or an
    /// error to abort. `f` may be called several times.
    ///
    /// **In gossip, this is not a lock.** It compares against the local copy only, so concurrent calls on different
    /// nodes can all succeed, and their values are merged. Code that relies on a single winner in Consul or etcd breaks
    /// when a migration flips to gossip.
    ///
    /// `f` runs in the awaiting task, never on the node's own thread. It may borrow, be slow and read the store. A
    /// panic in `f` propagates to the caller.
    ///
    /// # Errors
    /// Returns the store's error, [`StoreError::Aborted`] with the error from `f`, or [`StoreError::Type`] if the
    /// stored value is not a `T`. Returns [`StoreError::Unreadable`] if the new value would not decode again.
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

    /// Modifies a value in place with a compare-and-swap, starting from `T::default()` if the key does not exist.
    /// `change` may be called several times. If it returns an error, its modifications are discarded.
    ///
    /// **In gossip, this is not a lock**; see [`Kv::cas`].
    ///
    /// ```
    /// # use annulus_core::clock::Now;
    /// # use annulus_core::kv::{Kv, LwwMap, SharedStore, UpdateError};
    /// #[derive(Debug, thiserror::Error)]
    /// #[error("{0} exceeds the maximum burst")]
    /// struct TooMuch(u32);
    ///
    /// # async fn example(limits: Kv<LwwMap<u32>>, burst: u32, now: Now) -> Result<(), UpdateError<TooMuch>> {
    /// limits
    ///     .update("tenant-1", |map| {
    ///         if burst > 1000 {
    ///             return Err(TooMuch(burst));
    ///         }
    ///         map.insert(now, "burst", burst); // `now` is from `Node::now`
    ///         Ok(())
    ///     })
    ///     .await?;
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Returns [`UpdateError`] with the error from `change` or from the store.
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
    /// Returns the store's error.
    pub async fn delete(&self, key: &str) -> Result<(), StoreError> {
        self.store.delete(&self.key(key)).await
    }

    /// Waits until enough nodes have a write, and returns the other nodes among them. This is `Node::confirm` for a
    /// relative key. **It is not consensus:** conflicting writes can all be confirmed.
    ///
    /// # Errors
    /// Returns [`Unconfirmed`] if `concern` is not met `within` the timeout, which does not undo the write. Also
    /// returns it if `key` does not have the write, if an earlier removal has discarded the write, or if the store
    /// belongs to no running node.
    pub async fn confirm(
        &self,
        key: &str,
        written: &CasOutcome,
        concern: Concern,
        within: Duration,
    ) -> Result<Vec<Witness>, Unconfirmed> {
        let node = self.store.confirmer().ok_or_else(|| Unconfirmed::because(concern, NO_NODE))?;
        node.in_memory(&self.key(key), written, concern, within).await
    }

    /// Waits until the current state of a key is on enough disks, and returns the names of those members. This is
    /// `Node::confirm_on_disks` for a relative key.
    ///
    /// # Errors
    /// Returns [`NotOnDisks`] with the cause.
    pub async fn confirm_on_disks(
        &self,
        key: &str,
        concern: Concern,
        within: Duration,
    ) -> Result<Vec<String>, NotOnDisks> {
        let node = self.store.confirmer().ok_or(NotOnDisks::NoNode)?;
        node.on_disks(&self.key(key), concern, within).await
    }

    /// Returns all keys in order, without the prefix.
    ///
    /// # Errors
    /// Returns the store's error.
    pub async fn list(&self) -> Result<Vec<String>, StoreError> {
        let keys = self.store.list(&self.prefix).await?;
        let is_ours = |key: &String| self.codecs.as_ref().is_none_or(|all| all.share_registration(&self.prefix, key));
        Ok(keys.into_iter().filter(is_ours).map(|key| self.relative(&key)).collect())
    }

    /// Returns a stream of the key's current value and each later one. Yields `None` while the key does not exist.
    /// Changes that arrive faster than they are read are coalesced. Yields nothing while the store is unreachable.
    pub fn watch_key(&self, key: &str) -> impl Stream<Item = Option<T>> + Send + Unpin + use<T> {
        TypedWatch::new(self.store.watch_key(&self.key(key)), |_key: &str, value: Option<T>| value)
    }

    /// Like [`Kv::watch_key`], but each item also names the entries that changed since the previous item. A reader can
    /// then process a change without scanning the whole value. One item may cover many writes.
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
        // Boxed, so that the stream is `Unpin` for any `T`.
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

    /// Returns a stream of the current keys and values under the prefix, followed by each change. Keys omit the prefix.
    /// A deleted key has the value `None`. [`Kv::load_and_watch`] also tells you when the current keys have arrived.
    pub fn watch_prefix(&self) -> impl Stream<Item = (String, Option<T>)> + Send + Unpin + use<T> {
        self.by_relative_key(self.watch_keys())
    }

    fn watch_keys(&self) -> Watch {
        without_placeholder(self.store.watch_prefix(&self.prefix), &self.prefix)
    }

    fn by_relative_key(&self, watch: Watch) -> impl Stream<Item = (String, Option<T>)> + Send + Unpin + use<T> {
        let this = self.clone();
        TypedWatch::new(watch, move |key: &str, value: Option<T>| (this.relative(key), value))
    }

    fn key(&self, key: &str) -> String {
        format!("{}{key}", self.prefix)
    }

    fn relative(&self, key: &str) -> String {
        key.strip_prefix(&*self.prefix).unwrap_or(key).to_owned()
    }
}

/// An error from [`Kv::update`].
#[derive(Debug, thiserror::Error)]
pub enum UpdateError<E> {
    /// The caller's closure returned an error.
    #[error(transparent)]
    Refused(E),
    /// The store failed.
    #[error(transparent)]
    Store(StoreError),
}

/// A value and the names of its changed entries; see [`Kv::watch_changes`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Changed<T> {
    /// The current value, or `None` if the key does not exist.
    pub value: Option<T>,
    /// The names of the entries written or removed since the previous item. The first item names all entries.
    pub names: Vec<String>,
}

/// Downcasts a value and removes its tombstones.
fn typed<T: Mergeable>(value: &Value) -> Option<T> {
    let mut typed = value.downcast_ref::<T>()?.clone();
    typed.remove_tombstones(None);
    Some(typed)
}

/// A watch that converts each item with `map`. Skips values that are not a `T`, and items whose `KeyChange::fresh` is
/// `false`.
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
        let store = self.store.clone();
        let prefix = self.prefix.clone();
        let codecs = self.codecs.clone();
        Self { store, prefix, codecs, value: PhantomData }
    }
}

impl<T> std::fmt::Debug for Kv<T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Kv").field("store", &self.store.name()).field("prefix", &self.prefix).finish()
    }
}
