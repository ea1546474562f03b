//! Spares a store during an export or import: reads keys in batches, and backs off while the store rejects requests.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use annulus_core::kv::{Reads, SharedStore, StoreError, StoreKind};
use annulus_core::migration::{BatchLimit, SentRead};
use parking_lot::Mutex;
use tokio::time::{Instant, timeout};

use super::BackupFailure;
use crate::node::retries::Retries;

/// The pauses add up to 7.5 seconds.
const RETRIES: u32 = 4;

/// The command gives up on a node that is silent for 30 seconds, and the store's error should arrive before that.
const RETRY_FOR: Duration = Duration::from_secs(15);

/// The time after which a batch is split, because its values are too large for the store's speed.
const BATCH_TIMEOUT: Duration = Duration::from_secs(10);

fn retries() -> Retries {
    Retries::new(RETRIES).within(RETRY_FOR)
}

/// Returns `true` if a server is overloaded or down. Gossip has waited for its own conditions already.
fn is_temporary(error: &StoreError) -> bool {
    match error {
        StoreError::Unavailable { store, .. } | StoreError::Timeout { store, .. } => *store != StoreKind::Memberlist,
        _ => false,
    }
}

impl BackupFailure {
    fn is_temporary(&self) -> bool {
        matches!(self, Self::Store(error) if is_temporary(error))
    }
}

/// Makes one request, and repeats it while the store is unavailable.
pub(super) async fn with_backoff<T, F: Future<Output = Result<T, StoreError>>>(
    send: impl FnMut() -> F,
) -> Result<T, StoreError> {
    retries().run(is_temporary, send).await
}

/// Runs concurrent operations, but only one at a time after one has failed.
///
/// An operation needs several requests in a row. Under a rate limit, concurrent ones could each get only their first.
#[derive(Default)]
pub(super) struct Throttle {
    has_failed: AtomicBool,
    turn: tokio::sync::Mutex<()>,
}

impl Throttle {
    pub(super) async fn run<T, F: Future<Output = Result<T, BackupFailure>>>(
        &self,
        mut attempt: impl FnMut() -> F,
    ) -> Result<T, BackupFailure> {
        if !self.has_failed.load(Ordering::Relaxed) {
            match attempt().await {
                Err(error) if error.is_temporary() => self.has_failed.store(true, Ordering::Relaxed),
                result => return result,
            }
        }

        let _turn = self.turn.lock().await;
        retries().run(BackupFailure::is_temporary, attempt).await
    }
}

/// Reads many keys of one store, in batches that suit its speed.
pub(super) struct BulkReader {
    store: SharedStore,
    limit: Mutex<BatchLimit>,
}

impl BulkReader {
    pub(super) fn new(store: SharedStore) -> Self {
        Self { store, limit: Mutex::default() }
    }

    /// Returns the number of keys in the next request.
    pub(super) fn batch_size(&self) -> usize {
        self.limit.lock().size(self.store.max_batch()).max(1)
    }

    /// Returns one result for each key, in order. A lasting outage fails the whole call.
    pub(super) async fn read(&self, keys: &[Arc<str>]) -> Result<Reads, StoreError> {
        let mut reads = Reads::with_capacity(keys.len());
        while let Some(unread) = keys.get(reads.len()..).filter(|unread| !unread.is_empty()) {
            let mut attempts = 0;
            let attempt = || {
                attempts += 1;
                self.read_batch(unread, attempts)
            };
            reads.extend(with_backoff(attempt).await?);
        }
        Ok(reads)
    }

    /// Reads the leading keys. `attempt` counts from 1.
    async fn read_batch(&self, keys: &[Arc<str>], attempt: u32) -> Result<Reads, StoreError> {
        let batch = keys.chunks(self.batch_size()).next().unwrap_or_default();
        let sent = SentRead { keys: batch.len(), slow_at: (Instant::now() + BATCH_TIMEOUT / 2).into_std() };
        let request = self.store.get_many(batch);
        let result = if batch.len() > 1 && self.store.name().is_remote() {
            let timed = timeout(BATCH_TIMEOUT, request).await;
            timed.unwrap_or_else(|_| Err(StoreError::timeout(self.store.name(), BATCH_TIMEOUT)))
        } else {
            request.await
        };

        let now = Instant::now().into_std();
        match &result {
            Ok(_) => self.limit.lock().on_response(sent, now),
            Err(error) => self.limit.lock().on_failure(sent, error, attempt, now),
        }
        result
    }
}
