//! An in-process store for tests, fault injection and single-node servers.
//!
//! It behaves like a Consul server shared by several nodes. Data is stored as bytes, each node supplies its own codecs,
//! and a write succeeds only if the key has not changed since it was read. [`Memory::set_available`] simulates an
//! outage.
//!
//! ```
//! use annulus::kv::{Codecs, Kv, LwwMap};
//! use annulus::stores::memory::Memory;
//! use std::sync::Arc;
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), annulus::kv::StoreError> {
//! let codecs = Arc::new(Codecs::default());
//! codecs.register("limits/", Arc::new(LwwMap::<u32>::codec()));
//! let memory = Memory::new();
//! let limits: Kv<LwwMap<u32>> = Kv::new(memory.store(codecs), "limits/");
//! assert_eq!(limits.get("tenant-1").await?, None);
//! # Ok(()) }
//! ```

mod watcher;

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Bound;
use std::sync::Arc;
use std::time::{Duration, Instant};

use annulus_core::clock::Now;
use annulus_core::kv::{
    BoxFuture, CasAction, CasFn, CasOutcome, Codec, Codecs, Decide, Entry, SharedStore, Store, StoreError, StoreKind,
    Value, Watch,
};
use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::watch;

use self::watcher::Watcher;
use crate::env::Env;
use crate::stores::target::Target;
use crate::stores::write_locks::{Turn, Writers};

/// Maximum attempts for a write that conflicts with other writers.
const MAX_ATTEMPTS: u32 = 10;

/// Maximum attempts with an async callback, which leaves more time for conflicts.
const MAX_ASYNC_ATTEMPTS: u32 = 100;

/// How long a write queues behind other local writers before it competes with them.
const TURN_TIMEOUT: Duration = Duration::from_secs(5);

/// How long entry tombstones are kept in stored values.
const TOMBSTONE_LIFETIME: Duration = Duration::from_secs(5 * 60);

/// An in-process store. Clones share the same data, and [`Memory::store`] creates a client for one node.
#[derive(Clone, Default)]
pub struct Memory(Arc<Shared>);

struct Shared {
    data: Mutex<Data>,
    /// A change counter that wakes the watches.
    changes: watch::Sender<u64>,
}

#[derive(Default)]
struct Data {
    keys: BTreeMap<Arc<str>, Cell>,
    /// The index of the last write to any key, as in Consul.
    index: u64,
    /// When the simulated outage began.
    out_of_reach: Option<Instant>,
}

#[derive(Clone)]
struct Cell {
    bytes: Bytes,
    index: u64,
}

impl Default for Shared {
    fn default() -> Self {
        Self { data: Mutex::default(), changes: watch::Sender::new(0) }
    }
}

impl Memory {
    /// Creates an empty store.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Returns a client of this store that uses the given codecs.
    #[must_use]
    pub fn store(&self, codecs: Arc<Codecs>) -> SharedStore {
        self.store_in(Env::default(), codecs)
    }

    /// Like `store`, but uses the clock of `env`.
    pub(crate) fn store_in(&self, env: Env, codecs: Arc<Codecs>) -> SharedStore {
        Arc::new(Client { env, shared: self.0.clone(), codecs, writers: Arc::default(), decoded: Arc::default() })
    }

    /// Starts (`false`) or ends (`true`) a simulated outage. During an outage every operation fails with
    /// [`StoreError::Unavailable`], and watches report once that their values are no longer fresh.
    pub fn set_available(&self, available: bool) {
        let now = Env::default().instant();
        self.0.change(|data| data.out_of_reach = (!available).then(|| data.out_of_reach.unwrap_or(now)));
    }

    /// Stores raw bytes under `key`, bypassing the codecs, as another client of the store might.
    pub fn put_bytes(&self, key: &str, bytes: impl Into<Bytes>) {
        self.0.change(|data| {
            data.index += 1;
            data.keys.insert(key.into(), Cell { bytes: bytes.into(), index: data.index });
        });
    }

    /// Returns the raw bytes stored under `key`.
    #[must_use]
    pub fn bytes(&self, key: &str) -> Option<Bytes> {
        self.0.lock().keys.get(key).map(|cell| cell.bytes.clone())
    }
}

impl fmt::Debug for Memory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let data = self.0.lock();
        f.debug_struct("Memory").field("keys", &data.keys.len()).field("index", &data.index).finish()
    }
}

