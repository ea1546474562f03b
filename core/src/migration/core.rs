//! The multi store's main state machine. It owns the smaller ones, routes inputs to them and runs them in order.

mod listings;
mod mirroring;
mod queries;
mod reconfigure;
mod startup;

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::gates::PARITY;
use super::gates::evidence::{EvidenceCache, all_report};
use super::machines::access::Access;
use super::machines::backfill::Backfill;
use super::machines::backfill::size_check::Sizes;
use super::machines::flip::Flip;
use super::machines::heartbeats::Heartbeats;
use super::machines::parity::Parity;
use super::machines::removals::Removals;
use super::machines::repair::{Repair, Request};
use super::machines::reporter::Reporter;
use super::machines::restore::Restore;
use super::machines::restore::after_crash::AfterCrash;
use super::machines::startup::Startup;
use super::machines::store_mismatch::StoreMismatch;
use super::machines::sweep::Sweep;
use super::machines::sweep::findings::Findings;
use super::machines::write_path::delivery::{Deliveries, Delivery, Outcome};
use super::machines::write_path::ops::{self, Ops};
use super::machines::write_path::retract;
use super::machines::write_path::unconfirmed;
use super::model::config::MultiConfig;
use super::model::config::side::Side;
use super::model::event::MigrationEvent;
use super::model::merge::merged;
use super::model::message::{Input, Output, TaskId, TaskResult};
use super::model::peers::Peer;
use super::model::progress::Progress;
use super::model::status::LargeValue;
use super::model::view::View;
use super::shared::durable::{Durable, RestoreStage};
use super::shared::requests::job::{BackfillJob, Job, Reading, Requester};
use super::shared::requests::schedule::Sample;
use super::shared::{Shared, Signal};
use crate::clock::Now;
use crate::kv::beacons::Arrival;
use crate::kv::{StoreError, StoreKind, Value, ValueSize};

/// Minimum interval between checks of whether a rollback is safe.
const ROLLBACK_CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// The state machine of a multi store. See the [module documentation](super).
#[derive(Debug)]
pub struct MultiCore {
    pub(super) shared: Shared,
    ops: Ops,
    deliveries: Deliveries,
    pub(super) backfill: Backfill,
    startup: Startup,
    flip: Flip,
    pub(super) removals: Removals,
    restore: Restore,
    after_crash: AfterCrash,
    store_mismatch: StoreMismatch,
    heartbeats: Heartbeats,
    parity: Parity,
    sweep: Sweep,
    repair: Repair,
    sizes: Sizes,
    reporter: Reporter,
    /// The gossip delay, if it is measured.
    arrival: Option<Arrival>,
    /// The live gossip members, if known.
    members: Option<Vec<Peer>>,
    /// The primary's keys that this node does not mirror, if they were listed.
    unmirrored: Option<Result<Vec<String>, String>>,
    /// Whether a ring's watch retains entries that the primary lost in a wipe or restore.
    retains_lost: bool,
    evidence: EvidenceCache,
    access: Access,
    last_pump: Instant,
    /// The deadline for draining the outbox at shutdown.
    drain_until: Option<Instant>,
    closed: bool,
}

impl MultiCore {
    /// Creates a multi store with no earlier state.
    #[must_use]
    pub fn new(config: MultiConfig, now: Now) -> Self {
        let mut durable = Durable::new(&config);
        if !durable.waiting {
            durable.restore_stage = RestoreStage::Checking;
        }
        Self::resume(config, durable, now)
    }

