//! Sends outbox entries to the stores and reports the outcome of each attempt.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::clock::Now;
use crate::kv::StoreError;
use crate::migration::config::side::Side;
use crate::migration::message::{Output, TaskId, TaskResult};
use crate::migration::shared::Shared;
use crate::migration::status::event::MigrationEvent;

/// See the [module documentation](self).
#[derive(Debug, Default)]
pub(crate) struct Deliveries(BTreeMap<TaskId, (Side, Arc<str>)>);

/// A finished attempt to deliver one key's queued writes.
#[derive(Debug)]
pub(crate) struct Delivery {
    pub(crate) side: Side,
    pub(crate) key: Arc<str>,
    /// This attempt or an earlier one included all of the key's writes up to this position.
    pub(crate) up_to: u64,
    pub(crate) outcome: Outcome,
}

/// The outcome of a delivery attempt.
#[derive(Debug)]
pub(crate) enum Outcome {
    /// The store acknowledged the write.
    Acknowledged,
    /// The key was deleted from both stores, so the write was dropped.
    Gone,
    /// The attempt failed and will be retried.
    Failed(StoreError),
}

impl Deliveries {
    /// Starts every delivery that is ready.
    pub(crate) fn step(&mut self, shared: &mut Shared, now: Now) {
        for side in [Side::A, Side::B] {
            loop {
                let id = TaskId(shared.durable.last_task + 1);
                let Some((key, task)) = shared.durable.outbox[side.index()].start(id, now.mono) else { break };
                shared.durable.last_task = id.0;
                self.0.insert(id, (side, key));
                shared.effects.push_back(Output::Task { id, side, task });
            }
        }
    }

    /// Handles a task's result. Returns `None` if the task is not a delivery.
    pub(crate) fn on_result(
        &mut self,
        shared: &mut Shared,
        id: TaskId,
        result: &Result<TaskResult, StoreError>,
        now: Now,
    ) -> Option<Delivery> {
        let (side, key) = self.0.remove(&id)?;
        let outcome = match result {
            Ok(_) => Outcome::Acknowledged,
            Err(StoreError::Absent { .. }) => Outcome::Gone,
            Err(error) => Outcome::Failed(error.clone()),
        };
        let error = if let Outcome::Failed(error) = &outcome { Some(error) } else { None };
        let outbox = &mut shared.durable.outbox[side.index()];
        let flushed = outbox.finished(&key, id, error, now, &mut shared.backoff)?;
        let (store, totals) = (shared.config.name(side), &mut shared.durable.totals);
        match &outcome {
            Outcome::Acknowledged => {
                totals.mirrored += 1;
                totals.last_lag = Some((now.mono.saturating_duration_since(flushed.since), now.mono));
                if flushed.recovered {
                    shared.event(MigrationEvent::OutboxDrained { store });
                }
            }
            Outcome::Gone => {
                totals.dropped += 1;
                shared.event(MigrationEvent::DeletedKeyLeft { store, key: key.to_string() });
            }
            Outcome::Failed(error) => {
                totals.errors += 1;
                totals.last_error = Some(error.to_string());
            }
        }
        Some(Delivery { side, key, up_to: flushed.up_to, outcome })
    }
}
