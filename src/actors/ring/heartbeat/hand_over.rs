//! Runs the callback from `NodeBuilder::hand_over`, which fetches and sends data when key ownership changes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use annulus_core::ring::{InstanceState, Operation, Shift, Snapshot};
use futures_util::future::{AbortHandle, Abortable};

use super::range_change::RangeChange;
use super::reports;
use super::shared::{HeartbeatShared, RangeCallback};
use super::transfers::TransferCallback;

/// Extra time after the timeout for a callback that blocks its thread and so cannot be cancelled.
const GRACE: Duration = Duration::from_secs(1);

/// Maximum wait for the local ring to show the instance as leaving. A Consul watch polls once a second.
pub(super) const LEAVING_VISIBLE_TIMEOUT: Duration = Duration::from_secs(3);

/// Returns a tenant's shard size in instances or partitions, given the ring name and the tenant. 0 means all.
pub(crate) type ShardSizes = Arc<dyn Fn(&str, &str) -> usize + Send + Sync>;

/// A ring's hand-over callback.
#[derive(Clone)]
pub(crate) enum Callback {
    Ranges(RangeCallback),
    Transfers(TransferCallback),
}

/// Application-supplied settings for the node's instances.
#[derive(Clone, Default)]
pub(crate) struct InstanceOptions {
    /// Hand-over callbacks, by ring name.
    pub(crate) hand_overs: BTreeMap<String, Callback>,
    /// The application's feature versions, published in every ring.
    pub(crate) versions: BTreeMap<u64, u64>,
    pub(crate) shard_sizes: Option<ShardSizes>,
    /// The names of the application's actors, by ring name.
    #[cfg(feature = "messages")]
    pub(crate) actors: BTreeMap<String, std::collections::BTreeSet<String>>,
}

/// Calls the hand-over callback while the instance is active: when other instances take over its keys, or when it gains
/// the keys of a forgotten instance.
///
/// A new owner fetches its data before it becomes active. Writes between the fetch and the activation still go to the
/// previous owners, so their callbacks must run too.
pub(crate) async fn follow(shared: Arc<HeartbeatShared>) {
    let mut published = shared.view.published.subscribe();
    let mut exit = shared.exit.clone();
    loop {
        published.borrow_and_update();
        let serves =
            |ring: &Snapshot| ring.instance(&shared.config.id).is_some_and(|own| own.state == InstanceState::Active);
        if serves(&shared.view.snapshot.load()) {
            match &shared.transfers {
                Some(transfers) => transfers.catch_up(&shared).await,
                None => catch_up(&shared).await,
            }
        }
        tokio::select! {
            biased;
            _ = exit.wait_for(Option::is_some) => return,
            changed = published.changed() => if changed.is_err() { return },
        }
    }
}

/// Calls the callback with the changes since its last call. Calls never overlap.
async fn catch_up(shared: &Arc<HeartbeatShared>) {
    let Some(hand_over) = shared.hand_over.clone() else { return };
    let mut held = shared.held.lock().await;
    let seen = shared.view.snapshot.load_full();
    let Some(before) = held.clone() else {
        *held = Some(seen);
        return;
    };
    if before.digest() == seen.digest() {
        return;
    }
    let id: Arc<str> = shared.config.id.as_str().into();
    let compare = {
        let id = id.clone();
        let before = before.clone();
        let seen = seen.clone();
        // Comparing the snapshots takes many milliseconds in a large ring, so keep it off the node's thread.
        move || seen.moved_for(&id, &before, Operation::Write)
    };
    let Ok(mut moves) = shared.env.spawn_blocking(compare).await else { return };
    let is_there = |id: &Arc<str>| seen.instance(id).is_some_and(|one| one.state != InstanceState::Leaving);
    moves.retain(|one| match one.shift(&id) {
        Some(Shift::Lost) => true,
        // Keep a gained range only if this instance must fetch its data. Skip it if a previous owner is leaving,
        // because that owner sends the data itself. Also skip it if no previous owner is still in the ring to fetch
        // from.
        Some(Shift::Gained) => {
            one.from.iter().all(|from| seen.instance(from).is_none() || is_there(from)) && one.from.iter().any(is_there)
        }
        _ => false,
    });
    if !moves.is_empty() {
        let change = RangeChange { before, snapshot: seen.clone(), id, moves };
        if call(shared, false, async move { hand_over(change).await }).await == CallbackOutcome::TimedOut {
            reports::hand_over_late(shared, None);
        }
    }
    *held = Some(seen);
}

/// The outcome of a callback.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CallbackOutcome {
    Ready,
    /// The callback timed out.
    TimedOut,
    Panicked,
}

