//! Delivers [`StopShard`], and freezes the actor as soon as its response completes.
//!
//! actix would otherwise go on to the timers and messages that are due, in the same poll. Their changes would be
//! missing from the state that was saved, or would be repeated by the next owner.

use std::future::pending;

use actix::dev::{Envelope, EnvelopeProxy, MessageResponse};
use actix::{Actor, ActorFutureExt as _, AsyncContext as _, Context, Handler, ResponseActFuture, fut};
use annulus_core::sharding::StopReason;
use futures_util::FutureExt as _;
use futures_util::future::Shared;
use tokio::sync::oneshot;
use tokio::task::coop::{Unconstrained, unconstrained};

use super::StopShard;
use super::host::ShardHost;
use crate::actors::downcast::take;
use crate::actors::pump::Running;

/// The response to [`StopShard`]. It is ready once it was sent, even if the task has used up tokio's budget.
pub(super) type Reply = Shared<Unconstrained<oneshot::Receiver<()>>>;

/// Queues [`StopShard`] behind the actor's other messages.
pub(super) fn send<A>(actor: &Running<A, ShardHost>, reason: StopReason) -> Reply
where
    A: Actor<Context = Context<A>> + Handler<StopShard>,
{
    let (sender, receiver) = oneshot::channel();
    let reply = unconstrained(receiver).shared();
    actor.enqueue(Envelope::with_proxy(Box::new(Stop { reason, sender: Some(sender), reply: reply.clone() })));
    reply
}

struct Stop {
    reason: StopReason,
    sender: Option<oneshot::Sender<()>>,
    reply: Reply,
}

impl<A: Actor<Context = Context<A>> + Handler<StopShard>> EnvelopeProxy<A> for Stop {
    fn handle(&mut self, actor: &mut A, context: &mut Context<A>) {
        let message = StopShard { reason: self.reason.clone() };
        let mut response = Some(Handler::handle(actor, message, context));
        if let Some(future) = take::<ResponseActFuture<A, ()>>(&mut response) {
            let future: ResponseActFuture<A, ()> = Box::pin(future.map(|(), _, context| freeze::<A>(context)));
            MessageResponse::<A, StopShard>::handle(future, context, self.sender.take());
        } else if let Some(response) = response {
            // actix runs the latest wait first, so this one directly follows an immediate or atomic response.
            let reply = self.reply.clone();
            context.wait(fut::wrap_future::<_, A>(async {}).map(|(), _, context| freeze_after::<A>(reply, context)));
            response.handle(context, self.sender.take());
        }
    }
}

/// Unlike stopping the context, this cannot be refused by `Actor::stopping`.
fn freeze<A: Actor<Context = Context<A>>>(context: &mut Context<A>) {
    context.wait(fut::wrap_future(pending::<()>()));
}

/// Freezes the actor now if the response is complete, and otherwise when it is.
fn freeze_after<A: Actor<Context = Context<A>>>(reply: Reply, context: &mut Context<A>) {
    if reply.clone().now_or_never().is_some() {
        return freeze::<A>(context);
    }
    // The future inside an `ActorResponse` is private. When it ends, actix continues with the last one in its list.
    context.spawn(fut::wrap_future::<_, A>(reply).map(|_, _, context| freeze::<A>(context)));
}
