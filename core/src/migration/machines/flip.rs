//! Changes the primary store without interrupting reads and writes.
//!
//! The node first merges its outbox and its known values (the rings and shard claims that it has seen) into the new
//! primary. This is the carry-over. Then it switches. Operations continue on the old primary meanwhile and may add new
//! values, so the carry-over repeats for a few rounds. Values from the last round are sent right after the switch.
//! Readers cannot regress in that gap, because reads are merged with the known values.
//!
//! Another node may have deleted a known key, and only watchers are notified of that. With mirroring on, all live data
//! reaches the new primary anyway, so the node first lists both stores and forgets the keys that neither has. It waits
//! for the old primary only while a key is missing. If that listing fails, the flip carries over everything.
//!
//! Open gates rest on the node's last comparison. The node reads the migration record in the new primary before it
//! trusts them, in case another node has just restarted.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::clock::Now;
use crate::kv::StoreError;
use crate::migration::model::config::side::Side;
use crate::migration::model::event::MigrationEvent;
use crate::migration::model::message::{Task, TaskResult};
use crate::migration::model::status::{Gate, PendingFlip, millis};
use crate::migration::shared::Shared;
use crate::migration::shared::outbox::Reason;
use crate::migration::shared::requests::job::{FlipJob, Job, Requester};

/// Maximum number of rounds of merging known values into the new primary. After the last round, the node switches even
/// if newer writes are still queued.
const MAX_ROUNDS: u32 = 4;

const FEWER_GATES: &str =
    " (require_parity checks only some gates of this node; `annulus migrate preflight` checks all)";

/// See the [module documentation](self).
#[derive(Debug, Default)]
pub(crate) struct Flip(Option<Pending>);

/// A requested flip.
#[derive(Debug)]
struct Pending {
    to: Side,
    since: Instant,
    /// The current blocker.
    reason: Option<String>,
    stage: FlipStage,
    delay_reported: bool,
    /// The gates that were closed at the last `FlipHeld` event.
    closed: Vec<Cow<'static, str>>,
    /// The gates that the operator has overridden for this flip.
    overridden: BTreeSet<String>,
}

#[derive(Debug)]
enum FlipStage {
    /// Waiting for the gates, if required.
    WaitingForGates,
    /// The gates were open, and must still be open once the migration record has been read.
    ReadingRecord,
    /// Listing the keys of both stores.
    Listing {
        /// Known keys that no listing contained and that have not been seen since.
        unconfirmed: BTreeSet<Arc<str>>,
        /// Whether the old primary could not be listed.
        failed: bool,
    },
    /// Sending the known values to the new primary.
    CarryingOver {
        round: u32,
        /// An outbox position. The current round is complete once all writes up to this position have been delivered.
        up_to: u64,
    },
}

/// The result of a completed carry-over. The caller must now switch the primary.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Swap {
    pub(crate) to: Side,
    /// The time since the flip was requested.
    pub(crate) took: Duration,
}

impl Flip {
    /// Continues a flip that was pending when the actor died.
    pub(crate) fn resume(shared: &Shared, now: Now) -> Self {
        Self(shared.durable.pending.map(|to| Pending::new(to, now.mono)))
    }

    /// Starts or cancels a flip so that `side` ends up as primary.
    pub(crate) fn request(&mut self, shared: &mut Shared, side: Side, now: Now) {
        match &self.0 {
            Some(pending) if pending.to == side => return,
            Some(_) => return self.cancel(shared),
            None if side == shared.durable.primary => return,
            None => {}
        }
        self.0 = Some(Pending::new(side, now.mono));
        shared.durable.pending = Some(side);
        shared.event(MigrationEvent::FlipBegun { from: shared.primary_name(), to: shared.config.name(side) });
    }

    /// Cancels the pending flip, if any.
    pub(crate) fn cancel(&mut self, shared: &mut Shared) {
        let Some(pending) = self.0.take() else { return };
        shared.requests.cancel_all(Requester::Flip);
        shared.durable.pending = None;
        shared.carry_over_to = None;
        if !shared.durable.mirror {
            // Drop the queued carry-over only if mirroring is off. With mirroring on, the secondary needs this data
            // anyway.
            shared.durable.outbox[pending.to.index()].drop_carry_over(None);
        }
        shared.event(MigrationEvent::FlipCancelled { stays: shared.primary_name() });
        shared.publish();
    }

