//! A run is one period during which this node runs a shard. This module counts a run's requests in progress and
//! supervises its task.

use std::any::Any;
use std::panic::AssertUnwindSafe;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use annulus_core::sharding::{Input, Origin, StopReason};
use futures_util::FutureExt as _;
use tokio_util::sync::CancellationToken;

use super::meter::Meter;
use super::table::{LeaseClock, Table};
use crate::actors::slice::when_woken;
use crate::actors::supervision::guard::panic_message;

/// The bit of [`Run::gate`] that is set once the shard must stop.
const CLOSING: u64 = 1 << 63;
/// The bit that is set while the shard drains for a move that may be called off. The lower bits count the requests in
/// progress.
const PAUSED: u64 = 1 << 62;

/// The kind of a request in progress. Each discriminant is the amount that one such request adds to [`Run::gate`].
#[derive(Clone, Copy, PartialEq, Eq)]
#[repr(u64)]
pub(crate) enum Entry {
    /// A request that was routed to this node.
    Routed = 1,
    /// A use of the shard's handle.
    Handle = 1 << 32,
}

/// The state of one run, shared by its task and its requests.
pub(crate) struct Run {
    pub(crate) shard: u32,
    pub(crate) epoch: u64,
    pub(crate) origin: Origin,
    pub(crate) meter: Meter,
    /// Set if the table has a message port.
    #[cfg(feature = "messages")]
    pub(super) state: OnceLock<parking_lot::Mutex<super::messages::state::RunState>>,
    pub(crate) clock: Arc<LeaseClock>,
    gate: AtomicU64,
    pub(super) reason: OnceLock<StopReason>,
    /// Cancelled when the shard admits no new requests.
    pub(super) closing: CancellationToken,
    /// Cancelled when the requests have finished.
    pub(super) stopping: CancellationToken,
    /// Cancelled when no time is left for the remaining messages.
    pub(super) hurried: CancellationToken,
    /// If set, the task stops only after this is cancelled too.
    drained: OnceLock<CancellationToken>,
    /// Cancelled when this node no longer holds the shard. This also cancels `closing` and `stopping`.
    ended: CancellationToken,
}

impl Run {
    pub(super) fn new(
        shard: u32,
        epoch: u64,
        origin: Origin,
        clock: Arc<LeaseClock>,
        table: &CancellationToken,
    ) -> Self {
        let ended = table.child_token();
        let closing = ended.child_token();
        let stopping = ended.child_token();
        Self {
            shard,
            epoch,
            origin,
            meter: Meter::default(),
            #[cfg(feature = "messages")]
            state: OnceLock::new(),
            clock,
            gate: AtomicU64::new(0),
            reason: OnceLock::new(),
            closing,
            stopping,
            hurried: CancellationToken::new(),
            drained: OnceLock::new(),
            ended,
        }
    }

    pub(crate) fn is_held(&self) -> bool {
        // Check the lease before `ended`. A new session's lease is published only after the old session's runs have
        // ended, so in this order an old run cannot appear held under the new lease.
        self.clock.is_lease_valid() && !self.ended.is_cancelled()
    }

    pub(crate) async fn stopping(&self) -> StopReason {
        self.stopping.cancelled().await;
        if let Some(drained) = self.drained.get() {
            drained.cancelled().await;
        }
        self.reason.get().cloned().unwrap_or(StopReason::Lost)
    }

    /// Returns `true` if the run has finished its requests in an orderly stop.
    #[cfg(feature = "messages")]
    pub(super) fn has_stop_signal(&self) -> bool {
        self.reason.get().is_some() && self.drained.get().unwrap_or(&self.stopping).is_cancelled()
    }

    /// Delays the stop signal until the returned token is cancelled.
    #[cfg(feature = "messages")]
    pub(super) fn delay_stop(&self) -> CancellationToken {
        self.drained.get_or_init(|| self.ended.child_token()).clone()
    }

    pub(super) fn close(&self, reason: StopReason) {
        if reason == StopReason::Lost {
            return self.ended.cancel();
        }
        let _ = self.reason.set(reason);
        self.gate.fetch_or(CLOSING, Ordering::AcqRel);
        self.set_paused(false);
        if !self.has_requests() {
            self.stopping.cancel();
        }
        self.closing.cancel();
    }

    /// Sets whether the shard turns requests away as if it were closing.
    pub(super) fn set_paused(&self, is_paused: bool) {
        match is_paused {
            true => self.gate.fetch_or(PAUSED, Ordering::AcqRel),
            false => self.gate.fetch_and(!PAUSED, Ordering::AcqRel),
        };
    }

