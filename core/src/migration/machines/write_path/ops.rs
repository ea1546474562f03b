//! Routes user operations to a store, decides when to reply, and mirrors their changes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use super::{retract, unconfirmed};
use crate::clock::Now;
use crate::kv::{StoreError, StoreKind, StoreName, Value};
use crate::migration::model::config::side::Side;
use crate::migration::model::message::{OpEffect, OpId, OpKind, OpOutcome, Output};
use crate::migration::model::order::OrderRule;
use crate::migration::model::queued::{Deletion, Work};
use crate::migration::model::values::{is_membership, union};
use crate::migration::shared::durable::Intent;
use crate::migration::shared::outbox::Reason;
use crate::migration::shared::rejected_writes::should_mirror_after;
use crate::migration::shared::{Shared, Signal};

/// How many request timeouts an operation waits behind earlier changes of its key. One of those may take a timeout on
/// the old primary, and another on the new one.
const BEHIND_TIMEOUTS: u32 = 3;

/// An unfinished operation.
#[derive(Debug)]
pub(crate) struct Op {
    key: Arc<str>,
    kind: OpKind,
    state: State,
    /// For a delete, this node's writes without stamps that were acknowledged while it ran. They may have followed it.
    overlapping: Option<Value>,
}

#[derive(Debug)]
enum State {
    /// Held until the first runtime configuration arrives or a restore releases it.
    Held,
    /// Waiting after a flip, until the new primary has this node's earlier changes of the key. Fails at `until`.
    Behind { until: Instant },
    Running {
        side: Side,
        /// When to mirror the operation's delta anyway if the store has not responded.
        mirror_at: Option<Instant>,
        /// When to rerun the operation on the new primary, if it is still running on the old one after a flip.
        rerun_at: Option<Instant>,
    },
    /// The primary failed before the callback ran, so the callback is running on the last known value.
    OnCached { failed: Side, error: StoreError },
    /// The write reached the old primary after a flip. The operation now waits until the outbox has delivered it to the
    /// new primary. `position` is the write's position in the outbox.
    Merging { wrote: Side, into: Side, position: u64 },
}

/// The unfinished user operations.
#[derive(Debug, Default)]
pub(crate) struct Ops(BTreeMap<OpId, Op>);

impl Ops {
    /// Returns the number of unfinished operations, including held ones.
    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    pub(crate) fn begin(&mut self, shared: &mut Shared, id: OpId, key: Arc<str>, kind: OpKind, now: Now) {
        // Reject keys that one of the stores cannot hold, with two exceptions. Deletes are allowed, so that such keys
        // can be removed. Ring keys are allowed because they were validated with the configuration: if one store
        // rejects a ring key later, this node must still be able to write it to the other store.
        if !matches!(kind, OpKind::Delete)
            && !shared.config.rings.contains_key(&*key)
            && let Some(error) = shared.unstorable_error(&key)
        {
            return self.reply(shared, id, OpOutcome::Failed(error));
        }
        self.0.insert(id, Op { key, kind, state: State::Held, overlapping: None });
        if !shared.holds_ops() {
            self.run(shared, id, now);
        }
    }

    /// Runs or reruns the operation on the current primary. The intent (the change that an earlier run was about to
    /// make) stays recorded. If the caller is gone, the operation never runs again, and the intent is the only record
    /// of the change.
    fn run(&mut self, shared: &mut Shared, id: OpId, now: Now) {
        let side = shared.durable.primary;
        let is_behind = self.is_behind(shared, id);
        let Some(op) = self.0.get_mut(&id) else { return };
        let next = if is_behind {
            State::Behind { until: now.mono + shared.config.request_timeout() * BEHIND_TIMEOUTS }
        } else {
            shared.effects.push_back(Output::RunOp { id, side });
            State::Running { side, mirror_at: None, rerun_at: None }
        };
        if let (OpKind::Delete, State::Running { side: left, .. }) = (&op.kind, std::mem::replace(&mut op.state, next))
            && shared.is_membership(&op.key)
        {
            unconfirmed::unanswered(shared, &op.key, left, Work::Delete(Deletion::Key), now);
        }
    }