    /// Recreates a multi store from its durable state after the actor died.
    ///
    /// Interrupted operations count as having an unknown outcome. Tasks are resent, the backfill restarts and a pending
    /// flip continues. The operations themselves are lost, and the actor returns an error to their callers.
    #[must_use]
    pub fn resume(config: MultiConfig, durable: Durable, now: Now) -> Self {
        let shared = Shared::new(config, durable, now);
        let mut core = Self {
            flip: Flip::resume(&shared, now),
            shared,
            startup: Startup::default(),
            ops: Ops::default(),
            deliveries: Deliveries::default(),
            backfill: Backfill::default(),
            removals: Removals::default(),
            restore: Restore::default(),
            after_crash: AfterCrash::default(),
            store_mismatch: StoreMismatch::default(),
            heartbeats: Heartbeats::default(),
            parity: Parity::default(),
            sweep: Sweep::default(),
            repair: Repair::default(),
            sizes: Sizes::default(),
            reporter: Reporter::default(),
            arrival: None,
            members: None,
            unmirrored: None,
            retains_lost: false,
            evidence: EvidenceCache::default(),
            access: Access::default(),
            last_pump: now.mono,
            drain_until: None,
            closed: false,
        };
        let shared = &mut core.shared;
        for outbox in &mut shared.durable.outbox {
            outbox.restart(now);
        }
        unconfirmed::restart(shared);
        let Durable { known, unstorable_in_use, .. } = shared.durable.clone();
        for key in known.keys().chain(unstorable_in_use.keys()) {
            shared.check_in_use(key);
        }
        core.repair.restart(shared, now);
        core.sweep.restart(shared, now);
        for intent in std::mem::take(&mut shared.durable.intents).values() {
            ops::outcome_unknown(shared, intent, now);
        }
        let stage = std::mem::take(&mut shared.durable.restore_stage);
        core.restore.resume(shared, stage, now);
        match stage {
            RestoreStage::Checking => core.after_crash.check_at_startup(shared, now),
            _ => core.after_crash.resume(shared, now),
        }
        if shared.durable.mirror {
            core.backfill.start(shared, now);
        }
        shared.publish();
        if let Some(runtime) = core.shared.durable.first_runtime {
            core.receive_runtime(now, runtime);
        }
        core.pump(now);
        core
    }

    /// Returns the state that must survive an actor restart. This is cheap; call it after every input.
    #[must_use]
    pub fn durable(&self) -> Durable {
        self.shared.durable.clone()
    }

    /// Returns the current routing state: which store is primary, and whether writes are mirrored.
    #[must_use]
    pub fn view(&self) -> View {
        self.shared.view()
    }

    /// Returns the keys whose reads must wait, because this node's write is still running on the old primary. A reader
    /// may have seen that write there, and it reaches the outbox only with the store's response.
    #[must_use]
    pub fn held_reads(&self) -> Vec<Arc<str>> {
        self.ops.left_behind(&self.shared).map(|(_, key)| key.clone()).collect()
    }

    /// Returns the progress of the running comparison of all keys.
    #[must_use]
    pub fn comparison_progress(&self) -> Option<Progress> {
        self.sweep.progress(&self.shared)
    }

    /// Returns the time limit of a task that was just requested.
    #[must_use]
    pub fn timeout_of(&self, task: TaskId) -> Duration {
        self.shared.config.request_timeout().saturating_mul(self.shared.requests.timeout_factor(task))
    }

    /// Pays for background requests that the caller sends to `side` itself. Returns when it may send them.
    pub fn reserve_requests(&mut self, side: Side, requests: usize, now: Now) -> Instant {
        self.shared.requests.budget.spend(&self.shared.config, side, requests, now.mono)
    }

    /// Sets [`MultiConfig::max_batch`], which falls when a server rejects bulk reads.
    pub fn set_max_batch(&mut self, keys: [usize; 2]) {
        self.shared.config.max_batch = keys.map(|keys| keys.max(1));
    }

    /// Sets whether a [guided migration](crate::guide) controls this node. If so, a flip does not wait for local gates:
    /// the whole fleet's gates were already checked, and a node that joins late must follow too.
    pub const fn set_guided(&mut self, guided: bool) {
        self.shared.guided = guided;
    }

    /// Sets whether a guided migration has retired the old store. If so, the store is expected to go stale and rollback
    /// is impossible.
    pub const fn set_retired(&mut self, retired: bool) {
        self.shared.retired = retired;
    }

    /// Sets whether a ring's watch retains entries that the primary lost. See
    /// [`Store::retains_lost_data`](crate::kv::Store::retains_lost_data).
    pub fn set_retains_lost(&mut self, retains: bool, now: Now) {
        if std::mem::replace(&mut self.retains_lost, retains) != retains {
            self.evidence.clear();
            if retains && self.shared.durable.mirror {
                self.repair.stop(&mut self.shared, now);
                self.repair.stores_changed(now);
                self.sweep.confirm(&self.shared, now);
            }
        }
    }

