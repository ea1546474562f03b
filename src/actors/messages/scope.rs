//! Tracks the receiver and the message on whose behalf the current thread runs.
//!
//! A call from outside any shard has the *depth* 0, and a handler's calls are one level deeper than its message. A
//! draining shard that awaits a call admits only messages that are deeper than its shallowest unfinished one. That
//! minimum never falls, so the drain ends under any load. The draining shard with the highest minimum can reach all
//! others, so drains do not wait for each other.

use std::cell::{Cell, RefCell};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll, ready};

use actix::{Actor, ActorFuture};
use tracing::Span;

use super::mailbox::Mailbox;

thread_local! {
    static CURRENT: RefCell<Option<Scope>> = const { RefCell::new(None) };
    static PANICKED: Cell<Option<&'static str>> = const { Cell::new(None) };
}

/// The progress of a shard's stop.
pub(crate) trait ShardStop: Send + Sync {
    /// Returns `true` if further updates would be missing from the state that the shard has handed over.
    fn has_final_state(&self) -> bool;

    /// Returns `true` if the shard stops without a next owner.
    fn is_shutdown(&self) -> bool;
}

#[derive(Clone)]
pub(crate) struct Scope {
    /// `None` for the actor of an instance.
    pub(crate) stop: Option<Arc<dyn ShardStop>>,
    pub(crate) mailbox: Arc<Mailbox>,
    pub(crate) handling: Handling,
    /// Entered together with the scope.
    span: Span,
}

/// The message that is being handled. The default stands for a shard's other code.
#[derive(Clone, Copy, Default)]
pub(crate) struct Handling {
    pub(crate) name: Option<&'static str>,
    pub(crate) depth: u8,
    pub(crate) is_tell: bool,
    /// Whether the shard handles nothing else meanwhile.
    pub(crate) is_exclusive: bool,
}

impl Handling {
    pub(crate) fn current() -> Self {
        CURRENT.with_borrow(|scope| scope.as_ref().map(|scope| scope.handling).unwrap_or_default())
    }

    /// Makes this the message of the current scope.
    #[inline]
    pub(crate) fn set(self) {
        CURRENT.with_borrow_mut(|scope| {
            if let Some(scope) = scope {
                scope.handling = self;
            }
        });
    }
}

impl Scope {
    pub(crate) fn new(mailbox: Arc<Mailbox>, stop: Option<Arc<dyn ShardStop>>) -> Self {
        Self { stop, mailbox, handling: Handling::default(), span: Span::none() }
    }

    #[inline]
    fn current() -> Option<Self> {
        CURRENT.with_borrow(Clone::clone)
    }

    /// Runs `work` in `scope`, which keeps the changes that `work` makes to it.
    pub(crate) fn enter<T>(scope: &mut Option<Self>, work: impl FnOnce() -> T) -> T {
        if let Some(scope) = scope {
            scope.enter_span();
        }
        CURRENT.with_borrow_mut(|current| std::mem::swap(current, scope));
        let _entered = Entered(scope);
        work()
    }

    /// Makes this the span of the current scope.
    pub(crate) fn set_span(span: Span) {
        let Some(mut scope) = CURRENT.take() else { return };
        scope.exit_span();
        scope.span = span;
        scope.enter_span();
        CURRENT.set(Some(scope));
    }

    /// Uses no guard, because the span can change while the scope is entered.
    #[inline]
    fn enter_span(&self) {
        self.span.with_subscriber(|(id, subscriber)| subscriber.enter(id));
    }

    #[inline]
    fn exit_span(&self) {
        self.span.with_subscriber(|(id, subscriber)| subscriber.exit(id));
    }

    /// Describes the panic that this thread has just caught, with the message whose handler caused it.
    pub(crate) fn describe_panic(panic: &str) -> String {
        let place = PANICKED.take().map(|name| format!(" while handling the message {name:?}"));
        format!("panicked{}: {panic}", place.unwrap_or_default())
    }
}

/// The scope that makes a call, if there is one. The call counts as awaited until this is dropped.
pub(crate) struct Sender(pub(crate) Option<Scope>);

impl Sender {
    #[inline]
    pub(crate) fn current() -> Self {
        let scope = Scope::current();
        if let Some(scope) = &scope {
            scope.mailbox.calls.fetch_add(1, Ordering::Relaxed);
        }
        Self(scope)
    }

    /// Returns the depth of the call.
    #[inline]
    pub(crate) fn depth(&self) -> u8 {
        self.0.as_ref().map_or(0, |scope| scope.handling.depth.saturating_add(1))
    }
}

impl Drop for Sender {
    #[inline]
    fn drop(&mut self) {
        if let Some(scope) = &self.0 {
            scope.mailbox.calls.fetch_sub(1, Ordering::Relaxed);
        }
    }
}

/// Restores the outer scope.
struct Entered<'a>(&'a mut Option<Scope>);

impl Drop for Entered<'_> {
    #[inline]
    fn drop(&mut self) {
        if std::thread::panicking() {
            PANICKED.set(PANICKED.get().or(Handling::current().name));
        }
        CURRENT.with_borrow_mut(|current| std::mem::swap(current, self.0));
        if let Some(scope) = self.0 {
            scope.exit_span();
        }
    }
}

/// A future that runs in the scope and the span in which it was created.
pub(crate) struct Scoped<F> {
    scope: Option<Scope>,
    future: F,
    /// Set if the handler finished after its shard had handed over its state. It then counts as unfinished.
    is_late: bool,
}

impl<F> Scoped<F> {
    pub(crate) fn new(future: F) -> Self {
        let scope = Scope::current().map(|scope| Scope { span: Span::current(), ..scope });
        Self { scope, future, is_late: false }
    }
}

impl<F: Future + Unpin> Future for Scoped<F> {
    type Output = F::Output;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<F::Output> {
        let Self { scope, future, .. } = self.get_mut();
        Scope::enter(scope, || Pin::new(future).poll(cx))
    }
}

impl<A: Actor, F: ActorFuture<A> + Unpin> ActorFuture<A> for Scoped<F> {
    type Output = F::Output;

    fn poll(self: Pin<&mut Self>, actor: &mut A, context: &mut A::Context, cx: &mut Context<'_>) -> Poll<F::Output> {
        let Self { scope, future, is_late } = self.get_mut();
        if *is_late {
            return Poll::Pending;
        }
        let result = ready!(Scope::enter(scope, || Pin::new(future).poll(actor, context, cx)));
        *is_late = scope.as_ref().and_then(|scope| scope.stop.as_ref()).is_some_and(|stop| stop.has_final_state());
        if *is_late { Poll::Pending } else { Poll::Ready(result) }
    }
}