    /// Returns whether an operation on an application value would overtake this node's flip or its earlier changes. A
    /// counter, for example, loses an increment if its writer does not see the previous one.
    fn is_behind(&self, shared: &Shared, id: OpId) -> bool {
        let primary = shared.durable.primary;
        let Some(Op { key, kind, .. }) = self.0.get(&id).filter(|op| !shared.is_membership(&op.key)) else {
            return false;
        };
        shared.flip_unrecorded
            || (matches!(kind, OpKind::Cas) && unconfirmed::may_arrive_late(shared, key))
            || !shared.durable.queued(primary, key).0.is_empty()
            || self.left_behind(shared).any(|(other, other_key)| other != id && other_key == key)
    }

    /// Returns the operations on application values that still run on the old primary after a flip, with their keys.
    pub(crate) fn left_behind(&self, shared: &Shared) -> impl Iterator<Item = (OpId, &Arc<str>)> {
        self.0
            .iter()
            .filter(|(_, op)| matches!(op.state, State::Running { side, .. } if side != shared.durable.primary))
            .filter(|(_, op)| !shared.is_membership(&op.key))
            .map(|(id, op)| (*id, &op.key))
    }

    /// Runs the operations that were held for the first runtime configuration or for a restore.
    pub(crate) fn release(&mut self, shared: &mut Shared, now: Now) {
        for id in self.held() {
            self.run(shared, id, now);
        }
    }

    /// Fails an operation because the multi store is closed.
    pub(crate) fn refuse(&mut self, shared: &mut Shared, id: OpId) {
        self.reply(shared, id, OpOutcome::Failed(StoreError::Closed(StoreName::MULTI)));
    }

    pub(crate) fn fail_held(&mut self, shared: &mut Shared) {
        for id in self.held() {
            self.refuse(shared, id);
        }
    }

    pub(crate) fn fail_all(&mut self, shared: &mut Shared) {
        for id in self.0.keys().copied().collect::<Vec<_>>() {
            self.refuse(shared, id);
        }
    }

    fn held(&self) -> Vec<OpId> {
        self.0.iter().filter(|(_, op)| matches!(op.state, State::Held)).map(|(id, _)| *id).collect()
    }

    fn reply(&mut self, shared: &mut Shared, id: OpId, verdict: OpOutcome) {
        self.0.remove(&id);
        take_intent(shared, id);
        shared.effects.push_back(Output::Reply { id, verdict });
    }

    /// Records the change that a running operation is about to make.
    pub(crate) fn intent(&mut self, shared: &mut Shared, id: OpId, delta: Value, now: Now) {
        let patience = shared.config.request_timeout();
        let Some(Op { key, kind, state: State::Running { side, mirror_at, .. }, .. }) = self.0.get_mut(&id) else {
            return;
        };
        let deletes = matches!(kind, OpKind::Delete);
        *mirror_at = (is_membership(&delta) && !deletes).then(|| now.mono + patience);
        let intent = Intent { key: key.clone(), side: *side, delta, deletes };
        shared.durable.intents.insert(id, intent);
    }

    /// Handles an operation that its caller cancelled.
    pub(crate) fn dropped(&mut self, shared: &mut Shared, id: OpId, now: Now) {
        self.0.remove(&id);
        if let Some(intent) = take_intent(shared, id) {
            outcome_unknown(shared, &intent, now);
        }
    }

