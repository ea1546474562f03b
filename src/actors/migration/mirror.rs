//! The mirror actor, which drives the `migration` core. There is one per multi store.
//!
//! The core decides which store an operation runs on, which writes are mirrored, and when a flip may happen. This actor
//! holds the CAS callbacks, runs the core's procedures on the stores and publishes the view that readers follow.
//! Application callbacks execute in their callers' tasks.

mod admission;
pub(crate) mod evidence;
pub(crate) mod history;
mod host;
mod log;
pub(crate) mod progress;
mod revisions;
pub(crate) mod shared;
mod view;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use actix::{
    Actor, ActorFutureExt, AsyncContext, Context, Handler, MessageResult, SpawnHandle, Supervised, WrapFuture,
};
use annulus_core::kv::{CasOutcome, StoreError, Value};
use annulus_core::migration::procedures::operation::{
    self, Attempt, Finished, SharedDecide, UserWrite, intended_delta,
};
use annulus_core::migration::procedures::task;
use annulus_core::migration::{
    Input, MigrationEvent, MultiConfig, MultiCore, OpId, OpOutcome, Output, RuntimeMulti, Side, Task, TaskId,
};
use tokio::sync::oneshot;

use self::log::Log;
use self::shared::MirrorShared;
use crate::actors::diagnostics::events::NodeEvent;
use crate::actors::diagnostics::problem_code::{ProblemCode, migration_code};
use crate::actors::diagnostics::problems::Severity;
use crate::actors::membership::members::Members;
use crate::actors::protocol::{
    CompareStores, CompleteRead, Delivered, Drain, GuidedSettings, OverrideGates, ParityResult, PlanDeparture,
    ReserveRequests, Resolved, RestoreNow, RuntimeRejected, RuntimeReloaded, WriteIntent, WriteRequest, drillable,
};
use crate::actors::supervision::ask::{Deferred, PendingReplies, deferred};
use crate::actors::supervision::timer::CoreTimer;

struct Pending {
    key: Arc<str>,
    request: UserWrite,
    reply: oneshot::Sender<Result<CasOutcome, StoreError>>,
    last: Option<Result<CasOutcome, StoreError>>,
    /// The current attempt to run this operation on a store. A new attempt cancels the old one, whose result is never
    /// reported.
    run: Option<SpawnHandle>,
}

pub(crate) struct Mirror {
    shared: Arc<MirrorShared>,
    core: MultiCore,
    /// Number of codec registrations that the core has been informed of.
    codecs_registered: u64,
    pending: BTreeMap<OpId, Pending>,
    timer: CoreTimer,
    /// The time at which the status was last published.
    status_at: Option<Instant>,
    /// Callers waiting for a full comparison of the stores.
    parity: PendingReplies<ParityResult>,
    /// The callers in `parity` that need the names of all differing keys.
    wants_all_keys: BTreeSet<u64>,
    /// The members last passed to the core.
    members: Option<Arc<Members>>,
    /// The mirror setting last announced to the other members.
    announced: Option<bool>,
    /// Whether the primary was last announced as a central store.
    announced_central: Option<bool>,
    /// Whether this node last announced that it may lack values.
    announced_lack: Option<bool>,
    /// When the next listing of unmirrored keys is due. `None` means at once.
    listed: Option<Instant>,
    /// The problems that are currently raised.
    troubles: BTreeSet<(ProblemCode, String)>,
    log: Log,
}

/// Interval between status publications when idle. Ages and lags in the status grow with time.
const STATUS_PERIOD: Duration = Duration::from_millis(500);

/// Minimum interval between status publications under load. Events are published immediately.
const MIN_STATUS_INTERVAL: Duration = Duration::from_millis(50);