    pub(super) fn has_requests(&self) -> bool {
        self.gate.load(Ordering::Acquire) & !(CLOSING | PAUSED) != 0
    }

    /// Gives a closing shard its stop signal, without waiting for its requests and messages.
    pub(super) fn hurry(&self) {
        self.hurried.cancel();
        self.stopping.cancel();
    }

    /// Counts a new request and returns `true`, or returns `false` if it is not admitted. A closing shard admits only
    /// uses of its handle, and only while routed requests are still in progress.
    pub(crate) fn enter(&self, entry: Entry) -> bool {
        let admit = |gate: u64| {
            let has_routed = !gate.is_multiple_of(Entry::Handle as u64);
            let is_open = gate & (CLOSING | PAUSED) == 0
                || (entry == Entry::Handle && has_routed && !self.stopping.is_cancelled());
            is_open.then_some(gate + entry as u64)
        };
        let is_admitted = self.is_held() && self.gate.try_update(Ordering::AcqRel, Ordering::Acquire, admit).is_ok();
        if is_admitted {
            self.meter.count(entry);
        }
        is_admitted
    }

    /// Counts another reference to a request that was already admitted.
    pub(crate) fn enter_again(&self, entry: Entry) {
        self.gate.fetch_add(entry as u64, Ordering::AcqRel);
    }

    pub(crate) fn exit(&self, entry: Entry) {
        if self.gate.fetch_sub(entry as u64, Ordering::AcqRel) == CLOSING + entry as u64 {
            self.stopping.cancel();
        }
    }
}

/// A running shard that accepts requests, and the handle that the application provided for it.
pub(crate) struct Served {
    pub(crate) run: Arc<Run>,
    pub(crate) handle: Box<dyn Any + Send + Sync>,
}

/// An instruction to the application to run a shard. Dropping the ticket reports the shard as stopped.
pub(crate) struct Ticket {
    pub(super) table: Arc<Table>,
    pub(crate) run: Arc<Run>,
    clean: bool,
}

impl Ticket {
    pub(super) const fn new(table: Arc<Table>, run: Arc<Run>) -> Self {
        Self { table, run, clean: false }
    }

    /// Opens the shard for requests.
    pub(crate) fn serve(&self, handle: impl Any + Send + Sync) {
        #[cfg(feature = "messages")]
        self.adopt_state();
        let served = Served { run: self.run.clone(), handle: Box::new(handle) };
        self.table.served[self.run.shard as usize].store(Some(Arc::new(served)));
        self.table.changed.send_replace(());
        self.table.send(Input::Serving(self.run.shard));
    }

    /// Polls the shard's work until it ends or the shard is cancelled. Returns `true` if the work succeeded.
    pub(crate) async fn supervise(&self, work: impl Future<Output = Result<(), String>>) -> bool {
        let run = &self.run;
        let limit_requests = async {
            run.closing.cancelled().await;
            // Wait only a quarter of the handoff timeout for requests to finish. Even if one never ends, the shard then
            // has time to stop before it is cancelled.
            tokio::time::sleep(self.table.handoff_timeout / 4).await;
            run.stopping.cancel();
            run.ended.cancelled().await;
        };
        #[cfg(feature = "messages")]
        let work = async { if self.receive_state().await { work.await } else { Ok(()) } };
        let mut work = std::pin::pin!(AssertUnwindSafe(work).catch_unwind());
        // Check the lease on every poll. After the process was paused, this task can run before the actor has noticed
        // that the lease has expired.
        let held_work = std::future::poll_fn(|cx| match run.is_held() {
            true => run.meter.execute(|| work.as_mut().poll(cx)).map(Some),
            false => std::task::Poll::Ready(None),
        });
        let result = tokio::select! {
            biased;
            () = when_woken(run.ended.cancelled()) => None,
            result = held_work => result,
            () = when_woken(limit_requests) => None,
        };
        let has_failed = result.is_some();
        let error = match result {
            Some(Ok(result)) => result.err(),
            Some(Err(panic)) => Some(self.table.report_panic(run.shard, &panic_message(&*panic))),
            None => Some("cancelled, because it was lost or did not stop in time".to_owned()),
        };
        #[cfg(feature = "messages")]
        self.release_state(error.as_deref());

        let Some(error) = error else { return true };
        tracing::warn!(table = %self.table.name, shard = run.shard, %error, "a shard ended without an orderly stop");
        if has_failed {
            self.table.send(Input::Failed(run.shard, error));
        }
        false
    }

    pub(crate) fn finish(mut self, clean: bool) {
        self.clean = clean;
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        self.run.ended.cancel();
        self.table.served[self.run.shard as usize].store(None);
        self.table.send(Input::Stopped { shard: self.run.shard, clean: self.clean });
    }
}
