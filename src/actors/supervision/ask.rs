//! Request/response helpers for actors, including deferred responses.
//!
//! If an actor crashes while handling a request, it is restarted and the request is lost. The caller gets an error and
//! retries where that is safe.

use std::collections::BTreeMap;

use actix::dev::{MessageResponse, OneshotSender};
use actix::{Actor, Message, Recipient};
use tokio::sync::oneshot;
use tokio::sync::oneshot::error::TryRecvError;

use crate::task;

/// The reason why a request got no response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AskError {
    /// The actor crashed on every attempt. The request may or may not have taken effect.
    Died,
    /// The actor has stopped permanently because the node has ended.
    Closed,
}

/// Sends a request without retrying.
pub(crate) async fn ask_once<M>(to: impl Into<Recipient<M>>, request: M) -> Result<M::Result, AskError>
where
    M: Message + Send + 'static,
    M::Result: Send,
{
    let to = to.into();
    to.send(request).await.map_err(|_| if to.connected() { AskError::Died } else { AskError::Closed })
}

/// Sends a request up to `attempts` times, retrying if the actor crashes. The request must be safe to repeat. A retry
/// waits in the mailbox until the actor has restarted.
pub(crate) async fn ask<M>(
    to: impl Into<Recipient<M>>,
    attempts: u32,
    request: impl Fn() -> M,
) -> Result<M::Result, AskError>
where
    M: Message + Send + 'static,
    M::Result: Send,
{
    let to = to.into();
    for _ in 0..attempts {
        match ask_once(to.clone(), request()).await {
            Err(AskError::Died) => {}
            answered => return answered,
        }
    }
    Err(AskError::Died)
}

/// A deferred response, which the actor completes through the sender returned by [`deferred`].
///
/// If the actor crashes first, the caller gets the same error as for a crash in the handler. If the caller stops
/// waiting, the sender is closed.
pub(crate) struct Deferred<T>(oneshot::Receiver<T>);

/// Creates a deferred response and the sender that completes it.
pub(crate) fn deferred<T>() -> (oneshot::Sender<T>, Deferred<T>) {
    let (sender, receiver) = oneshot::channel();
    (sender, Deferred(receiver))
}

impl<T> Deferred<T> {
    /// Creates a response that is already complete.
    pub(crate) fn ready(answer: T) -> Self {
        let (sender, deferred) = deferred();
        let _ = sender.send(answer);
        deferred
    }
}

impl<A: Actor, M: Message> MessageResponse<A, M> for Deferred<M::Result> {
    fn handle(self, _: &mut A::Context, caller: Option<OneshotSender<M::Result>>) {
        let (Self(mut answer), Some(mut caller)) = (self, caller) else { return };
        match answer.try_recv() {
            Ok(answer) => drop(caller.send(answer)),
            Err(TryRecvError::Closed) => {}
            Err(TryRecvError::Empty) => drop(task::spawn_local(async move {
                tokio::select! {
                    biased;
                    // If the sender was dropped without a response, dropping `caller` fails the request.
                    answer = answer => drop(answer.map(|answer| caller.send(answer))),
                    () = caller.closed() => {}
                }
            })),
        }
    }
}

/// Callers waiting for a core's responses, keyed by the request id given to the core.
pub(crate) struct PendingReplies<T> {
    next: u64,
    waiting: BTreeMap<u64, oneshot::Sender<T>>,
}

impl<T> Default for PendingReplies<T> {
    fn default() -> Self {
        Self { next: 0, waiting: BTreeMap::new() }
    }
}

impl<T> PendingReplies<T> {
    /// Registers a request and returns its id and its deferred response.
    pub(crate) fn register(&mut self) -> (u64, Deferred<T>) {
        let id = self.next;
        let (answer, deferred) = deferred();
        self.next += 1;
        self.waiting.insert(id, answer);
        (id, deferred)
    }

    /// Completes the request `id`. Does nothing if the id is unknown.
    pub(crate) fn complete(&mut self, id: u64, answer: T) {
        if let Some(caller) = self.waiting.remove(&id) {
            let _ = caller.send(answer);
        }
    }

    /// Returns the number of pending requests.
    pub(crate) fn len(&self) -> usize {
        self.waiting.len()
    }

    /// Removes the requests whose callers have stopped waiting.
    pub(crate) fn remove_abandoned(&mut self) {
        self.waiting.retain(|_, caller| !caller.is_closed());
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use actix::{Context, Handler};

    use super::*;
    use crate::actors::run_local;

    /// Holds requests until three are pending, then answers the first and drops the others.
    #[derive(Default)]
    struct Slow(Vec<oneshot::Sender<u32>>);

    impl Actor for Slow {
        type Context = Context<Self>;
    }

    struct Question;

    impl Message for Question {
        type Result = u32;
    }

    impl Handler<Question> for Slow {
        type Result = Deferred<u32>;

        fn handle(&mut self, _: Question, _: &mut Self::Context) -> Deferred<u32> {
            let (answer, deferred) = deferred();
            self.0.retain(|waiting| !waiting.is_closed());
            self.0.push(answer);
            if self.0.len() == 3 {
                self.0.remove(0).send(7).unwrap();
                self.0.clear();
            }
            deferred
        }
    }

    #[test]
    fn ask_handles_deferred_replies_dropped_replies_and_cancelled_callers() {
        run_local(async {
            let slow = Slow::default().start();
            let mut given_up = Box::pin(ask_once(slow.clone(), Question));
            tokio::select! {
                biased;
                _ = &mut given_up => panic!("the request must still be pending"),
                () = tokio::task::yield_now() => {}
            }
            drop(given_up);
            tokio::task::yield_now().await;
            let ask = || ask_once(slow.clone(), Question);
            let (first, second, third) = futures_util::join!(ask(), ask(), ask());
            assert_eq!((first, second, third), (Ok(7), Err(AskError::Died), Err(AskError::Died)));
        });
    }
}
