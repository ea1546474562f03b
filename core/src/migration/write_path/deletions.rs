//! Resolves unconfirmed deletes: delete requests that got no response.
//!
//! The other store still has the key. If the delete did succeed, a flip would expose the key again and the following
//! backfill would recreate it. This module therefore checks later whether the first store still has the key, and if
//! not, deletes it from the other store too. Absence alone never causes a delete: a local caller asked for this one,
//! and no local caller has written the key since.
//!
//! All of this state must survive an actor restart, so it lives in `Durable`.

use std::sync::Arc;
use std::time::Instant;

use crate::clock::Now;
use crate::kv::StoreError;
use crate::migration::config::side::Side;
use crate::migration::message::{Task, TaskResult};
use crate::migration::requests::backoff::RetryDelays as _;
use crate::migration::requests::job::Job;
use crate::migration::shared::Shared;
use crate::migration::shared::durable::UnconfirmedDelete;

/// Records a delete that got no response, and schedules a check.
pub(crate) fn unanswered(shared: &mut Shared, key: &Arc<str>, side: Side, now: Now) {
    let due = now.mono + shared.backoff.delay(1);
    let until = (side != shared.durable.primary).then(|| now.mono + shared.settle_time());
    let delete = UnconfirmedDelete { side, times: 0, due, until };
    shared.durable.unconfirmed.insert(key.clone(), delete);
    schedule_check(shared, key, side, due);
}

/// Stops tracking a key that is confirmed deleted or has been written again.
pub(crate) fn settled(shared: &mut Shared, key: &Arc<str>) {
    if shared.durable.unconfirmed.remove(key).is_some() {
        shared.requests.cancel(&Job::Deletions(key.clone()));
    }
}

/// Limits how long each unconfirmed delete is still checked after a flip. Existing deadlines are kept.
pub(crate) fn flipped(shared: &mut Shared, now: Now) {
    let until = now.mono + shared.settle_time();
    for key in shared.durable.unconfirmed.clone().keys() {
        if let Some(delete) = shared.durable.unconfirmed.get_mut(key) {
            delete.until.get_or_insert(until);
        }
    }
}

/// Reissues the checks after an actor restart.
pub(crate) fn restart(shared: &mut Shared) {
    for (key, delete) in shared.durable.unconfirmed.clone().iter() {
        schedule_check(shared, key, delete.side, delete.due);
    }
}

fn schedule_check(shared: &mut Shared, key: &Arc<str>, side: Side, due: Instant) {
    shared.requests.submit_at(due, Job::Deletions(key.clone()), side, Task::Exists { key: key.clone() });
}

/// Handles the result of checking whether the key still exists.
pub(crate) fn on_result(shared: &mut Shared, key: &Arc<str>, result: &Result<TaskResult, StoreError>, now: Now) {
    let last = shared.settle_time();
    let Some(delete) = shared.durable.unconfirmed.get_mut(key) else { return };
    let side = delete.side;
    if matches!(result, Ok(TaskResult::Exists(false))) {
        settled(shared, key);
        shared.forget_deleted(key);
        shared.enqueue_delete(side.other(), key, now);
        return;
    }
    delete.times = delete.times.saturating_add(1);
    delete.due = now.mono + shared.backoff.delay(delete.times + 1);
    if result.is_ok() {
        delete.until.get_or_insert(now.mono + last);
    }
    let (due, over) = (delete.due, delete.until.is_some_and(|until| until < now.mono));
    if over {
        settled(shared, key);
    } else {
        schedule_check(shared, key, side, due);
    }
}
