//! The heartbeat actor: maintains this node's instance in a ring, from registration until it leaves. There is one per
//! joined ring.

pub(crate) mod files;
pub(crate) mod hand_over;
pub(crate) mod instance_options;
pub(crate) mod range_change;
pub(crate) mod read_only;
pub(crate) mod reports;
pub(crate) mod shared;
mod tokens_file;
mod write;

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use actix::{Actor, ActorFutureExt, AsyncContext, Context, Handler, Supervised, WrapFuture};
use annulus_core::backoff::Backoff;
use annulus_core::ring::InstanceState;
use annulus_core::ring::lifecycle::{Action, Edit, GossipView, Input, Lifecycle, Output};
use annulus_core::swim::Member;
use rand::SeedableRng;
use rand::rngs::SmallRng;

use self::hand_over::HandOverReason;
use self::read_only::Flag;
use self::shared::{HeartbeatShared, OwnInstance};
use crate::actors::diagnostics::events::NodeEvent;
use crate::actors::diagnostics::problem_code::ProblemCode;
use crate::actors::protocol::{RefreshHealth, RingObserved, SetReadOnly, Shutdown, drillable};
use crate::actors::supervision::timer::CoreTimer;

/// The error of a write that timed out before the first join ended.
const AWAITS_SEEDS: &str = "the node is still waiting for a seed to respond (memberlist.join_members)";

/// Backoff after a failure to save the tokens.
const SAVE_BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(60));

/// Delay after a failure to save the read-only flag.
const FLAG_RETRY_DELAY: Duration = Duration::from_secs(5);

pub(crate) struct Heartbeat {
    shared: Arc<HeartbeatShared>,
    lifecycle: Lifecycle,
    timer: CoreTimer,
    heartbeats: u64,
    last_error: Option<String>,
    /// Backoff for saving the tokens; `None` while no save is in progress.
    saving: Option<Backoff>,
    /// Whether the read-only flag is being saved.
    saving_flag: bool,
    /// When to save the read-only flag again after a failure.
    save_flag_at: Option<Instant>,
    /// Start time of the pending write.
    writing: Option<Instant>,
    /// The time since which the store has been rejecting this node's writes.
    refused: Option<Instant>,
    /// The last time that a write was held back because the primary store was not known yet.
    held: Option<Instant>,
    /// Whether the health clock, which stops during a store outage, was stopped at the last check.
    stopped: bool,
    /// Start time of the final hand-over, while the instance is leaving.
    hand_over_started: Option<Instant>,
}

impl Heartbeat {
    pub(crate) fn new(shared: Arc<HeartbeatShared>) -> Self {
        let config = shared.config.clone();
        let now = shared.env.now();
        let rng = SmallRng::from_rng(&mut shared.env.rng());
        let durable = shared.durable.lock().clone();
        let lifecycle = match durable {
            Some(durable) => Lifecycle::resume(config, rng, now, durable),
            None => Lifecycle::new(config, rng, now),
        };
        let heartbeats = shared.own.load().heartbeats;
        Self {
            shared,
            lifecycle,
            timer: CoreTimer::default(),
            heartbeats,
            last_error: None,
            saving: None,
            saving_flag: false,
            save_flag_at: None,
            writing: None,
            refused: None,
            held: None,
            stopped: false,
            hand_over_started: None,
        }
    }

    fn input(&mut self, input: Input, ctx: &mut Context<Self>) {
        self.lifecycle.handle(self.shared.env.now(), input);
        self.pump(ctx);
    }

