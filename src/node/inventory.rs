//! Measures the data that a migration must copy.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use annulus_core::kv::{StoreError, StoreKind, StoreName};
use annulus_core::migration::procedures::Host as _;
use annulus_core::migration::{Progress, Side};
use futures_util::{StreamExt as _, stream};
use serde::{Deserialize, Serialize};
use tokio_util::task::AbortOnDropHandle;

use super::Node;
use super::retries::Retries;
use crate::actors::migration::mirror::shared::MirrorShared;
use crate::task;

/// As many as in a comparison, so that the inventory's duration predicts a comparison's.
const KEYS_IN_FLIGHT: usize = 8;

/// A listing fails early, because the store may be down.
const LISTING: Attempts = Attempts { retries: 1, timeout: Duration::from_secs(5) };
/// A failed read would discard the work so far, and a batch of large values is slow.
const READING: Attempts = Attempts { retries: 6, timeout: Duration::from_secs(15) };

const REQUESTS_PER_COPY: usize = 2;

/// The migration's own keys in gossip, besides one per node: the record, the decisions and the beacons.
const OWN_KEYS: usize = 3;

/// The data in the primary store, and the cost of copying it to the secondary.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Inventory {
    /// The secondary store.
    pub to: StoreName,
    /// The number of keys that this node migrates, including rings.
    pub keys: usize,
    /// The encoded size of their values.
    pub bytes: u64,
    /// The number of keys that could not be read, and that `bytes` therefore omits.
    pub unreadable: usize,
    /// The secondary's total limits. Known only for gossip.
    pub capacity: Option<Capacity>,
    /// Whether the data fits `capacity`, or `None` if that is unknown.
    pub fits: Option<bool>,
    /// The expected duration of one comparison of both stores, in milliseconds.
    pub compare_ms: u64,
    /// The expected duration of the backfill in milliseconds, if the secondary keeps up with `kv.multi.request_rate`.
    pub copy_ms: u64,
}

/// The amount of data that a store can hold, by this node's configuration.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Capacity {
    /// The number of keys, less those that the migration needs for itself.
    pub keys: usize,
    /// The total size of the values.
    pub bytes: u64,
}

impl Node {
    /// Reads every migrated key in the primary store, as `annulus migrate plan` does, and returns the totals. Returns
    /// `None` if `kv.store` is not `multi`.
    ///
    /// The reads obey `kv.multi.request_rate`, and [`Node::migration_progress`] shows their progress.
    ///
    /// # Errors
    /// Returns the store's error if a request fails repeatedly.
    #[doc(hidden)]
    pub async fn inventory(&self) -> Option<Result<Inventory, StoreError>> {
        let shared = self.system.mirror.clone()?;
        let config = &self.system.config;
        let rate = config.kv.multi.request_rate;
        let gossip = Capacity {
            keys: (config.memberlist.max_keys as usize).saturating_sub(OWN_KEYS + self.members().list.len()),
            bytes: config.memberlist.max_bytes.0,
        };

        let work = task::spawn_on(&self.system.handle, async move { measure(&shared, gossip, rate).await });
        Some(AbortOnDropHandle::new(work).await.unwrap_or(Err(StoreError::Closed(StoreName::MULTI))))
    }
}

struct Attempts {
    retries: u32,
    timeout: Duration,
}

#[derive(Default)]
struct Totals {
    keys: usize,
    bytes: u64,
    unreadable: usize,
}

async fn measure(shared: &MirrorShared, gossip: Capacity, rate: u32) -> Result<Inventory, StoreError> {
    let _turn = shared.inventory.turn.lock().await;
    *shared.inventory.progress.lock() = None;

    let primary = shared.view.load().primary;
    let started = shared.env.instant();
    let listed = list(shared, primary).await?;
    let Totals { keys, bytes, unreadable } = read(shared, primary, &listed).await?;
    let read_ms = shared.env.instant().saturating_duration_since(started).as_millis() as u64;

    let to = shared.config.name(primary.other());
    let capacity = (to == StoreKind::Memberlist).then_some(gossip);
    let is_within = capacity.map(|capacity| keys <= capacity.keys && bytes <= capacity.bytes);
    let fits = is_within.filter(|is_within| !is_within || unreadable == 0);

    let rate = (to.is_remote() && rate > 0).then_some(rate);
    let paced_ms = |requests: usize| rate.map_or(0, |rate| requests as u64 * 1000 / u64::from(rate));
    let compare_ms = read_ms.max(paced_ms(keys.div_ceil(shared.side(primary.other()).max_batch().max(1))));
    let copy_ms = compare_ms + paced_ms(keys * REQUESTS_PER_COPY);
    Ok(Inventory { to, keys, bytes, unreadable, capacity, fits, compare_ms, copy_ms })
}

async fn list(shared: &MirrorShared, side: Side) -> Result<Vec<Arc<str>>, StoreError> {
    let store = shared.side(side);
    let mut keys = BTreeSet::new();
    for prefix in shared.codecs.prefixes() {
        keys.extend(request(shared, side, LISTING, || store.list_latest(&prefix)).await?);
    }
    Ok(keys.into_iter().filter(|key| shared.codecs.is_mirrored(key)).map(Arc::from).collect())
}

async fn read(shared: &MirrorShared, side: Side, keys: &[Arc<str>]) -> Result<Totals, StoreError> {
    let batch_size = shared.side(side).max_batch().max(1);
    let batches: Vec<_> = keys.chunks(batch_size).map(<[_]>::to_vec).collect();
    let reads = stream::iter(batches).map(|batch| read_batch(shared, side, batch));
    let mut reads = reads.buffer_unordered(KEYS_IN_FLIGHT.div_ceil(batch_size)).boxed();

    let mut totals = Totals::default();
    while let Some(batch) = reads.next().await.transpose()? {
        totals.keys += batch.keys;
        totals.bytes += batch.bytes;
        totals.unreadable += batch.unreadable;
        *shared.inventory.progress.lock() = Some(Progress::new(totals.keys, keys.len()));
    }
    Ok(totals)
}

async fn read_batch(shared: &MirrorShared, side: Side, keys: Vec<Arc<str>>) -> Result<Totals, StoreError> {
    let store = shared.side(side);
    let entries = request(shared, side, READING, || store.get_many(&keys)).await?;

    let mut totals = Totals::default();
    for (key, entry) in keys.iter().zip(entries) {
        let Some(entry) = entry.transpose() else { continue };
        totals.keys += 1;
        match entry.ok().and_then(|entry| shared.codecs.for_key(key)?.encode(&entry.value).ok()) {
            Some(encoded) => totals.bytes += encoded.len() as u64,
            None => totals.unreadable += 1,
        }
    }

    // Reads of gossip never wait, and must not hold up the node's thread.
    tokio::task::yield_now().await;
    Ok(totals)
}

/// Makes a request within the node's budget, and repeats it with backoff while the store is unavailable.
async fn request<T, F: Future<Output = Result<T, StoreError>>>(
    shared: &MirrorShared,
    side: Side,
    attempts: Attempts,
    send: impl Fn() -> F,
) -> Result<T, StoreError> {
    let limit = attempts.timeout.max(shared.config.request_timeout());
    let attempt = || async {
        shared.pace(side, 1).await;
        shared.within(side, limit, send()).await
    };
    Retries::new(attempts.retries).run(StoreError::is_outage, attempt).await
}