    /// Handles the result of a run on `side`.
    pub(crate) fn done(
        &mut self,
        shared: &mut Shared,
        id: OpId,
        side: Side,
        result: Result<OpEffect, StoreError>,
        now: Now,
    ) {
        let Some(op) = self.0.get(&id) else { return };
        // Ignore the result of a superseded run.
        if !matches!(op.state, State::Running { side: runs_on, .. } if runs_on == side) {
            return;
        }
        let key = op.key.clone();
        let kind = op.kind.clone();
        let overlapping = op.overlapping.clone();
        let at_primary = side == shared.durable.primary;
        if let Err(error) = &result
            && !at_primary
            && error.is_outage()
        {
            return self.run(shared, id, now);
        }
        if at_primary {
            match &result {
                Ok(OpEffect::Written(_)) => shared.record_write(&key, side, None, now),
                Err(error) => shared.record_write(&key, side, Some(error), now),
                Ok(_) => {}
            }
        }
        // Ignore an intent left by an earlier run on the other side.
        let intent = take_intent(shared, id).filter(|intent| intent.side == side);
        match result {
            Ok(OpEffect::Written(delta)) => {
                unconfirmed::settled(shared, &key);
                shared.remember(&key, &delta, now);
                self.record_overlap(&key, &delta, now);
                self.acknowledged(shared, id, side, &key, Work::Merge(delta), now);
            }
            Ok(OpEffect::Deleted) => {
                unconfirmed::settled(shared, &key);
                shared.forget_deleted(&key);
                self.acknowledged(shared, id, side, &key, Work::Delete(Deletion::Key), now);
            }
            // The operation changed nothing on the old primary. The new primary may hold another value, so rerun it
            // there.
            Ok(OpEffect::Unchanged | OpEffect::Removed { seen: None, .. }) if !at_primary => self.run(shared, id, now),
            Ok(OpEffect::Removed { seen: None, .. }) if !shared.policy.follows(OrderRule::MirrorAbsent) => {
                self.reply(shared, id, OpOutcome::Done);
            }
            Ok(OpEffect::Removed { seen, at }) => {
                shared.forget_deleted(&key);
                let deletion = Deletion::Entries { seen, held: intent.map(|intent| intent.delta), at: Some(at) };
                self.acknowledged(shared, id, side, &key, Work::Delete(deletion), now);
                // The mirrored delete removes those writes, so they are mirrored again if this store still has them.
                if let Some(delta) = overlapping {
                    outcome_unknown(shared, &Intent { key, side, delta, deletes: false }, now);
                }
            }
            Ok(OpEffect::Unchanged) => {
                match intent {
                    Some(intent) if !is_membership(&intent.delta) => outcome_unknown(shared, &intent, now),
                    Some(_) => shared.signal(Signal::Recheck(key)),
                    None => {}
                }
                self.reply(shared, id, OpOutcome::Done);
            }
            Ok(OpEffect::Read) => self.reply(shared, id, OpOutcome::Done),
            Err(error) if at_primary && shared.durable.mirror => {
                self.failed_at_primary(shared, id, (key, kind), intent, error, now);
            }
            Err(error) => self.reply(shared, id, OpOutcome::Failed(error)),
        }
    }

    /// Adds an acknowledged write to the running deletes of its key.
    fn record_overlap(&mut self, key: &Arc<str>, delta: &Value, now: Now) {
        let deletes = self.0.values_mut().filter(|op| matches!(op.kind, OpKind::Delete) && op.key == *key);
        for delete in deletes.filter(|_| !delta.is_last_writer_wins()) {
            delete.overlapping = union(delete.overlapping.as_ref(), Some(delta), now);
        }
    }

    /// Handles a change that `side` acknowledged, and queues it for the other side if needed. If `side` is the primary,
    /// replies at once. Otherwise replies after the new primary also has the change.
    fn acknowledged(&mut self, shared: &mut Shared, id: OpId, side: Side, key: &Arc<str>, change: Work, now: Now) {
        let other = side.other();
        let left_behind = side != shared.durable.primary && shared.policy.carries_over();
        if !left_behind && !shared.mirrors_to(other) {
            return self.reply(shared, id, OpOutcome::Done);
        }
        let deletes = matches!(change, Work::Delete(_));
        let position = match change {
            Work::Merge(delta) => retract::mirror(shared, other, key, &delta, now),
            Work::Delete(deletion) => shared.enqueue_delete(other, key, deletion, now),
        };
        // If the other store cannot hold the key, no delete is sent to it, so do not wait for one. Such a key was
        // written before it was known to be unstorable.
        let unstorable = deletes && shared.config.keys.refusal(other, key).is_some();
        match self.0.get_mut(&id) {
            Some(op) if left_behind && !unstorable => op.state = State::Merging { wrote: side, into: other, position },
            _ => self.reply(shared, id, OpOutcome::Done),
        }
    }

