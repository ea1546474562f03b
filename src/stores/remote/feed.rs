//! The interface through which a watch task reports its server's responses and failures.
//!
//! One rule decides for all stores when watched data is stale: after a failed request, or when the server has not
//! confirmed the data for too long. The next confirmation makes it fresh again. A request that a rate limit rejects
//! counts only as silence.
//!
//! A feed has any number of readers. A new reader starts from a read that began after it was added, so that it sees its
//! own earlier writes.

use std::fmt::Display;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use annulus_core::backoff::Backoff;
use annulus_core::kv::{KeyChange, StoreError, StoreKind, StoreName};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;
use tokio::time::timeout;

use super::mailbox::Sender;
use super::view::WatchView;
use super::{Pair, next_delay};
use crate::env::Env;
use crate::stores::backend::BackendError;
use crate::stores::target::Target;

/// The number of steps in which a server's silence is measured. A suspension of this process counts as at most one
/// step, so that it is not mistaken for an outage.
const SILENCE_STEPS: u32 = 8;

/// Converts the responses for one key or prefix into changes, delivers them, and tracks outages.
pub(in crate::stores) struct Feed {
    pub(in crate::stores) env: Env,
    pub(in crate::stores) target: Target,
    view: Mutex<WatchView>,
    store: StoreName,
    readers: Mutex<Readers>,
    new_readers: Notify,
    stale: AtomicBool,
    /// Whether the server has ever confirmed the data. Its silence is measured only from then.
    was_confirmed: AtomicBool,
    /// Whether the server has rejected a request as overloaded since the last snapshot.
    was_overloaded: AtomicBool,
    confirmations: Notify,
}

#[derive(Default)]
struct Readers {
    /// The readers that receive changes.
    active: Vec<Sender>,
    /// The readers that start with the response to the current read.
    starting: Vec<Sender>,
    /// The readers that were added since the current read began.
    waiting: Vec<Sender>,
}

impl Feed {
    pub(super) fn new(env: Env, store: StoreName, target: Target, view: WatchView, reader: Sender) -> Self {
        let readers = Mutex::new(Readers { active: vec![reader], ..Readers::default() });
        Self {
            env,
            target,
            view: view.into(),
            store,
            readers,
            new_readers: Notify::new(),
            stale: false.into(),
            was_confirmed: false.into(),
            was_overloaded: false.into(),
            confirmations: Notify::new(),
        }
    }

    pub(super) fn add_reader(&self, reader: Sender) {
        self.readers.lock().waiting.push(reader);
        self.new_readers.notify_one();
    }

    /// Returns whether a new reader waits for a read of the whole target.
    pub(in crate::stores) fn needs_read(&self) -> bool {
        !self.readers.lock().waiting.is_empty()
    }

    /// Waits until [`Self::needs_read`] returns `true`.
    pub(in crate::stores) async fn read_needed(&self) {
        while !self.needs_read() {
            self.new_readers.notified().await;
        }
    }

    /// Records that a read of the whole target begins. It must not be a query that waits for a change.
    pub(in crate::stores) fn begin_read(&self) {
        let readers = &mut *self.readers.lock();
        readers.starting.append(&mut readers.waiting);
    }

    /// Sends the current values to the readers that waited for the last read.
    pub(in crate::stores) fn start_readers(&self) {
        let view = self.view();
        let readers = &mut *self.readers.lock();
        for reader in readers.starting.drain(..) {
            view.initial(!self.is_stale()).into_iter().for_each(|change| reader.send(change));
            reader.retains(view.retained());
            readers.active.push(reader);
        }
        readers.active.retain(Sender::is_open);
    }

    /// Waits for `delay`, or until a new reader needs a read.
    pub(in crate::stores) async fn sleep(&self, delay: Duration) {
        let _ = timeout(delay, self.read_needed()).await;
    }