    fn pump(&mut self, ctx: &mut Context<Self>) {
        #[cfg(feature = "messages")]
        if let Some(reason) = self.shared.start_blocker() {
            let own = OwnInstance { not_ready: Some(reason), ..OwnInstance::clone(&self.shared.own.load()) };
            return self.shared.own.store(Arc::new(own));
        }
        while let Some(output) = self.lifecycle.poll_output() {
            match output {
                Output::Cas { id, edit } => self.write(id, *edit, ctx),
                Output::StateChanged { from, to } => {
                    if from == InstanceState::Joining {
                        reports::join_ended(&self.shared);
                    }
                    self.shared.events.publish(NodeEvent::InstanceState { ring: self.shared.ring.clone(), from, to });
                }
                Output::SaveTokens(tokens) => {
                    *self.shared.unsaved.lock() = Some(tokens);
                    self.save_tokens(ctx);
                }
                Output::Redrawn(given_up) => reports::tokens_regenerated(&self.shared, &given_up),
                Output::Rival { addr } => reports::entry_overwritten(&self.shared, &addr),
                Output::HandOver { id, leaving } => self.hand_over(id, leaving, ctx),
                Output::HandOverLate { proceeds } => {
                    self.record_hand_over(false);
                    if let Some(hand_overs) = &self.shared.hand_overs {
                        hand_overs.give_up(&self.shared, self.lifecycle.is_leaving(), proceeds);
                    }
                }
                Output::Ready => tracing::info!(ring = %self.shared.ring, "instance is ready"),
                Output::Finished => {
                    let error = self.last_error.as_deref().unwrap_or("the store did not respond in time");
                    let unwritten = self.lifecycle.unwritten().map(|what| format!("{what}: {error}"));
                    let unfinished = self.shared.hand_overs.as_ref().and_then(|hand_overs| hand_overs.unfinished());
                    let failures: Vec<_> = unfinished.into_iter().chain(unwritten).collect();
                    let result = if failures.is_empty() { Ok(()) } else { Err(failures.join("; ")) };
                    self.shared.finished.send_replace(Some(result));
                }
            }
        }
        *self.shared.durable.lock() = Some(self.lifecycle.durable());
        reports::id_taken(&self.shared, self.lifecycle.displaced_by());
        self.publish();
        self.save_read_only(ctx);
        self.set_timer(ctx);
    }

    /// Starts the hand-over of a join or a leave.
    fn hand_over(&mut self, id: u64, leaving: bool, ctx: &mut Context<Self>) {
        let Some(hand_overs) = self.shared.hand_overs.clone() else { return };
        self.hand_over_started = leaving.then(|| self.shared.env.instant());
        let reason = HandOverReason::of(&self.lifecycle, leaving);
        let shared = self.shared.clone();
        let work = async move { hand_overs.run(&shared, reason).await };
        ctx.spawn(work.into_actor(self).map(move |is_done, this, ctx| {
            if is_done {
                this.record_hand_over(true);
                this.input(Input::HandedOver(id), ctx);
            }
        }));
    }

    /// Records the duration of the final hand-over. `is_done` is false if it did not complete.
    fn record_hand_over(&mut self, is_done: bool) {
        if let Some(begun) = self.hand_over_started.take() {
            let took = self.shared.env.instant().saturating_duration_since(begun);
            self.shared.counts.hand_over_durations[usize::from(!is_done)].observe(took);
        }
    }

    fn publish(&self) {
        self.shared.own.store(Arc::new(OwnInstance {
            state: self.lifecycle.state(),
            tokens: self.lifecycle.tokens().len(),
            not_ready: self.lifecycle.not_ready_reason(self.shared.env.now()),
            heartbeats: self.heartbeats,
            last_error: self.last_error.clone(),
        }));
    }

    fn write(&mut self, id: u64, edit: Edit, ctx: &mut Context<Self>) {
        let forgets = matches!(edit.action, Action::Publish { forget: Some(_) });
        self.writing = Some(self.shared.env.instant());
        self.shared.counts.tried.fetch_add(1, Ordering::Relaxed);
        let work = write::write(self.shared.clone(), edit);
        ctx.spawn(work.into_actor(self).map(move |(result, findings), this, ctx| {
            this.writing = None;
            this.written(result.is_ok());
            let awaits_seeds = this.shared.awaits_seeds();
            let result = result.map_err(|error| if awaits_seeds { AWAITS_SEEDS.to_owned() } else { error.to_string() });
            match &result {
                Ok(_) => {
                    this.heartbeats += 1;
                    this.last_error = None;
                    reports::auto_forget(&this.shared, forgets, &findings);
                }
                Err(error) => {
                    tracing::warn!(ring = %this.shared.ring, %error,
                        "could not write this node's instance to the ring");
                    this.last_error = Some(error.clone());
                }
            }
            this.input(Input::CasDone { id, result, findings: Box::new(findings) }, ctx);
        }));
    }

