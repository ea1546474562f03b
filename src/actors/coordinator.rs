//! The guide actor, which coordinates guided migrations. It drives the core's `Coordinator` and performs its reads and
//! writes.
//!
//! Settings from the runtime file pass through this actor on their way to the mirror actor. During a guided migration,
//! the leader's decisions select the primary store instead, and a runtime file that disagrees is reported as a problem.

mod announce;
pub(crate) mod gates;
mod leader;
pub(crate) mod shared;

use std::sync::Arc;
use std::time::Duration;

use actix::{
    Actor, ActorContext, ActorFutureExt, AsyncContext, Context, Handler, StreamHandler, Supervised, WrapFuture,
};
use annulus_core::guide::{Adopted, Chain};
use annulus_core::kv::KeyChange;
use annulus_core::migration::gate_table::DISKS;
use annulus_core::swim::Member;

use self::gates::CHECK_INTERVAL;
use self::shared::GuideShared;
use crate::actors::diagnostics::problem_code::ProblemCode;
use crate::actors::diagnostics::problems::Severity;
use crate::actors::protocol::{GuidedSettings, RuntimeReloaded, SetGoal, drillable};
use crate::actors::supervision::ask::{Deferred, deferred};

/// Interval between cleanups of acknowledgements left by nodes that are gone.
const CLEANUP_INTERVAL: Duration = Duration::from_secs(60);

/// Timeout for reading the decisions from the stores at startup. A dead seed can delay the first join this long.
const INITIAL_READ_TIMEOUT: Duration = Duration::from_secs(15);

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
    fn handle_chain(&mut self, chain: &Chain, ctx: &mut Context<Self>) {
        let adopted = self.shared.state.lock().adopt(chain, self.shared.env.now());
        let Some(Adopted { persisted: memory, last_settings }) = adopted else { return };
        let id = &memory.id;
        let epoch = &memory.epoch;
        tracing::info!(target: "annulus::migration", epoch = id.number, stage = %epoch.stage, goal = %epoch.goal,
            issuer = epoch.issuer.as_str(), reason = epoch.reason.as_str(), "new migration decision");
        // Persist the decision before acting on it or acknowledging it.
        let shared = self.shared.clone();
        let saved = self.shared.env.spawn_blocking(move || shared.save(&memory));
        ctx.wait(saved.into_actor(self).map(move |_, this, ctx| {
            if let Some(settings) = last_settings {
                this.shared.mirror_actor.do_send(GuidedSettings(settings));
            }
            this.apply();
            this.tick(ctx);
            let shared = this.shared.clone();
            ctx.spawn(async move { shared.store_decisions().await }.into_actor(this));
        }));
    }

    /// Sends the mirror its settings: those of the current decision, or else those of the runtime file. Called
    /// repeatedly, so that a restarted mirror receives them too.
    fn apply(&self) {
        let state = self.shared.state.lock();
        let settings = state.settings();
        if let Some(propagation) = self.shared.mirror.propagation.as_ref() {
            let is_migrating = settings.is_some_and(|settings| settings.guided && !settings.retired);
            // An observer acknowledges no decision, so it needs no beacons.
            let wanted = (is_migrating && !self.shared.is_observer()).then_some(self.shared.beacon_interval);
            propagation.set_migration_interval(wanted, may_lack_beacons(&self.shared.members.load().list));
        }
        if let Some(settings) = settings {
            self.report_overruled(state.overrules_file());
            self.shared.mirror_actor.do_send(GuidedSettings(settings));
        }
    }

    fn report_overruled(&self, is_overruled: bool) {
        if !is_overruled {
            return self.shared.events.clear(ProblemCode::RuntimeFileOverruled, "");
        }
        let text = "multi_kv_config in the runtime file conflicts with the guided migration and is ignored until the \
             migration ends. Do not edit the file during the migration. To make the file apply again, cancel the \
             migration with `annulus migrate abort`";
        self.shared.events.raise(ProblemCode::RuntimeFileOverruled, "", Severity::Warning, text);
    }

    /// Publishes this node's acknowledgement if it changed, and runs the next leader step if this node leads.
    fn tick(&mut self, ctx: &mut Context<Self>) {
        let now = self.shared.env.instant();
        self.shared.state.lock().observe(&self.shared.members.load().list, now);
        self.apply();
        if self.shared.is_observer() {
            return;
        }
        if self.update_ack() {
            let shared = self.shared.clone();
            ctx.spawn(async move { shared.write_ack().await }.into_actor(self));
        }
        if !self.leading && self.shared.state.lock().leads() {
            self.leading = true;
            let work = leader::advance(self.shared.clone());
            ctx.spawn(work.into_actor(self).map(|decided, this, ctx| {
                this.leading = false;
                if let Some(chain) = decided {
                    this.handle_chain(&chain, ctx);
                }
            }));
        }
    }

    /// Updates this node's acknowledgement, which reports its migration stage and closed gates to the leader. Returns
    /// whether it changed.
    fn update_ack(&self) -> bool {
        let mut state = self.shared.state.lock();
        let status = self.shared.mirror.status.load();
        if !state.acknowledges(&status) {
            return false;
        }
        let GuideShared { own, members, mirror, .. } = &*self.shared;
        let rings = self.shared.rings();
        let mut besides = gates::closed_gates(own, rings, &members.load(), mirror, state.follower().is_canary(own));
        besides.extend(gates::disk_objection(&self.shared, &state).map(|objection| (DISKS, objection)));
        state.set_comparison(*mirror.progress.borrow());
        state.acknowledge(&status, &besides, self.shared.env.now())
    }
}

