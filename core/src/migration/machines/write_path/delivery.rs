//! Sends outbox entries to the stores and reports the outcome of each attempt.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use super::retract;
use crate::clock::Now;
use crate::kv::StoreError;
use crate::migration::model::config::side::Side;
use crate::migration::model::event::MigrationEvent;
use crate::migration::model::message::{Output, Task, TaskId, TaskResult};
use crate::migration::model::order::{OrderRule, Removal, period_before, time_of};
use crate::migration::model::queued::{Deletion, Work};
use crate::migration::model::values::is_membership;
use crate::migration::shared::Shared;
use crate::migration::shared::outbox::Started;
use crate::migration::shared::requests::batch::Batch;

/// See the [module documentation](self).
#[derive(Debug, Default)]
pub(crate) struct Deliveries(BTreeMap<TaskId, Attempt>);

/// A delivery in flight.
#[derive(Debug)]
struct Attempt {
    side: Side,
    key: Arc<str>,
    is_value: bool,
    task: Task,
}

/// A finished attempt to deliver one key's queued writes.
#[derive(Debug)]
pub(crate) struct Delivery {
    pub(crate) side: Side,
    pub(crate) key: Arc<str>,
    /// This attempt or an earlier one included all of the key's writes up to this position.
    pub(crate) up_to: u64,
    pub(crate) outcome: Outcome,
    /// Whether the key holds an application value.
    pub(crate) is_value: bool,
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
    /// Starts every delivery that is ready. Copies go in batches, which share their reads of the other store.
    pub(crate) fn step(&mut self, shared: &mut Shared, now: Now) {
        for side in [Side::A, Side::B] {
            let mut copies = BTreeMap::new();
            loop {
                let id = TaskId(shared.durable.last_task + 1);
                let outbox = &mut shared.durable.outbox[side.index()];
                let Some(Started { key, work, written_at, since }) = outbox.start(id, now.mono) else { break };
                shared.durable.last_task = id.0;
                let waited = now.mono.saturating_duration_since(since);
                let task = task_for(shared, side, key.clone(), work, written_at, waited, now);
                let is_value = match &task {
                    Task::Merge { delta, .. } => !is_membership(delta),
                    task => !matches!(task, Task::Delete { .. }),
                };
                self.0.insert(id, Attempt { side, key: key.clone(), is_value, task: task.clone() });
                if matches!(task, Task::Resend { is_old: false, .. })
                    && shared.durable.outbox[side.index()].copies(&key)
                {
                    copies.insert(id, task);
                } else {
                    shared.effects.push_back(Output::Task { id, side, task });
                }

                if copies.len() == shared.config.max_batch[side.other().index()] {
                    shared.send(Batch { side, tasks: std::mem::take(&mut copies) });
                }
            }
            shared.send(Batch { side, tasks: copies });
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
        let Attempt { side, key, is_value, task } = self.0.remove(&id)?;
        let outcome = match result {
            Ok(_) => Outcome::Acknowledged,
            Err(StoreError::Absent { .. }) => Outcome::Gone,
            Err(error) => Outcome::Failed(error.clone()),
        };
        let error = if let Outcome::Failed(error) = &outcome { Some(error) } else { None };
        let outbox = &mut shared.durable.outbox[side.index()];
        let flushed = outbox.finished(&key, id, error, now, &mut shared.backoff)?;
        retract::delivered(shared, side, &task, result, now);
        let store = shared.config.name(side);
        let totals = &mut shared.durable.totals;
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
        Some(Delivery { side, key, up_to: flushed.up_to, outcome, is_value })
    }
}

/// Returns the task that delivers a change that has been queued for `waited`.
///
/// Another node may have removed the entries of a delayed write. Once that removal's tombstone may have expired, only
/// the store that acknowledged the write can tell, so the write waits for that store. A flip ends the wait.
fn task_for(
    shared: &mut Shared,
    side: Side,
    key: Arc<str>,
    work: Work,
    written_at: Option<i64>,
    waited: Duration,
    now: Now,
) -> Task {
    let has_copies = shared.durable.outbox[side.index()].copies(&key);
    let is_new = waited < shared.config.retry_min / 2 && !has_copies;
    let in_flight = shared.config.in_flight;
    let is_recent =
        |at: i64| shared.policy.follows(OrderRule::OriginalTime) && at >= period_before(time_of(now), in_flight).start;
    let is_plain =
        matches!(&work, Work::Merge(delta) if !is_membership(delta) && delta.is_last_writer_wins()) && !has_copies;
    let written_at = written_at.filter(|at| is_plain && is_recent(*at));
    match work {
        Work::Delete(Deletion::Key) => Task::Delete { key },
        Work::Delete(Deletion::Entries { seen, held, at }) => {
            let period = at.filter(|at| is_recent(*at)).map(|at| period_before(at, in_flight));
            Task::Remove { key, removal: Removal { seen, held, period } }
        }
        Work::Merge(delta) if is_membership(&delta) || is_new => Task::Merge { key, delta, written_at },
        Work::Merge(delta) => {
            let is_old = !shared.config.tombstone_ttl.is_zero() && waited >= shared.config.tombstone_ttl;
            let is_needed = side == shared.durable.primary || shared.carry_over_to == Some(side);
            if is_old && is_needed {
                shared.event(MigrationEvent::OldWriteSent { store: shared.config.name(side), key: key.to_string() });
            }
            Task::Resend { key, delta, written_at, is_old, must_check: is_old && !is_needed }
        }
    }
}
