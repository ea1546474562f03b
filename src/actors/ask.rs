//! How one actor asks another, and how an answer may come later.
//!
//! An actor that dies over a question is started again, and the question is lost with it. Whoever asked learns of it,
//! and asks again where that is safe.

use std::collections::HashMap;

use actix::dev::{MessageResponse, OneshotSender};
use actix::{Actor, Message, Recipient};
use tokio::sync::oneshot;
use tokio::sync::oneshot::error::TryRecvError;

use crate::task;

/// Why there is no answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Unanswered {
    /// The actor died over the question, each time that it was asked. What was asked for may be done or not.
    Died,
    /// The actor is gone for good, as the node has ended.
    Closed,
}

/// Asks once.
pub(crate) async fn ask_once<M>(to: impl Into<Recipient<M>>, question: M) -> Result<M::Result, Unanswered>
where
    M: Message + Send + 'static,
    M::Result: Send,
{
    let to = to.into();
    to.send(question).await.map_err(|_| if to.connected() { Unanswered::Died } else { Unanswered::Closed })
}

/// Asks until there is an answer, so many times at most. For questions that are safe to repeat: each waits in the
/// mailbox until the successor of a dead actor is there.
pub(crate) async fn ask<M>(
    to: impl Into<Recipient<M>>,
    attempts: u32,
    question: impl Fn() -> M,
) -> Result<M::Result, Unanswered>
where
    M: Message + Send + 'static,
    M::Result: Send,
{
    let to = to.into();
    for _ in 0..attempts {
        match ask_once(to.clone(), question()).await {
            Err(Unanswered::Died) => {}
            answered => return answered,
        }
    }
    Err(Unanswered::Died)
}

/// An answer that an actor gives later, through the sender that [`later`] returns with it.
///
/// When the actor dies before, whoever asked gets the same error as if it had died over the message. When nobody waits
/// for the answer any more, the sender is closed.
pub(crate) struct Later<T>(oneshot::Receiver<T>);

/// An answer that is not known yet, and the way to give it.
pub(crate) fn later<T>() -> (oneshot::Sender<T>, Later<T>) {
    let (sender, receiver) = oneshot::channel();
    (sender, Later(receiver))
}

impl<T> Later<T> {
    /// An answer that is known already.
    pub(crate) fn ready(answer: T) -> Self {
        let (sender, later) = later();
        let _ = sender.send(answer);
        later
    }
}

impl<A: Actor, M: Message> MessageResponse<A, M> for Later<M::Result> {
    fn handle(self, _: &mut A::Context, asker: Option<OneshotSender<M::Result>>) {
        let (Self(mut answer), Some(mut asker)) = (self, asker) else { return };
        match answer.try_recv() {
            Ok(answer) => drop(asker.send(answer)),
            Err(TryRecvError::Closed) => {}
            Err(TryRecvError::Empty) => drop(task::spawn_local(async move {
                tokio::select! {
                    biased;
                    // Without an answer the sender was dropped, and so is whoever waits for it.
                    answer = answer => drop(answer.map(|answer| asker.send(answer))),
                    () = asker.closed() => {}
                }
            })),
        }
    }
}

/// Who waits for answers of a core, by the numbers that their questions have there.
pub(crate) struct Askers<T> {
    next: u64,
    waiting: HashMap<u64, oneshot::Sender<T>>,
}

impl<T> Default for Askers<T> {
    fn default() -> Self {
        Self { next: 0, waiting: HashMap::new() }
    }
}

impl<T> Askers<T> {
    /// The number of a new question, and its answer.
    pub(crate) fn enter(&mut self) -> (u64, Later<T>) {
        let (id, (answer, later)) = (self.next, later());
        self.next += 1;
        self.waiting.insert(id, answer);
        (id, later)
    }

    /// The core has answered. Does nothing when nobody asked.
    pub(crate) fn answer(&mut self, id: u64, answer: T) {
        if let Some(asker) = self.waiting.remove(&id) {
            let _ = asker.send(answer);
        }
    }

    /// How many questions are not answered yet.
    pub(crate) fn len(&self) -> usize {
        self.waiting.len()
    }

    /// Forgets the questions whose answers nobody waits for any more.
    pub(crate) fn forget_gone(&mut self) {
        self.waiting.retain(|_, asker| !asker.is_closed());
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use actix::{Context, Handler};

    use super::*;

    /// Keeps its askers waiting, but for the last one.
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
        type Result = Later<u32>;

        fn handle(&mut self, _: Question, _: &mut Self::Context) -> Later<u32> {
            let (answer, later) = later();
            self.0.retain(|waiting| !waiting.is_closed());
            self.0.push(answer);
            if self.0.len() == 3 {
                self.0.remove(0).send(7).unwrap();
                self.0.clear();
            }
            later
        }
    }

    #[test]
    fn an_answer_comes_later_or_never_and_who_stops_waiting_is_seen() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        tokio::task::LocalSet::new().block_on(&runtime, async {
            let slow = Slow::default().start();
            let mut given_up = Box::pin(ask_once(slow.clone(), Question));
            tokio::select! {
                biased;
                _ = &mut given_up => panic!("nobody answered it"),
                () = tokio::task::yield_now() => {}
            }
            drop(given_up);
            tokio::task::yield_now().await;
            let ask = || ask_once(slow.clone(), Question);
            let (first, second, third) = futures_util::join!(ask(), ask(), ask());
            assert_eq!((first, second, third), (Ok(7), Err(Unanswered::Died), Err(Unanswered::Died)));
        });
    }
}
