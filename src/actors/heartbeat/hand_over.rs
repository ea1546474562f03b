//! Runs the callback from `NodeBuilder::try_hand_over`, and repeats it until it succeeds.

mod call;
mod own_state;

use std::sync::Arc;
use std::time::Duration;

use annulus_core::backoff::Backoff;
use futures_util::future::{AbortHandle, Abortable, BoxFuture};
use parking_lot::Mutex;
use tokio::sync::oneshot;

pub use self::call::{HandOver, HandOverReason};
use self::own_state::{wait_until_listed, wait_until_unrouted};
use super::instance_options::InstanceOptions;
use super::reports;
use super::shared::HeartbeatShared;

/// The delays after failed calls.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(10));

pub(crate) type HandOverCallback = Arc<dyn Fn(HandOver) -> BoxFuture<'static, Result<(), String>> + Send + Sync>;

/// A ring's callback, and its progress.
pub(crate) struct HandOvers {
    callback: HandOverCallback,
    /// Aborts the hand-over of the current join or leave.
    running: Mutex<Option<AbortHandle>>,
    /// The last error since the current join or leave began.
    last_error: Mutex<Option<String>>,
    /// A description of the failure, if the leave has given up its hand-over.
    unfinished: Mutex<Option<String>>,
}

impl HandOvers {
    /// Returns `None` if the application has no callback for `ring`.
    pub(crate) fn of(options: &InstanceOptions, ring: &str) -> Option<Self> {
        Some(Self {
            callback: options.hand_overs.get(ring)?.clone(),
            running: Mutex::default(),
            last_error: Mutex::default(),
            unfinished: Mutex::default(),
        })
    }

    /// Runs the hand-over of a join or a leave until it succeeds. Returns `false` if a later one or
    /// [`HandOvers::give_up`] has aborted it.
    pub(super) async fn run(&self, shared: &HeartbeatShared, reason: HandOverReason) -> bool {
        let (handle, registration) = AbortHandle::new_pair();
        if let Some(earlier) = self.running.lock().replace(handle) {
            earlier.abort();
        }
        *self.last_error.lock() = None;
        let work = async {
            match reason {
                HandOverReason::Joining | HandOverReason::Returning => wait_until_listed(shared).await,
                HandOverReason::Restarting | HandOverReason::Leaving => wait_until_unrouted(shared).await,
            }
            let mut backoff = BACKOFF;
            while let Err(error) = self.attempt(shared, reason).await {
                tracing::info!(ring = %shared.ring, ?reason, %error, "a hand-over failed, and is repeated");
                reports::hand_over_failed(shared, &error);
                *self.last_error.lock() = Some(error);
                tokio::time::sleep(backoff.next_delay()).await;
            }
            reports::hand_over_ended(shared);
        };
        Abortable::new(work, registration).await.is_ok()
    }

    /// Ends the hand-over of a join or a leave that has run out of time, and reports it. Unless the instance
    /// `proceeds`, the lifecycle starts another one.
    pub(super) fn give_up(&self, shared: &HeartbeatShared, leaving: bool, proceeds: bool) {
        if let Some(running) = self.running.lock().take() {
            running.abort();
        }
        let error = self.last_error.lock().clone();
        reports::hand_over_late(shared, error.as_deref(), proceeds);
        if proceeds {
            reports::hand_over_ended(shared);
        }
        if leaving {
            let error = error.as_deref().unwrap_or("the callback has not returned");
            *self.unfinished.lock() = Some(format!("the hand-over did not finish within hand_over_timeout: {error}"));
        }
    }

    /// Returns a description of the failure, if the leave has given up its hand-over.
    pub(super) fn unfinished(&self) -> Option<String> {
        self.unfinished.lock().clone()
    }

    /// Calls the callback once, off the node's thread. Dropping the future cancels the call.
    async fn attempt(&self, shared: &HeartbeatShared, reason: HandOverReason) -> Result<(), String> {
        let call = HandOver {
            reason,
            ring: shared.ring.clone(),
            #[cfg(feature = "messages")]
            actors: shared.actors.clone(),
        };
        let callback = self.callback.clone();
        let (mut sender, receiver) = oneshot::channel();
        let task = shared.env.spawn_off_thread(async move {
            tokio::select! {
                biased;
                () = sender.closed() => {}
                result = callback(call) => drop(sender.send(result)),
            }
        });
        task.await.map_err(|error| error.to_string())?;
        receiver.await.map_err(|error| error.to_string())?
    }
}
