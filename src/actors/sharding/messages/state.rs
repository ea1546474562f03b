//! The state that one run receives and hands over, and the detection of its loss.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use annulus_core::payload::{from_payload, to_payload};
use annulus_core::sharding::transfer::MAX_STATE;
use annulus_core::sharding::{Source, State, StopReason};
use bytes::Bytes;
use parking_lot::Mutex;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use super::fetch::{Fetch, Fetched};
use crate::actors::messages::scope::ShardStop;
use crate::actors::sharding::run::{Run, Ticket};

/// How long a shard may take to decode its state after it has loaded. A task can only do so once it runs.
const DECODE_TIME: Duration = Duration::from_secs(1);

/// The reason why a shard's state was not handed over or did not arrive.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum StateError {
    /// No previous owner is known, it handed nothing over, or the state was already taken.
    #[error("no state was handed over")]
    Absent,
    /// The shard may have had state, which did not arrive for this reason.
    #[error("the state did not arrive: {0}")]
    Lost(String),
    /// The encoded state has this many bytes, which is more than 256 MiB.
    #[error("the state has {0} bytes, more than the limit of {MAX_STATE}; use more shards, or save it elsewhere")]
    TooLarge(usize),
    /// The state could not be encoded or decoded.
    #[error("the state cannot be encoded or decoded: {0}")]
    Encoding(String),
    /// The table has no message port on this node.
    #[error("the table has no message port; register a handler, or call ShardingBuilder::listen")]
    NoPort,
}

/// The state that one run has received, and the state that it leaves to the next.
#[derive(Default)]
pub(crate) struct RunState {
    /// `None` once the application has taken it.
    received: Option<State>,
    /// The cause to report unless the received state is decoded.
    undecoded: Option<String>,
    /// Cancelled when the state is decoded or the run ends.
    settled: CancellationToken,
    report_to: Option<Source>,
    for_next_run: Option<State>,
    /// Whether `for_next_run` dates from after the stop signal, and so includes all updates.
    is_final: bool,
    /// Whether the application has taken or handed over a state.
    is_used: bool,
    has_served: bool,
}

impl ShardStop for Run {
    fn has_final_state(&self) -> bool {
        self.has_stop_signal() && self.state.get().is_some_and(|state| state.lock().is_final)
    }

    fn is_shutdown(&self) -> bool {
        self.reason.get() == Some(&StopReason::Shutdown)
    }
}

impl Run {
    pub(crate) fn take_state<T: DeserializeOwned>(&self) -> Result<T, StateError> {
        let mut state = self.state.get().ok_or(StateError::NoPort)?.lock();
        state.is_used = true;
        let bytes = state.received.take().ok_or(StateError::Absent)?.map_err(StateError::Lost)?;
        if bytes.is_empty() {
            return Err(StateError::Absent);
        }

        let decoded = from_payload(&bytes).map_err(StateError::Encoding);
        state.undecoded = decoded.as_ref().err().map(ToString::to_string);
        match decoded {
            Ok(_) => state.settled.cancel(),
            Err(_) => state.received = Some(Ok(bytes)),
        }
        decoded
    }

    /// Stores a state for the next run.
    pub(crate) fn store_for_next_run(&self, value: &impl Serialize) -> Result<(), StateError> {
        let slot = self.state.get().ok_or(StateError::NoPort)?;
        let encoded = to_payload(value).map_err(StateError::Encoding).and_then(|bytes| match bytes.len() {
            ..=MAX_STATE => Ok(Bytes::from(bytes)),
            size => Err(StateError::TooLarge(size)),
        });

        let mut state = slot.lock();
        state.for_next_run = Some(encoded.clone().map_err(|error| error.to_string()));
        state.is_final = self.has_stop_signal();
        state.is_used = true;
        encoded.map(drop)
    }
}

impl Ticket {
    /// Fetches the previous run's state, if the table has a message port. Returns `false` if the run must end without
    /// loading, because the previous owner takes the shard back.
    pub(crate) async fn receive_state(&self) -> bool {
        let Self { table, run, .. } = self;
        let Some(exchange) = table.messages.get().filter(|exchange| !exchange.mailboxes.is_empty()) else {
            return true;
        };
        let Some(Fetched { state, report_to }) = Box::pin(Fetch { table, exchange, run }.state()).await else {
            return false;
        };
        table.machine.lock().keep_state(table.clock.now(), run.shard, state.clone());

        exchange.mailboxes[run.shard as usize]
            .state_bytes
            .store(state.as_ref().map_or(0, Bytes::len), Ordering::Relaxed);

        let has_data = state.as_ref().is_ok_and(|bytes| !bytes.is_empty());
        let undecoded = has_data.then(|| "the new owner did not call take_state as it loaded".to_owned());
        let state = RunState { received: Some(state), undecoded, report_to, ..RunState::default() };
        let _ = run.state.set(Mutex::new(state));
        true
    }

    /// Frees the copy that was kept for a failed load, and reports a state that the run does not decode.
    pub(crate) fn adopt_state(&self) {
        let Some((exchange, slot)) = self.table.messages.get().zip(self.run.state.get()) else { return };
        self.table.machine.lock().forget_state(self.run.shard);
        let mut state = slot.lock();
        state.has_served = true;
        let report_to = state.report_to.take();
        if state.undecoded.is_none() && report_to.is_none() {
            return;
        }

        let settled = state.settled.clone();
        let table = self.table.clone();
        let run = self.run.clone();
        let sender = Arc::clone(exchange);
        exchange.tasks.spawn(async move {
            let _ = timeout(DECODE_TIME, settled.cancelled()).await;
            let failure = run.state.get().and_then(|state| state.lock().undecoded.take());
            if let Some(cause) = &failure {
                table.report_loss(run.shard, cause);
            }
            if let Some(source) = report_to {
                Fetch { table: &table, exchange: &sender, run: &run }.report(&source, failure).await;
            }
        });
    }

    /// Offers the state of a run that has ended to the next run, or reports its loss. `error` is the reason why the run
    /// did not stop in order.
    pub(crate) fn release_state(&self, error: Option<&str>) {
        let Self { table, run, .. } = self;
        let Some(mut state) = run.state.get().map(|slot| slot.lock()) else { return };
        state.received = None;
        state.settled.cancel();
        if !state.has_served {
            return;
        }

        let left = match error.filter(|_| !state.is_final) {
            None => state.for_next_run.take().unwrap_or(Ok(Bytes::new())),
            Some(error) => {
                let cause = format!("the run on {} ended without handing over its state ({error})", table.own_id);
                if state.is_used {
                    table.report_loss(run.shard, &cause);
                }
                state.for_next_run = None;
                Err(cause)
            }
        };
        let Some(reason) = run.reason.get() else { return };
        table.machine.lock().offer_state(table.clock.now(), run.shard, left, reason);
    }
}