    /// Processes the result of a read from `side`, and returns the value to give the caller. A ring is never older
    /// than one that this node has already delivered or acknowledged.
    ///
    /// A ring that the store lacks is returned as absent, unless this node has a write of it queued for the primary.
    /// That happens for changes seen just before a flip.
    pub fn read(&mut self, now: Now, key: &Arc<str>, side: Side, found: Option<Value>) -> Option<Value> {
        let found = found.or_else(|| self.shared.queued_for_primary(key, side, now));
        let value = found.map(|found| match self.shared.durable.known.get(key) {
            Some(known) => merged(known, &found, now),
            None => found,
        });
        let value = value.map(|value| self.shared.durable.corrections.applied(key, &value).unwrap_or(value));
        // Do not record an absent ring. A read cannot distinguish a deleted ring from a wiped store, so only the ring's
        // watch reports its deletion and the removal of its entries.
        if !self.closed && (value.is_some() || !self.shared.config.rings.contains_key(&**key)) {
            self.shared.delivered(key, side, value.clone(), now);
            self.handle(now, Input::Tick);
        }
        value
    }

    /// Processes one input.
    pub fn handle(&mut self, now: Now, input: Input) {
        let shared = &mut self.shared;
        if self.closed {
            if let Input::Op { id, .. } = input {
                self.ops.refuse(shared, id);
            }
            return;
        }
        match input {
            Input::Tick => {}
            Input::Op { id, .. } if self.repair.is_leaving() => self.ops.refuse(shared, id),
            Input::RuntimeLoaded(_) if self.repair.is_leaving() => {}
            Input::RuntimeLoaded(runtime) => self.receive_runtime(now, runtime),
            Input::RuntimeInvalid(reason) => shared.event(MigrationEvent::RuntimeRefused { reason }),
            Input::Op { id, key, kind } => self.ops.begin(shared, id, key, kind, now),
            Input::OpDropped { id } => self.ops.dropped(shared, id, now),
            Input::Intent { id, delta } => self.ops.intent(shared, id, delta, now),
            Input::OpDone { id, side, result } => self.ops.done(shared, id, side, result, now),
            Input::Amended { key, side, delta } => ops::amended(shared, &key, side, &delta, now),
            Input::Discarded { key, change, removed_at, is_delete } => {
                retract::discarded(shared, &key, &change, removed_at, is_delete, now);
            }
            Input::OpOnCachedDone { id, delta } => self.ops.on_cached_done(shared, id, delta, now),
            Input::TaskDone { id, result } => {
                for task in shared.batches.finish(id, result) {
                    let result = task.result.and_then(|result| self.record_access(result, now));
                    self.task_done(now, task.id, result);
                    self.dispatch_signals(now);
                }
            }
            Input::Delivered { key, side, value } => {
                self.removals.delivered(shared, &key, side, value.as_ref());
                shared.delivered(&key, side, value, now);
            }
            Input::ParityRequested { id } => self.sweep.request(shared, id),
            Input::Resolved => {
                self.repair.stores_changed(now);
                self.sweep.hurry(shared, now);
            }
            Input::Prefixes(prefixes) => self.prefixes(now, prefixes),
            Input::RestoreRequested => self.restore.start_on_request(shared, now),
            Input::Members(alive) => {
                self.members = Some(alive);
                self.evidence.clear();
            }
            Input::Unmirrored { store, keys } => self.record_unmirrored(store, keys),
            Input::LacksAtomicDelete(side) => shared.lacks_atomic_delete[side.index()] = true,
            Input::Disks(objections) => shared.disks = objections,
            Input::Arrival(arrival) => self.arrival = arrival,
            Input::Shutdown { drain } => self.shutdown(now, drain),
        }
        self.dispatch_signals(now);
        self.pump(now);
    }

    /// Returns the next action for the actor. After every input, call this until it returns `None`.
    pub fn poll_output(&mut self) -> Option<Output> {
        self.shared.effects.pop_front()
    }

    /// Returns when the next [`Input::Tick`] is due.
    #[must_use]
    pub fn next_deadline(&self) -> Option<Instant> {
        if self.closed {
            return None;
        }
        let last = self.last_pump;
        let shared = &self.shared;
        let outboxes = shared
            .durable
            .outbox
            .iter()
            .flat_map(|outbox| [outbox.next_deadline(last), outbox.retractions.next_deadline(last)]);
        let machines = [
            shared.requests.next_deadline(last),
            self.startup.retry_at.filter(|at| *at > last),
            self.backfill.next_deadline(last),
            self.parity.next_deadline(last),
            self.sweep.next_deadline(last),
            self.repair.next_deadline(last),
            self.sizes.next_deadline(last),
            self.restore.next_deadline(shared, last),
            self.after_crash.next_deadline(last),
            self.store_mismatch.next_deadline(last),
            self.removals.next_deadline(last),
            self.heartbeats.next_deadline(last),
            self.ops.next_deadline(),
            self.drain_until,
        ];
        outboxes.chain(machines).flatten().min()
    }

