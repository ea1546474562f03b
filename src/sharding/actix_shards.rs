//! Runs one actix actor per shard.

mod host;
mod stop;
mod threads;

use std::fmt::{self, Display};
use std::marker::PhantomData;
use std::rc::Rc;
use std::sync::Arc;

use actix::{Actor, Addr, Context, Handler, Message};
use annulus_core::sharding::StopReason;
use futures_util::FutureExt as _;
use futures_util::future::LocalBoxFuture;

use self::host::ShardHost;
use self::stop::Reply;
use self::threads::Threads;
use super::builder::checked;
use super::{OwnedShard, Sharding, ShardingBuilder, ShardingError};
use crate::actors::pump::Running;
use crate::actors::sharding::run::Ticket;
use crate::actors::slice::when_woken;
use crate::task;

const MAX_THREADS: usize = 1024;

/// The message that a shard's actor receives before it is stopped, after the shard's requests have finished.
///
/// Save the shard's state in the handler. Return an `AtomicResponse` to do so asynchronously: the shard is released when
/// the response completes, and no timer, future or message of the actor runs after that. The message is not sent if the
/// shard is [lost](StopReason::Lost).
///
/// Avoid `ResponseFuture` and spawned tasks in all of the actor's handlers. They run outside the actor, so they are not
/// cancelled with it and can write after the next owner has started.
///
/// # Timers
///
/// With a response other than `AtomicResponse`, timers keep running while the handler awaits, and could flush data that
/// you have already handed over. A future that a timer has spawned is dropped at the stop, so flush with
/// `context.wait`, which delays `StopShard` until the write has ended.
///
/// After the response to `StopShard` completes, only `Actor::stopping`, `Actor::stopped` and `Drop` run. actix allows
/// two exceptions. A `context.wait` from inside an `AtomicResponse` is polled once. After an asynchronous
/// `ActorResponse`, futures that are due in the same poll can still run.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct StopShard {
    /// The reason for the stop, with the next owner if there is one.
    pub reason: StopReason,
}

impl Message for StopShard {
    type Result = ();
}

impl ShardingBuilder {
    /// Joins the table, and runs one actix actor for each shard that this node gets.
    ///
    /// `load` creates the actor, and requests wait until it has finished. If it fails, or the actor stops or panics, the
    /// shard starts again after a second. Repeated failures to load lengthen that delay to 30 s. The actors run on the
    /// calling thread.
    ///
    /// # Errors
    /// As [`ShardingBuilder::start`].
    ///
    /// # Panics
    /// Panics if called outside an actix system or a [`tokio::task::LocalSet`].
    pub async fn start_actors<A, E, F>(
        self,
        load: impl Fn(OwnedShard) -> F + 'static,
    ) -> Result<Sharding<Addr<A>>, ShardingError>
    where
        A: Actor<Context = Context<A>> + Handler<StopShard>,
        E: Display,
        F: Future<Output = Result<A, E>> + 'static,
    {
        let load = Rc::new(load);
        self.start_local(move |ticket, shard| {
            let load = load.clone();
            task::spawn_local(async move { run_shard(ticket, || load(shard)).await });
        })
        .await
    }

