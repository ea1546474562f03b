//! The `sharding` actor, which runs the [`ShardMachine`](annulus_core::sharding::ShardMachine) of every shard table.
//!
//! The actor starts with the node's first table. Each table's state machine and pending inputs live in its [`Table`],
//! and store requests run as separate tasks, so a restart of the actor loses nothing.

mod epoch_file;
mod feed;
#[cfg(feature = "messages")]
pub(crate) mod messages;
mod meter;
mod orders;
pub(crate) mod registry;
pub(crate) mod run;
mod store;
pub(crate) mod table;

use std::sync::Arc;

use actix::{Actor, AsyncContext, Context, StreamHandler, Supervised};
use annulus_core::sharding::{LOSS_REPORTED_FOR, Output, StopReason, Summary};
use futures_util::stream;

use self::registry::Registry;
use self::table::Table;
use super::diagnostics::problems::Severity;
use super::protocol::drillable;
use super::supervision::timer::CoreTimer;
use crate::actors::diagnostics::problem_code::ProblemCode;
use crate::task;

/// The sharding actor.
pub(crate) struct Sharder {
    registry: Arc<Registry>,
    timer: CoreTimer,
}

impl Sharder {
    pub(crate) fn new(registry: Arc<Registry>) -> Self {
        Self { registry, timer: CoreTimer::default() }
    }

    fn run(&mut self, ctx: &mut Context<Self>) {
        let wait = self.registry.tables().iter().map(|table| self.run_table(table)).min();
        self.timer.arm(wait.map(|wait| self.registry.env.instant() + wait), ctx, |actor, ctx| {
            actor.timer.fired();
            actor.run(ctx);
        });
    }

    /// Runs a table's state machine if it has inputs or its deadline has passed. Returns the time until its next
    /// deadline.
    fn run_table(&self, table: &Arc<Table>) -> std::time::Duration {
        if table.begin_feed() {
            task::spawn(feed::run(self.registry.clone(), table.clone()));
        }
        let mut machine = table.machine.lock();
        let wait = table.time_to_step(&machine);
        if !wait.is_zero() {
            return wait;
        }

        // Take the inputs before reading the clock, so that no store response gets a timestamp earlier than its
        // arrival.
        let inputs = table.take_inputs();
        let now = table.clock.now();
        inputs.into_iter().for_each(|input| machine.handle(now, input));
        machine.observe(now, |shard| table.sample(shard));
        machine.observe_backlogs(|shard| table.backlog(shard));
        machine.step(now);
        let outputs: Vec<_> = std::iter::from_fn(|| machine.poll_output()).collect();
        let summary = machine.summary();
        let deadline = machine.next_deadline();
        drop(machine);
        outputs.into_iter().for_each(|output| self.perform(table, output));
        self.report(table, summary);
        deadline.saturating_sub(now)
    }

    fn perform(&self, table: &Arc<Table>, output: Output) {
        match output {
            Output::Start { shard, epoch, origin } => table.start(shard, epoch, origin),
            Output::Admit(shard, admission) => table.admit(shard, admission),
            #[cfg(feature = "messages")]
            Output::Favour(shard) => {
                if let Some(exchange) = table.messages.get() {
                    exchange.favour(shard);
                }
            }
            Output::Stop(shard, reason) => table.stop(shard, reason),
            Output::Cancel(shard) => {
                table.stop(shard, StopReason::Lost);
                #[cfg(feature = "messages")]
                if let Some(exchange) = table.messages.get() {
                    exchange.cancel(shard);
                }
            }
            Output::Hurry(shard) => table.hurry(shard),
            #[cfg(feature = "messages")]
            Output::Probe(endpoint) => {
                task::spawn(messages::probe::run(table.clone(), endpoint));
            }
            #[cfg(not(feature = "messages"))]
            Output::Favour(_) | Output::Probe(_) => {}
            Output::LeaseUntil(until) => table.clock.extend_lease(until),
            Output::Publish(change) => drop(task::spawn(store::publish(self.registry.clone(), table.clone(), change))),
            Output::Store(request) => drop(task::spawn(store::request(table.clone(), request))),
            Output::Ordered(number, outcome) => table.orders.finish(number, outcome),
            Output::Table(owners) => {
                table.owners.store(owners);
                table.changed.send_replace(());
            }
            Output::Losses(losses) => {
                let text = format!("shard table {}: {losses}", table.name);
                let code = ProblemCode::ShardStateLost;
                table.problems.raise_for(LOSS_REPORTED_FOR, code, &table.subject, Severity::Warning, text);
            }
            Output::Planned { shard, from, to, reason } => {
                tracing::info!(table = %table.name, shard, from = %from.id, to = %to.id, reason,
                    "moving a shard for load");
            }
            Output::CalledOff(shard, reason) => {
                tracing::info!(table = %table.name, shard, reason, "called off a move for load");
            }
            Output::Event(event) => drop(table.events.send(event)),
        }
    }

    fn report(&self, table: &Table, summary: Summary) {
        let events = &self.registry.events;
        let refusal = summary.refusal.as_ref().filter(|_| summary.left.is_none());
        for (code, text) in [
            // This one outlasts a failed start, so that the rollout stops even if the application continues.
            (ProblemCode::LeaseStoreRefused, summary.refusal.as_ref().filter(|_| summary.wrong_store)),
            (ProblemCode::ShardingRefused, refusal),
            (ProblemCode::ShardingDegraded, summary.problem.as_ref()),
            (ProblemCode::ShardStuck, summary.stuck.as_ref()),
        ] {
            match text {
                Some(text) => {
                    events.raise(
                        code,
                        &table.subject,
                        if code == ProblemCode::LeaseStoreRefused { Severity::NotReady } else { Severity::Warning },
                        format!("shard table {}: {text}", table.name),
                    );
                }
                None => events.clear(code, &table.subject),
            }
        }
        if summary.created_table && !table.summary.borrow().created_table {
            tracing::warn!(table = %table.name,
                "created a new lease table; if this shard table has run before, check that its epochs did not fall");
        }
        if *table.summary.borrow() != summary {
            table.summary.send_replace(summary);
            table.changed.send_replace(());
        }
    }
}

impl Actor for Sharder {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        ctx.add_stream(stream::unfold(self.registry.wake.clone(), |wake| async move {
            wake.notified().await;
            Some((Wake, wake))
        }));
        self.run(ctx);
    }
}

impl Supervised for Sharder {
    fn restarting(&mut self, _: &mut Self::Context) {
        self.timer = CoreTimer::default();
    }
}

drillable!(Sharder);

/// A table has new inputs.
struct Wake;

impl StreamHandler<Wake> for Sharder {
    fn handle(&mut self, _: Wake, ctx: &mut Self::Context) {
        self.run(ctx);
    }
}
