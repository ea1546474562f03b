//! Runs the callback from `NodeBuilder::try_hand_over`, and repeats it until it succeeds.

mod call;
mod own_state;
mod retries;

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use annulus_core::ring::{Instance, InstanceState, Snapshot, TransferPlan};
use futures_util::future::{AbortHandle, Abortable, BoxFuture, Either, select};
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout};

pub use self::call::{HandOver, HandOverReason};
use self::call::{Named, TenantSizes};
use self::own_state::{wait_until_listed, wait_until_unrouted};
use self::retries::{Failure, Retries, wait_for_change};
use super::hand_over::ShardSizes;
use super::reports;
use super::shared::HeartbeatShared;

pub(crate) type TransferCallback = Arc<dyn Fn(HandOver) -> BoxFuture<'static, Result<(), String>> + Send + Sync>;

/// A ring's callback, and its progress.
pub(crate) struct Transfers {
    callback: TransferCallback,
    shard_sizes: Option<ShardSizes>,
    /// Locked until the callback has caught up with the ring.
    followed: tokio::sync::Mutex<Followed>,
    /// Aborts the hand-over of the current join or leave.
    running: Mutex<Option<AbortHandle>>,
    /// The last error since the current join or leave began.
    last_error: Mutex<Option<String>>,
    /// A description of the failure, if the leave has given up its hand-over.
    unfinished: Mutex<Option<String>>,
}

/// The state that the successful calls have reached.
#[derive(Default)]
struct Followed {
    ring: Option<Arc<Snapshot>>,
    /// The tenants of which the instance has sent every key that it does not own in `ring`.
    settled: Arc<TenantSizes>,
    /// When the last call for a change ended.
    called_at: Option<Instant>,
}

impl Transfers {
    pub(crate) fn new(callback: TransferCallback, shard_sizes: Option<ShardSizes>) -> Self {
        Self {
            callback,
            shard_sizes,
            followed: tokio::sync::Mutex::default(),
            running: Mutex::default(),
            last_error: Mutex::default(),
            unfinished: Mutex::default(),
        }
    }

    /// Runs the hand-over of a join or a leave until it succeeds. Returns `false` if a later one or
    /// [`Transfers::give_up`] has aborted it.
    pub(super) async fn run(&self, shared: &HeartbeatShared, reason: HandOverReason) -> bool {
        let (handle, registration) = AbortHandle::new_pair();
        if let Some(earlier) = self.running.lock().replace(handle) {
            earlier.abort();
        }
        *self.last_error.lock() = None;
        let work = async {
            if matches!(reason, HandOverReason::Joining | HandOverReason::Returning) {
                wait_until_listed(shared).await;
                let ring = self.repeat(shared, reason, TransferPlan::joining).await;
                *self.followed.lock().await = Followed { ring: Some(ring), ..Followed::default() };
            } else {
                wait_until_unrouted(shared).await;
                self.repeat(shared, reason, TransferPlan::leaving).await;
                // The call for an earlier change comes second, because it may be stuck on an unresponsive peer.
                drop(self.followed.lock().await);
            }
        };
        Abortable::new(work, registration).await.is_ok()
    }

    /// Calls the callback for a join or a leave until it succeeds, and returns the ring of that call.
    async fn repeat(
        &self,
        shared: &HeartbeatShared,
        reason: HandOverReason,
        plan: fn(Arc<Snapshot>, &str, &Instance) -> TransferPlan,
    ) -> Arc<Snapshot> {
        let mut retries = Retries::NEW;
        loop {
            let seen = shared.view.snapshot.load_full();
            let planner = {
                let seen = seen.clone();
                let id = shared.config.id.clone();
                let entry = shared.durable.lock().as_ref().map(|durable| durable.entry().clone()).unwrap_or_default();
                move || plan(seen, &id, &entry)
            };
            let Err(failure) = self.attempt(shared, reason, Arc::default(), planner).await else { return seen };
            retries.wait_after(shared, &seen, failure).await;
        }
    }

    /// Ends the hand-over of a join or a leave that has run out of time, and reports it. Unless the instance
    /// `proceeds`, the lifecycle starts another one.
    pub(super) fn give_up(&self, shared: &HeartbeatShared, leaving: bool, proceeds: bool) {
        if let Some(running) = self.running.lock().take() {
            running.abort();
        }
        let error = self.last_error.lock().clone();
        reports::hand_over_late(shared, error.as_deref(), proceeds);
        if leaving {
            let error = error.as_deref().unwrap_or("the callback has not returned");
            *self.unfinished.lock() = Some(format!("the hand-over did not finish within hand_over_timeout: {error}"));
        }
    }

    /// Returns a description of the failure, if the leave has given up its hand-over.
    pub(super) fn unfinished(&self) -> Option<String> {
        self.unfinished.lock().clone()
    }