impl Mirror {
    pub(crate) fn new(shared: Arc<MirrorShared>) -> Self {
        let durable = shared.durable.lock().clone();
        let now = shared.env.now();
        let codecs_registered = shared.codecs.registered();
        let config = MultiConfig { prefixes: shared.codecs.prefixes(), ..shared.config.clone() };
        let core = match durable {
            Some(durable) => MultiCore::resume(config, durable, now),
            None => MultiCore::new(config, now),
        };
        Self {
            shared,
            codecs_registered,
            core,
            pending: BTreeMap::new(),
            timer: CoreTimer::default(),
            status_at: None,
            parity: PendingReplies::default(),
            wants_all_keys: BTreeSet::new(),
            members: None,
            announced: None,
            announced_central: None,
            announced_lack: None,
            listed: None,
            troubles: BTreeSet::new(),
            log: Log::default(),
        }
    }

    fn input(&mut self, input: Input, ctx: &mut Context<Self>) {
        self.update_prefixes();
        self.update_restoring_peers();
        self.core.handle(self.shared.env.now(), input);
        self.pump(ctx);
    }

    /// Applies runtime settings. A step may pass its gates at once, so their evidence must be current.
    fn load_runtime(&mut self, runtime: RuntimeMulti, ctx: &mut Context<Self>) {
        self.update_members(ctx);
        self.input(Input::RuntimeLoaded(runtime), ctx);
    }

    fn pump(&mut self, ctx: &mut Context<Self>) {
        while let Some(output) = self.core.poll_output() {
            match output {
                Output::RunOp { id, side } => self.run(id, Some(side), None, ctx),
                Output::RunOpOnCached { id, base } => self.run(id, None, base, ctx),
                Output::Reply { id, verdict } => self.reply(id, verdict),
                Output::Task { id, side, task } => self.task(id, side, task, ctx),
                Output::View(view) => {
                    // Readers on other threads follow the view at once, and need the writes that its primary lacks.
                    self.share_state();
                    self.shared.view.publish(view, self.shared.env.instant());
                    self.announce(view.mirror_enabled && !self.shared.config.observer);
                    self.listed = None;
                }
                Output::Corrections(corrections) => {
                    self.shared.corrections.send_replace(corrections);
                }
                Output::Event(event) => {
                    self.report(event);
                    self.status_at = None;
                }
                Output::Parity { ids, result } => {
                    // The caller may read the gates next.
                    self.publish_status();
                    for id in ids {
                        let mut result = result.clone();
                        if self.wants_all_keys.remove(&id) {
                            result =
                                result.map(|report| Arc::new(self.core.name_all_keys(Arc::unwrap_or_clone(report))));
                        }
                        self.parity.complete(id, result);
                    }
                }
                Output::Drained => {
                    self.publish_status();
                    self.shared.drained.send_replace(true);
                }
            }
        }
        // Save the core's state for a restart before any of its outputs takes effect. The code above has only queued
        // work.
        self.share_state();
        self.announce_primary();
        self.publish_admission();
        // Throttle status updates: computing the status is expensive, and watches can deliver thousands of values in a
        // burst. The periodic publication covers any skipped update.
        let now = self.shared.env.instant();
        if self.status_at.is_none_or(|at| now.saturating_duration_since(at) >= MIN_STATUS_INTERVAL) {
            self.publish_status();
        }
        self.set_timer(ctx);
    }

    /// Publishes the core's state for readers and for a restart. A released read must find its write in the outbox, so
    /// the order matters.
    fn share_state(&self) {
        *self.shared.durable.lock() = Some(self.core.durable());
        let held = self.core.held_reads();
        if *self.shared.held_reads.borrow() != held {
            self.shared.held_reads.send_replace(held);
        }
    }

    /// Passes the key prefixes of the registered codecs to the core, if a codec was registered since the last call.
    /// Must run before the core receives any input about a key under a new prefix.
    fn update_prefixes(&mut self) {
        let registered = self.shared.codecs.registered();
        if std::mem::replace(&mut self.codecs_registered, registered) != registered {
            self.core.handle(self.shared.env.now(), Input::Prefixes(self.shared.codecs.prefixes()));
        }
    }

