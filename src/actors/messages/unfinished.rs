//! Starts the handlers of queued messages, and follows those that await.

use std::task::{Context, Poll};

use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};

use super::handler::Target;
use super::mailbox::{Mailbox, Queued};
use super::scope::Handling;

/// The asynchronous handlers that one run of a receiver has begun. They count against its mailbox's limits.
#[derive(Default)]
pub(crate) struct Unfinished(FuturesUnordered<BoxFuture<'static, Finished>>);

/// The message of an asynchronous handler that has ended.
struct Finished {
    bytes: usize,
    handling: Handling,
}

impl Unfinished {
    /// Calls the handler of a message. Returns the message's description if the handler has not finished.
    #[inline]
    pub(crate) fn start(&mut self, mailbox: &Mailbox, queued: Queued, target: Target<'_>) -> Option<Handling> {
        let handling = queued.handling(matches!(target, Target::Task(_)));
        let Queued { job, bytes, .. } = queued;

        handling.set();
        let handler = job.run(target, mailbox);
        if !handling.is_exclusive {
            Handling::default().set();
        }

        let handler = handler?;
        mailbox.hold(bytes, handling.depth);
        self.0.push(handler.map(move |()| Finished { bytes, handling }).boxed());
        Some(handling)
    }

    /// Returns the message of a handler that has ended. If there is none, the task is woken when one ends.
    #[inline]
    pub(crate) fn next_finished(&mut self, mailbox: &Mailbox, cx: &mut Context<'_>) -> Option<Handling> {
        if self.is_empty() {
            return None;
        }
        let Poll::Ready(Some(Finished { bytes, handling })) = self.0.poll_next_unpin(cx) else { return None };
        mailbox.finish(bytes, handling.depth);
        Some(handling)
    }

    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}