    /// Mirrors a ring write that failed on the primary, so that heartbeats stay current in the secondary. Any other
    /// change is mirrored if the primary turns out to have it. The caller still gets the error.
    fn failed_at_primary(
        &mut self,
        shared: &mut Shared,
        id: OpId,
        (key, kind): (Arc<str>, OpKind),
        intent: Option<Intent>,
        error: StoreError,
        now: Now,
    ) {
        if !shared.policy.mirrors_unacknowledged() {
            return self.reply(shared, id, OpOutcome::Failed(error));
        }
        let primary = shared.durable.primary;
        let other = shared.other();
        let had_intent = intent.is_some();
        let deletes = matches!(kind, OpKind::Delete);
        let delta = intent.map(|intent| intent.delta).or(match &kind {
            OpKind::Join(value) => Some(value.clone()),
            _ => None,
        });
        let owed = should_mirror_after(&error) && !is_permanent_rejection(shared, &key, &error);
        match delta {
            Some(delta) if deletes || !is_membership(&delta) => {
                outcome_unknown(shared, &Intent { key, side: primary, delta, deletes }, now);
            }
            None if !shared.is_membership(&key) => {}
            Some(delta) if owed => {
                unconfirmed::settled(shared, &key);
                shared.enqueue(other, &key, &delta, Reason::Owed, now);
            }
            None if owed && matches!(kind, OpKind::Cas) => {
                let base = shared.durable.known.get(&key).cloned();
                if let Some(op) = self.0.get_mut(&id) {
                    op.state = State::OnCached { failed: primary, error };
                    shared.effects.push_back(Output::RunOpOnCached { id, base });
                }
                return;
            }
            _ if had_intent => shared.signal(Signal::Recheck(key)),
            _ if deletes && error.is_outage() => {
                unconfirmed::unanswered(shared, &key, primary, Work::Delete(Deletion::Key), now);
            }
            _ => {}
        }
        self.reply(shared, id, OpOutcome::Failed(error));
    }

    /// Handles the delta from running a CAS callback on the last known value after the primary failed.
    pub(crate) fn on_cached_done(&mut self, shared: &mut Shared, id: OpId, delta: Option<Value>, now: Now) {
        if !matches!(self.0.get(&id), Some(Op { state: State::OnCached { .. }, .. })) {
            return;
        }
        let Some(Op { key, state: State::OnCached { failed, error }, .. }) = self.0.remove(&id) else { return };
        if let Some(delta) = delta
            && shared.durable.mirror
        {
            unconfirmed::settled(shared, &key);
            // Send it to the side that did not fail, even if a flip has made that side primary.
            shared.enqueue(failed.other(), &key, &delta, Reason::Owed, now);
        }
        self.reply(shared, id, OpOutcome::Failed(error));
    }

    /// Replies to the operations that waited for delivery of `key` to `side` up to position `up_to`.
    pub(crate) fn on_delivered(
        &mut self,
        shared: &mut Shared,
        side: Side,
        key: &Arc<str>,
        up_to: u64,
        error: Option<&StoreError>,
    ) {
        let waiting = self.0.iter().filter(|(_, op)| match op.state {
            State::Merging { into, position, .. } => into == side && position <= up_to && op.key == *key,
            _ => false,
        });
        for id in waiting.map(|(id, _)| *id).collect::<Vec<_>>() {
            // If the delivery failed, return its error. The write is then in the old primary and the outbox, but is not
            // yet visible in the new primary.
            self.reply(shared, id, error.cloned().map_or(OpOutcome::Done, OpOutcome::Failed));
        }
    }

    /// Updates unfinished operations after a flip.
    pub(crate) fn flipped(&mut self, shared: &mut Shared, now: Now) {
        let primary = shared.durable.primary;
        let deadline = now.mono + shared.config.request_timeout();
        let mut answered = Vec::new();
        for (id, op) in &mut self.0 {
            match &mut op.state {
                State::Running { side, rerun_at, .. } => *rerun_at = (*side != primary).then_some(deadline),
                State::Merging { wrote, .. } if *wrote == primary => answered.push(*id),
                _ => {}
            }
        }
        for id in answered {
            self.reply(shared, id, OpOutcome::Done);
        }
    }