    fn publish_status(&mut self) {
        let now = self.shared.env.now();
        self.status_at = Some(now.mono);
        let primary = self.shared.side(self.core.view().primary);
        self.core.set_retains_lost(self.shared.config.rings.keys().any(|key| primary.retains_lost_data(key)), now);
        self.core.set_max_batch(self.shared.sides.each_ref().map(|store| store.max_batch()));
        let status = Arc::new(self.core.status(now));
        self.shared.history.record_status(now, &status);
        self.shared.status.store(status);
        let progress = self.core.comparison_progress();
        self.shared.progress.send_if_modified(|last| std::mem::replace(last, progress) != progress);
        self.shared.published.send_replace(());
        self.report_problems();
    }

    /// Raises the core's current migration problems and clears resolved ones.
    fn report_problems(&mut self) {
        let mut now = BTreeSet::new();
        for trouble in self.core.problems(self.shared.env.now()) {
            let code = migration_code(trouble.code);
            self.shared.events.raise(code, &trouble.subject, Severity::Warning, trouble.text);
            now.insert((code, trouble.subject));
        }
        for (code, subject) in self.troubles.difference(&now) {
            self.shared.events.clear(*code, subject);
        }
        self.troubles = now;
    }

    /// Runs an operation on the store `side`. `None` means that the primary cannot be read. In that case, runs the
    /// operation's callback on `base`, the last value delivered to a watcher, to compute a delta for the other store.
    fn run(&mut self, id: OpId, side: Option<Side>, base: Option<Value>, ctx: &mut Context<Self>) {
        // Never rerun the callback of a caller that is gone: the caller may have written a newer value since, and the
        // rerun would get a later timestamp. A first run is allowed to outlive its caller, because that is how
        // heartbeats reach the other store while the primary hangs.
        let outlived = |pending: &Pending| side.is_some() && pending.run.is_some() && pending.reply.is_closed();
        let Some(pending) = self.pending.get(&id).filter(|pending| !outlived(pending)) else {
            if let Some(run) = self.pending.remove(&id).and_then(|pending| pending.run) {
                ctx.cancel_future(run);
            }
            self.core.handle(self.shared.env.now(), Input::OpDropped { id });
            return;
        };
        let key = pending.key.clone();
        let request = pending.request.clone();
        let Some(side) = side else { return self.run_on_last(id, request, base, ctx) };
        let shared = self.shared.clone();
        let mirror = ctx.address();
        let intend = move |delta| mirror.do_send(WriteIntent { id, delta });
        let attempt = Attempt { id, side, key, request, is_split: self.core.is_split(side) };
        let work = async move { operation::run(&*shared, attempt, intend).await };
        let run = ctx.spawn(work.into_actor(self).map(move |Finished { outcome, inputs }, this, ctx| {
            if let Some(pending) = this.pending.get_mut(&id) {
                pending.last = Some(outcome);
            }
            for input in inputs {
                this.input(input, ctx);
            }
        }));
        self.set_run(id, run, ctx);
    }

    /// Makes `run` the operation's current run and cancels the previous one.
    fn set_run(&mut self, id: OpId, run: SpawnHandle, ctx: &mut Context<Self>) {
        if let Some(pending) = self.pending.get_mut(&id)
            && let Some(replaced) = pending.run.replace(run)
        {
            ctx.cancel_future(replaced);
        }
    }

    /// Computes the delta that an operation would apply to the last delivered value, and passes it to the core.
    fn run_on_last(&mut self, id: OpId, request: UserWrite, base: Option<Value>, ctx: &mut Context<Self>) {
        let now = self.shared.env.now();
        let delta = match request {
            UserWrite::Cas(f) => intended_delta(&(f.lock())(base.as_ref()), base.as_ref(), now),
            UserWrite::Decide(decide) => return self.decide_on_last(id, &decide, base, ctx),
            UserWrite::Join(delta) => Some(delta),
            UserWrite::Delete => None,
        };
        self.core.handle(now, Input::OpOnCachedDone { id, delta });
    }