    pub(in crate::stores) fn view(&self) -> MutexGuard<'_, WatchView> {
        self.view.lock()
    }

    pub(super) fn is_stale(&self) -> bool {
        self.stale.load(Ordering::Relaxed)
    }

    /// Returns whether a request has failed since the last response. The server may have restarted meanwhile.
    pub(super) fn was_interrupted(&self) -> bool {
        self.is_stale() || self.was_overloaded.load(Ordering::Relaxed)
    }

    /// Returns the store's name for log messages.
    pub(super) fn store(&self) -> &str {
        if self.store == StoreKind::Consul { "Consul" } else { self.store.as_str() }
    }

    /// Marks the data as stale whenever `max_silence` passes after the last confirmation. Never returns.
    pub(super) async fn expire_after(&self, max_silence: Duration) {
        loop {
            self.confirmations.notified().await;
            let mut silent_steps = 0;
            while silent_steps < SILENCE_STEPS {
                let confirmed = timeout(max_silence / SILENCE_STEPS, self.confirmations.notified()).await.is_ok();
                silent_steps = if confirmed { 0 } else { silent_steps + 1 };
            }
            self.failed(&StoreError::timeout(self.store, max_silence));
        }
    }

    /// Waits before the next request. While the data is fresh, the pause leaves enough time to confirm it again.
    pub(in crate::stores) async fn pause(&self, backoff: &mut Backoff, idle_timeout: Duration) {
        let delay = next_delay(&self.env, backoff);
        self.sleep(if self.is_stale() { delay } else { delay.min(idle_timeout / 2) }).await;
    }

    /// Records a failed request. The first one marks the last known values as not fresh.
    pub(in crate::stores) fn failed(&self, error: &dyn Display) {
        if !self.stale.swap(true, Ordering::Relaxed) {
            tracing::warn!(target = &**self.target.name(), %error, "watch cannot reach {}; retrying", self.store());
            self.deliver(|view| view.all(false));
        }
        self.start_readers();
    }

    /// Like [`Self::failed`], but an overload leaves the data fresh until the server has been silent for too long.
    pub(in crate::stores) fn read_failed(&self, error: &BackendError) {
        let is_overload = StoreError::unavailable(self.store, error.to_string()).is_overload();
        if is_overload && self.was_confirmed.load(Ordering::Relaxed) && !self.is_stale() {
            self.was_overloaded.store(true, Ordering::Relaxed);
        } else {
            self.failed(error);
        }
    }

    /// Records that the server has reverted to an earlier state, for example after a restore. Call this before passing
    /// the reverted data to `snapshot`.
    pub(in crate::stores) fn restored(&self) {
        tracing::warn!(
            target = &**self.target.name(),
            "{} was restored or replaced; merging with the last known values",
            self.store()
        );
        self.view().index_went_back(self.env.now());
    }

    /// Applies a response that contains all keys of the target. The caller must have ruled out a lagging server.
    pub(in crate::stores) fn snapshot(&self, pairs: Vec<Pair>) {
        // A restore need not lower the index of the whole store.
        if pairs.iter().any(|pair| pair.version < self.view().index_of(&pair.key)) {
            self.restored();
        }
        let was_overloaded = self.was_overloaded.swap(false, Ordering::Relaxed);
        let was_interrupted = self.confirm() || was_overloaded;
        self.deliver(|view| view.found(pairs, was_interrupted, self.env.now()));
        self.start_readers();
    }

    /// Records whether access rules explain why `key` is missing from the responses.
    #[cfg(feature = "consul")]
    pub(in crate::stores) fn set_hidden(&self, key: &str, is_hidden: bool) {
        self.deliver(|view| view.set_hidden(key, is_hidden));
    }

    /// Applies all changes since the last response, of which there may be none. A key without a pair was deleted.
    #[cfg(feature = "etcd")]
    pub(in crate::stores) fn changed(&self, changes: impl IntoIterator<Item = (String, Option<Pair>)>) {
        for (key, pair) in changes {
            self.deliver(|view| view.changed(&key, pair, self.env.now()));
        }
        if self.confirm() {
            self.deliver(|view| view.all(true));
        }
    }

    /// Records that the data is current. Returns whether it was stale.
    fn confirm(&self) -> bool {
        let now = self.env.now();
        self.readers.lock().active.iter().for_each(|reader| reader.record_response(now));
        self.confirmations.notify_one();
        self.was_confirmed.store(true, Ordering::Relaxed);
        let was_stale = self.stale.swap(false, Ordering::Relaxed);
        if was_stale {
            tracing::info!(target = &**self.target.name(), "watch reconnected to {}", self.store());
        }
        was_stale
    }

    fn deliver<C: IntoIterator<Item = KeyChange>>(&self, update: impl FnOnce(&mut WatchView) -> C) {
        let mut view = self.view();
        let changes = update(&mut view);
        let readers = self.readers.lock();
        for change in changes {
            readers.active.iter().for_each(|reader| reader.send(change.clone()));
        }
        readers.active.iter().for_each(|reader| reader.retains(view.retained()));
    }
}
