//! The [`Store`] implementation for all backends.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use annulus_core::backoff::Backoff;
use annulus_core::clock::Now;
use annulus_core::kv::pair::MAX_VALUE_LEN;
use annulus_core::kv::undecodable::check_write;
use annulus_core::kv::{
    BoxFuture, CasFn, CasOutcome, Codec, Codecs, Decide, Entry, FailedServer, Listing, Reads, Store, StoreError,
    StoreName, Value, ValueSize, Visibility, Watch,
};
use annulus_core::migration::values::is_membership;
use annulus_core::ring::Desc;
use parking_lot::Mutex;

use super::feed::Feed;
use super::shared_feeds::SharedFeeds;
use super::{Decoding, ForeignReaders, Prepared, StoreEdit, Tombstones};
use super::{codec_for, is_folder, is_internal, pause, stored_size};
use crate::env::Env;
use crate::stores::backend::{Backend, BackendError, BackendFuture, Consistency, GuardError, Refusal, Versioned};
use crate::stores::target::Target;
use crate::stores::write_locks::Writers;
use crate::task::Spawner;

/// Upper bound of the first delay after a compare-and-swap conflict. It doubles up to [`Settings::max_retry_delay`].
const INITIAL_CAS_BACKOFF: Duration = Duration::from_millis(20);

/// A backend, and the parts of a store that depend on its server's protocol.
pub(in crate::stores) trait Remote: Backend {
    /// Reports the state of the feed's target and all later changes. Never returns. Queries the server after at most
    /// `idle_timeout` without a response.
    fn follow<'a>(&'a self, feed: &'a Feed, idle_timeout: Duration) -> BoxFuture<'a, ()>;

    /// Returns how long watched data stays fresh without a confirmation: by default, one idle period and as long again
    /// for the response. `None` means that the data is in this process, so that watches need no task or timer.
    fn max_silence(&self, idle_timeout: Duration) -> Option<Duration> {
        Some(idle_timeout.saturating_mul(2))
    }

    /// Returns [`Store::watch_age`] if it does not depend on the responses to watches.
    fn watch_age(&self, _: Now) -> Option<Duration> {
        None
    }

    /// Returns the size limit for a value of about `size` bytes under `key`, or `None` if there is no limit.
    fn value_limit(&self, key: &str, size: usize) -> Option<usize>;

    /// See [`Store::refuses_key`].
    fn refuses_key(&self, key: &str) -> Option<String>;

    /// See [`Store::max_batch`].
    fn max_batch(&self) -> usize {
        self.capabilities().max_batch
    }

    /// Like [`Backend::get`], for a read that no write waits for.
    fn get_for_reader<'a>(&'a self, key: &'a str, consistency: Consistency) -> BackendFuture<'a, Option<Versioned>> {
        self.get(key, consistency)
    }

    /// Like [`Store::list_visible`], with the keys in any order.
    fn list_visible<'a>(&'a self, prefix: &'a str, consistency: Consistency) -> BackendFuture<'a, Listing> {
        Box::pin(async move {
            let keys = self.list(prefix, consistency).await?.into_iter().map(|(key, _)| key).collect();
            Ok(Listing { keys, visibility: Visibility::Complete })
        })
    }

    /// Like [`Backend::write`], but may return a lower bound of the version if that saves a request.
    fn write_lower_bound<'a>(
        &'a self,
        key: &'a str,
        value: Vec<u8>,
        expected: Option<u64>,
    ) -> BackendFuture<'a, Option<u64>> {
        self.write(key, value, expected)
    }

    /// See [`Store::failed_servers`].
    fn failed_servers(&self) -> Vec<FailedServer> {
        Vec::new()
    }

    /// See [`Store::ask_failed_servers`].
    fn probe_failed_servers(&self) -> BoxFuture<'_, ()> {
        Box::pin(std::future::ready(()))
    }
}

