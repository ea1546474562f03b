//! The steps of an ask that are the same for every receiver.

use std::future::poll_fn;
use std::task::Poll;
use std::time::Duration;

use annulus_core::payload::from_payload;
use annulus_core::sharding::frame::{MAX_MESSAGE, MAX_NAME, Verb};
use serde::de::DeserializeOwned;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

use super::handler::{Caller, Handler, ShardMessage, Unhandled};
use super::mailbox::Mailbox;
use super::portable::DECODING_ADVICE;
use super::trace::{Receiver, local_span};
use super::{Fault, Kind};
use crate::actors::ring::watcher::shared::RingShared;

/// Longer timeouts are shortened to this.
pub(crate) const LONGEST_TIMEOUT: Duration = Duration::from_secs(86_400);

/// Fails if a frame cannot carry the name of a message.
#[inline]
pub(crate) fn check_name(name: &str) -> Result<(), Fault> {
    if name.len() > MAX_NAME {
        return Err(Fault::new(Kind::UnknownMessage, format!("a name has at most {MAX_NAME} bytes")));
    }
    Ok(())
}

pub(crate) fn decode_reply<T: DeserializeOwned>(reply: &[u8]) -> Result<T, Fault> {
    from_payload(reply).map_err(|error| {
        let advice = "Check that the owner replies with the same type";
        Fault::new(Kind::BadReply, format!("the reply cannot be decoded: {error}. {advice}. {DECODING_ADVICE}"))
    })
}

/// A receiver on this node, with its handler for `M`.
pub(crate) struct Local<'a, M: ShardMessage> {
    pub(crate) ring: &'a RingShared,
    pub(crate) receiver: Receiver<'a>,
    pub(crate) mailbox: &'a Mailbox,
    pub(crate) handler: &'a Handler<M>,
}

impl<M: ShardMessage> Local<'_, M> {
    /// Returns the handler's result, or the message if the receiver does not run. Encodes nothing.
    pub(crate) fn ask(
        &self,
        message: M,
        depth: u8,
        deadline: Instant,
    ) -> impl Future<Output = Result<Result<M::Result, M>, Fault>> {
        self.ask_sized(message, 0, depth, deadline)
    }

    /// Like [`Local::ask`], for a message that holds `heap_bytes`. They count against the mailbox's limit.
    pub(crate) async fn ask_sized(
        &self,
        message: M,
        heap_bytes: usize,
        depth: u8,
        deadline: Instant,
    ) -> Result<Result<M::Result, M>, Fault> {
        let Self { ring, receiver, mailbox, handler } = *self;
        // The library's own messages have another limit, and need no check.
        let is_checked = mailbox.limits.max_message == MAX_MESSAGE;
        if is_checked {
            handler.check.run(ring, receiver, M::NAME, &message, "message");
        }
        let (sender, mut reply) = oneshot::channel();
        let span = || local_span(receiver, Verb::ASK, M::NAME);
        let job = |message| handler.job(message, Some(Caller::Local { sender, deadline }), span());
        let mut posted = match mailbox.post(message, size_of::<M>() + heap_bytes, depth, Some(deadline), job) {
            Ok(id) => Posted { mailbox, id: Some(id) },
            Err(rejected) => return for_retry(rejected).map(Err),
        };
        // A receiver on this thread usually replies during this pause, and the call then needs no timer.
        requeue().await;
        let result = match reply.try_recv() {
            Err(oneshot::error::TryRecvError::Empty) => match timeout_at(deadline, reply).await {
                Ok(result) => result.ok(),
                Err(_) if posted.withdraw() => {
                    mailbox.record_missed_deadline();
                    return Err(Fault::EXPIRED);
                }
                Err(_) => return Err(Fault::TIMEOUT),
            },
            result => result.ok(),
        };
        posted.id = None;
        match result {
            Some(Ok(result)) => {
                if is_checked {
                    handler.check.run(ring, receiver, M::NAME, &result, "reply");
                }
                Ok(Ok(result))
            }
            Some(Err(Unhandled::SentBack(message))) => Ok(Err(message)),
            Some(Err(Unhandled::Shed)) => Err(Fault::SHED),
            None => Err(Fault::NO_REPLY),
        }
    }
}

/// Returns a message that a mailbox has rejected, if its receiver does not run.
pub(crate) fn for_retry<M>((message, fault): (M, Fault)) -> Result<M, Fault> {
    if fault.kind == Kind::Unavailable { Ok(message) } else { Err(fault) }
}

/// Moves the task to the end of its run queue. Unlike `yield_now`, this does not make the runtime poll its sockets.
#[inline]
fn requeue() -> impl Future<Output = ()> {
    let mut has_paused = false;
    poll_fn(move |cx| {
        if std::mem::replace(&mut has_paused, true) {
            return Poll::Ready(());
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    })
}

/// A local ask, which is withdrawn if its caller stops waiting.
struct Posted<'a> {
    mailbox: &'a Mailbox,
    id: Option<u64>,
}

impl Posted<'_> {
    #[inline]
    fn withdraw(&mut self) -> bool {
        self.id.take().and_then(|id| self.mailbox.withdraw(id)).is_some()
    }
}

impl Drop for Posted<'_> {
    #[inline]
    fn drop(&mut self) {
        self.withdraw();
    }
}