    /// Records whether the store accepted a write, and informs the health clock.
    fn written(&mut self, taken: bool) {
        let now = self.shared.env.now();
        self.shared.view.health_clock().own_heartbeat(taken, now);
        if taken {
            self.refused = None;
        } else {
            self.refused.get_or_insert(now.mono);
        }
    }

    /// Checks whether the store accepts this node's heartbeats, and raises or clears the problem.
    fn check_writes(&mut self) {
        let timeout = self.shared.config.heartbeat_timeout;
        let now = self.shared.env.now();
        let lasts = |since: Option<Instant>, longer: Duration| {
            since.is_some_and(|since| now.mono.saturating_duration_since(since) > longer)
        };
        // Treat a write as rejected once it has been pending for a third of the heartbeat timeout.
        if lasts(self.writing, timeout / 3) {
            self.written(false);
        }
        let lost = self.shared.view.health_clock().is_lost();
        let stopped_for = self.shared.view.health_clock().stopped_for().filter(|_| !lost);
        let stopped = stopped_for.is_some();
        if std::mem::replace(&mut self.stopped, stopped) != stopped {
            self.shared.view.watcher.do_send(RefreshHealth);
        }
        if lost || !lasts(self.refused, timeout / 4) || self.lifecycle.is_finished() {
            return reports::clear_write_problems(&self.shared);
        }
        let status = self.shared.mirror.as_ref().map(|mirror| mirror.status.load_full());
        if let Some(status) = status.filter(|status| status.waiting_for_runtime) {
            // The write has not reached a store yet, so no store has rejected it.
            self.held = Some(now.mono);
            return reports::writes_held(&self.shared, &status);
        }
        if self.shared.awaits_seeds() {
            self.held = Some(now.mono);
        }
        if self.held.is_some() && !lasts(self.held, timeout / 4) {
            return reports::clear_write_problems(&self.shared);
        }
        let answer = self.last_error.as_deref().unwrap_or("no response");
        reports::writes_refused(&self.shared, answer, stopped_for);
    }

    /// Saves the tokens, retrying until it succeeds.
    fn save_tokens(&mut self, ctx: &mut Context<Self>) {
        let tokens = self.shared.unsaved.lock().clone();
        let (Some(path), Some(tokens), None) = (self.shared.tokens_file.clone(), tokens, self.saving) else { return };
        self.saving = Some(SAVE_BACKOFF);
        self.try_to_save(path, tokens, ctx);
    }

    fn try_to_save(&self, path: PathBuf, tokens: Vec<u32>, ctx: &mut Context<Self>) {
        let file = path.clone();
        let saved = tokens.clone();
        let work = self.shared.env.spawn_blocking(move || tokens_file::save(&file, &saved));
        ctx.spawn(work.into_actor(self).map(move |result, this, ctx| {
            let result = result.unwrap_or_else(|error| Err(std::io::Error::other(error)));
            reports::saved(&this.shared, &path, &result);
            let mut unsaved = this.shared.unsaved.lock();
            if result.is_ok() && unsaved.as_ref() == Some(&tokens) {
                *unsaved = None;
            }
            let rest = unsaved.clone();
            drop(unsaved);
            // Retry with the latest tokens, which may have changed in the meantime.
            let (Some(rest), Some(backoff)) = (rest, &mut this.saving) else {
                this.saving = None;
                return;
            };
            ctx.run_later(backoff.next_delay(), move |this, ctx| this.try_to_save(path, rest, ctx));
        }));
    }