/// The settings of a [`RemoteStore`].
#[derive(Clone, Copy, Debug)]
pub(in crate::stores) struct Settings {
    pub(in crate::stores) name: StoreName,
    /// Whether all reads are linearizable. Otherwise they go to the leader, except `get` and `list` of Annulus's own
    /// keys, which any server may answer.
    pub(in crate::stores) consistent_reads: bool,
    /// Whether any server may also answer `get` and `list` of an application's values.
    pub(in crate::stores) stale_values: bool,
    /// How long a write waits for the other writers of its key in this process.
    pub(in crate::stores) request_timeout: Duration,
    /// See [`Remote::follow`].
    pub(in crate::stores) watch_idle_timeout: Duration,
    /// The number of compare-and-swap attempts. Zero counts as 1.
    pub(in crate::stores) max_attempts: u32,
    pub(in crate::stores) max_retry_delay: Duration,
    /// The tombstone policy. The lifetime also limits how long a watch retains data that the server lost.
    pub(in crate::stores) tombstones: Tombstones,
}

/// A store of mergeable values on top of a backend.
pub(in crate::stores) struct RemoteStore {
    env: Env,
    backend: Arc<dyn Remote>,
    settings: Settings,
    codecs: Arc<Codecs>,
    feeds: Arc<SharedFeeds>,
    writers: Writers,
    foreign_readers: Option<ForeignReaders>,
    /// The last decoded value of each ring. The next one shares its unchanged entries, which makes heartbeats cheaper.
    rings: Mutex<BTreeMap<String, Value>>,
}

impl RemoteStore {
    /// Creates a store. A node passes `home`, so that its watches never depend on the application's runtime.
    pub(in crate::stores) fn new(
        env: Env,
        backend: Arc<dyn Remote>,
        settings: Settings,
        codecs: Arc<Codecs>,
        home: Option<Spawner>,
    ) -> Self {
        let feeds = Arc::new(SharedFeeds::new(env.clone(), backend.clone(), settings, codecs.clone(), home));
        let writers = Writers::default();
        Self { env, backend, settings, codecs, feeds, writers, foreign_readers: None, rings: Mutex::default() }
    }

    /// Writes rings without tombstones while `foreign_readers` returns `true`.
    pub(in crate::stores) fn shared_with(self, foreign_readers: Option<ForeignReaders>) -> Self {
        Self { foreign_readers, ..self }
    }

    /// Returns the current tombstone policy for `key`.
    fn tombstones(&self, key: &str) -> Tombstones {
        let configured = self.settings.tombstones;
        let is_ring = || self.codecs.for_key(key).is_some_and(|codec| codec.goes_first());
        let is_shared = self.foreign_readers.as_ref().is_some_and(|exist| is_ring() && exist());
        Tombstones { keep: configured.keep && !is_shared, ..configured }
    }

    fn decode(&self, codec: &dyn Codec, key: &str, bytes: &[u8], decoding: Decoding) -> Result<Value, StoreError> {
        let last = self.rings.lock().get(key).cloned();
        let value = match decoding {
            Decoding::Whole => last.map_or_else(|| codec.decode(bytes), |last| codec.decode_sharing(bytes, &last)),
            Decoding::Partial => codec.decode_partly(bytes, last.as_ref()),
        };
        let value = value.map_err(|error| StoreError::of_decoding(key, error))?;
        if value.is::<Desc>() {
            self.rings.lock().insert(key.to_owned(), value.clone());
        }
        Ok(value)
    }

    /// Refuses an application value whose encoding, `bytes`, would not decode again.
    fn check(&self, codec: &dyn Codec, key: &str, value: &Value, bytes: &[u8]) -> Result<(), StoreError> {
        if is_membership(value) {
            return Ok(());
        }
        check_write(codec, value, bytes).map_err(|error| match bytes.len() {
            ..=MAX_VALUE_LEN => StoreError::of_write_check(key, &error),
            size => {
                let limit = self.backend.value_limit(key, size).unwrap_or(usize::MAX).min(MAX_VALUE_LEN);
                StoreError::too_large(self.settings.name, key, size, limit)
            }
        })
    }