impl Shared {
    /// Locks the data. The lock is held only for map operations.
    fn lock(&self) -> MutexGuard<'_, Data> {
        self.data.lock()
    }

    fn lock_if_reachable(&self) -> Result<MutexGuard<'_, Data>, StoreError> {
        let data = self.lock();
        if data.out_of_reach.is_some() {
            let reason = "simulated outage".to_owned();
            return Err(StoreError::Unavailable { store: StoreKind::InMemory, reason });
        }
        Ok(data)
    }

    fn change<R>(&self, f: impl FnOnce(&mut Data) -> R) -> R {
        let result = f(&mut self.lock());
        self.changes.send_modify(|count| *count += 1);
        result
    }

    /// Writes if the key's index is still `expected` (0: the key must not exist). Returns the new index.
    fn put(&self, key: &str, bytes: Vec<u8>, expected: u64) -> Result<Option<u64>, StoreError> {
        let mut data = self.lock_if_reachable()?;
        if data.keys.get(key).map_or(0, |cell| cell.index) != expected {
            return Ok(None);
        }
        data.index += 1;
        let index = data.index;
        data.keys.insert(key.into(), Cell { bytes: bytes.into(), index });
        drop(data);
        self.changes.send_modify(|count| *count += 1);
        Ok(Some(index))
    }
}

/// One node's client of the shared data.
#[derive(Clone)]
struct Client {
    env: Env,
    shared: Arc<Shared>,
    codecs: Arc<Codecs>,
    /// This node's per-key write queues.
    writers: Arc<Writers>,
    /// The last decoded value of each key.
    decoded: Arc<Mutex<BTreeMap<Arc<str>, Entry>>>,
}

/// The effect of an operation: the new value and its delta, or `None` if there is nothing to write.
type Change = Result<Option<(Value, Value)>, StoreError>;

impl Client {
    fn codec(&self, key: &str) -> Result<Arc<dyn Codec>, StoreError> {
        self.codecs.for_key(key).ok_or_else(|| StoreError::NoCodec { key: key.to_owned() })
    }

    fn decode(&self, key: &str, cell: &Cell) -> Result<Entry, StoreError> {
        let codec = self.codec(key)?;
        let known = self.decoded.lock().get(key).cloned();
        let value = match known {
            Some(known) if known.version == cell.index => return Ok(known),
            Some(known) => codec.decode_sharing(&cell.bytes, &known.value),
            None => codec.decode(&cell.bytes),
        };
        let value = value.map_err(|error| StoreError::of_decoding(key, error))?;
        let entry = Entry { value, version: cell.index };
        self.decoded.lock().insert(key.into(), entry.clone());
        Ok(entry)
    }

    fn read(&self, key: &str) -> Result<Option<Entry>, StoreError> {
        let cell = self.shared.lock_if_reachable()?.keys.get(key).cloned();
        if cell.is_none() {
            self.decoded.lock().remove(key);
        }
        cell.map(|cell| self.decode(key, &cell)).transpose()
    }

    /// Stores `change` if the key has not been written since `read` was read. Returns `None` on a conflict.
    fn write(
        &self,
        key: &str,
        codec: &dyn Codec,
        read: Option<&Entry>,
        change: Option<(Value, Value)>,
        now: Now,
    ) -> Result<Option<CasOutcome>, StoreError> {
        let Some((value, delta)) = change else { return Ok(Some(CasOutcome::Unchanged)) };
        let bytes = encode(codec, key, &value, now)?;
        let written = self.shared.put(key, bytes, read.map_or(0, |entry| entry.version))?;
        Ok(written.map(|version| CasOutcome::Written { delta, version }))
    }

