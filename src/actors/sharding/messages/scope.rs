//! Tracks the shard and the message on whose behalf the current thread runs.
//!
//! A call from outside any shard has the *depth* 0, and a handler's calls are one level deeper than its message. A
//! draining shard that awaits a call admits only messages that are deeper than its shallowest unfinished one. That
//! minimum never falls, so the drain ends under any load. The draining shard with the highest minimum can reach all
//! others, so drains do not wait for each other.

use std::cell::{Cell, RefCell};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use actix::{Actor, ActorFuture};
use tracing::Span;

use super::mailbox::Mailbox;
use crate::actors::sharding::run::Run;

thread_local! {
    static CURRENT: RefCell<Option<Scope>> = const { RefCell::new(None) };
    static PANICKED: Cell<Option<&'static str>> = const { Cell::new(None) };
}

#[derive(Clone)]
pub(crate) struct Scope {
    pub(super) run: Arc<Run>,
    pub(super) mailbox: Arc<Mailbox>,
    pub(super) handling: Handling,
    /// Entered together with the scope.
    pub(super) span: Span,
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
    pub(crate) fn set(self) {
        CURRENT.with_borrow_mut(|scope| {
            if let Some(scope) = scope {
                scope.handling = self;
            }
        });
    }
}

impl Scope {
    pub(super) fn current() -> Option<Self> {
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

    /// Returns the name of the message whose handler caused the panic that this thread has just caught.
    pub(crate) fn take_panicked() -> Option<&'static str> {
        PANICKED.take()
    }
}

/// Restores the outer scope.
struct Entered<'a>(&'a mut Option<Scope>);

impl Drop for Entered<'_> {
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
        *is_late = scope.as_ref().is_some_and(|scope| scope.run.has_handed_over());
        if *is_late { Poll::Pending } else { Poll::Ready(result) }
    }
}