    /// Returns `Linearizable` if `consistent_reads` is set, and `weakest` otherwise.
    fn consistency(&self, weakest: Consistency) -> Consistency {
        if self.settings.consistent_reads { Consistency::Linearizable } else { weakest }
    }

    /// Returns the consistency of `get` and `list` for a key or prefix.
    fn reader_consistency(&self, key: &str) -> Consistency {
        let may_lag = self.settings.stale_values || is_internal(&self.codecs, key);
        self.consistency(if may_lag { Consistency::Stale } else { Consistency::Leader })
    }

    /// Converts a backend's error. The built-in backends already return store errors.
    fn error(&self, operation: &'static str, key: &str, error: &BackendError) -> StoreError {
        let name = self.settings.name;
        if let Some(error) = error.downcast_ref::<StoreError>() {
            return error.clone();
        }
        match error.downcast_ref::<GuardError>() {
            Some(GuardError::Timeout(after)) => StoreError::timeout(name, *after),
            Some(GuardError::TooLarge { size, limit }) => StoreError::too_large(name, key, *size, *limit),
            None if error.is::<Refusal>() => StoreError::refused(name, operation, key, error.to_string()),
            None => StoreError::unavailable(name, error.to_string()),
        }
    }

    fn read(&self, key: &str, decoding: Decoding) -> BoxFuture<'_, Result<Option<Entry>, StoreError>> {
        let key = key.to_owned();
        Box::pin(async move {
            let codec = codec_for(&self.codecs, &key)?;
            let found = match decoding {
                Decoding::Whole => self.backend.get_for_reader(&key, self.reader_consistency(&key)).await,
                Decoding::Partial => self.backend.get(&key, self.consistency(Consistency::Leader)).await,
            };
            self.entry(&*codec, &key, found.map_err(|error| self.error("read", &key, &error))?, decoding)
        })
    }

    fn entry(
        &self,
        codec: &dyn Codec,
        key: &str,
        found: Option<Versioned>,
        decoding: Decoding,
    ) -> Result<Option<Entry>, StoreError> {
        let Some(found) = found.filter(|found| !is_folder(key, &found.value)) else { return Ok(None) };
        Ok(Some(Entry { value: self.decode(codec, key, &found.value, decoding)?, version: found.version }))
    }

    /// Reads keys with one call of the backend.
    async fn read_batch(&self, keys: &[Arc<str>]) -> Result<Reads, StoreError> {
        let keys: Vec<&str> = keys.iter().map(|key| &**key).collect();
        let batch = self.backend.get_many(&keys, self.consistency(Consistency::Leader)).await;
        let reads: Reads = match batch {
            Err(error) => keys.iter().map(|key| Err(self.error("read", key, &error))).collect(),
            Ok(batch) => {
                let reads = keys.iter().zip(batch).map(|(key, found)| {
                    let codec = codec_for(&self.codecs, key)?;
                    let found = found.map_err(|error| self.error("read", key, &error))?;
                    self.entry(&*codec, key, found, Decoding::Partial)
                });
                reads.collect()
            }
        };

        let outage = reads.iter().filter_map(|read| read.as_ref().err()).find(|error| error.is_outage()).cloned();
        outage.map_or(Ok(reads), Err)
    }

    fn keys(&self, prefix: &str, weakest: Consistency) -> BoxFuture<'_, Result<Vec<String>, StoreError>> {
        let prefix = prefix.to_owned();
        Box::pin(async move {
            let listed = self.backend.list(&prefix, self.consistency(weakest)).await;
            let listed = listed.map_err(|error| self.error("list", &prefix, &error))?;
            Ok(sorted(listed.into_iter().map(|(key, _)| key).collect()))
        })
    }

    async fn edit(&self, key: String, mut edit: StoreEdit) -> Result<CasOutcome, StoreError> {
        let Settings { name, request_timeout, max_attempts, max_retry_delay, .. } = self.settings;
        let codec = codec_for(&self.codecs, &key)?;
        let turn = self.writers.turn(&key, request_timeout).await;
        let mut turn = turn.ok_or_else(|| StoreError::timeout(name, request_timeout))?;
        let mut backoff = Backoff::new(INITIAL_CAS_BACKOFF, max_retry_delay);
        let attempts = max_attempts.max(1);
        for attempt in 1..=attempts {
            // The write checks the version, so this read need not be linearizable.
            let found = self.backend.get(&key, Consistency::Leader).await;
            let found = found.map_err(|error| self.error("read", &key, &error))?;
            let stored = found.as_ref().map(|found| found.value.as_slice()).filter(|bytes| !is_folder(&key, bytes));
            let stored =
                stored.zip(stored.map(|bytes| self.decode(&*codec, &key, bytes, edit.decoding())).transpose()?);
            let Some(Prepared { value, bytes, delta, needs_version }) =
                edit.prepare(&self.env, &key, &*codec, stored, &self.tombstones(&key), &mut turn).await?
            else {
                return Ok(CasOutcome::Unchanged);
            };
            self.check(&*codec, &key, &value, &bytes)?;
            let expected = found.map(|found| found.version);
            let write = match needs_version {
                true => self.backend.write(&key, bytes, expected),
                false => self.backend.write_lower_bound(&key, bytes, expected),
            };
            if let Some(version) = write.await.map_err(|error| self.error("write", &key, &error))? {
                return Ok(CasOutcome::Written { delta, version });
            }
            if attempt < attempts && !max_retry_delay.is_zero() {
                pause(&self.env, &mut backoff).await;
            }
        }
        Err(StoreError::Conflict { key, attempts })
    }
}