    /// Like `run_on_last`, for an asynchronous callback.
    fn decide_on_last(&mut self, id: OpId, decide: &SharedDecide, base: Option<Value>, ctx: &mut Context<Self>) {
        let deciding = (decide.lock())(base.clone());
        let run = ctx.spawn(deciding.into_actor(self).map(move |action, this, ctx| {
            let delta = intended_delta(&action, base.as_ref(), this.shared.env.now());
            this.input(Input::OpOnCachedDone { id, delta }, ctx);
        }));
        self.set_run(id, run, ctx);
    }

    fn reply(&mut self, id: OpId, verdict: OpOutcome) {
        let Some(pending) = self.pending.remove(&id) else { return };
        let answer = match verdict {
            OpOutcome::Done => pending.last.unwrap_or(Ok(CasOutcome::Unchanged)),
            OpOutcome::Failed(error) => Err(error),
        };
        let _ = pending.reply.send(answer);
    }

    fn task(&mut self, id: TaskId, side: Side, task: Task, ctx: &mut Context<Self>) {
        let shared = self.shared.clone();
        let limit = self.core.timeout_of(id);
        let work = async move { task::run(task, &*shared, side, limit).await };
        ctx.spawn(work.into_actor(self).map(move |result, this, ctx| {
            this.input(Input::TaskDone { id, result }, ctx);
        }));
    }

    fn report(&mut self, event: MigrationEvent) {
        self.log.write(&event);
        if let MigrationEvent::Flipped { from, to, took, .. } = &event {
            self.shared.events.publish_unlogged(NodeEvent::Flipped { from: *from, to: *to, took: *took });
        }
        let step = event.name();
        let what = event.to_string();
        self.shared.history.record_step(self.shared.env.now(), step, what.clone());
        self.shared.events.publish_unlogged(NodeEvent::Migration { step, what });
    }

    fn set_timer(&mut self, ctx: &mut Context<Self>) {
        self.timer.arm(self.core.next_deadline(), ctx, |this, ctx| {
            this.timer.fired();
            this.input(Input::Tick, ctx);
        });
    }
}

impl Actor for Mirror {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        self.shared.budget.get_or_init(|| ctx.address().downgrade().recipient());
        self.probe_deletes(ctx);
        ctx.run_interval(STATUS_PERIOD, |this, ctx| {
            this.update_members(ctx);
            this.list_unmirrored(ctx);
            if let Some(propagation) = this.shared.propagation.as_ref() {
                let arrival = propagation.arrival(this.shared.env.now());
                this.input(Input::Arrival(arrival), ctx);
            }
            // Tick even when idle: codecs may have been registered, and the status changes with time.
            this.input(Input::Tick, ctx);
            this.publish_status();
        });
        self.pump(ctx);
    }
}

impl Supervised for Mirror {
    fn restarting(&mut self, _: &mut Self::Context) {
        // Dropping the pending operations fails their requests, and the callers retry.
        let troubles = std::mem::take(&mut self.troubles);
        *self = Self { troubles, ..Self::new(self.shared.clone()) };
    }
}

drillable!(Mirror);

impl Handler<WriteIntent> for Mirror {
    type Result = ();

    fn handle(&mut self, WriteIntent { id, delta }: WriteIntent, ctx: &mut Self::Context) {
        self.input(Input::Intent { id, delta }, ctx);
    }
}

impl Handler<WriteRequest> for Mirror {
    type Result = Deferred<Result<CasOutcome, StoreError>>;

    fn handle(&mut self, WriteRequest { key, request }: WriteRequest, ctx: &mut Self::Context) -> Self::Result {
        let id = OpId(self.shared.next_op.fetch_add(1, Ordering::Relaxed));
        let kind = request.kind();
        let (reply, answer) = deferred();
        self.pending.insert(id, Pending { key: key.clone(), request, reply, last: None, run: None });
        self.input(Input::Op { id, key, kind }, ctx);
        answer
    }
}

