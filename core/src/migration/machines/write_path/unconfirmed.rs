//! Resolves deletes, and writes of application values, that got no response.
//!
//! If such a change was applied, the other store needs it too. If not, mirroring it would make the stores differ. This
//! module therefore reads the first store later, and mirrors the part of the change that it finds there. Absence alone
//! never causes a delete: a local caller asked for this one.
//!
//! All of this state must survive an actor restart, so it lives in `Durable`.

use std::sync::Arc;

use crate::clock::Now;
use crate::kv::{StoreError, Value};
use crate::migration::model::config::side::Side;
use crate::migration::model::message::{Task, TaskResult};
use crate::migration::model::queued::{Deletion, Work};
use crate::migration::model::values::{Difference, minus, still_valid, union, within};
use crate::migration::shared::Shared;
use crate::migration::shared::durable::Unconfirmed;
use crate::migration::shared::outbox::Reason;
use crate::migration::shared::requests::backoff::RetryDelays as _;
use crate::migration::shared::requests::job::Job;

/// Records a change that got no response, and schedules a check.
pub(crate) fn unanswered(shared: &mut Shared, key: &Arc<str>, side: Side, change: Work, now: Now) {
    let earlier = shared.durable.unconfirmed.get(key).filter(|earlier| earlier.side == side).cloned();
    let (mut written, mut deleted) = earlier.map_or((None, None), |earlier| (earlier.written, earlier.deleted));
    match change {
        Work::Merge(delta) => written = union(written.as_ref(), Some(&delta), now),
        Work::Delete(deletion) => deleted = Some(deletion.and(deleted, now)),
    }
    let due = now.mono + shared.backoff.delay(1);
    let until = (side != shared.durable.primary).then(|| now.mono + shared.settle_time());
    schedule_check(shared, key, Unconfirmed { written, deleted, side, times: 0, due, until });
}

/// Stops tracking the delete of a whole key that is confirmed deleted or has been written again.
pub(crate) fn settled(shared: &mut Shared, key: &Arc<str>) {
    if shared.durable.unconfirmed.get(key).is_some_and(deletes_key) {
        shared.durable.unconfirmed.remove(key);
        shared.requests.cancel(&Job::Unconfirmed(key.clone()));
    }
}

/// Returns whether a write of the key may still turn up in the store that this node has left.
pub(crate) fn may_arrive_late(shared: &Shared, key: &Arc<str>) -> bool {
    let change = shared.durable.unconfirmed.get(key);
    change.is_some_and(|change| change.side != shared.durable.primary && change.written.is_some())
}

/// Gives up on a write that [may arrive late](may_arrive_late), so that its copy cannot replace a later write. If it
/// was applied, the next comparison reports the difference.
pub(crate) fn abandon_write(shared: &mut Shared, key: &Arc<str>) {
    if may_arrive_late(shared, key)
        && let Some(change) = shared.durable.unconfirmed.get_mut(key)
    {
        change.written = None;
    }
}

const fn deletes_key(change: &Unconfirmed) -> bool {
    matches!(change.deleted, Some(Deletion::Key))
}

/// Limits how long each unconfirmed change is still checked after a flip. Existing deadlines are kept.
pub(crate) fn flipped(shared: &mut Shared, now: Now) {
    let until = now.mono + shared.settle_time();
    for key in shared.durable.unconfirmed.clone().keys() {
        if let Some(change) = shared.durable.unconfirmed.get_mut(key) {
            change.until.get_or_insert(until);
        }
    }
}

/// Reissues the checks after an actor restart.
pub(crate) fn restart(shared: &mut Shared) {
    for (key, change) in shared.durable.unconfirmed.clone().iter() {
        schedule_check(shared, key, change.clone());
    }
}

fn schedule_check(shared: &mut Shared, key: &Arc<str>, change: Unconfirmed) {
    let task = if deletes_key(&change) { Task::Exists { key: key.clone() } } else { Task::Get { key: key.clone() } };
    shared.requests.submit_at(change.due, Job::Unconfirmed(key.clone()), change.side, task);
    shared.durable.unconfirmed.insert(key.clone(), change);
}

/// Handles the result of a check.
pub(crate) fn on_result(shared: &mut Shared, key: &Arc<str>, result: &Result<TaskResult, StoreError>, now: Now) {
    let Some(mut change) = shared.durable.unconfirmed.remove(key) else { return };
    match result {
        Ok(TaskResult::Exists(false)) => {
            shared.forget_deleted(key);
            shared.enqueue_delete(change.side.other(), key, Deletion::Key, now);
            return;
        }
        Ok(TaskResult::Value(found)) => mirror_applied(shared, key, &mut change, found.as_ref(), now),
        _ => {}
    }
    change.times = change.times.saturating_add(1);
    change.due = now.mono + shared.backoff.delay(change.times.saturating_add(1));
    if result.is_ok() {
        change.until.get_or_insert(now.mono + shared.settle_time());
    }
    if (change.written.is_some() || change.deleted.is_some()) && change.until.is_none_or(|until| until >= now.mono) {
        schedule_check(shared, key, change);
    }
}

/// Moves the part of `change` that the store's value `found` confirms to the outbox.
fn mirror_applied(shared: &mut Shared, key: &Arc<str>, change: &mut Unconfirmed, found: Option<&Value>, now: Now) {
    let other = change.side.other();
    if let Some(Deletion::Entries { seen: Some(seen), .. }) = &change.deleted
        && let Some(gone) = Difference::between(found, Some(seen), now).extra
    {
        change.deleted = minus(Some(seen), Some(&gone), now).map(Deletion::of);
        shared.enqueue_delete(other, key, Deletion::of(gone), now);
    }
    // A write that a tombstone has superseded is covered too, but must not be sent.
    let applied = within(change.written.as_ref(), found, now).and_then(|applied| still_valid(&applied, found, now));
    if let Some(applied) = applied {
        shared.enqueue(other, key, &applied, Reason::Owed, now);
    }
    change.written = minus(change.written.as_ref(), found, now);
}
