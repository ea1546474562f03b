//! Serialises compare-and-swap operations per key, so that writers in one process do not conflict with each other.

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use annulus_core::kv::{CasAction, Decide, Value};
use parking_lot::Mutex;
use tokio::sync::OwnedMutexGuard;

/// How long a compare-and-swap callback may hold its key's write lock (its turn). After that, other writers proceed,
/// and the callback is rerun if they conflict with it.
const MAX_TURN: Duration = Duration::from_millis(500);

/// FIFO locks for the keys that are being written.
#[derive(Debug, Default)]
pub(crate) struct Writers(Mutex<Locks>);

#[derive(Debug, Default)]
struct Locks {
    by_key: HashMap<String, Weak<tokio::sync::Mutex<()>>>,
    /// The number of locks in use after the last cleanup.
    used: usize,
}

impl Writers {
    /// Waits for the turn to write `key`. Returns `None` if that takes longer than `timeout`.
    pub(crate) async fn turn(&self, key: &str, timeout: Duration) -> Option<Turn> {
        // Waiting needs a timer, and the in-process store also works without one.
        if tokio::runtime::Handle::try_current().is_err() {
            return Some(Turn::none());
        }
        let turn = match self.of(key).try_lock_owned() {
            Ok(turn) => turn,
            Err(_) => tokio::time::timeout(timeout, self.of(key).lock_owned()).await.ok()?,
        };
        Some(Turn(Some(turn)))
    }

    /// Returns whether any writer holds or awaits the turn for `key`.
    pub(crate) fn is_busy(&self, key: &str) -> bool {
        self.0.lock().by_key.get(key).is_some_and(|lock| lock.strong_count() > 0)
    }

    fn of(&self, key: &str) -> Arc<tokio::sync::Mutex<()>> {
        let mut writers = self.0.lock();
        if let Some(lock) = writers.by_key.get(key).and_then(Weak::upgrade) {
            return lock;
        }
        // Clean up only when the map has doubled, for constant amortised cost per key.
        if writers.by_key.len() >= 2 * writers.used + 16 {
            writers.by_key.retain(|_, lock| lock.strong_count() > 0);
            writers.used = writers.by_key.len();
        }
        let lock = Arc::default();
        writers.by_key.insert(key.to_owned(), Arc::downgrade(&lock));
        lock
    }
}

/// The right to write a key before other writers in this process. It only reduces conflicts; correctness does not
/// depend on it.
#[derive(Debug)]
pub(crate) struct Turn(Option<OwnedMutexGuard<()>>);

impl Turn {
    /// Returns a turn that holds no lock.
    pub(crate) const fn none() -> Self {
        Self(None)
    }

    /// Runs a compare-and-swap callback. Releases the lock if the callback takes longer than `MAX_TURN`.
    pub(crate) async fn decide(&mut self, decide: &mut Decide, current: Option<Value>) -> CasAction {
        let mut deciding = decide(current);
        if self.0.is_some() {
            match tokio::time::timeout(MAX_TURN, &mut deciding).await {
                Ok(action) => return action,
                Err(_) => self.0 = None,
            }
        }
        deciding.await
    }
}