/// Returns whether a live member runs another program, which takes no part in the beacons of a guided migration.
fn may_lack_beacons(members: &[Arc<Member>]) -> bool {
    members.iter().any(|one| one.is_live() && !one.reads_own_types())
}

impl Actor for Guide {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        for store in self.shared.stores() {
            ctx.add_stream(store.watch_key(&self.shared.key));
        }
        ctx.add_stream(self.shared.gossip_store.watch_key(&self.shared.own_ack_key()));
        let shared = self.shared.clone();
        let look = async move { shared.read_decisions(INITIAL_READ_TIMEOUT).await };
        ctx.spawn(look.into_actor(self).map(|found, this, ctx| {
            // If a store has not responded yet, its watch delivers the decisions later.
            this.shared.state.lock().set_loaded();
            found.into_iter().for_each(|chain| this.handle_chain(&chain, ctx));
            this.apply();
            // Write the known decisions to gossip again, because this node's disk may hold the only remaining copy.
            let shared = this.shared.clone();
            ctx.spawn(async move { shared.gossip_decisions().await }.into_actor(this));
        }));
        ctx.run_interval(CHECK_INTERVAL, Self::tick);
        ctx.run_interval(CLEANUP_INTERVAL, |this, ctx| {
            let shared = this.shared.clone();
            ctx.spawn(
                async move {
                    shared.remove_stale_acks().await;
                    shared.store_decisions().await;
                }
                .into_actor(this),
            );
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
            // Another node considered this node gone and deleted its acknowledgement. The next tick rewrites it.
            self.shared.state.lock().ack_lost();
        }
        if let Some(chain) = change.entry.as_ref().and_then(|entry| self.shared.chain_in(&entry.value)) {
            self.handle_chain(&chain, ctx);
        }
    }

    fn finished(&mut self, ctx: &mut Self::Context) {
        tracing::error!("the watch on migration decisions ended; restarting the guide actor");
        ctx.stop();
    }
}

/// Loads the settings of the runtime file.
impl Handler<RuntimeReloaded> for Guide {
    type Result = ();

    fn handle(&mut self, _: RuntimeReloaded, _: &mut Self::Context) {
        let Some(file) = self.shared.mirror.runtime.load().multi_settings() else { return };
        self.shared.state.lock().set_file(file);
        self.apply();
    }
}

impl Handler<SetGoal> for Guide {
    type Result = Deferred<Result<(), String>>;

    fn handle(&mut self, request: SetGoal, ctx: &mut Self::Context) -> Self::Result {
        let (answer, deferred) = deferred();
        let work = leader::begin(self.shared.clone(), request);
        ctx.spawn(work.into_actor(self).map(|decided, this, ctx| {
            let decided = decided.map(|chain| this.handle_chain(&chain, ctx));
            let _ = answer.send(decided);
        }));
        deferred
    }
}
