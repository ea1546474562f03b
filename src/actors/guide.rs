//! The guide actor, which coordinates guided migrations by driving the `guide` core. It follows and acknowledges
//! decisions, and issues the next ones if this node is the leader.
//!
//! It sits between the runtime file and the mirror. During a guided migration, decisions select the primary store, and
//! a conflicting runtime file is reported as a problem.

mod company;
mod lead;
pub(crate) mod order;
pub(crate) mod shared;
pub(crate) mod sight;
mod tell;

use std::mem::discriminant;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use actix::{
    Actor, ActorContext, ActorFutureExt, AsyncContext, Context, Handler, StreamHandler, Supervised, WrapFuture,
};
use annulus_core::guide::{Ack, Chain, Stage};
use annulus_core::kv::KeyChange;
use annulus_core::migration::RuntimeMulti;

use self::shared::GuideShared;
use self::sight::PERIOD;
use super::ask::{Later, later};
use super::problems::Severity;
use super::protocol::{Aim, Runtime, drillable};

/// Interval between cleanups of acknowledgements left by nodes that are gone.
const TIDY: Duration = Duration::from_secs(60);

/// Timeout for reading the decisions from the stores at startup. A dead seed can delay the first join this long.
const FIRST_LOOK: Duration = Duration::from_secs(15);

pub(crate) struct Guide {
    shared: Arc<GuideShared>,
    /// Whether a leader step is in progress.
    leading: bool,
}

impl Guide {
    pub(crate) fn new(shared: Arc<GuideShared>) -> Self {
        Self { shared, leading: false }
    }

    /// Handles a chain of decisions received from either store.
    fn see(&mut self, chain: &Chain, ctx: &mut Context<Self>) {
        let Some((id, epoch)) = chain.latest() else { return };
        let (memory, back) = {
            let mut state = self.shared.state.lock();
            state.learn(chain, self.shared.env.now());
            let was_guided = state.looked && state.decided(&self.shared).is_some();
            if !state.follower.see(id, epoch) {
                return;
            }
            // The fleet rolled back before it was released. This node may have missed that step, and the runtime file
            // may not name a primary, so apply the final stage explicitly.
            let back = epoch.stage.runtime(epoch.from, epoch.to);
            (state.follower.memory().cloned(), Some(back).filter(|_| was_guided && epoch.is_released()))
        };
        tracing::info!(target: "annulus::migration", epoch = id.number, stage = %epoch.stage, goal = %epoch.goal,
            issuer = epoch.issuer.as_str(), reason = epoch.reason.as_str(), "new migration decision");
        // Persist the decision before acting on it or acknowledging it.
        let shared = self.shared.clone();
        let saved = self.shared.env.spawn_blocking(move || shared.save(memory.as_ref()));
        ctx.wait(saved.into_actor(self).map(move |_, this, ctx| {
            if let Some(back) = back {
                this.shared.mirror_actor.do_send(Runtime(Ok(back)));
            }
            this.apply();
            this.turn(ctx);
        }));
    }

    /// Sends the mirror its settings: those of the current decision, or else those of the runtime file. Called
    /// repeatedly, so that a restarted mirror receives them too.
    fn apply(&self) {
        let state = self.shared.state.lock();
        // Wait for the stores: the decision saved on disk may be obsolete.
        if !state.looked {
            return;
        }
        let decided = state.decided(&self.shared);
        self.shared.mirror.guided.store(decided.is_some(), Ordering::Relaxed);
        let is_given_up = decided.is_some_and(|(stage, _)| stage >= Stage::Sealed);
        self.shared.mirror.given_up.store(is_given_up, Ordering::Relaxed);
        if let Some(propagation) = self.shared.mirror.propagation.get() {
            let wanted = (decided.is_some() && !is_given_up).then_some(self.shared.beacon_interval);
            let members = self.shared.members.load();
            propagation.hurry(wanted, members.list.iter().any(|one| one.is_live() && !one.reads_own_types()));
        }
        let runtime = match (decided, state.plain) {
            (Some((_, decided)), plain) => {
                self.report_overruled(plain, decided);
                decided
            }
            (None, Some(plain)) => {
                self.shared.events.clear("runtime_file_overruled", "");
                plain
            }
            (None, None) if self.shared.has_file => return,
            (None, None) => RuntimeMulti::default(),
        };
        self.shared.mirror_actor.do_send(Runtime(Ok(runtime)));
    }

    fn report_overruled(&self, plain: Option<RuntimeMulti>, decided: RuntimeMulti) {
        let differs = |plain: &RuntimeMulti| {
            let other = |wanted: Option<bool>| wanted == Some(true);
            other(plain.primary.map(|primary| Some(primary) != decided.primary))
                || other(plain.mirror_enabled.map(|mirror| Some(mirror) != decided.mirror_enabled))
        };
        if !plain.as_ref().is_some_and(differs) {
            return self.shared.events.clear("runtime_file_overruled", "");
        }
        let text = "multi_kv_config in the runtime file conflicts with the guided migration and is ignored until the \
             migration ends. Do not edit the file during the migration. To make the file apply again, cancel the \
             migration with `annulus migrate abort`";
        self.shared.events.raise("runtime_file_overruled", "", Severity::Warning, text);
    }

