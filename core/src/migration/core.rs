//! The owner of the machines: it hands them what happened, and says in which order they work.

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::after_crash::AfterCrash;
use super::backfill::Backfill;
use super::config::MultiConfig;
use super::deletions;
use super::delivery::{Deliveries, Delivery, End};
use super::durable::{Durable, RestoreStage};
use super::elsewhere::Elsewhere;
use super::event::MigrationEvent;
use super::flip::Flip;
use super::job::{Asker, Job};
use super::message::{Input, Output, TaskId, TaskResult};
use super::ops::{self, Ops};
use super::parity::Parity;
use super::reporter::Reporter;
use super::restore::Restore;
use super::shared::{Shared, Signal};
use super::side::Side;
use super::sizes::Sizes;
use super::status::LargeValue;
use super::values::joined;
use super::view::View;
use crate::clock::Now;
use crate::kv::beacons::Arrival;
use crate::kv::{StoreError, Value, ValueSize};

/// The core of a multi store. See the [module documentation](super).
#[derive(Debug)]
pub struct MultiCore {
    pub(super) shared: Shared,
    pub(super) ops: Ops,
    deliveries: Deliveries,
    pub(super) backfill: Backfill,
    pub(super) flip: Flip,
    pub(super) restore: Restore,
    pub(super) after_crash: AfterCrash,
    pub(super) elsewhere: Elsewhere,
    pub(super) parity: Parity,
    pub(super) sizes: Sizes,
    pub(super) reporter: Reporter,
    /// How gossip arrives, where that is measured.
    pub(super) arrival: Option<Arrival>,
    /// How many members are alive, as far as is known.
    pub(super) members: Option<usize>,
    last_pump: Instant,
    /// When draining must end.
    drain_until: Option<Instant>,
    closed: bool,
}

impl MultiCore {
    /// A multi store that has just started.
    #[must_use]
    pub fn new(config: MultiConfig, now: Now) -> Self {
        let mut durable = Durable::new(&config);
        if !durable.waiting {
            durable.restores = RestoreStage::Looks;
        }
        Self::resume(config, durable, now)
    }

    /// A multi store whose actor died. What its running operations were about to change, with unknown outcome, goes to
    /// the outbox (a join is harmless); tasks are sent again; a backfill begins again; a pending flip goes on.
    ///
    /// The operations themselves are gone with the actor, which answers their callers with an error.
    #[must_use]
    pub fn resume(config: MultiConfig, durable: Durable, now: Now) -> Self {
        let shared = Shared::new(config, durable, now);
        let mut core = Self {
            flip: Flip::resume(&shared, now),
            shared,
            ops: Ops::default(),
            deliveries: Deliveries::default(),
            backfill: Backfill::default(),
            restore: Restore::default(),
            after_crash: AfterCrash::default(),
            elsewhere: Elsewhere::default(),
            parity: Parity::default(),
            sizes: Sizes::default(),
            reporter: Reporter::default(),
            arrival: None,
            members: None,
            last_pump: now.mono,
            drain_until: None,
            closed: false,
        };
        let shared = &mut core.shared;
        for outbox in &mut shared.durable.outbox {
            outbox.restart(now);
        }
        deletions::restart(shared);
        for key in shared.durable.known.clone().keys() {
            for side in [Side::A, Side::B] {
                shared.is_unfit(side, key);
            }
        }
        for intent in std::mem::take(&mut shared.durable.intents).values() {
            ops::outcome_unknown(shared, intent, now);
        }
        let stage = std::mem::take(&mut shared.durable.restores);
        core.restore.resume(shared, stage, now);
        match stage {
            RestoreStage::Looks => core.after_crash.before_the_first_write(shared, now),
            _ => core.after_crash.resume(shared, now),
        }
        if shared.durable.mirror {
            core.backfill.start(shared, now);
        }
        shared.publish();
        core.pump(now);
        core
    }

    /// Everything that must outlive the actor. Cheap; take it after every input.
    #[must_use]
    pub fn durable(&self) -> Durable {
        self.shared.durable.clone()
    }

    /// The present view.
    #[must_use]
    pub fn view(&self) -> View {
        self.shared.view()
    }

    /// Says whether a [guided migration](crate::guide) tells this node what to do. Every node was asked about its gates
    /// then, so a flip waits for none; and who comes late must not, either.
    pub const fn set_guided(&mut self, guided: bool) {
        self.shared.guided = guided;
    }

    /// Says whether a guided migration has given the other store up: then it grows old by plan, and is no way back.
    pub const fn set_given_up(&mut self, given_up: bool) {
        self.shared.given_up = given_up;
    }