    /// Handles expired deadlines, and runs the operations that no longer have to wait.
    pub(crate) fn step(&mut self, shared: &mut Shared, now: Now) {
        let due = |at: &Option<Instant>| at.is_some_and(|at| at <= now.mono);
        let mut rerun = Vec::new();
        let mut unanswered = Vec::new();
        for (id, op) in &mut self.0 {
            if let State::Running { side, mirror_at, rerun_at } = &mut op.state {
                if due(rerun_at) {
                    rerun.push(*id);
                } else if due(mirror_at) {
                    *mirror_at = None;
                    unanswered.push((*id, *side));
                }
            }
        }
        for (id, side) in unanswered {
            if side == shared.durable.primary
                && shared.durable.mirror
                && shared.policy.mirrors_unacknowledged()
                && let Some(Intent { key, delta, .. }) = shared.durable.intents.get(&id).cloned()
            {
                shared.enqueue(side.other(), &key, &delta, Reason::Owed, now);
            }
        }
        for id in rerun {
            self.run(shared, id, now);
        }
        let until =
            |(id, op): (&OpId, &Op)| if let State::Behind { until } = op.state { Some((*id, until)) } else { None };
        for (id, until) in self.0.iter().filter_map(until).collect::<Vec<_>>() {
            let is_overdue = until <= now.mono;
            // The old primary may be down, and must not make the operation fail.
            if is_overdue && let Some(op) = self.0.get(&id) {
                unconfirmed::abandon_write(shared, &op.key);
            }
            if !self.is_behind(shared, id) {
                self.run(shared, id, now);
            } else if is_overdue {
                let error =
                    StoreError::timeout(shared.primary_name(), shared.config.request_timeout() * BEHIND_TIMEOUTS);
                self.dropped(shared, id, now);
                self.reply(shared, id, OpOutcome::Failed(error));
            }
        }
    }

    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        let times = |op: &Op| match &op.state {
            State::Running { mirror_at, rerun_at, .. } => [*mirror_at, *rerun_at],
            State::Behind { until } => [Some(*until), None],
            _ => [None, None],
        };
        self.0.values().flat_map(times).flatten().min()
    }
}

/// Mirrors the removal of entries that `side` lacked. Their writes may still be on the way there.
pub(crate) fn amended(shared: &mut Shared, key: &Arc<str>, side: Side, delta: &Value, now: Now) {
    // A central store has stored nothing, and without stamps it is unknown which writes the removal follows.
    let is_owed = shared.config.name(side) == StoreKind::Memberlist || delta.is_last_writer_wins();
    if is_owed && shared.mirrors_to(side.other()) && shared.policy.follows(OrderRule::MirrorAbsent) {
        retract::mirror(shared, side.other(), key, delta, now);
    }
}

fn take_intent(shared: &mut Shared, id: OpId) -> Option<Intent> {
    let intent = shared.durable.intents.get(&id).cloned()?;
    shared.durable.intents.remove(&id);
    Some(intent)
}

/// Handles a change whose response will never arrive, if the other side needs it. A ring write is queued at once.
pub(crate) fn outcome_unknown(shared: &mut Shared, intent: &Intent, now: Now) {
    let Intent { key, side, delta, deletes } = intent.clone();
    if !shared.mirrors_to(side.other()) && side == shared.durable.primary {
        return;
    }
    let change = match (deletes, is_membership(&delta)) {
        (true, true) => Work::Delete(Deletion::Key),
        (true, false) => Work::Delete(Deletion::of(delta)),
        (false, false) => Work::Merge(delta),
        (false, true) => {
            shared.enqueue(side.other(), &key, &delta, Reason::Owed, now);
            return;
        }
    };
    unconfirmed::unanswered(shared, &key, side, change, now);
}

/// Returns whether a healthy primary rejected the write. The caller gets that error, so the write must not be mirrored.
///
/// Rings are exempt. Their writes are periodic heartbeats, which must keep reaching the secondary even if the account
/// on the primary is read-only.
fn is_permanent_rejection(shared: &Shared, key: &str, error: &StoreError) -> bool {
    matches!(error, StoreError::Refused { .. } | StoreError::TooLarge { .. }) && !shared.config.rings.contains_key(key)
}