    /// Publishes this node's acknowledgement if it changed, and runs the next leader step if this node leads.
    fn turn(&mut self, ctx: &mut Context<Self>) {
        let now = self.shared.env.instant();
        self.shared.state.lock().company.look(&self.shared.members.load().list, now);
        self.apply();
        if self.has_news() {
            let shared = self.shared.clone();
            ctx.spawn(async move { shared.answer().await }.into_actor(self));
        }
        if !self.leading && self.shared.state.lock().leads {
            self.leading = true;
            let work = lead::go_on(self.shared.clone());
            ctx.spawn(work.into_actor(self).map(|decided, this, ctx| {
                this.leading = false;
                if let Some(chain) = decided {
                    this.see(&chain, ctx);
                }
            }));
        }
    }

    /// Updates this node's acknowledgement and returns whether it changed. Figures inside blockers change constantly
    /// and are ignored.
    fn has_news(&self) -> bool {
        let mut state = self.shared.state.lock();
        let status = self.shared.mirror.status.load();
        if !state.looked || state.leaves || status.waiting_for_runtime {
            return false;
        }
        let GuideShared { own, rings, members, mirror, .. } = &*self.shared;
        let rings = rings.get().map(Vec::as_slice).unwrap_or_default();
        let besides = sight::closed(own, rings, &members.load(), mirror, state.follower.goes_first(own));
        let ack = Ack {
            leads: state.leads,
            version: env!("CARGO_PKG_VERSION").to_owned(),
            unix_ms: self.shared.env.now().unix_millis(),
            ..Ack::of(&state.follower, own, &status, &besides, self.shared.stores)
        };
        let says_the_same = |said: &Ack| {
            let newer = Ack { closed: said.closed.clone(), unix_ms: said.unix_ms, ..ack.clone() };
            let mut codes = said.closed.values().map(discriminant).zip(ack.closed.values().map(discriminant));
            *said == newer && said.closed.keys().eq(ack.closed.keys()) && codes.all(|(before, now)| before == now)
        };
        let is_news = !state.said.as_ref().is_some_and(says_the_same);
        if is_news {
            state.said = Some(ack);
        }
        is_news
    }
}

impl Actor for Guide {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        for side in &self.shared.sides {
            ctx.add_stream(side.watch_key(&self.shared.key));
        }
        ctx.add_stream(self.shared.sides[1].watch_key(&self.shared.own_answer()));
        let shared = self.shared.clone();
        let look = async move { shared.look(FIRST_LOOK).await };
        ctx.spawn(look.into_actor(self).map(|found, this, ctx| {
            // If a store has not responded yet, its watch delivers the decisions later.
            this.shared.state.lock().looked = true;
            found.into_iter().for_each(|chain| this.see(&chain, ctx));
            this.apply();
            // Republish decisions that may survive only on disk.
            let shared = this.shared.clone();
            ctx.spawn(async move { shared.remind().await }.into_actor(this));
        }));
        ctx.run_interval(PERIOD, Self::turn);
        ctx.run_interval(TIDY, |this, ctx| {
            let shared = this.shared.clone();
            ctx.spawn(async move { shared.tidy().await }.into_actor(this));
        });
    }
}

impl Supervised for Guide {
    fn restarting(&mut self, _: &mut Self::Context) {
        *self = Self::new(self.shared.clone());
    }
}

drillable!(Guide);

impl StreamHandler<KeyChange> for Guide {
    fn handle(&mut self, change: KeyChange, ctx: &mut Self::Context) {
        if change.entry.is_none() && *change.key != *self.shared.key {
            // Another node considered this one gone and deleted its acknowledgement. The next turn rewrites it.
            self.shared.state.lock().said = None;
        }
        if let Some(chain) = change.entry.as_ref().and_then(|entry| entry.value.downcast_ref::<Chain>()) {
            self.see(chain, ctx);
        }
    }

    fn finished(&mut self, ctx: &mut Self::Context) {
        tracing::error!("the watch on migration decisions ended; restarting the guide actor");
        ctx.stop();
    }
}

/// Receives the settings from the runtime file.
impl Handler<Runtime> for Guide {
    type Result = ();

    fn handle(&mut self, Runtime(runtime): Runtime, _: &mut Self::Context) {
        match runtime {
            Ok(plain) => {
                self.shared.state.lock().plain = Some(plain);
                self.apply();
            }
            Err(reason) => self.shared.mirror_actor.do_send(Runtime(Err(reason))),
        }
    }
}

impl Handler<Aim> for Guide {
    type Result = Later<Result<(), String>>;

    fn handle(&mut self, Aim(order): Aim, ctx: &mut Self::Context) -> Self::Result {
        let (answer, later) = later();
        let work = lead::begin(self.shared.clone(), order);
        ctx.spawn(work.into_actor(self).map(|decided, this, ctx| {
            let decided = decided.map(|chain| this.see(&chain, ctx));
            let _ = answer.send(decided);
        }));
        later
    }
}
