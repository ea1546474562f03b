//! Feeds an actor its messages in slices.
//!
//! actix polls a mailbox until it is empty, so a busy actor would starve its thread. The actor's context therefore gets
//! a mailbox that stays empty, while all of its addresses lead to a channel that the [`Pump`] reads.

use std::any::Any;
use std::cell::RefCell;
use std::collections::VecDeque;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{self, Poll};

use actix::dev::channel::{AddressReceiver, channel};
use actix::dev::{AsyncContextParts as _, ContextFut, ContextParts, Envelope, EnvelopeProxy as _};
use actix::{Actor, ActorContext as _, ActorFuture, Addr, AsyncContext as _, Context};
use futures_util::{FutureExt as _, StreamExt as _};

#[cfg(feature = "messages")]
use super::messages::scope::Scope;
use super::slice::{Slice, SliceClock};

/// The shard or the instance that an actor runs for, with its messages from other nodes.
pub(crate) trait Host: 'static {
    type Clock: SliceClock;

    fn clock(&self) -> Self::Clock;

    /// Returns the scope in which the actor must run.
    #[cfg(feature = "messages")]
    fn scope(&self) -> Option<Scope>;

    /// Handles the next ask or tell, or returns `false` if there is none.
    fn deliver(&mut self, actor: &mut dyn Any, context: &mut dyn Any, cx: &task::Context<'_>) -> bool;

    /// Called before the actor handles a message that was sent to its address.
    fn begin_envelope(&self) {}

    /// Called at the end of each poll. `is_receptive` is `true` if the actor was ready for another message.
    fn end_poll(&mut self, cx: &mut task::Context<'_>, is_receptive: bool);
}

/// An actor with its context. The future completes when the actor stops, and dropping it stops the actor.
pub(crate) struct Running<A: Actor<Context = Context<A>>, H: Host> {
    actor: ContextFut<A, Context<A>>,
    shared: Rc<RefCell<Shared<A, H>>>,
    /// The only address of the empty mailbox. Without one, actix would stop the actor before a cancelled pump can be
    /// replaced.
    _keeps_alive: Addr<A>,
    #[cfg(feature = "messages")]
    scope: Option<Scope>,
}

struct Shared<A: Actor, H: Host> {
    envelopes: AddressReceiver<A>,
    /// These come before the messages in `envelopes`.
    queued: VecDeque<Envelope<A>>,
    /// Alternates, so that neither source of messages starves the other.
    is_inbox_turn: bool,
    host: H,
    slice: Slice<H::Clock>,
    /// Whether the actor was ready for another message at the end of this poll.
    is_receptive: bool,
}

impl<A: Actor<Context = Context<A>>, H: Host> Running<A, H> {
    pub(crate) fn new(host: H, actor: A) -> (Self, Addr<A>) {
        #[cfg(feature = "messages")]
        let scope = host.scope();
        let mut context = Context::<A>::new();
        let keeps_alive = context.address();
        let (sender, envelopes) = channel(context.parts().capacity());
        *context.parts() = ContextParts::new(envelopes.sender_producer());
        let shared = Rc::new(RefCell::new(Shared {
            envelopes,
            queued: VecDeque::new(),
            is_inbox_turn: false,
            slice: Slice::new(host.clock()),
            host,
            is_receptive: false,
        }));
        context.spawn(Pump(shared.clone()));

        let running = Self {
            actor: context.into_future(actor),
            shared,
            _keeps_alive: keeps_alive,
            #[cfg(feature = "messages")]
            scope,
        };
        (running, Addr::new(sender))
    }

    /// Queues an envelope behind the messages that were sent so far. Poll the actor afterwards.
    pub(crate) fn enqueue(&self, envelope: Envelope<A>) {
        let Shared { envelopes, queued, .. } = &mut *self.shared.borrow_mut();
        queued.extend(std::iter::from_fn(|| envelopes.next().now_or_never().flatten()));
        queued.push_back(envelope);
    }
}

impl<A: Actor<Context = Context<A>>, H: Host> Future for Running<A, H> {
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
        let is_receptive = std::mem::take(&mut shared.is_receptive);
        shared.host.end_poll(cx, is_receptive);
        stopped
    }
}

impl<A: Actor<Context = Context<A>>, H: Host> Drop for Running<A, H> {
    fn drop(&mut self) {
        // Dropping the context polls the actor once more, and a second panic would abort the process.
        if std::thread::panicking() {
            self.actor.ctx().terminate();
        }
    }
}

/// A future inside the actor's context. Like a mailbox, it is not polled while the actor waits.
struct Pump<A: Actor, H: Host>(Rc<RefCell<Shared<A, H>>>);

impl<A: Actor<Context = Context<A>>, H: Host> ActorFuture<A> for Pump<A, H> {
    type Output = ();

    fn poll(self: Pin<&mut Self>, actor: &mut A, context: &mut Context<A>, cx: &mut task::Context<'_>) -> Poll<()> {
        let mut shared = self.0.borrow_mut();
        let mut sources = Sources { has_inbox: true, has_envelopes: true };
        while !context.waiting() && shared.slice.admits(cx) && shared.handle_next(&mut sources, actor, context, cx) {}
        shared.is_receptive = !context.waiting();
        Poll::Pending
    }
}

/// The sources that may still have a message in this poll. One that was found empty wakes the task when it has one.
struct Sources {
    has_inbox: bool,
    has_envelopes: bool,
}

impl<A: Actor<Context = Context<A>>, H: Host> Shared<A, H> {
    /// Handles one message, or returns `false` if there is none.
    fn handle_next(
        &mut self,
        sources: &mut Sources,
        actor: &mut A,
        context: &mut Context<A>,
        cx: &mut task::Context<'_>,
    ) -> bool {
        while sources.has_inbox || sources.has_envelopes {
            self.is_inbox_turn = sources.has_inbox && !(sources.has_envelopes && self.is_inbox_turn);
            if self.is_inbox_turn {
                if self.host.deliver(actor, context, cx) {
                    return true;
                }
                sources.has_inbox = false;
            } else {
                if let Poll::Ready(Some(mut envelope)) = self.poll_envelope(cx) {
                    self.host.begin_envelope();
                    envelope.handle(actor, context);
                    return true;
                }
                sources.has_envelopes = false;
            }
        }
        false
    }

    fn poll_envelope(&mut self, cx: &mut task::Context<'_>) -> Poll<Option<Envelope<A>>> {
        match self.queued.pop_front() {
            Some(envelope) => Poll::Ready(Some(envelope)),
            None => self.envelopes.poll_next_unpin(cx),
        }
    }
}