    /// Runs every state machine. The order matters:
    ///
    /// 1. *Operations* time out first, because they may add outbox entries and unconfirmed deletes. *Removals* then
    ///    correct the known values, on which the other state machines rely.
    /// 2. *Restore* decides whether operations and the store checks below must wait.
    /// 3. *Backfill, sweep, repair, parity and sizes* run before the flip, because finishing may open a gate for it.
    /// 4. The *flip* may switch the primary, which restarts the state machines above in the other direction.
    /// 5. Those five run again, to handle that restart and each other's signals.
    /// 6. *After-crash*, *store mismatch* and *heartbeats* check the secondary. They run after the flip, which may
    ///    change which store that is.
    /// 7. *Requests, writes and retractions* are sent once every state machine has queued its own.
    /// 8. The *rollback state* and *events* reflect the results.
    /// 9. The *shutdown* completes if nothing is pending.
    fn pump(&mut self, now: Now) {
        self.last_pump = now.mono;
        self.shared.prune(now);
        self.retry_startup(now);
        self.ops.step(&mut self.shared, now);
        self.removals.step(&mut self.shared, now);
        if self.drain_until.is_none() {
            self.restore.step(&mut self.shared, now);
            self.dispatch_signals(now);
        }
        if self.may_inspect() {
            self.inspect_stores(now);
        }
        self.step_flip(now);
        self.step_mirror_change(now);
        let may_inspect = self.may_inspect();
        if may_inspect {
            self.inspect_stores(now);
            self.after_crash.step(&mut self.shared, now);
            self.store_mismatch.step(&mut self.shared, now);
            self.heartbeats.step(&mut self.shared, now);
        }
        self.step_repair(now);
        self.shared.send_requests(now, |requester| {
            may_inspect
                || matches!(requester, Requester::Record | Requester::Restore | Requester::Flip | Requester::Removals)
        });
        self.deliveries.step(&mut self.shared, now);
        retract::step(&mut self.shared, now);
        self.record_rollback_safe(now);
        self.report(now);
        self.finish_shutdown(now);
    }

    /// Returns whether the backfill, parity check and size check may run. They pause during the shutdown drain and
    /// during a restore.
    const fn may_inspect(&self) -> bool {
        self.drain_until.is_none() && !self.shared.restoring
    }

    fn step_repair(&mut self, now: Now) {
        let all_report = |shared: &Shared| all_report(shared, &self.heartbeats, self.members.as_deref(), now);
        self.repair.step(&mut self.shared, all_report, now);
        self.dispatch_signals(now);
    }

    /// Runs the backfill, the comparisons and the size check, dispatching signals after each.
    fn inspect_stores(&mut self, now: Now) {
        self.backfill.admit_keys_or_finish(&mut self.shared, self.repair.is_asked_for_copies(), now);
        self.dispatch_signals(now);
        // A sweep beside the backfill would read every key that is not copied yet several times.
        let may_sweep = self.sweep.is_requested() || !self.backfill.is_progressing(&self.shared);
        if may_sweep && self.sweep.wants_circumstances(&self.shared, now) {
            let circumstances = self.facts().circumstances(now);
            let heard_since = self.facts().heard_since(now);
            let keys = self.sweep.findings().map_or_else(|| self.backfill.status().keys, Findings::size);
            let holds_flip = self.flip.closed_gates().eq([PARITY]);
            self.sweep.begin(&mut self.shared, circumstances, heard_since, keys, holds_flip, now);
        }
        self.sweep.step(&mut self.shared, &mut self.repair, now);
        self.step_repair(now);
        if let Some(findings) = self.sweep.findings() {
            self.parity.step(&mut self.shared, findings, now);
        }
        self.dispatch_signals(now);
        self.sizes.step(&mut self.shared, now);
        self.dispatch_signals(now);
    }