impl Handler<Delivered> for Mirror {
    type Result = ();

    fn handle(&mut self, Delivered { key, side, value }: Delivered, ctx: &mut Self::Context) {
        self.input(Input::Delivered { key, side, value }, ctx);
    }
}

impl Handler<CompleteRead> for Mirror {
    type Result = Option<Value>;

    fn handle(&mut self, CompleteRead { key, side, found }: CompleteRead, ctx: &mut Self::Context) -> Option<Value> {
        self.update_prefixes();
        let value = self.core.read(self.shared.env.now(), &key, side, found);
        self.pump(ctx);
        value
    }
}

impl Handler<RuntimeReloaded> for Mirror {
    type Result = ();

    fn handle(&mut self, _: RuntimeReloaded, ctx: &mut Self::Context) {
        let runtime = self.shared.runtime.load().multi_settings();
        if let Some(runtime) = runtime {
            self.load_runtime(runtime, ctx);
        }
    }
}

impl Handler<RuntimeRejected> for Mirror {
    type Result = ();

    fn handle(&mut self, RuntimeRejected { reason }: RuntimeRejected, ctx: &mut Self::Context) {
        self.input(Input::RuntimeInvalid(reason), ctx);
    }
}

impl Handler<GuidedSettings> for Mirror {
    type Result = ();

    fn handle(&mut self, GuidedSettings(settings): GuidedSettings, ctx: &mut Self::Context) {
        self.core.set_guided(settings.guided);
        self.core.set_retired(settings.retired);
        self.load_runtime(settings.runtime, ctx);
    }
}

impl Handler<CompareStores> for Mirror {
    type Result = Deferred<ParityResult>;

    fn handle(&mut self, CompareStores { all_keys }: CompareStores, ctx: &mut Self::Context) -> Self::Result {
        let (id, answer) = self.parity.register();
        self.wants_all_keys.extend(all_keys.then_some(id));
        self.input(Input::ParityRequested { id }, ctx);
        self.parity.remove_abandoned();
        answer
    }
}

impl Handler<RestoreNow> for Mirror {
    type Result = ();

    fn handle(&mut self, _: RestoreNow, ctx: &mut Self::Context) {
        self.input(Input::RestoreRequested, ctx);
    }
}

impl Handler<OverrideGates> for Mirror {
    type Result = Result<Vec<String>, String>;

    fn handle(&mut self, OverrideGates(reasons): OverrideGates, ctx: &mut Self::Context) -> Self::Result {
        let blocked_by = self.core.override_gates(self.shared.env.now(), reasons);
        self.pump(ctx);
        blocked_by
    }
}

impl Handler<Resolved> for Mirror {
    type Result = ();

    fn handle(&mut self, _: Resolved, ctx: &mut Self::Context) {
        self.input(Input::Resolved, ctx);
    }
}

impl Handler<ReserveRequests> for Mirror {
    type Result = MessageResult<ReserveRequests>;

    fn handle(&mut self, ReserveRequests { side, requests }: ReserveRequests, _: &mut Self::Context) -> Self::Result {
        MessageResult(self.core.reserve_requests(side, requests as usize, self.shared.env.now()))
    }
}

impl Handler<PlanDeparture> for Mirror {
    type Result = Result<Value, String>;

    fn handle(&mut self, PlanDeparture { node, stored }: PlanDeparture, _: &mut Self::Context) -> Self::Result {
        self.core.change_declaring_gone(&node, stored.as_ref(), self.shared.env.now())
    }
}

impl Handler<Drain> for Mirror {
    type Result = ();

    fn handle(&mut self, Drain(drain): Drain, ctx: &mut Self::Context) {
        self.input(Input::Shutdown { drain }, ctx);
    }
}

#[cfg(test)]
mod tests;