    /// A read found this on a side. Returns what to answer: never older than what this node has delivered or
    /// acknowledged. An absent key stays absent, unless this node is about to bring it there: after a flip, what was
    /// heard of in its last moment follows.
    pub fn read(&mut self, now: Now, key: &Arc<str>, side: Side, found: Option<Value>) -> Option<Value> {
        let found = found.or_else(|| self.shared.on_its_way(key, side, now));
        let value = found.map(|found| match self.shared.durable.known.get(key) {
            Some(known) => joined(known, &found, now),
            None => found,
        });
        self.handle(now, Input::Delivered { key: key.clone(), side, value: value.clone() });
        value
    }

    /// Something happened.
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
            Input::Runtime(runtime) => self.runtime(now, runtime),
            Input::RuntimeInvalid(reason) => shared.event(MigrationEvent::RuntimeRefused { reason }),
            Input::Op { id, key, kind } => self.ops.begin(shared, id, key, kind, now),
            Input::OpDropped { id } => self.ops.dropped(shared, id, now),
            Input::Intent { id, delta } => self.ops.intent(shared, id, delta, now),
            Input::OpDone { id, side, result } => self.ops.done(shared, id, side, result, now),
            Input::OpOnLastDone { id, delta } => self.ops.on_last_done(shared, id, delta, now),
            Input::TaskDone { id, result } => self.task_done(now, id, result),
            Input::Delivered { key, side, value } => shared.delivered(&key, side, value, now),
            Input::ParityAsked { id } => self.parity.ask(id),
            Input::Prefixes(prefixes) => self.prefixes(now, prefixes),
            Input::RestoreAsked => self.restore.ask(shared, now),
            Input::Members(alive) => self.members = Some(alive),
            Input::Arrival(arrival) => self.arrival = arrival,
            Input::Shutdown { drain } => self.shutdown(now, drain),
        }
        self.pass_on(now);
        self.pump(now);
    }

    /// The next thing for the actor to do. Call until `None` after every input.
    pub fn poll_output(&mut self) -> Option<Output> {
        self.shared.effects.pop_front()
    }

    /// When [`Input::Tick`] is due.
    #[must_use]
    pub fn next_deadline(&self) -> Option<Instant> {
        if self.closed {
            return None;
        }
        let (last, shared) = (self.last_pump, &self.shared);
        let outboxes = shared.durable.outbox.iter().map(|outbox| outbox.next_deadline(last));
        let machines = [
            shared.requests.next_deadline(last),
            self.parity.next_deadline(last),
            self.sizes.next_deadline(last),
            self.restore.next_deadline(shared, last),
            self.after_crash.next_deadline(last),
            self.elsewhere.next_deadline(last),
            self.ops.next_deadline(),
            self.drain_until,
        ];
        outboxes.chain(machines).flatten().min()
    }

    /// Lets every machine do what it may do now. The order has a meaning:
    ///
    /// 1. *Operations* whose time is up come first: they may leave writes in the outboxes, and unconfirmed deletes.
    /// 2. *Restore* decides whether operations, and everything below that looks at the stores, have to wait for it.
    /// 3. *Backfill, parity, sizes* come before the flip, because the end of one of them may open the gate that it
    ///    waits for.
    /// 4. The *flip* may swap. Then the direction of everything above is another one, and it has begun anew.
    /// 5. *Backfill, parity, sizes* again: what the flip began anew, and what each has given another to do.
    /// 6. *After a crash* and *elsewhere* look at the store that is not primary, which is known only now.
    /// 7. *Questions and writes* leave when every machine has said what it wants to know and what is to be written.
    /// 8. The *way back* and the *reports* are about what has become of all this.
    /// 9. The *shutdown* ends when nothing waits any more.
    fn pump(&mut self, now: Now) {
        self.last_pump = now.mono;
        self.shared.prune(now);
        self.ops.step(&mut self.shared, now);
        if self.drain_until.is_none() {
            self.restore.step(&mut self.shared, now);
            self.pass_on(now);
        }
        if self.looks() {
            self.look_at_stores(now);
        }
        self.step_flip(now);
        let looks = self.looks();
        if looks {
            self.look_at_stores(now);
            self.after_crash.step(&mut self.shared, now);
            self.elsewhere.step(&mut self.shared, now);
        }
        self.shared.send_requests(now, |asker| looks || matches!(asker, Asker::Restore | Asker::Flip));
        self.deliveries.step(&mut self.shared, now);
        self.note_rollback(now);
        self.report(now);
        self.finish_shutdown(now);
    }

    /// Whether the stores are looked at: what is not there yet is not copied, compared or measured.
    const fn looks(&self) -> bool {
        self.drain_until.is_none() && !self.shared.restoring
    }

    /// The machines that compare the stores, each of which may have something for another.
    fn look_at_stores(&mut self, now: Now) {
        self.backfill.step(&mut self.shared);
        self.pass_on(now);
        self.parity.step(&mut self.shared, now);
        self.pass_on(now);
        self.sizes.step(&mut self.shared, now);
        self.pass_on(now);
    }

    /// Hands on what one machine wants of another.
    pub(super) fn pass_on(&mut self, now: Now) {
        while let Some(signal) = self.shared.signals.pop_front() {
            let shared = &mut self.shared;
            match signal {
                Signal::Heard(key) => {
                    self.flip.heard(&key);
                    self.backfill.heard(shared, &key);
                }
                Signal::Deleted(key) => self.backfill.deleted(&mut shared.requests, &key),
                Signal::Recheck(key) => self.backfill.recheck(shared, &key, now),
                Signal::CopyLeftOut => self.backfill.copy_left_out(shared, now),
                Signal::CompareNow => {
                    self.parity.compare_now(now);
                    self.after_crash.look_now(now);
                }
                Signal::MeasureSoon => self.sizes.look_soon(now),
                Signal::Release => self.ops.release(shared, now),
            }
        }
    }

    /// A store answered one of the tasks, or did not: the machine that asked gets the result.
    fn task_done(&mut self, now: Now, id: TaskId, result: Result<TaskResult, StoreError>) {
        let shared = &mut self.shared;
        if let Some(delivery) = self.deliveries.answered(shared, id, &result, now) {
            return self.delivery_ended(now, &delivery);
        }
        match shared.requests.answered(id, &result, now, &mut shared.backoff) {
            None => {}
            Some(Job::Restore(ask)) => self.restore.answered(shared, now, ask, result),
            Some(Job::Flip(_)) => self.flip.answered(result),
            Some(Job::Deletions(key)) => deletions::answered(shared, &key, &result, now),
            Some(Job::Backfill(ask)) => self.backfill.answered(shared, &mut self.sizes, now, (id, ask), result),
            Some(Job::Parity(ask)) => self.parity.answered(shared, now, ask, result),
            Some(Job::Sizes(ask)) => self.sizes.answered(shared, now, ask, result),
            Some(Job::Elsewhere(key)) => self.elsewhere.answered(shared, now, key, result),
            Some(Job::AfterCrash(ask)) => self.after_crash.answered(shared, ask, result),
        }
    }

    /// What was sent out of an outbox arrived, or did not: whoever has an interest in the key learns of it. Callers
    /// that wait for it come last, when everybody else knows.
    fn delivery_ended(&mut self, now: Now, delivery: &Delivery) {
        let (shared, side, key) = (&mut self.shared, delivery.side, &delivery.key);
        let at_primary = side == shared.durable.primary;
        let error = match &delivery.end {
            End::Gone => {
                self.backfill.recheck_gone(shared, key, now);
                None
            }
            End::Taken => {
                self.sizes.note_taken(shared, side, key);
                if at_primary {
                    shared.note_write(key, side, None, now);
                } else {
                    self.backfill.sent(&mut shared.requests, key);
                }
                None
            }
            End::Failed(error) => {
                if let StoreError::TooLarge { size, limit, .. } = *error {
                    self.sizes.note_too_large(shared, side, key, ValueSize { size, limit }, true);
                    if !at_primary {
                        let value = LargeValue { key: key.to_string(), size, limit };
                        self.backfill.give_up(&mut shared.requests, key, value);
                    }
                }
                self.flip.carry_over_failed(shared, side, error);
                if matches!(error, StoreError::Refused { .. }) && shared.is_unfit(side, key) {
                    shared.durable.outbox[side.index()].discard(key);
                    self.backfill.leave_out(&mut shared.requests, key);
                }
                Some(error)
            }
        };
        self.ops.joined_into(shared, side, key, delivery.up_to, error);
    }

    fn report(&mut self, now: Now) {
        self.reporter.step(&mut self.shared, now);
        if self.reporter.looks_at_gates(&self.shared, now) {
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
        self.restore.cancel(shared);
        for outbox in &mut shared.durable.outbox {
            outbox.retry_now();
        }
    }

    fn finish_shutdown(&mut self, now: Now) {
        let Some(until) = self.drain_until else { return };
        let left = self.outbox_len();
        if now.mono < until && !(left == 0 && self.ops.len() == 0) {
            return;
        }
        self.closed = true;
        self.ops.fail_all(&mut self.shared);
        self.shared.event(MigrationEvent::ShutdownDrained { left });
        self.shared.effects.push_back(Output::Drained);
    }
}