    /// Dispatches queued signals to the state machines.
    fn dispatch_signals(&mut self, now: Now) {
        while let Some(signal) = self.shared.signals.pop_front() {
            let shared = &mut self.shared;
            match signal {
                Signal::KeySeen(key) => {
                    self.flip.mark_seen(&key);
                    self.backfill.mark_seen(shared, &key);
                }
                Signal::Deleted(key) => {
                    self.backfill.deleted(&mut shared.requests, &key);
                    self.removals.deleted(shared, &key);
                }
                Signal::Recheck(key) => self.backfill.recheck(shared, &key, now),
                Signal::RetrySkipped => self.backfill.retry_skipped(shared, now),
                Signal::CopyWanted(key) => self.repair.request(Request::Copy(key), now),
                Signal::CopyDecided(key, permit) => self.backfill.decided(shared, &key, permit, now),
                Signal::SweepEnded(number) => {
                    self.parity.swept(self.sweep.end(shared, &self.repair, number, now), now);
                    if let Some(findings) = self.sweep.findings() {
                        self.backfill.swept(findings);
                    }
                }
                // The backfill after a flip finds nothing to copy if the stores were equal.
                Signal::Backfilled if self.sweep.has_found_equal() => self.parity.compare_now(now),
                Signal::CompareNow | Signal::Backfilled => {
                    self.sweep.hurry(shared, now);
                    self.parity.compare_now(now);
                    self.after_crash.check_now(now);
                }
                Signal::CheckSizesSoon => self.sizes.check_soon(now),
                Signal::Release => self.ops.release(shared, now),
            }
        }
    }

    /// Routes a task's result to the state machine that requested it.
    fn task_done(&mut self, now: Now, id: TaskId, result: Result<TaskResult, StoreError>) {
        let shared = &mut self.shared;
        if retract::on_result(shared, id, &result, now) {
            return;
        }
        if let Some(delivery) = self.deliveries.on_result(shared, id, &result, now) {
            if delivery.is_value
                && delivery.side == shared.other()
                && let Ok(result) = &result
            {
                self.repair.value_written(shared, now);
                if matches!(result, TaskResult::Created) {
                    self.repair.mark_copied(&delivery.key);
                }
            }
            if let Ok(TaskResult::Value(found)) = &result
                && delivery.side == shared.other()
            {
                self.share_sample(now, &Sample { task: id, reader: None, key: &delivery.key, found: found.as_ref() });
            }
            return self.delivery_ended(now, &delivery);
        }
        let job = shared.requests.on_result(id, &result, now, &mut shared.backoff);
        if let (Some(job), Ok(TaskResult::Value(found))) = (&job, &result)
            && let Job::Heartbeats(key) | Job::StoreMismatch(key) | Job::Parity(Reading::Secondary, key) = job
        {
            self.share_sample(now, &Sample { task: id, reader: Some(job.requester()), key, found: found.as_ref() });
        }
        let shared = &mut self.shared;
        match job {
            // Foreign instances expire with time, also while the secondary is unreachable.
            Some(Job::Heartbeats(_)) if result.is_err() => self.update_foreign(now),
            None | Some(Job::Heartbeats(_) | Job::StoreMismatch(_)) => {}
            Some(Job::Restore(job)) => self.restore.on_result(shared, now, job, result),
            Some(Job::Flip(job)) => self.flip.on_result(shared, &job, result, now),
            Some(Job::Removals(job)) => self.removals.on_result(shared, now, job, result),
            Some(Job::Unconfirmed(key)) => unconfirmed::on_result(shared, &key, &result, now),
            Some(Job::Backfill(job)) => {
                if let (BackfillJob::Read(key), Ok(TaskResult::Value(Some(value)))) = (&job, &result) {
                    self.heartbeats.may_copy(key, value);
                }
                self.backfill.on_result(shared, &mut self.sizes, now, (id, job), result);
            }
            Some(Job::Parity(reading, key)) => self.parity.on_result(shared, now, (reading, key), result),
            Some(Job::Sweep(job)) => self.sweep.on_result(shared, &mut self.repair, now, job, result),
            Some(Job::Startup(side, job)) => {
                self.startup.on_result(shared, side, &job, result, now);
                self.finish_startup(now);
            }
            Some(Job::Record(side)) => self.repair.on_record(shared, side, result),
            Some(Job::Lookout) => self.repair.on_lookout(shared, result, now),
            Some(Job::Repair(key)) => self.repair.on_overwrite(shared, &key, result, now),
            Some(Job::Sizes(job)) => self.sizes.on_result(shared, now, job, result),
            Some(Job::AfterCrash(job)) => self.after_crash.on_result(shared, job, result),
        }
    }

