//! Passes a message to an actix handler, and collects its response.

use actix::dev::MessageResponse;
use actix::{
    Actor, AsyncContext as _, AtomicResponse, Context, Handler, MessageResult, ResponseActFuture, ResponseFuture, fut,
};
use futures_util::FutureExt as _;
use tokio::sync::oneshot::{self, error::TryRecvError};
use tracing::Span;

use super::handler::{Outcome, ShardMessage, Target};
use super::scope::{Handling, Scope, Scoped};
use crate::actors::downcast::take;

pub(crate) fn call_actor<A, M>(target: Target<'_>, message: M) -> Option<Outcome<M::Result>>
where
    A: Actor<Context = Context<A>> + Handler<M>,
    M: ShardMessage,
{
    let Target::Actor(actor, context) = target else { return None };
    let actor = actor.downcast_mut::<A>()?;
    let context = context.downcast_mut::<Context<A>>()?;
    let mut response = Some(Handler::handle(actor, message, context));
    // A response that already is the result needs no channel.
    if let Some(result) = take::<M::Result>(&mut response).or_else(|| Some(take::<MessageResult<M>>(&mut response)?.0))
    {
        return Some(Outcome::Ready(result));
    }
    let (sender, mut result) = oneshot::channel();
    start_response::<A, M>(response, context, sender);
    match result.try_recv() {
        Err(TryRecvError::Empty) => Some(Outcome::Pending(result.map(Result::ok).boxed())),
        finished => finished.ok().map(Outcome::Ready),
    }
}

/// Passes a response to actix, so that its future runs in the scope of the current message.
fn start_response<A, M>(
    mut response: Option<<A as Handler<M>>::Result>,
    context: &mut Context<A>,
    sender: oneshot::Sender<M::Result>,
) where
    A: Actor<Context = Context<A>> + Handler<M>,
    M: ShardMessage,
{
    let handling = Handling::current();
    if let Some(future) = take::<ResponseActFuture<A, M::Result>>(&mut response) {
        let future: ResponseActFuture<A, M::Result> = Box::pin(Scoped::new(future));
        MessageResponse::<A, M>::handle(future, context, Some(sender));
    } else if let Some(future) = take::<ResponseFuture<M::Result>>(&mut response) {
        // This future runs in a task of its own, so its panic must not be recorded as the actor's.
        Handling { name: None, ..handling }.set();
        let future: ResponseFuture<M::Result> = Box::pin(Scoped::new(future));
        MessageResponse::<A, M>::handle(future, context, Some(sender));
    } else if let Some(atomic) = take::<AtomicResponse<A, M::Result>>(&mut response) {
        // The future inside is private, so two more waits enclose it. actix runs the latest wait first.
        context.wait(fut::wrap_future(async {
            Handling::default().set();
            Scope::set_span(Span::none());
        }));
        MessageResponse::<A, M>::handle(atomic, context, Some(sender));
        let span = Span::current();
        context.wait(fut::wrap_future(async move {
            Handling { is_exclusive: true, ..handling }.set();
            Scope::set_span(span);
        }));
    } else if let Some(response) = response {
        MessageResponse::<A, M>::handle(response, context, Some(sender));
    }
}
