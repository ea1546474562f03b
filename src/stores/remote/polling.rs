//! Watches for a custom backend. They poll, and read early when the backend sends a notification.
//!
//! Notifications carry no data, so a late, lost or false one cannot corrupt a watch.

use std::collections::BTreeMap;
use std::time::Duration;

use annulus_core::backoff::Backoff;
use annulus_core::rate::{Rate, TokenBucket};
use futures_util::StreamExt as _;
use futures_util::future::join;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};

use super::feed::Feed;
use super::{Pair, pause};
use crate::stores::backend::{Backend, BackendError, Consistency, Versioned};
use crate::stores::target::Target;

/// Minimum interval between two reads of a watch, and between two batches of notifications.
const MIN_INTERVAL: Duration = Duration::from_millis(20);
/// Maximum number of notifications in a batch.
const MAX_BATCH: usize = 128;
/// The rate limit for reads that notifications trigger. Without it, every write would cause a read on every node.
const READ_RATE: Rate = Rate { per_second: 4.0, burst: 10 };
const RETRY_BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(5));

/// The keys of a target, with their values and versions.
type Snapshot = BTreeMap<String, Versioned>;

/// Runs one watch.
pub(super) async fn follow(backend: &dyn Backend, feed: &Feed, idle_timeout: Duration) {
    let changed = Notify::new();
    join(listen(backend, feed, &changed), poll(backend, feed, idle_timeout, &changed)).await;
}

/// Signals `changed` on each notification for the target. Returns if the backend has no notifications.
async fn listen(backend: &dyn Backend, feed: &Feed, changed: &Notify) {
    let store = feed.store();
    let target = &feed.target;
    let mut backoff = RETRY_BACKOFF;
    let mut warned = false;
    loop {
        match backend.watch(target.name()).await {
            Ok(None) => return,
            Ok(Some(notifications)) => {
                warned = false;
                // Trigger a read, because a write between the last read and this subscription produced no notification.
                changed.notify_one();
                let subscribed = Instant::now();
                let mut batches = notifications.ready_chunks(MAX_BATCH);
                while let Some(keys) = batches.next().await {
                    if keys.iter().any(|key| target.contains(key)) {
                        changed.notify_one();
                    }
                    sleep(MIN_INTERVAL).await;
                }
                if subscribed.elapsed() > backoff.delay_after(u32::MAX) {
                    backoff.reset();
                }
            }
            Err(error) => {
                if !std::mem::replace(&mut warned, true) {
                    tracing::warn!(target = &**target.name(), %error, "watch cannot subscribe to {store}; polling only");
                }
            }
        }
        pause(&feed.env, &mut backoff).await;
    }
}

async fn poll(backend: &dyn Backend, feed: &Feed, idle_timeout: Duration, changed: &Notify) {
    let interval = backend.capabilities().poll_interval.min(idle_timeout);
    let mut last = Snapshot::new();
    let mut backoff = RETRY_BACKOFF;
    let mut reads = TokenBucket::default();
    loop {
        feed.begin_read();
        let current = match read(backend, &feed.target, &last).await {
            Ok(current) => current,
            Err(error) => {
                feed.read_failed(&error);
                sleep(MIN_INTERVAL).await;
                feed.pause(&mut backoff, idle_timeout).await;
                continue;
            }
        };
        // If the key vanished during an outage, assume that the server lost it in a restart, not that it was deleted.
        let wiped = feed.was_interrupted() && matches!(feed.target, Target::Key(_)) && current.len() < last.len();
        if wiped || has_regressed(&last, &current) {
            feed.restored();
        }
        feed.snapshot(current.iter().map(|(key, stored)| Pair::new(key.clone(), stored.clone())).collect());
        last = current;
        backoff.reset();
        let delay = reads.acquire(Instant::now().into_std(), READ_RATE).min(interval).max(MIN_INTERVAL);
        feed.sleep(delay).await;
        tokio::select! {
            biased;
            () = changed.notified() => {}
            () = feed.sleep(interval.saturating_sub(delay)) => {}
        }
    }
}

/// Reads the target. Reuses the values in `last` whose listed version is unchanged.
async fn read(backend: &dyn Backend, target: &Target, last: &Snapshot) -> Result<Snapshot, BackendError> {
    let keys = match target {
        Target::Key(key) => vec![(key.to_string(), None)],
        Target::Prefix(prefix) => backend.list(prefix, Consistency::Leader).await?,
    };
    let mut current = Snapshot::new();
    for (key, version) in keys {
        let stored = match last.get(&key) {
            Some(stored) if Some(stored.version) == version => Some(stored.clone()),
            _ => backend.get(&key, Consistency::Leader).await?,
        };
        current.extend(stored.map(|stored| (key, stored)));
    }
    Ok(current)
}

/// Returns whether a key has a lower version than before, or the same version with other bytes. Either means that the
/// server lost writes.
fn has_regressed(last: &Snapshot, current: &Snapshot) -> bool {
    current.iter().any(|(key, now)| last.get(key).is_some_and(|before| now.version <= before.version && now != before))
}
