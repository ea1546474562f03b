//! Panic isolation for application code: codecs and value types.
//!
//! The embedding application supplies codecs and [`Mergeable`](super::Mergeable) types, and their input comes from
//! other nodes. They are therefore always called through [`guarded`], which converts a panic into [`Panicked`].
//! [`Codecs`] wraps every registered codec. [`Value`] wraps every operation on its contents, including `Debug` and
//! `Drop`. As a result, a panic in this code cannot stop an actor.
//!
//! A value that has passed through a codec carries a [`Label`] with its key. Faults are counted under that key and
//! reported to the [listener](Faults::listen), wherever they occur. The gossip store then quarantines the key: it drops
//! incoming updates for a while, because peers would keep sending the same data.
//!
//! With `panic = "abort"`, panics cannot be caught and none of this applies.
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

/// Maximum length of a stored panic message, in bytes. The message may contain data from peers.
const MAX_MESSAGE: usize = 300;

/// Maximum number of keys with their own fault count. Peers control how many keys exist.
const MAX_TRACKED_KEYS: usize = 1024;

/// Quarantine durations for a key. The next push/pull recovers updates dropped during a quarantine.
const QUARANTINE: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(60));

/// After this long without a fault, a key's quarantine resets to the shortest duration.
const QUARANTINE_RESET_AFTER: Duration = Duration::from_secs(600);

/// A panic in an application's codec or value type.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("`{operation}` of the codec or value type panicked: {message}")]
pub struct Panicked {
    /// The function that was called, such as `decode` or `join`.
    pub operation: &'static str,
    /// The panic message, truncated to 300 bytes.
    pub message: String,
}

/// Calls application code and catches a panic.
///
/// This is unwind-safe because a value that panicked is dropped and never used again.
pub(crate) fn guarded<R>(operation: &'static str, f: impl FnOnce() -> R) -> Result<R, Panicked> {
    catch_unwind(AssertUnwindSafe(f)).map_err(|payload| {
        let message = message_of(&*payload);
        // The panic payload is an application value, so dropping it may panic too. In that case, leak the second
        // payload.
        if let Err(another) = catch_unwind(AssertUnwindSafe(move || drop(payload))) {
            std::mem::forget(another);
        }
        Panicked { operation, message }
    })
}

/// Returns the text that a panic was raised with.
#[must_use]
pub fn panic_text(payload: &(dyn Any + Send)) -> &str {
    let text = payload.downcast_ref::<&str>().copied().or_else(|| payload.downcast_ref::<String>().map(String::as_str));
    text.unwrap_or("a panic without a message")
}

fn message_of(payload: &(dyn Any + Send)) -> String {
    let text = panic_text(payload);
    let end = (0..=MAX_MESSAGE.min(text.len())).rev().find(|end| text.is_char_boundary(*end)).unwrap_or(0);
    text.get(..end).unwrap_or_default().to_owned()
}

/// A callback that receives each fault and its key.
type Listener = Box<dyn Fn(&str, &Panicked) + Send + Sync>;

/// A node's record of panics in application code.
#[derive(Default)]
pub struct Faults {
    total: AtomicU64,
    /// The length of `keys`. It is usually zero, which lets readers skip the lock.
    tracked: AtomicUsize,
    keys: Mutex<BTreeMap<Box<str>, KeyFaults>>,
    listener: OnceLock<Listener>,
}

/// The faults of one key.
#[derive(Debug, Default)]
struct KeyFaults {
    count: u64,
    quarantines: u32,
    until: Option<Instant>,
}

impl Faults {
    /// Sets the listener that is called for each fault. Only the first call has an effect.
    pub fn listen(&self, listener: impl Fn(&str, &Panicked) + Send + Sync + 'static) {
        let _ = self.listener.set(Box::new(listener));
    }

    /// Returns the total number of faults.
    pub fn total(&self) -> u64 {
        self.total.load(Ordering::Relaxed)
    }

    /// Returns the number of faults recorded for this key.
    pub fn of_key(&self, key: &str) -> u64 {
        match self.tracked.load(Ordering::Acquire) {
            0 => 0,
            _ => self.keys.lock().get(key).map_or(0, |of_key| of_key.count),
        }
    }

    fn record(&self, key: &str, fault: &Panicked) {
        self.total.fetch_add(1, Ordering::Relaxed);
        {
            let mut keys = self.keys.lock();
            if !keys.contains_key(key) && keys.len() >= MAX_TRACKED_KEYS {
                // Evict a key that was never quarantined, or else the one whose quarantine ends first.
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

    /// Quarantines a key and returns the duration, which grows with each repetition.
    pub fn quarantine(&self, key: &str, now: Instant) -> Duration {
        let mut keys = self.keys.lock();
        let Some(of_key) = keys.get_mut(key) else { return Duration::ZERO };
        if of_key.until.is_some_and(|until| now.saturating_duration_since(until) >= QUARANTINE_RESET_AFTER) {
            of_key.quarantines = 0;
        }
        of_key.quarantines = of_key.quarantines.saturating_add(1);
        let quarantine = QUARANTINE.delay_after(of_key.quarantines);
        of_key.until = Some(now + quarantine);
        quarantine
    }

    /// Returns `true` if the key is quarantined.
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

/// Identifies the key and the node that a value belongs to, for attributing faults.
#[derive(Debug)]
pub(crate) struct Label {
    key: Box<str>,
    faults: Arc<Faults>,
}

impl Label {
    pub(crate) fn new(key: &str, faults: Arc<Faults>) -> Arc<Self> {
        Arc::new(Self { key: key.into(), faults })
    }

    pub(crate) fn record(&self, fault: &Panicked) {
        self.faults.record(&self.key, fault);
    }
}

#[cfg(test)]
mod tests;
