//! Runs one actix actor per shard.

use std::fmt::Display;
use std::rc::Rc;

use actix::dev::ContextFut;
use actix::{Actor, ActorContext as _, Addr, Context, Handler, MailboxError, Message};
use annulus_core::sharding::StopReason;
use futures_util::future::LocalBoxFuture;

use super::builder::checked;
use super::{OwnedShard, Sharding, ShardingBuilder, ShardingError};
use crate::actors::sharding::run::Ticket;
use crate::task;

/// The message that a shard's actor receives before it is stopped, after the shard's requests have finished.
///
/// Save the shard's state in the handler. Return an `AtomicResponse` to do so asynchronously: the shard is released when
/// the response completes. The message is not sent if the shard is [lost](StopReason::Lost).
///
/// Avoid `ResponseFuture` and spawned tasks in all of the actor's handlers. They run outside the actor, so they are not
/// cancelled with it and can write after the next owner has started.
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
        let (router, driver) = self.register(true)?;
        let load = Rc::new(load);
        task::spawn_local(driver.drive(move |ticket| {
            let load = load.clone();
            task::spawn_local(async move {
                let mut reply = None;
                let work = async {
                    let loaded = load(OwnedShard(ticket.run.clone())).await;
                    run_actor(&ticket, loaded.map_err(|error| format!("failed to load: {error}"))?, &mut reply).await
                };
                let clean = ticket.supervise(work).await;
                // If the actor handles `StopShard` with a future that runs outside the actor, cancelling the actor does
                // not cancel that future. Wait for it before reporting that the shard has ended.
                if let Some(reply) = reply {
                    let _ = reply.await;
                }
                ticket.finish(clean);
            });
        }));
        checked(router).await.map(Sharding::new)
    }
}

/// The unfinished response to [`StopShard`].
type Reply = Option<LocalBoxFuture<'static, Result<(), MailboxError>>>;

/// Runs the actor inside the shard's task, so that cancelling the task also ends the actor.
async fn run_actor<A>(ticket: &Ticket, actor: A, reply: &mut Reply) -> Result<(), String>
where
    A: Actor<Context = Context<A>> + Handler<StopShard>,
{
    let mut actor = Running(Context::new().into_future(actor));
    let address = actor.0.address();
    ticket.serve(address.clone());
    let stop = async {
        let reason = ticket.run.stopping().await;
        let stopped = reply.insert(Box::pin(address.send(StopShard { reason }))).await;
        *reply = None;
        stopped
    };
    let mut stop = std::pin::pin!(stop);
    let stopped = tokio::select! {
        biased;
        stopped = &mut stop => Some(stopped),
        // The actor may have stopped itself in its handler for `StopShard`.
        () = &mut actor.0 => futures_util::FutureExt::now_or_never(&mut stop),
    };
    stopped.and_then(Result::ok).ok_or_else(|| "the actor stopped by itself".to_owned())
}

/// An actor with its context. Dropping it stops the actor.
struct Running<A: Actor<Context = Context<A>>>(ContextFut<A, Context<A>>);

impl<A: Actor<Context = Context<A>>> Drop for Running<A> {
    fn drop(&mut self) {
        // Dropping the context polls the actor once more, and a second panic would abort the process.
        if std::thread::panicking() {
            self.0.ctx().terminate();
        }
    }
}
