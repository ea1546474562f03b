//! Removes mirrored entries from one store after a removal or delete has taken them from the other.
//!
//! Plain changes follow rules 3 and 4 of [`order`](crate::migration::order).
//!
//! Other changes have no order, so they are retracted only while all nodes read one store. A delete in gossip discards
//! the whole key, but its mirrored copy removes only the entries that the deleting node saw. Each writer therefore
//! removes its own. A delete that is mirrored into gossip misses the entries that gossip has yet to bring, so its node
//! removes them later. An entry that stayed could hide later writes of the same name, because counters and `MergeMap`
//! generations start again in a recreated key.

use std::sync::Arc;

use crate::clock::Now;
use crate::kv::{StoreError, StoreKind, Value};
use crate::migration::model::config::side::Side;
use crate::migration::model::message::{Output, Task, TaskId, TaskResult};
use crate::migration::model::order::{
    OrderRule, Removes, Retraction, lacking, lost_in_merge, period_before, removed_by, time_of, written_since,
};
use crate::migration::model::queued::Deletion;
use crate::migration::model::values::{is_membership, live, minus, union, within};
use crate::migration::shared::Shared;
use crate::migration::shared::outbox::Reason;
use crate::migration::shared::outbox::retractions::{Ground, Item};
use crate::migration::shared::requests::backoff::RetryDelays as _;

/// Maximum attempts of a retraction. Afterwards the comparison reports the key.
const MAX_ATTEMPTS: u32 = 10;

/// Queues the retractions that follow from a delivery to `side`.
pub(crate) fn delivered(
    shared: &mut Shared,
    side: Side,
    task: &Task,
    result: &Result<TaskResult, StoreError>,
    now: Now,
) {
    match (task, result) {
        (
            Task::Merge { key, delta, written_at: Some(at) } | Task::Resend { key, delta, written_at: Some(at), .. },
            Ok(result),
        ) => {
            let before = if let TaskResult::Value(before) = result { before.as_ref() } else { None };
            let has_removed = || before.is_some_and(|before| removed_by(delta, before, now).is_some());
            if !is_gossip(shared, side) && (live(Some(delta), now).is_some() || has_removed()) {
                queue(shared, side, key, delta.clone(), Ground::Crossed, now);
            }
            overruled(shared, side, key, *at, now, || lost_in_merge(delta, before?, now));
        }
        (
            Task::Merge { key, delta, written_at: Some(at) } | Task::Resend { key, delta, written_at: Some(at), .. },
            Err(StoreError::Absent { .. }),
        ) if is_gossip(shared, side) => overruled(shared, side, key, *at, now, || Some(delta.clone())),
        (Task::Remove { key, removal }, Ok(TaskResult::Value(before))) => {
            if let Some(seen) = removal.seen.as_ref().filter(|seen| lacking(seen, before.as_ref(), now).is_some()) {
                queue(shared, side, key, seen.clone(), Ground::Discarded, now);
            }
        }
        (Task::Remove { key, removal }, Ok(result)) => {
            let Some(period) = &removal.period else { return };
            let missed = if let TaskResult::Removed(missed) = result { Some(missed) } else { None };
            // Older versions of the seen entries may have been on their way too.
            let recent = removal.seen.as_ref().and_then(|seen| written_since(seen, period.start, now));
            if let Some(entries) = union(recent.as_ref(), missed, now) {
                removed(shared, side, key, entries, removal.held.clone(), now);
            }
        }
        _ => {}
    }
}

/// Queues a change for `side`. The queue merges it with earlier ones, so a write can already lose there.
pub(crate) fn mirror(shared: &mut Shared, side: Side, key: &Arc<str>, delta: &Value, now: Now) -> u64 {
    if !is_membership(delta) && delta.is_last_writer_wins() {
        let pending = shared.durable.outbox[side.index()].pending(key, now);
        overruled(shared, side, key, time_of(now), now, || lost_in_merge(delta, pending.as_ref()?, now));
    }
    shared.enqueue(side, key, delta, Reason::Owed, now)
}