    /// Calls the callback for each change of the ring while the instance is active, until the node ends.
    ///
    /// A new owner fetches its data before it becomes active. Writes between the fetch and the activation still go to
    /// the previous owners, so their callbacks must run too.
    pub(crate) async fn follow(self: Arc<Self>, shared: Arc<HeartbeatShared>) {
        let mut published = shared.view.published.subscribe();
        let mut exit = shared.exit.clone();
        let serves =
            |ring: &Snapshot| ring.instance(&shared.config.id).is_some_and(|own| own.state == InstanceState::Active);
        loop {
            published.borrow_and_update();
            if serves(&shared.view.snapshot.load()) {
                self.catch_up(&shared).await;
            }
            tokio::select! {
                biased;
                _ = exit.wait_for(Option::is_some) => return,
                changed = published.changed() => if changed.is_err() { return },
            }
        }
    }

    /// Calls the callback until it has handled the current ring, or the node has ended.
    async fn catch_up(&self, shared: &HeartbeatShared) {
        let mut followed = self.followed.lock().await;
        let mut exit = shared.exit.clone();
        let work = async {
            let mut retries = Retries::NEW;
            while self.is_due(shared, &followed) {
                let seen = shared.view.snapshot.load_full();
                match self.follow_once(shared, &seen, &mut followed).await {
                    Ok(()) => retries = Retries::NEW,
                    Err(failure) => retries.wait_after(shared, &seen, failure).await,
                }
            }
        };
        tokio::select! {
            biased;
            _ = exit.wait_for(Option::is_some) => {}
            () = work => {}
        }
    }

    fn is_due(&self, shared: &HeartbeatShared, followed: &Followed) -> bool {
        let (Some(ring), Some(called_at)) = (&followed.ring, followed.called_at) else { return true };
        // Only the callback knows the tenants, so only a call can reveal a changed size.
        let interval = shared.config.heartbeat_period.max(Duration::from_secs(1));
        ring.digest() != shared.view.snapshot.load().digest()
            || (self.shard_sizes.is_some() && called_at.elapsed() >= interval)
    }

    /// Makes one call for the changes between the last successful one and `seen`.
    async fn follow_once(
        &self,
        shared: &HeartbeatShared,
        seen: &Arc<Snapshot>,
        followed: &mut Followed,
    ) -> Result<(), Failure> {
        let before = followed.ring.clone().unwrap_or_else(|| seen.clone());
        let plan = TransferPlan::following(before, seen.clone(), &shared.config.id);
        let settled = std::mem::take(&mut followed.settled);
        followed.called_at = None;

        let attempt = pin!(self.attempt(shared, HandOverReason::Changed, settled, move || plan));
        let named = match select(attempt, pin!(wait_for_change(shared, seen))).await {
            Either::Left((named, _)) => named,
            // The instance can gain and lose keys before the next call, so no tenant counts as settled.
            Either::Right(((), attempt)) => attempt.await.map(|_| TenantSizes::new()),
        };
        *followed = Followed { ring: Some(seen.clone()), settled: Arc::new(named?), called_at: Some(Instant::now()) };
        Ok(())
    }

    /// Calls the callback once, and returns the tenants that it has named. Dropping the future cancels the call.
    async fn attempt(
        &self,
        shared: &HeartbeatShared,
        reason: HandOverReason,
        settled: Arc<TenantSizes>,
        plan: impl FnOnce() -> TransferPlan + Send + 'static,
    ) -> Result<TenantSizes, Failure> {
        let named = Arc::<Mutex<Named>>::default();
        let (mut sender, receiver) = oneshot::channel();
        let task = shared.env.spawn_off_thread({
            let callback = self.callback.clone();
            let ring = shared.ring.clone();
            let shard_sizes = self.shard_sizes.clone();
            let named = named.clone();
            #[cfg(feature = "messages")]
            let actors = shared.actors.clone();
            async move {
                // Planning takes many milliseconds in a large ring, so it is off the node's thread too.
                let call = HandOver {
                    reason,
                    ring,
                    #[cfg(feature = "messages")]
                    actors,
                    plan: plan(),
                    shard_sizes,
                    settled,
                    named,
                };
                tokio::select! {
                    biased;
                    () = sender.closed() => {}
                    result = callback(call) => drop(sender.send(result)),
                }
            }
        });
        let ended = async {
            task.await.map_err(|error| error.to_string())?;
            receiver.await.map_err(|error| error.to_string())?
        };
        // The lifecycle limits a join or a leave as a whole.
        let result = match shared.config.hand_over.filter(|_| reason == HandOverReason::Changed) {
            Some(limit) => timeout(limit, ended).await.unwrap_or_else(|_| {
                // No receiver's refusal explains this.
                named.lock().receivers.clear();
                Err("it exceeded hand_over_timeout".into())
            }),
            None => ended.await,
        };
        let Named { tenants, receivers } = std::mem::take(&mut *named.lock());
        if let Err(error) = result {
            tracing::info!(ring = %shared.ring, ?reason, %error, "a hand-over failed, and is repeated");
            *self.last_error.lock() = Some(error.clone());
            return Err(Failure { error, receivers });
        }
        reports::hand_over_succeeded(shared);
        Ok(tenants)
    }
}
