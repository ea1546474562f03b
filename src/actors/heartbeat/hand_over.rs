//! What an application does while its instance joins and leaves: it fetches the data of its keys, and gives it away.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use annulus_core::ring::{InstanceState, Operation, Shift, Snapshot};
use futures_util::future::{AbortHandle, Abortable};

use super::range_change::RangeChange;
use super::reports;
use super::shared::{HandOver, HeartbeatShared};

/// How much longer than its time code may take that does not give up when it is told to.
const GRACE: Duration = Duration::from_secs(1);

/// How long our own watch may take to show that we leave. One of Consul asks once a second.
const LEAVING_SHOWN_WITHIN: Duration = Duration::from_secs(3);

/// How many instances, or partitions, of a ring a tenant gets; 0: all. Asked with the name of the ring, and the tenant.
pub(crate) type ShardSizes = Arc<dyn Fn(&str, &str) -> usize + Send + Sync>;

/// What the application says of the node's instances.
#[derive(Clone, Default)]
pub(crate) struct Lives {
    /// By the name of the ring.
    pub(crate) hand_overs: BTreeMap<String, HandOver>,
    /// Versions of its features, in every ring.
    pub(crate) versions: BTreeMap<u64, u64>,
    pub(crate) shard_sizes: Option<ShardSizes>,
}

/// Has the application follow the ring while its instance serves: others take keys over from it, or it gains those of
/// somebody who was forgotten. Whoever took keys over was given their data before it served, and what was written
/// meanwhile went to those who had them, so these are asked once more.
pub(crate) async fn follow(shared: Arc<HeartbeatShared>) {
    let (mut published, mut exit) = (shared.view.published.subscribe(), shared.exit.clone());
    loop {
        published.borrow_and_update();
        let serves =
            |ring: &Snapshot| ring.instance(&shared.config.id).is_some_and(|own| own.state == InstanceState::Active);
        if serves(&shared.view.snapshot.load()) {
            catch_up(&shared).await;
        }
        tokio::select! {
            biased;
            _ = exit.wait_for(Option::is_some) => return,
            changed = published.changed() => if changed.is_err() { return },
        }
    }
}

/// Tells the application of what has changed since it was last told, one call at a time.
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
        let (id, before, seen) = (id.clone(), before.clone(), seen.clone());
        // In a large ring that is the work of many milliseconds.
        move || seen.moved_for(&id, &before, Operation::Write)
    };
    let Ok(mut moves) = shared.env.spawn_blocking(compare).await else { return };
    let is_there = |id: &Arc<str>| seen.instance(id).is_some_and(|one| one.state != InstanceState::Leaving);
    moves.retain(|one| match one.shift(&id) {
        Some(Shift::Lost) => true,
        // Who leaves gives its data away by itself, and of the dead there is nothing to be had.
        Some(Shift::Gained) => {
            one.from.iter().all(|from| seen.instance(from).is_none() || is_there(from)) && one.from.iter().any(is_there)
        }
        _ => false,
    });
    if !moves.is_empty() {
        let change = RangeChange { before, snapshot: seen.clone(), id, moves };
        if call(shared, false, async move { hand_over(change).await }).await == Ended::Late {
            reports::hand_over_late(shared);
        }
    }
    *held = Some(seen);
}

/// How code of the application ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Ended {
    Ready,
    /// Its time was over before it was ready.
    Late,
    Panicked,
}

/// Runs code of the application away from the node's thread.
async fn call(shared: &Arc<HeartbeatShared>, leaving: bool, work: impl Future<Output = ()> + Send + 'static) -> Ended {
    let (limit, mut exit) = (shared.config.hand_over.unwrap_or_default(), shared.exit.clone());
    let late = Arc::new(AtomicBool::new(false));
    let bounded = {
        let late = late.clone();
        async move {
            // Whoever does not give up would keep the node's thread from ending.
            tokio::select! {
                ended = tokio::time::timeout(limit, work) => late.store(ended.is_err(), Ordering::Relaxed),
                _ = exit.wait_for(Option::is_some) => {}
            }
        }
    };
    // Code that blocks its thread is not waited for, either.
    match tokio::time::timeout(limit.saturating_add(GRACE), shared.env.spawn_apart(bounded)).await {
        Ok(Err(error)) => {
            reports::hand_over_panicked(shared, leaving, &error);
            Ended::Panicked
        }
        Ok(Ok(())) if !late.load(Ordering::Relaxed) => Ended::Ready,
        Ok(Ok(())) | Err(_) => Ended::Late,
    }
}

/// Runs it, away from the node's thread, and is over when it is, or when its time is. What was begun before is given
/// up. Returns whether the application was ready in time.
pub(super) async fn run(shared: Arc<HeartbeatShared>, leaving: bool) -> bool {
    let Some(hand_over) = shared.hand_over.clone() else { return true };
    let (work, handle) = {
        let (shared, (handle, registration)) = (shared.clone(), AbortHandle::new_pair());
        let work = async move {
            if leaving {
                // What our own look-ups sent to us after the data was given away would be lost. But a store that is
                // down shows nothing, and the data must still go.
                let patience = LEAVING_SHOWN_WITHIN.min(shared.config.hand_over.unwrap_or_default() / 4);
                _ = tokio::time::timeout(patience, shown(&shared, |own| own != Some(InstanceState::Active))).await;
                let change = change(&shared, leaving);
                // What others took over a moment ago may be on its way to somebody who hangs.
                let gives = async {
                    if !change.moves.is_empty() {
                        hand_over(change).await;
                    }
                };
                futures_util::join!(catch_up(&shared), gives);
                return;
            }
            // Large rings are arranged on another thread: before the first one is there, everything would seem to be
            // new.
            shown(&shared, |own| own.is_some()).await;
            let change = change(&shared, leaving);
            // What has changed since is news when the instance serves.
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
    call(&shared, leaving, async move { _ = work.await }).await == Ended::Ready
}

/// Waits until this node's look-ups have our instance in a state that is `wanted`.
async fn shown(shared: &HeartbeatShared, wanted: fn(Option<InstanceState>) -> bool) {
    let own = || shared.view.snapshot.load().desc().instances.get(shared.config.id.as_str()).map(|own| own.state);
    _ = shared.view.published.subscribe().wait_for(|_| wanted(own())).await;
}

/// What our instance takes over by serving, or leaves to others by going.
fn change(shared: &HeartbeatShared, leaving: bool) -> RangeChange {
    let (now, seen) = (shared.env.now().unix, shared.view.snapshot.load_full());
    let id: Arc<str> = shared.config.id.as_str().into();
    let (mut with, mut without) = (seen.desc().clone(), seen.desc().clone());
    without.instances.remove(&id);
    if let Some(durable) = &*shared.durable.lock() {
        // The watch may not show it yet.
        let mut own = durable.entry().clone();
        own.state = InstanceState::Active;
        with.instances.insert(id.clone(), own);
    }
    let [with, without] = [with, without].map(|ring| Arc::new(seen.with_health(&ring, now)));
    let (before, snapshot) = if leaving { (with, without) } else { (without, with) };
    // Who leaves also has what it took in place of others who come or go, and must not give its data to such a one
    // alone.
    let op = if leaving { Operation::Write } else { Operation::WriteNoExtend };
    let moves = snapshot.moved_for(&id, &before, op);
    RangeChange { before, snapshot, id, moves }
}