/// Handles gossip's report that a removal or delete at `removed_at` may have discarded this node's `change`.
pub(crate) fn discarded(
    shared: &mut Shared,
    key: &Arc<str>,
    change: &Value,
    removed_at: i64,
    is_delete: bool,
    now: Now,
) {
    let Some(central) = [Side::A, Side::B].into_iter().find(|side| !is_gossip(shared, *side)) else { return };
    if is_membership(change) {
        return;
    }
    // An import may follow a delete at once, and bring the same entries to the central store first.
    if shared.durable.primary == central && !is_delete {
        overruled(shared, central.other(), key, time_of(now), now, || Some(change.clone()));
    }

    // Since a flip to the central store, the node's writes in gossip are only copies.
    let end = if shared.durable.primary == central { removed_at.min(shared.durable.flipped_at) } else { removed_at };
    let period = period_before(removed_at, shared.config.in_flight).start..=end;
    let crossed = change.with_stamps(|stamp| period.contains(&stamp));

    if let Some(rest) = minus(Some(change), crossed.as_ref(), now) {
        queue(shared, central, key, rest, Ground::Discarded, now);
    }
    // Tombstones count too: a write that they have replaced may have created the key again, and left it empty.
    let Some(crossed) = crossed.filter(|crossed| !crossed.is_empty()) else { return };
    // The check after a delivery would be too late: it accepts a newer version, whose removal gossip does not report.
    let undelivered = shared.durable.outbox[central.index()].pending(key, now);
    if let Some(undelivered) = live(within(undelivered.as_ref(), Some(&crossed), now).as_ref(), now)
        && shared.policy.follows(OrderRule::WriterRetracts)
    {
        shared.enqueue_delete(central, key, Deletion::of(undelivered), now);
        shared.durable.totals.dropped += 1;
    }
    queue(shared, central, key, crossed, Ground::Crossed, now);
}

/// Applies rule 4 to the entries that have `lost` against a removal in `side`, if they were written shortly before `at`.
fn overruled(shared: &mut Shared, side: Side, key: &Arc<str>, at: i64, now: Now, lost: impl FnOnce() -> Option<Value>) {
    if is_gossip(shared, side.other()) {
        return;
    }
    let start = period_before(at, shared.config.in_flight).start;
    if let Some(change) = lost().and_then(|entries| written_since(&entries, start, now)) {
        let retraction = Retraction { change, spared: None, removes: Removes::IfSplit };
        push(shared, side.other(), key, retraction, Ground::Removed, now);
    }
}

/// Applies rule 4 to entries that a delete or a retraction has taken from `side`.
fn removed(shared: &mut Shared, side: Side, key: &Arc<str>, change: Value, spared: Option<Value>, now: Now) {
    if !is_gossip(shared, Side::A) && !is_gossip(shared, Side::B) {
        let retraction = Retraction { change, spared, removes: Removes::IfSplit };
        push(shared, side.other(), key, retraction, Ground::Removed, now);
    }
}

fn queue(shared: &mut Shared, side: Side, key: &Arc<str>, change: Value, ground: Ground, now: Now) {
    push(shared, side, key, Retraction { change, spared: None, removes: Removes::Always }, ground, now);
}

fn push(shared: &mut Shared, side: Side, key: &Arc<str>, retraction: Retraction, ground: Ground, now: Now) {
    let applies = match ground {
        Ground::Crossed => shared.policy.follows(OrderRule::WriterRetracts),
        Ground::Removed => shared.policy.follows(OrderRule::RemoverRetracts),
        // While some node reads the other store, the write may rightly have survived there.
        Ground::Discarded => shared.fleet_reads(shared.config.name(side.other())),
    };
    if !applies || !shared.durable.mirror || shared.config.observer {
        return;
    }
    // Gossip needs a moment to deliver the discarded entries, or a recreation of the key. A flip cannot wait for that.
    let is_awaited = ground != Ground::Discarded || shared.carry_over_to.is_some();
    let due = if is_awaited { now.mono } else { now.mono + shared.config.in_flight / 3 };
    let position = shared.stamp(now).seq;
    let item = Item { key: key.clone(), retraction, ground, position, attempts: 0, is_awaited };
    shared.durable.outbox[side.index()].retractions.push(item, due);
}

