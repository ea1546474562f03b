//! Feeds an actor its messages in slices.
//!
//! actix polls a mailbox until it is empty, so a busy actor would starve its thread. The actor's context therefore gets
//! a mailbox that stays empty, while all of its addresses lead to a channel that the [`Pump`] reads.

use std::any::Any;
use std::cell::RefCell;
use std::collections::VecDeque;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{self, Poll};

use actix::dev::channel::{AddressReceiver, channel};
use actix::dev::{AsyncContextParts as _, ContextFut, ContextParts, Envelope, EnvelopeProxy as _};
use actix::{Actor, ActorContext as _, ActorFuture, Addr, AsyncContext as _, Context, fut};
use futures_util::{FutureExt as _, StreamExt as _};

#[cfg(feature = "messages")]
use crate::actors::sharding::messages::{handler::Target, inbox::Inbox, scope::Scope};
use crate::actors::sharding::run::{Run, Ticket};
use crate::actors::sharding::slice::Slice;

/// An actor with its context. The future completes when the actor stops, and dropping it stops the actor.
pub(super) struct Running<A: Actor<Context = Context<A>>> {
    actor: ContextFut<A, Context<A>>,
    shared: Rc<RefCell<Shared<A>>>,
    #[cfg(feature = "messages")]
    scope: Option<Scope>,
}

struct Shared<A: Actor> {
    envelopes: AddressReceiver<A>,
    /// These come before the messages in `envelopes`.
    queued: VecDeque<Envelope<A>>,
    /// Alternates, so that neither source of messages starves the other.
    is_inbox_turn: bool,
    run: Arc<Run>,
    slice: Slice,
    /// Whether the actor was ready for another message at the end of this poll.
    is_receptive: bool,
    #[cfg(feature = "messages")]
    inbox: Option<Inbox>,
}

impl<A: Actor<Context = Context<A>>> Running<A> {
    pub(super) fn new(ticket: &Ticket, actor: A) -> (Self, Addr<A>) {
        let mut context = Context::<A>::new();
        let (sender, envelopes) = channel(context.parts().capacity());
        *context.parts() = ContextParts::new(envelopes.sender_producer());
        let shared = Rc::new(RefCell::new(Shared {
            envelopes,
            queued: VecDeque::new(),
            is_inbox_turn: false,
            run: ticket.run.clone(),
            slice: Slice::new(&ticket.run),
            is_receptive: false,
            #[cfg(feature = "messages")]
            inbox: Inbox::open(ticket),
        }));
        context.spawn(Pump(shared.clone()));
        // actix would stop an actor without futures before a cancelled pump can be replaced.
        context.spawn(fut::wrap_future(std::future::pending::<()>()));

        #[cfg(feature = "messages")]
        let scope = shared.borrow().inbox.as_ref().map(Inbox::scope);
        let running = Self {
            actor: context.into_future(actor),
            shared,
            #[cfg(feature = "messages")]
            scope,
        };
        (running, Addr::new(sender))
    }

    /// Queues an envelope behind the messages that were sent so far. Poll the actor afterwards.
    pub(super) fn enqueue(&self, envelope: Envelope<A>) {
        let Shared { envelopes, queued, .. } = &mut *self.shared.borrow_mut();
        queued.extend(std::iter::from_fn(|| envelopes.next().now_or_never().flatten()));
        queued.push_back(envelope);
    }
}

impl<A: Actor<Context = Context<A>>> Future for Running<A> {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut task::Context<'_>) -> Poll<()> {
        self.shared.borrow_mut().slice.begin(cx);
        let this = &mut *self;
        #[cfg(feature = "messages")]
        let stopped = Scope::enter(&mut this.scope, || this.actor.poll_unpin(cx));
        #[cfg(not(feature = "messages"))]
        let stopped = this.actor.poll_unpin(cx);

        // Inside a handler, `ctx.handle()` is the handle of the pump, so the actor can cancel it.
        if Rc::strong_count(&this.shared) == 1 {
            this.actor.ctx().spawn(Pump(this.shared.clone()));
            cx.waker().wake_by_ref();
        }

        let mut shared = self.shared.borrow_mut();
        shared.slice.end();
        let is_working = !std::mem::take(&mut shared.is_receptive);
        #[cfg(feature = "messages")]
        let is_working = shared.inbox.as_mut().is_some_and(|inbox| inbox.poll(cx)) || is_working;
        shared.run.meter.set_working(is_working);
        stopped
    }
}

impl<A: Actor<Context = Context<A>>> Drop for Running<A> {
    fn drop(&mut self) {
        // Dropping the context polls the actor once more, and a second panic would abort the process.
        if std::thread::panicking() {
            self.actor.ctx().terminate();
        }
    }
}

/// A future inside the actor's context. Like a mailbox, it is not polled while the actor waits.
struct Pump<A: Actor>(Rc<RefCell<Shared<A>>>);

impl<A: Actor<Context = Context<A>>> ActorFuture<A> for Pump<A> {
    type Output = ();

    fn poll(self: Pin<&mut Self>, actor: &mut A, context: &mut Context<A>, cx: &mut task::Context<'_>) -> Poll<()> {
        let mut shared = self.0.borrow_mut();
        // A source that was found empty wakes the task when it has a message.
        let mut has_inbox = true;
        let mut has_envelopes = true;
        while (has_inbox || has_envelopes) && !context.waiting() && shared.slice.admits(cx) {
            shared.is_inbox_turn = has_inbox && !(has_envelopes && shared.is_inbox_turn);
            if shared.is_inbox_turn {
                has_inbox = shared.deliver(actor, context, cx);
            } else if let Poll::Ready(Some(mut envelope)) = shared.poll_envelope(cx) {
                shared.run.meter.advance();
                envelope.handle(actor, context);
            } else {
                has_envelopes = false;
            }
        }
        shared.is_receptive = !context.waiting();
        Poll::Pending
    }
}

impl<A: Actor> Shared<A> {
    fn poll_envelope(&mut self, cx: &mut task::Context<'_>) -> Poll<Option<Envelope<A>>> {
        match self.queued.pop_front() {
            Some(envelope) => Poll::Ready(Some(envelope)),
            None => self.envelopes.poll_next_unpin(cx),
        }
    }

    /// Handles the next ask or tell, or returns `false` if there is none.
    #[cfg_attr(not(feature = "messages"), allow(unused_variables, reason = "there is no inbox"))]
    fn deliver(&mut self, actor: &mut dyn Any, context: &mut dyn Any, cx: &task::Context<'_>) -> bool {
        #[cfg(feature = "messages")]
        if let Some(inbox) = &mut self.inbox {
            return inbox.deliver(cx, Target::Actor(actor, context));
        }
        false
    }
}