    /// Passes a value from the secondary to the state machines that sample its rings. If the secondary is a server,
    /// sharing saves them a request of their own. Samples of gossip are not shared, because reading it is local.
    fn share_sample(&mut self, now: Now, sample: &Sample<'_>) {
        let is_shared = self.may_inspect()
            && self.shared.other_name() != StoreKind::Memberlist
            && self.shared.config.rings.contains_key(&**sample.key);
        if sample.reader == Some(Requester::Heartbeats) || (is_shared && self.shared.durable.mirror) {
            self.heartbeats.on_sample(&self.shared, now, sample);
            self.update_foreign(now);
        }
        if sample.reader == Some(Requester::StoreMismatch) || is_shared {
            self.store_mismatch.on_sample(&self.shared, now, sample);
        }
    }

    /// Updates the parity check's foreign instances, and discards the cached evidence for the gates.
    fn update_foreign(&mut self, now: Now) {
        self.evidence.clear();
        self.parity.set_foreign(self.heartbeats.foreign(&self.shared, self.shared.grace(), now), now);
    }

    /// Notifies the state machines of the outcome of an outbox delivery. Waiting callers are answered last, after all
    /// state is updated.
    fn delivery_ended(&mut self, now: Now, delivery: &Delivery) {
        let shared = &mut self.shared;
        let side = delivery.side;
        let key = &delivery.key;
        let at_primary = side == shared.durable.primary;
        let error = match &delivery.outcome {
            Outcome::Gone => {
                self.backfill.recheck_gone(shared, key, now);
                None
            }
            Outcome::Acknowledged => {
                self.sizes.record_accepted(shared, side, key);
                // A delivery that changes nothing only reads, so it does not show that the primary accepts writes.
                if !at_primary {
                    self.backfill.sent(&mut shared.requests, key);
                }
                None
            }
            Outcome::Failed(error) => {
                if let StoreError::TooLarge { size, limit, .. } = *error {
                    self.sizes.record_too_large(shared, side, key, ValueSize { size, limit }, true);
                    if !at_primary {
                        let value = LargeValue { key: key.to_string(), size, limit };
                        self.backfill.skip_too_large(&mut shared.requests, key, value);
                    }
                }
                if let Some(reason) = shared.durable.outbox[side.index()].lone_failure(key).filter(|_| !at_primary) {
                    self.backfill.record_key_error(shared, key, reason.to_string());
                }
                self.flip.carry_over_failed(shared, side, error);
                if matches!(error, StoreError::Refused { .. }) && shared.check_unstorable(side, key) {
                    shared.durable.outbox[side.index()].discard(key);
                    self.backfill.skip_key(&mut shared.requests, key);
                }
                Some(error)
            }
        };
        self.ops.on_delivered(shared, side, key, delivery.up_to, error);
    }

    /// Records the last time at which rollback was safe. Checks are throttled because the age is shown in seconds.
    fn record_rollback_safe(&mut self, now: Now) {
        let at = self.shared.durable.safe_at;
        let recently_checked = at.is_some_and(|at| now.mono.saturating_duration_since(at) < ROLLBACK_CHECK_INTERVAL);
        if self.shared.durable.primary == Side::B && !recently_checked && self.facts().can_roll_back(now) {
            self.shared.durable.safe_at = Some(now.mono);
        }
    }

    fn report(&mut self, now: Now) {
        self.reporter.step(&mut self.shared, now);
        if self.reporter.is_gate_check_due(&self.shared, now) {
            let gates = self.gates(now);
            self.reporter.gates(&mut self.shared, gates);
        }
    }

    fn shutdown(&mut self, now: Now, drain: Duration) {
        let shared = &mut self.shared;
        self.drain_until = Some(now.mono + drain);
        self.backfill.cancel(shared);
        self.flip.cancel(shared);
        self.ops.fail_held(shared);
        self.restore.stop(shared);
        for outbox in &mut shared.durable.outbox {
            outbox.retry_now();
            outbox.retractions.hurry(now.mono);
        }
    }

    fn finish_shutdown(&mut self, now: Now) {
        let Some(until) = self.drain_until else { return };
        let left = self.outbox_len();
        let retracts = self.shared.durable.outbox.iter().any(|outbox| outbox.retractions.is_awaited(u64::MAX));
        let is_drained = left == 0 && !retracts && self.ops.len() == 0;
        if is_drained {
            self.repair.leave(&mut self.shared, now);
        }
        if now.mono < until && !(is_drained && self.shared.requests.is_idle(Requester::Record)) {
            return;
        }
        self.closed = true;
        self.ops.fail_all(&mut self.shared);
        self.shared.event(MigrationEvent::ShutdownDrained { left });
        self.shared.effects.push_back(Output::Drained);
    }
}