    /// Saves the read-only flag if it has changed, or if a failed save is due to be retried.
    fn save_read_only(&mut self, ctx: &mut Context<Self>) {
        let Some(file) = self.shared.read_only_file.as_ref().filter(|_| !self.saving_flag) else { return };
        let flag = Flag::of(self.lifecycle.entry());
        let path = file.path.clone();
        let is_due = |at: Instant| self.shared.env.instant() >= at;
        let can_wait = {
            let saved = file.saved.borrow();
            saved.flag == flag && (saved.error.is_none() || !self.save_flag_at.is_none_or(is_due))
        };
        if can_wait {
            return;
        }
        self.saving_flag = true;
        let work = self.shared.env.spawn_blocking(move || read_only::save(&path, flag));
        ctx.spawn(work.into_actor(self).map(move |result, this, ctx| {
            let result = result.unwrap_or_else(|error| Err(std::io::Error::other(error)));
            if let Some(file) = &this.shared.read_only_file {
                file.record(flag, &result, &this.shared.events);
            }
            this.saving_flag = false;
            this.save_flag_at = Some(this.shared.env.instant() + FLAG_RETRY_DELAY);
            this.save_read_only(ctx);
        }));
    }

    /// Passes the node's view of gossip to the core, for auto-forget.
    fn update_gossip(&mut self) {
        let members = self.shared.members.as_ref().filter(|_| self.shared.config.auto_forget_unhealthy_periods > 0);
        let Some(members) = members.map(|members| members.load()) else { return };
        let status = |member: &Arc<Member>| Some((member.name.as_str().into(), members.status(member.name.as_str())?));
        let view = GossipView {
            members: members.list.iter().filter_map(status).collect(),
            holds_ring: self.shared.is_in_gossip(),
            misses_updates: self.shared.events.is_raised(ProblemCode::BroadcastsLost),
        };
        self.lifecycle.handle(self.shared.env.now(), Input::Gossip(view));
    }

    fn set_timer(&mut self, ctx: &mut Context<Self>) {
        self.timer.arm(self.lifecycle.next_deadline(), ctx, |this, ctx| {
            this.timer.fired();
            this.input(Input::Tick, ctx);
        });
    }
}

impl Actor for Heartbeat {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        // Readiness and heartbeat errors can change through the passage of time alone.
        ctx.run_interval(Duration::from_secs(1), |this, ctx| {
            this.update_gossip();
            this.check_writes();
            reports::tokens_held(&this.shared, this.lifecycle.tokens_lost_to());
            this.pump(ctx);
        });
        self.update_gossip();
        #[cfg(feature = "messages")]
        if self.shared.start_blocker().is_some() {
            ctx.spawn(self.shared.actors.clone().all_started().into_actor(self).map(|(), this, ctx| this.pump(ctx)));
        }
        self.save_tokens(ctx);
        self.pump(ctx);
    }
}

impl Supervised for Heartbeat {
    fn restarting(&mut self, _: &mut Self::Context) {
        *self = Self::new(self.shared.clone());
    }
}

drillable!(Heartbeat);

impl Handler<Shutdown> for Heartbeat {
    type Result = ();

    fn handle(&mut self, _: Shutdown, ctx: &mut Self::Context) {
        // An instance that has written nothing has nothing to undo.
        #[cfg(feature = "messages")]
        if self.shared.start_blocker().is_some() {
            self.shared.finished.send_replace(Some(Ok(())));
            return;
        }
        let unregisters = self.shared.unregisters.load(Ordering::Relaxed);
        #[cfg(feature = "messages")]
        let unregisters = unregisters && !self.shared.holds_rows.load(Ordering::Relaxed);
        self.input(Input::SetUnregister(unregisters), ctx);
        self.input(Input::Shutdown, ctx);
    }
}

impl Handler<SetReadOnly> for Heartbeat {
    type Result = ();

    fn handle(&mut self, SetReadOnly(read_only): SetReadOnly, ctx: &mut Self::Context) {
        self.input(Input::SetReadOnly(read_only), ctx);
    }
}

impl Handler<RingObserved> for Heartbeat {
    type Result = ();

    fn handle(&mut self, RingObserved(desc): RingObserved, ctx: &mut Self::Context) {
        self.input(Input::Observed { desc }, ctx);
    }
}