    /// Returns whether a pending flip must wait for the gates to open.
    pub(crate) fn waits_for_gates(&self, shared: &Shared) -> bool {
        let waits = |pending: &Pending| {
            matches!(pending.stage, FlipStage::WaitingForGates | FlipStage::ReadingRecord)
                && shared.describe_unstorable(pending.to).is_none()
        };
        shared.checks_gates() && self.0.as_ref().is_some_and(waits)
    }

    /// Lets the pending flip, if any, pass this gate.
    pub(crate) fn override_gate(&mut self, gate: &str) {
        if let Some(pending) = &mut self.0 {
            pending.overridden.insert(gate.to_owned());
        }
    }

    /// Returns the names of the gates that block the pending flip.
    pub(crate) fn closed_gates(&self) -> impl Iterator<Item = &str> {
        self.0.iter().flat_map(|pending| {
            pending.closed.iter().map(|gate| &**gate).filter(move |gate| !pending.overridden.contains(*gate))
        })
    }

    /// Starts or advances the carry-over. `closed` lists the gates that block it. Returns the swap when the carry-over
    /// is complete.
    pub(crate) fn step(&mut self, shared: &mut Shared, closed: Vec<Gate>, now: Now) -> Option<Swap> {
        let pending = self.0.as_mut()?;
        if let Some(reason) = shared.describe_unstorable(pending.to) {
            pending.delay(shared, reason);
            return None;
        }
        let is_idle = shared.requests.is_idle(Requester::Flip);
        match &pending.stage {
            FlipStage::WaitingForGates => {
                if pending.gates_allow(shared, closed) {
                    pending.read_record(shared, now);
                }
            }
            FlipStage::ReadingRecord if is_idle => match pending.gates_allow(shared, closed) {
                true => pending.list_stores(shared, now),
                false => pending.stage = FlipStage::WaitingForGates,
            },
            FlipStage::Listing { unconfirmed, .. } if is_idle || unconfirmed.is_empty() => {
                shared.requests.cancel_all(Requester::Flip);
                pending.forget_gone(shared);
                pending.carry_over(shared, now);
            }
            FlipStage::ReadingRecord | FlipStage::Listing { .. } | FlipStage::CarryingOver { .. } => {}
        }
        if pending.is_complete(shared) { self.swap(shared, now) } else { None }
    }

    /// Ends the flip and returns the swap for the core to apply.
    pub(crate) fn swap(&mut self, shared: &mut Shared, now: Now) -> Option<Swap> {
        let pending = self.0.take()?;
        shared.durable.pending = None;
        shared.carry_over_to = None;
        Some(Swap { to: pending.to, took: now.mono.saturating_duration_since(pending.since) })
    }

    /// Records that the key was just seen to exist, so it must be carried over.
    pub(crate) fn mark_seen(&mut self, key: &str) {
        if let Some(Pending { stage: FlipStage::Listing { unconfirmed, .. }, .. }) = &mut self.0 {
            unconfirmed.remove(key);
        }
    }

    pub(crate) fn on_result(
        &mut self,
        shared: &mut Shared,
        job: &FlipJob,
        result: Result<TaskResult, StoreError>,
        now: Now,
    ) {
        match (job, result) {
            (FlipJob::Record, Ok(TaskResult::Value(Some(record)))) => shared.durable.record.learn(&record, now),
            (FlipJob::List(..), Ok(TaskResult::Keys(keys))) => keys.iter().for_each(|key| self.mark_seen(key)),
            (FlipJob::List(side, _), _) if *side == shared.durable.primary => {
                if let Some(Pending { stage: FlipStage::Listing { failed, .. }, .. }) = &mut self.0 {
                    *failed = true;
                }
            }
            // The carry-over reports a new primary that fails.
            _ => {}
        }
    }

    /// Records a failed delivery to `side` as the reason why the flip is blocked, if `side` is the new primary.
    pub(crate) fn carry_over_failed(&mut self, shared: &mut Shared, side: Side, error: &StoreError) {
        if shared.carry_over_to == Some(side)
            && let Some(pending) = &mut self.0
        {
            pending.delay(shared, error.to_string());
        }
    }

    pub(crate) fn status(&self, shared: &Shared, now: Now) -> Option<PendingFlip> {
        let pending = self.0.as_ref()?;
        Some(PendingFlip {
            to: shared.config.name(pending.to),
            since_ms: millis(now.mono.saturating_duration_since(pending.since)),
            reason: pending
                .reason
                .clone()
                .unwrap_or_else(|| "copying the last known values to the new primary store".to_owned()),
        })
    }
}

impl Pending {
    const fn new(to: Side, since: Instant) -> Self {
        Self {
            to,
            since,
            reason: None,
            stage: FlipStage::WaitingForGates,
            delay_reported: false,
            closed: Vec::new(),
            overridden: BTreeSet::new(),
        }
    }