fn sorted(mut keys: Vec<String>) -> Vec<String> {
    keys.sort_unstable();
    keys.dedup();
    keys
}

impl Store for RemoteStore {
    fn name(&self) -> StoreName {
        self.settings.name
    }

    fn get(&self, key: &str) -> BoxFuture<'_, Result<Option<Entry>, StoreError>> {
        self.read(key, Decoding::Whole)
    }

    fn list(&self, prefix: &str) -> BoxFuture<'_, Result<Vec<String>, StoreError>> {
        self.keys(prefix, self.reader_consistency(prefix))
    }

    fn get_latest(&self, key: &str) -> BoxFuture<'_, Result<Option<Entry>, StoreError>> {
        self.read(key, Decoding::Partial)
    }

    fn get_many<'a>(&'a self, keys: &'a [Arc<str>]) -> BoxFuture<'a, Result<Reads, StoreError>> {
        Box::pin(async move {
            let mut reads = Vec::with_capacity(keys.len());
            for batch in keys.chunks(self.max_batch()) {
                reads.extend(self.read_batch(batch).await?);
            }
            Ok(reads)
        })
    }

    fn max_batch(&self) -> usize {
        self.backend.max_batch().max(1)
    }

    fn get_bytes(&self, key: &str) -> BoxFuture<'_, Result<Option<Vec<u8>>, StoreError>> {
        let key = key.to_owned();
        Box::pin(async move {
            let found = self.backend.get(&key, self.consistency(Consistency::Leader)).await;
            Ok(found.map_err(|error| self.error("read", &key, &error))?.map(|found| found.value))
        })
    }

    fn list_latest(&self, prefix: &str) -> BoxFuture<'_, Result<Vec<String>, StoreError>> {
        self.keys(prefix, Consistency::Leader)
    }

    fn list_visible(&self, prefix: &str) -> BoxFuture<'_, Result<Listing, StoreError>> {
        let prefix = prefix.to_owned();
        Box::pin(async move {
            let listing = self.backend.list_visible(&prefix, self.consistency(Consistency::Leader)).await;
            let listing = listing.map_err(|error| self.error("list", &prefix, &error))?;
            Ok(Listing { keys: sorted(listing.keys), ..listing })
        })
    }

    fn cas(&self, key: &str, f: CasFn) -> BoxFuture<'_, Result<CasOutcome, StoreError>> {
        Box::pin(self.edit(key.to_owned(), StoreEdit::Cas(f)))
    }

    fn cas_with(&self, key: &str, decide: Decide) -> BoxFuture<'_, Result<CasOutcome, StoreError>> {
        Box::pin(self.edit(key.to_owned(), StoreEdit::Decide(decide)))
    }

    fn join(&self, key: &str, delta: Value) -> BoxFuture<'_, Result<CasOutcome, StoreError>> {
        Box::pin(self.edit(key.to_owned(), StoreEdit::Join(delta)))
    }

    fn delete(&self, key: &str) -> BoxFuture<'_, Result<(), StoreError>> {
        let key = key.to_owned();
        Box::pin(async move { self.backend.delete(&key).await.map_err(|error| self.error("delete", &key, &error)) })
    }

    fn replace(&self, key: &str, version: u64, value: Option<Value>) -> BoxFuture<'_, Result<bool, StoreError>> {
        let key = key.to_owned();
        Box::pin(async move {
            // No key has version 0, and Consul and etcd would take it to mean that the key must not exist.
            if version == 0 {
                return Ok(false);
            }
            let Some(value) = value else {
                return self.backend.delete_if(&key, version).await.map_err(|error| self.error("delete", &key, &error));
            };
            let codec = codec_for(&self.codecs, &key)?;
            let value = self.tombstones(&key).stored_form(&value, self.env.now());
            let value = value.map_err(|source| StoreError::Panicked { key: key.clone(), source })?;
            let bytes = codec.encode(&value).map_err(|error| StoreError::of_encoding(&key, &error))?;
            self.check(&*codec, &key, &value, &bytes)?;
            let written = self.backend.write_lower_bound(&key, bytes, Some(version)).await;
            Ok(written.map_err(|error| self.error("write", &key, &error))?.is_some())
        })
    }

    fn create_empty(&self, key: &str, empty: Value) -> BoxFuture<'_, Result<(), StoreError>> {
        let key = key.to_owned();
        Box::pin(async move {
            let codec = codec_for(&self.codecs, &key)?;
            let bytes = codec.encode(&empty).map_err(|error| StoreError::of_encoding(&key, &error))?;
            self.check(&*codec, &key, &empty, &bytes)?;
            let written = self.backend.write_lower_bound(&key, bytes, None).await;
            written.map(drop).map_err(|error| self.error("write", &key, &error))
        })
    }

    fn watch_key(&self, key: &str) -> Watch {
        self.feeds.clone().watch(Target::Key(key.into()))
    }

    fn watch_prefix(&self, prefix: &str) -> Watch {
        self.feeds.clone().watch(Target::Prefix(prefix.into()))
    }

    fn refuses_key(&self, key: &str) -> Option<String> {
        self.backend.refuses_key(key)
    }

    fn remembers_deletion(&self, _: &str) -> bool {
        false
    }

    fn size_of(&self, key: &str, value: &Value) -> Option<ValueSize> {
        let size = stored_size(&self.codecs, key, value, &self.tombstones(key), self.env.now())?;
        Some(ValueSize { size, limit: self.backend.value_limit(key, size)? })
    }

    fn watch_age(&self, now: Now) -> Option<Duration> {
        self.backend.watch_age(now).or_else(|| self.feeds.watches.age(now))
    }

    fn retains_lost_data(&self, key: &str) -> bool {
        self.feeds.watches.retain_lost(key)
    }

    fn failed_servers(&self) -> Vec<FailedServer> {
        self.backend.failed_servers()
    }

    fn refuses_writes(&self) -> BoxFuture<'_, Result<Option<String>, StoreError>> {
        Box::pin(
            async move { self.backend.refuses_writes().await.map_err(|error| self.error("status check", "", &error)) },
        )
    }

    fn ask_failed_servers(&self) -> BoxFuture<'_, ()> {
        self.backend.probe_failed_servers()
    }
}

impl fmt::Debug for RemoteStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RemoteStore").field("settings", &self.settings).finish_non_exhaustive()
    }
}