    fn update(&self, key: &str, mut step: impl FnMut(&dyn Codec, Option<&Value>, Now) -> Change) -> CasResult {
        let codec = self.codec(key)?;
        for _ in 0..MAX_ATTEMPTS {
            let now = self.env.now();
            let current = self.read(key)?;
            let change = step(&*codec, current.as_ref().map(|entry| &entry.value), now)?;
            if let Some(outcome) = self.write(key, &*codec, current.as_ref(), change, now)? {
                return Ok(outcome);
            }
        }
        Err(StoreError::Conflict { key: key.to_owned(), attempts: MAX_ATTEMPTS })
    }

    fn cas_now(&self, key: &str, mut f: CasFn) -> CasResult {
        self.update(key, |codec, current, now| decided(codec, key, current, f(current), now))
    }

    fn join_now(&self, key: &str, delta: &Value) -> CasResult {
        self.update(key, |codec, current, now| joined_or_first(codec, key, current, delta, now))
    }

    async fn cas_async(&self, key: &str, mut decide: Decide) -> CasResult {
        let codec = self.codec(key)?;
        // Waiting for this writer's turn needs a timer, so skip it if the caller is not in a tokio runtime.
        let turn = match tokio::runtime::Handle::try_current() {
            Ok(_) => self.writers.turn(key, TURN_TIMEOUT).await,
            Err(_) => None,
        };
        let mut turn = turn.unwrap_or(Turn::none());
        for _ in 0..MAX_ASYNC_ATTEMPTS {
            let current = self.read(key)?;
            let action = turn.decide(&mut decide, current.as_ref().map(|entry| entry.value.clone())).await;
            let now = self.env.now();
            let change = decided(&*codec, key, current.as_ref().map(|entry| &entry.value), action, now)?;
            if let Some(outcome) = self.write(key, &*codec, current.as_ref(), change, now)? {
                return Ok(outcome);
            }
        }
        Err(StoreError::Conflict { key: key.to_owned(), attempts: MAX_ASYNC_ATTEMPTS })
    }

    /// Deletes the key if it has the `expected` index, or any index for `None`. Returns whether it did.
    fn delete_now(&self, key: &str, expected: Option<u64>) -> Result<bool, StoreError> {
        let mut data = self.shared.lock_if_reachable()?;
        let matches = data.keys.get(key).is_some_and(|cell| expected.is_none_or(|index| index == cell.index));
        if matches {
            data.keys.remove(key);
            data.index += 1;
            drop(data);
            self.shared.changes.send_modify(|count| *count += 1);
        }
        Ok(matches)
    }
}

type CasResult = Result<CasOutcome, StoreError>;

/// Encodes a value without its expired tombstones.
fn encode(codec: &dyn Codec, key: &str, value: &Value, now: Now) -> Result<Vec<u8>, StoreError> {
    let expired = now.unix.saturating_sub(TOMBSTONE_LIFETIME).as_secs();
    let kept = value.try_without_tombstones(i64::try_from(expired).ok());
    let (value, _) = kept.map_err(|source| StoreError::Panicked { key: key.to_owned(), source })?;
    codec.encode(&value).map_err(|error| StoreError::of_encoding(key, &error))
}

/// Applies the action that a compare-and-swap callback returned to `current`, and returns the change to store.
fn decided(codec: &dyn Codec, key: &str, current: Option<&Value>, action: CasAction, now: Now) -> Change {
    match action {
        CasAction::Keep => Ok(None),
        CasAction::Abort(reason) => Err(StoreError::Aborted(reason)),
        CasAction::Write(new) => {
            let delta = codec.delta(&new, current, now).map_err(|error| StoreError::of_value(key, error))?;
            delta.map_or(Ok(None), |delta| joined(codec, key, current, delta, now))
        }
        CasAction::Join(delta) => joined_or_first(codec, key, current, &delta, now),
    }
}

/// Merges `delta` into the stored value.
fn joined(codec: &dyn Codec, key: &str, current: Option<&Value>, delta: Value, now: Now) -> Change {
    let Some(current) = current else { return Ok(Some((delta.clone(), delta))) };
    let joined = codec.join(current, &delta, now).map_err(|error| StoreError::of_value(key, error))?;
    Ok(joined.change.map(|change| (joined.value, change)))
}

