//! One compare-and-swap at a time for each key of a store: operations of one process must not make each other lose.

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use annulus_core::kv::{CasAction, Decide, Value};
use parking_lot::Mutex;
use tokio::sync::OwnedMutexGuard;

/// How long a callback may take before others get its turn. It then competes with them, and decides anew when it loses.
const TURN: Duration = Duration::from_millis(500);

/// The locks of the keys that are being written. Whoever waits for one is served in order.
#[derive(Debug, Default)]
pub(crate) struct Writers(Mutex<Locks>);

#[derive(Debug, Default)]
struct Locks {
    by_key: HashMap<String, Weak<tokio::sync::Mutex<()>>>,
    /// How many there were in use when the others were last taken out.
    used: usize,
}

impl Writers {
    /// Waits for the turn of a key, but not longer than this; `None` then.
    pub(crate) async fn turn(&self, key: &str, patience: Duration) -> Option<Turn> {
        let turn = tokio::time::timeout(patience, self.of(key).lock_owned()).await.ok()?;
        Some(Turn(Some(turn)))
    }

    /// Whether somebody has the turn of a key, or waits for it.
    pub(crate) fn is_busy(&self, key: &str) -> bool {
        self.0.lock().by_key.get(key).is_some_and(|lock| lock.strong_count() > 0)
    }

    fn of(&self, key: &str) -> Arc<tokio::sync::Mutex<()>> {
        let mut writers = self.0.lock();
        if let Some(lock) = writers.by_key.get(key).and_then(Weak::upgrade) {
            return lock;
        }
        // Now and then, so that it costs the same for each key however many there are.
        if writers.by_key.len() >= 2 * writers.used + 16 {
            writers.by_key.retain(|_, lock| lock.strong_count() > 0);
            writers.used = writers.by_key.len();
        }
        let lock = Arc::default();
        writers.by_key.insert(key.to_owned(), Arc::downgrade(&lock));
        lock
    }
}

/// The right to write a key before others of this process do. Nothing depends on it but who loses against whom.
#[derive(Debug)]
pub(crate) struct Turn(Option<OwnedMutexGuard<()>>);

impl Turn {
    /// Not having it.
    pub(crate) const fn none() -> Self {
        Self(None)
    }

    /// Lets a callback decide. One that takes long gives up the turn.
    pub(crate) async fn decide(&mut self, decide: &mut Decide, current: Option<Value>) -> CasAction {
        let mut deciding = decide(current);
        if self.0.is_some() {
            match tokio::time::timeout(TURN, &mut deciding).await {
                Ok(action) => return action,
                Err(_) => self.0 = None,
            }
        }
        deciding.await
    }
}