/// Starts the retractions that are due.
pub(crate) fn step(shared: &mut Shared, now: Now) {
    for side in [Side::A, Side::B] {
        loop {
            let id = TaskId(shared.durable.last_task + 1);
            let retractions = &mut shared.durable.outbox[side.index()].retractions;
            let Some(Item { key, retraction, .. }) = retractions.start(id, now.mono) else { break };
            shared.durable.last_task = id.0;
            let task = Task::Retract { key, retraction };
            shared.effects.push_back(Output::Task { id, side, task });
        }
    }
}

/// Handles a task's result. Returns `false` if the task is not a retraction.
pub(crate) fn on_result(shared: &mut Shared, id: TaskId, result: &Result<TaskResult, StoreError>, now: Now) -> bool {
    let finished = |side: Side| Some((side, shared.durable.outbox[side.index()].retractions.finished(id)?));
    let Some((side, mut item)) = [Side::A, Side::B].into_iter().find_map(finished) else { return false };
    let attempts = item.attempts + 1;
    let is_discarded = item.ground == Ground::Discarded;
    let pause = match result {
        // The second attempt catches a copy that arrives late.
        Ok(_) if is_discarded => (attempts == 1).then(|| shared.config.in_flight * 2 / 3),
        // An older version may have reached the other store while these entries covered it.
        Ok(TaskResult::Removed(entries)) => {
            removed(shared, side, &item.key, entries.clone(), None, now);
            None
        }
        // The other store needs them even if a flip has made it the primary meanwhile.
        Ok(TaskResult::Kept(entries)) if shared.durable.mirror || shared.mirrors_to(side.other()) => {
            mirror(shared, side.other(), &item.key, entries, now);
            None
        }
        Ok(TaskResult::Undecided) => {
            item.retraction.removes = Removes::Never;
            Some(shared.config.in_flight)
        }
        Ok(_) => None,
        Err(StoreError::Conflict { .. }) => Some(shared.backoff.delay(attempts)),
        Err(_) => {
            shared.durable.outbox[side.index()].retractions.stop_awaiting();
            // A central store that has failed may return from a snapshot. It would then lack entries that no client
            // has removed, and have some that a client has.
            let trusts_gossip = is_gossip(shared, side.other()) && item.ground == Ground::Crossed;
            (is_discarded || trusts_gossip).then(|| shared.config.in_flight * attempts)
        }
    };

    let has_lapsed = !shared.durable.mirror || (is_discarded && side == shared.durable.primary);
    if let Some(pause) = pause.filter(|_| attempts < MAX_ATTEMPTS && !has_lapsed) {
        let again = Item { attempts, is_awaited: false, ..item };
        shared.durable.outbox[side.index()].retractions.push(again, now.mono + pause);
    }
    true
}

/// Drops the retractions that relied on the old primary.
pub(crate) fn flipped(shared: &mut Shared, now: Now) {
    shared.durable.flipped_at = time_of(now);
    for outbox in &mut shared.durable.outbox {
        outbox.retractions.retain(|item| item.ground != Ground::Discarded);
    }
}

/// Drops all waiting retractions, because mirroring is off.
pub(crate) fn cancel(shared: &mut Shared) {
    for outbox in &mut shared.durable.outbox {
        outbox.retractions.retain(|_| false);
    }
}

fn is_gossip(shared: &Shared, side: Side) -> bool {
    shared.config.name(side) == StoreKind::Memberlist
}