    /// Returns a builder for actors that run on several threads or receive messages from other nodes. `load` is as in
    /// [`ShardingBuilder::start_actors`].
    pub fn actors<A, E, F>(self, load: impl Fn(OwnedShard) -> F + Send + Sync + 'static) -> ActorsBuilder<A>
    where
        A: Actor<Context = Context<A>> + Handler<StopShard>,
        E: Display,
        F: Future<Output = Result<A, E>> + 'static,
    {
        let load = Arc::new(load);
        let run = move |ticket, shard| {
            let load = load.clone();
            async move { run_shard(ticket, || load(shard)).await }.boxed_local()
        };
        ActorsBuilder { table: self, run: Arc::new(run), threads: None, actor: PhantomData }
    }

    /// Joins the table from inside a `LocalSet`.
    #[cfg_attr(not(feature = "messages"), allow(unused_mut, reason = "only messages have a setting to change"))]
    async fn start_local<T>(
        mut self,
        spawn: impl FnMut(Ticket, OwnedShard) + 'static,
    ) -> Result<Sharding<T>, ShardingError> {
        #[cfg(feature = "messages")]
        {
            self.is_local = true;
        }
        let (router, driver) = self.register(true).await?;
        task::spawn_local(driver.drive(spawn));
        checked(router).await.map(Sharding::new)
    }
}

type RunShard = dyn Fn(Ticket, OwnedShard) -> LocalBoxFuture<'static, ()> + Send + Sync;

/// A builder for a table of actors, returned by [`ShardingBuilder::actors`].
#[must_use]
pub struct ActorsBuilder<A> {
    pub(super) table: ShardingBuilder,
    run: Arc<RunShard>,
    threads: Option<usize>,
    actor: PhantomData<fn() -> A>,
}

impl<A: Actor> ActorsBuilder<A> {
    /// Runs the actors on this many new threads, from 1 to 1,024, instead of the calling thread. A shard starts on the
    /// thread that has the fewest. The threads belong to no actix `System`. A test cluster starts none.
    pub fn threads(self, count: usize) -> Self {
        Self { threads: Some(count), ..self }
    }

    /// Joins the table, and runs one actor for each shard that this node gets.
    ///
    /// # Errors
    /// As [`ShardingBuilder::start`], and if a thread or the message port cannot be started.
    ///
    /// # Panics
    /// Panics if called outside an actix system or a [`tokio::task::LocalSet`].
    pub async fn start(self) -> Result<Sharding<Addr<A>>, ShardingError> {
        let Self { table, run, threads, .. } = self;
        let Some(count) = threads else {
            return table.start_local(move |ticket, shard| drop(task::spawn_local(run(ticket, shard)))).await;
        };
        let invalid = |reason| ShardingError::Invalid { table: table.name.clone(), setting: "threads", reason };
        if !(1..=MAX_THREADS).contains(&count) {
            return Err(invalid(format!("must be between 1 and {MAX_THREADS}, but is {count}")));
        }
        let threads = Threads::start(&table.ring.sharding().0.env, count, move |(ticket, shard)| run(ticket, shard))
            .map_err(|error| invalid(format!("could not be started: {error}")))?;
        table.start_local(move |ticket, shard| threads.spawn((ticket, shard))).await
    }
}

impl<A> fmt::Debug for ActorsBuilder<A> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ActorsBuilder")
            .field("table", &self.table)
            .field("threads", &self.threads)
            .finish_non_exhaustive()
    }
}

async fn run_shard<A, E, F>(ticket: Ticket, load: impl FnOnce() -> F)
where
    A: Actor<Context = Context<A>> + Handler<StopShard>,
    E: Display,
    F: Future<Output = Result<A, E>>,
{
    let mut reply = None;
    let work = async {
        let actor = load().await.map_err(|error| format!("failed to load: {error}"))?;
        run_actor(&ticket, actor, &mut reply).await
    };
    let clean = ticket.supervise(work).await;
    // If the actor handles `StopShard` with a future that runs outside the actor, cancelling the actor does not cancel
    // that future. Wait for it before reporting that the shard has ended.
    if let Some(reply) = reply {
        let _ = reply.await;
    }
    ticket.finish(clean);
}

/// Runs the actor inside the shard's task, so that cancelling the task also ends the actor.
async fn run_actor<A>(ticket: &Ticket, actor: A, reply: &mut Option<Reply>) -> Result<(), String>
where
    A: Actor<Context = Context<A>> + Handler<StopShard>,
{
    let stopped_early = || "the actor stopped by itself".to_owned();
    let (mut actor, address) = Running::new(ShardHost::new(ticket), actor);
    ticket.serve(address);
    let reason = tokio::select! {
        biased;
        reason = when_woken(ticket.run.stopping()) => reason,
        () = &mut actor => return Err(stopped_early()),
    };

    let reply = reply.insert(stop::send(&actor, reason));
    let stopped = tokio::select! {
        biased;
        stopped = reply.clone() => Some(stopped),
        // The actor may have stopped itself in its handler for `StopShard`.
        () = &mut actor => reply.clone().now_or_never(),
    };
    stopped.and_then(Result::ok).ok_or_else(stopped_early)
}