/// Runs application code off the node's thread, with the hand-over timeout.
async fn call(
    shared: &Arc<HeartbeatShared>,
    leaving: bool,
    work: impl Future<Output = ()> + Send + 'static,
) -> CallbackOutcome {
    let limit = shared.config.hand_over.unwrap_or_default();
    let mut exit = shared.exit.clone();
    let late = Arc::new(AtomicBool::new(false));
    let bounded = {
        let late = late.clone();
        async move {
            // A callback that never finishes must not keep the node's thread from exiting.
            tokio::select! {
                biased;
                ended = tokio::time::timeout(limit, work) => late.store(ended.is_err(), Ordering::Relaxed),
                _ = exit.wait_for(Option::is_some) => {}
            }
        }
    };
    // The outer timeout covers callbacks that block their thread.
    match tokio::time::timeout(limit.saturating_add(GRACE), shared.env.spawn_off_thread(bounded)).await {
        Ok(Err(error)) => {
            reports::hand_over_panicked(shared, leaving, &error);
            CallbackOutcome::Panicked
        }
        Ok(Ok(())) if !late.load(Ordering::Relaxed) => CallbackOutcome::Ready,
        Ok(Ok(())) | Err(_) => CallbackOutcome::TimedOut,
    }
}

/// Runs the hand-over for joining or leaving, off the node's thread, and aborts any earlier one. Returns whether the
/// application finished in time.
pub(super) async fn run(shared: Arc<HeartbeatShared>, leaving: bool) -> bool {
    let Some(hand_over) = shared.hand_over.clone() else { return true };
    let (work, handle) = {
        let shared = shared.clone();
        let (handle, registration) = AbortHandle::new_pair();
        let work = async move {
            if leaving {
                wait_until_unrouted(&shared).await;
                let change = change(&shared, leaving);
                // Run this hand-over concurrently with `catch_up`, which may be waiting for an earlier hand-over that
                // is stuck on an unresponsive peer.
                let gives = async {
                    if !change.moves.is_empty() {
                        hand_over(change).await;
                    }
                };
                futures_util::join!(catch_up(&shared), gives);
                return;
            }
            wait_until_listed(&shared).await;
            let change = change(&shared, leaving);
            // Remember this snapshot. Once the instance is active, `catch_up` passes any later changes to the callback.
            *shared.held.lock().await = Some(change.snapshot.clone());
            if !change.moves.is_empty() {
                hand_over(change).await;
            }
        };
        (Abortable::new(work, registration), handle)
    };
    if let Some(before) = shared.handing_over.lock().replace(handle) {
        before.abort();
    }
    call(&shared, leaving, async move { _ = work.await }).await == CallbackOutcome::Ready
}

/// Waits until local lookups stop routing to this instance, because writes after the hand-over would be lost. The wait
/// is bounded, because the data must be sent even if the store is down.
pub(super) async fn wait_until_unrouted(shared: &HeartbeatShared) {
    let patience = LEAVING_VISIBLE_TIMEOUT.min(shared.config.hand_over.unwrap_or_default() / 4);
    _ = tokio::time::timeout(patience, wait_for_own_state(shared, |own| own != Some(InstanceState::Active))).await;
}

/// Waits until the local snapshot has this instance. Snapshots of large rings are built on another thread. Until the
/// first one is published, all keys would appear to be new.
pub(super) async fn wait_until_listed(shared: &HeartbeatShared) {
    wait_for_own_state(shared, |own| own.is_some()).await;
}

/// Waits until the local snapshot shows this node's instance in a state that satisfies `wanted`.
async fn wait_for_own_state(shared: &HeartbeatShared, wanted: fn(Option<InstanceState>) -> bool) {
    let own = || shared.view.snapshot.load().desc().instances.get(shared.config.id.as_str()).map(|own| own.state);
    _ = shared.view.published.subscribe().wait_for(|_| wanted(own())).await;
}

/// Returns the key ranges that this instance gains by becoming active, or loses by leaving.
fn change(shared: &HeartbeatShared, leaving: bool) -> RangeChange {
    let now = shared.env.now().unix;
    let seen = shared.view.snapshot.load_full();
    let id: Arc<str> = shared.config.id.as_str().into();
    let mut with = seen.desc().clone();
    let mut without = seen.desc().clone();
    without.instances.remove(&id);
    if let Some(durable) = &*shared.durable.lock() {
        // The watch may not have delivered this instance's entry yet.
        let mut own = durable.entry().clone();
        own.state = InstanceState::Active;
        with.instances.insert(id.clone(), own);
    }
    let [with, without] = [with, without].map(|ring| Arc::new(seen.with_health(&ring, now)));
    let (before, snapshot) = if leaving { (with, without) } else { (without, with) };
    // When leaving, use `Write`, which adds a substitute replica for each joining or leaving instance. This instance
    // may hold keys as such a substitute, so those must be handed over too. It also must not send its data only to an
    // instance that is itself joining or leaving.
    let op = if leaving { Operation::Write } else { Operation::WriteNoExtend };
    let moves = snapshot.moved_for(&id, &before, op);
    RangeChange { before, snapshot, id, moves }
}