    /// Returns whether the gates allow the flip. If not, records the reason. Emits an event only when the set of closed
    /// gates changes, because the numbers in their messages change constantly.
    fn gates_allow(&mut self, shared: &mut Shared, mut closed: Vec<Gate>) -> bool {
        closed.retain(|gate| !self.overridden.contains(&*gate.name));
        let names: Vec<_> = closed.iter().map(|gate| gate.name.clone()).collect();
        if names.is_empty() {
            self.closed.clear();
            return true;
        }
        let reason = closed.into_iter().map(|gate| gate.reason).collect::<Vec<_>>().join("; ") + FEWER_GATES;
        self.reason = Some(reason.clone());
        if self.closed != names {
            self.closed = names;
            shared.event(MigrationEvent::FlipHeld { to: shared.config.name(self.to), reason });
            shared.publish();
        }
        false
    }

    /// Reads the migration record if the gates depend on it. Otherwise continues with the next stage.
    fn read_record(&mut self, shared: &mut Shared, now: Now) {
        let Some(key) = shared.config.record_key.clone().filter(|_| shared.checks_gates()) else {
            return self.list_stores(shared, now);
        };
        shared.requests.submit(Job::Flip(FlipJob::Record), self.to, Task::Get { key });
        self.stage = FlipStage::ReadingRecord;
    }

    /// Lists the keys of both stores if needed. Otherwise starts the carry-over.
    fn list_stores(&mut self, shared: &mut Shared, now: Now) {
        let prefixes = shared.config.prefixes.clone();
        let listed = |key: &&Arc<str>| prefixes.iter().any(|prefix| key.starts_with(prefix.as_str()));
        // Exclude rings. They are watched, and only the watch can tell a deletion from a wiped store.
        let unwatched = |key: &&Arc<str>| !shared.config.rings.contains_key(&***key);
        let unconfirmed: BTreeSet<_> = shared.durable.known.keys().filter(listed).filter(unwatched).cloned().collect();
        if !shared.durable.mirror || unconfirmed.is_empty() {
            return self.carry_over(shared, now);
        }
        for prefix in prefixes {
            for side in [Side::A, Side::B] {
                let job = Job::Flip(FlipJob::List(side, prefix.clone()));
                shared.requests.submit(job, side, Task::List { prefix: prefix.clone() });
            }
        }
        self.reason = None;
        self.stage = FlipStage::Listing { unconfirmed, failed: false };
        shared.publish();
    }

    /// Forgets keys that no store has any longer, so that they are not carried over.
    fn forget_gone(&self, shared: &mut Shared) {
        if let FlipStage::Listing { unconfirmed, failed: false } = &self.stage {
            for key in unconfirmed {
                shared.durable.known.remove(key);
            }
        }
    }

    fn carry_over(&mut self, shared: &mut Shared, now: Now) {
        if shared.policy.carries_over() {
            for (key, value) in shared.durable.known.clone().iter() {
                shared.enqueue(self.to, key, value, Reason::CarryOver, now);
            }
        }
        // Old writes may be waiting for the old primary, which the flip does not wait for.
        shared.durable.outbox[self.to.index()].retry_values_now();
        shared.durable.outbox[self.to.index()].retractions.hurry(now.mono);
        self.reason = None;
        self.stage = FlipStage::CarryingOver { round: 1, up_to: shared.durable.seq };
        shared.carry_over_to = Some(self.to);
        shared.publish();
    }

    /// Returns whether the carry-over is complete. If writes were queued during a round, starts another round, up to a
    /// total of `MAX_ROUNDS`.
    fn is_complete(&mut self, shared: &Shared) -> bool {
        let FlipStage::CarryingOver { round, up_to } = &mut self.stage else { return false };
        let outbox = &shared.durable.outbox[self.to.index()];
        if !shared.policy.carries_over() {
            return true;
        }
        if !outbox.sent_up_to(*up_to) || outbox.retractions.is_awaited(*up_to) {
            return false;
        }
        if (outbox.len() == 0 && !outbox.retractions.is_awaited(u64::MAX)) || *round >= MAX_ROUNDS {
            return true;
        }
        *round += 1;
        *up_to = shared.durable.seq;
        false
    }

    fn delay(&mut self, shared: &mut Shared, reason: String) {
        self.reason = Some(reason.clone());
        if !std::mem::replace(&mut self.delay_reported, true) {
            shared.event(MigrationEvent::FlipHeld { to: shared.config.name(self.to), reason });
        }
    }
}