/// Like `joined`, but for a delta from the caller. If the key does not exist and the delta is empty, writes nothing.
fn joined_or_first(codec: &dyn Codec, key: &str, current: Option<&Value>, delta: &Value, now: Now) -> Change {
    if current.is_some() {
        return joined(codec, key, current, delta.clone(), now);
    }
    let first = codec.delta(delta, None, now).map_err(|error| StoreError::of_value(key, error))?;
    Ok(first.map(|first| (first.clone(), first)))
}

impl Store for Client {
    fn kind(&self) -> StoreKind {
        StoreKind::InMemory
    }

    fn get(&self, key: &str) -> BoxFuture<'_, Result<Option<Entry>, StoreError>> {
        let key = key.to_owned();
        Box::pin(async move { self.read(&key) })
    }

    fn list(&self, prefix: &str) -> BoxFuture<'_, Result<Vec<String>, StoreError>> {
        let prefix = prefix.to_owned();
        Box::pin(async move {
            let data = self.shared.lock_if_reachable()?;
            Ok(under(&data.keys, &prefix).map(|(key, _)| key.to_string()).collect())
        })
    }

    fn get_latest(&self, key: &str) -> BoxFuture<'_, Result<Option<Entry>, StoreError>> {
        self.get(key)
    }

    fn list_latest(&self, prefix: &str) -> BoxFuture<'_, Result<Vec<String>, StoreError>> {
        self.list(prefix)
    }

    fn cas(&self, key: &str, f: CasFn) -> BoxFuture<'_, Result<CasOutcome, StoreError>> {
        let key = key.to_owned();
        Box::pin(async move { self.cas_now(&key, f) })
    }

    fn cas_with(&self, key: &str, decide: Decide) -> BoxFuture<'_, Result<CasOutcome, StoreError>> {
        let key = key.to_owned();
        Box::pin(async move { self.cas_async(&key, decide).await })
    }

    fn join(&self, key: &str, delta: Value) -> BoxFuture<'_, Result<CasOutcome, StoreError>> {
        let key = key.to_owned();
        Box::pin(async move { self.join_now(&key, &delta) })
    }

    fn delete(&self, key: &str) -> BoxFuture<'_, Result<(), StoreError>> {
        let key = key.to_owned();
        Box::pin(async move { self.delete_now(&key, None).map(drop) })
    }

    fn replace(&self, key: &str, version: u64, value: Option<Value>) -> BoxFuture<'_, Result<bool, StoreError>> {
        let key = key.to_owned();
        Box::pin(async move {
            let Some(value) = value else { return self.delete_now(&key, Some(version)) };
            let bytes = encode(&*self.codec(&key)?, &key, &value, self.env.now())?;
            Ok(version != 0 && self.shared.put(&key, bytes, version)?.is_some())
        })
    }

    fn watch_key(&self, key: &str) -> Watch {
        Watcher::start(self.clone(), Target::Key(key.into()))
    }

    fn watch_prefix(&self, prefix: &str) -> Watch {
        Watcher::start(self.clone(), Target::Prefix(prefix.into()))
    }

    fn refuses_key(&self, _: &str) -> Option<String> {
        None
    }

    fn remembers_deletion(&self, _: &str) -> bool {
        false
    }

    /// Watches are always up to date, except during an outage.
    fn watch_age(&self, now: Now) -> Option<Duration> {
        let since = self.shared.lock().out_of_reach;
        Some(since.map_or(Duration::ZERO, |since| now.mono.saturating_duration_since(since)))
    }
}

fn under<'a>(keys: &'a BTreeMap<Arc<str>, Cell>, prefix: &'a str) -> impl Iterator<Item = (&'a Arc<str>, &'a Cell)> {
    keys.range::<str, _>((Bound::Included(prefix), Bound::Unbounded))
        .take_while(move |(key, _)| key.starts_with(prefix))
}
