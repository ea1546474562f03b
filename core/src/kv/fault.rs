//! The boundary around code of the application: its codecs and its values.
//!
//! A codec and a [`Mergeable`](super::Mergeable) are written by whoever embeds a node, and what they are given comes
//! from other nodes. So they are called in one way only: under [`guarded`], which turns a panic into [`Panicked`].
//! [`Codecs`] wraps every codec that is registered, [`Value`] every operation on what is inside, its `Debug` and its
//! `Drop` included. Nothing behind this boundary can end an actor, whatever of an application's it handles.
//!
//! A value that came through a codec carries a [`Label`]: the key under which it is kept. By that a fault is counted
//! and reported to whoever [listens](Faults::listen) under the name of the key, wherever it happens. The gossip store
//! puts such a key into quarantine: for a while what others send of it is dropped without a look, because they send it
//! again and again.
//!
//! With `panic = "abort"` nothing can be caught, and all of this is void.
//!
//! [`Codecs`]: super::Codecs
//! [`Value`]: super::Value

use std::any::Any;
use std::collections::BTreeMap;
use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::backoff::Backoff;

/// The longest message of a panic that is kept, in bytes. It may contain what others sent.
const MAX_MESSAGE: usize = 300;

/// Keys whose faults are counted each for itself. Others decide how many keys there are.
const MOST_KEYS: usize = 1024;

/// The quarantines of a key. What was dropped meanwhile comes again with the push/pull after it.
const QUARANTINE: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(60));

/// A key without a fault for this long begins anew with the shortest quarantine.
const FORGIVEN_AFTER: Duration = Duration::from_secs(600);

/// Code of the application panicked: of a codec, or of a type of value.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("`{operation}` of the codec or value type panicked: {message}")]
pub struct Panicked {
    /// The function that was called, such as `decode` or `join`.
    pub operation: &'static str,
    /// The message of the panic, at most 300 bytes of it.
    pub message: String,
}

/// Calls code of the application.
///
/// What it may have left half-done is its own, and dropped: nobody looks at a value again over which it panicked.
pub(crate) fn guarded<R>(operation: &'static str, f: impl FnOnce() -> R) -> Result<R, Panicked> {
    catch_unwind(AssertUnwindSafe(f)).map_err(|payload| {
        let message = message_of(&*payload);
        // A payload is a value of the application, too. One whose drop panics leaves another, which is then left alone.
        if let Err(another) = catch_unwind(AssertUnwindSafe(move || drop(payload))) {
            std::mem::forget(another);
        }
        Panicked { operation, message }
    })
}

fn message_of(payload: &(dyn Any + Send)) -> String {
    let text = payload
        .downcast_ref::<&str>()
        .copied()
        .or_else(|| payload.downcast_ref::<String>().map(String::as_str))
        .unwrap_or("a panic without a message");
    let end = (0..=MAX_MESSAGE.min(text.len())).rev().find(|end| text.is_char_boundary(*end)).unwrap_or(0);
    text.get(..end).unwrap_or_default().to_owned()
}

/// Called for each fault, with the key.
type Listener = Box<dyn Fn(&str, &Panicked) + Send + Sync>;

/// The faults of an application's code on one node.
#[derive(Default)]
pub struct Faults {
    total: AtomicU64,
    /// How many keys are in `keys`: mostly none, and then nobody takes the lock.
    tracked: AtomicUsize,
    keys: Mutex<BTreeMap<Box<str>, OfKey>>,
    listener: OnceLock<Listener>,
}

/// The faults of one key.
#[derive(Debug, Default)]
struct OfKey {
    count: u64,
    quarantines: u32,
    until: Option<Instant>,
}

impl Faults {
    /// Who is called with each fault from now on. Only the first one is.
    pub fn listen(&self, listener: impl Fn(&str, &Panicked) + Send + Sync + 'static) {
        let _ = self.listener.set(Box::new(listener));
    }

    /// All faults so far.
    pub fn total(&self) -> u64 {
        self.total.load(Ordering::Relaxed)
    }

    /// How many faults of this key are remembered.
    pub fn of_key(&self, key: &str) -> u64 {
        match self.tracked.load(Ordering::Acquire) {
            0 => 0,
            _ => self.keys.lock().get(key).map_or(0, |of_key| of_key.count),
        }
    }

    fn note(&self, key: &str, fault: &Panicked) {
        self.total.fetch_add(1, Ordering::Relaxed);
        {
            let mut keys = self.keys.lock();
            if !keys.contains_key(key) && keys.len() >= MOST_KEYS {
                // Room for the new one: those who were not in quarantine go first, then the one that is out soonest.
                let soonest = keys.iter().min_by_key(|(_, of_key)| of_key.until).map(|(key, _)| key.clone());
                soonest.and_then(|key| keys.remove(&key));
            }
            keys.entry(key.into()).or_default().count += 1;
            self.tracked.store(keys.len(), Ordering::Release);
        }
        if let Some(listener) = self.listener.get() {
            listener(key, fault);
        }
    }

    /// Puts a key into quarantine, each time for longer. Returns for how long.
    pub fn quarantine(&self, key: &str, now: Instant) -> Duration {
        let mut keys = self.keys.lock();
        let Some(of_key) = keys.get_mut(key) else { return Duration::ZERO };
        if of_key.until.is_some_and(|until| now.saturating_duration_since(until) >= FORGIVEN_AFTER) {
            of_key.quarantines = 0;
        }
        of_key.quarantines = of_key.quarantines.saturating_add(1);
        let quarantine = QUARANTINE.pause_after(of_key.quarantines);
        of_key.until = Some(now + quarantine);
        quarantine
    }

    /// Whether a key is in quarantine.
    pub fn in_quarantine(&self, key: &str, now: Instant) -> bool {
        self.tracked.load(Ordering::Acquire) > 0
            && self.keys.lock().get(key).is_some_and(|of_key| of_key.until.is_some_and(|until| until > now))
    }
}

impl fmt::Debug for Faults {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Faults").field("total", &self.total()).finish_non_exhaustive()
    }
}

/// Under which key, and of which node, a value is kept: by this its faults are named.
#[derive(Debug)]
pub(crate) struct Label {
    key: Box<str>,
    faults: Arc<Faults>,
}

impl Label {
    pub(crate) fn new(key: &str, faults: Arc<Faults>) -> Arc<Self> {
        Arc::new(Self { key: key.into(), faults })
    }

    pub(crate) fn note(&self, fault: &Panicked) {
        self.faults.note(&self.key, fault);
    }
}

#[cfg(test)]
#[path = "fault_tests.rs"]
mod tests;
