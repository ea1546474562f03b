//! A compare-and-swap whose callback runs in the caller's task, wherever the store itself runs.
//!
//! The store asks, the caller's future answers while it is polled: so the callback may borrow from its caller, take its
//! time and read the store, and when it panics it takes its caller along and nobody else.
//!
//! To ask and to answer wakes a thread each. So where the store has the value [at hand](Store::at_hand), the caller
//! decides first, and is asked only if it wants to write and the store then finds another one.

use std::collections::VecDeque;
use std::future::{poll_fn, ready};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use parking_lot::Mutex;

use super::store::{CasAction, CasOutcome, Decide, Store, StoreError};
use super::value::Value;

/// Between the store, which asks, and the caller, who decides.
#[derive(Default)]
struct Exchange(Mutex<State>);

#[derive(Default)]
struct State {
    questions: VecDeque<(Option<Value>, Arc<Answer>)>,
    /// The question that the caller is deciding.
    deciding: Option<Arc<Answer>>,
    caller: Option<Waker>,
    /// The caller waits no longer.
    gone: bool,
}

/// Where the answer to one question goes.
#[derive(Default)]
struct Answer(Mutex<Awaited>);

#[derive(Default)]
struct Awaited {
    action: Option<CasAction>,
    store: Option<Waker>,
}

impl Exchange {
    /// The store asks. What comes out is ready when the caller has decided.
    fn ask(self: &Arc<Self>, current: Option<Value>) -> impl Future<Output = CasAction> + Send + use<> {
        let (exchange, answer) = (self.clone(), Arc::<Answer>::default());
        let caller = {
            let mut state = exchange.0.lock();
            state.questions.push_back((current, answer.clone()));
            state.caller.take()
        };
        caller.into_iter().for_each(Waker::wake);
        poll_fn(move |context| {
            // Looked at under both locks, so that a caller who goes now either sees the waker or is seen to be gone.
            let state = exchange.0.lock();
            let mut awaited = answer.0.lock();
            if let Some(action) = awaited.action.take() {
                return Poll::Ready(action);
            }
            if state.gone {
                return Poll::Ready(CasAction::Abort("the caller cancelled this write".to_owned()));
            }
            awaited.store = Some(context.waker().clone());
            Poll::Pending
        })
    }

    /// The next question that somebody still waits for.
    fn next(&self, context: &Context<'_>) -> Option<(Option<Value>, Arc<Answer>)> {
        let mut state = self.0.lock();
        loop {
            match state.questions.pop_front() {
                // The store's side was dropped: it asked anew, or it has ended.
                Some((_, answer)) if Arc::strong_count(&answer) == 1 => {}
                Some(question) => {
                    state.deciding = Some(question.1.clone());
                    return Some(question);
                }
                None => break,
            }
        }
        state.caller = Some(context.waker().clone());
        None
    }
}

impl Answer {
    fn give(&self, action: CasAction) {
        let store = {
            let mut awaited = self.0.lock();
            awaited.action = Some(action);
            awaited.store.take()
        };
        store.into_iter().for_each(Waker::wake);
    }
}

/// The caller's end: what was asked and never answered is over when the caller is.
struct Caller(Arc<Exchange>);

impl Drop for Caller {
    fn drop(&mut self) {
        let (waiting, deciding) = {
            let mut state = self.0.0.lock();
            state.gone = true;
            (std::mem::take(&mut state.questions), state.deciding.take())
        };
        let unanswered = waiting.into_iter().map(|(_, answer)| answer).chain(deciding);
        for answer in unanswered {
            let store = answer.0.lock().store.take();
            store.into_iter().for_each(Waker::wake);
        }
    }
}

/// A compare-and-swap on `store`, with the callback in this task.
///
/// # Errors
/// What the store says.
pub async fn cas_here<F>(store: &dyn Store, key: &str, mut f: F) -> Result<CasOutcome, StoreError>
where
    F: FnMut(Option<&Value>) -> CasAction + Send,
{
    let exchange = Arc::<Exchange>::default();
    let _caller = Caller(exchange.clone());
    let asked = exchange.clone();
    let mut decided = store.at_hand(key).map(|seen| (f(Some(&seen)), seen));
    let decide: Decide = Box::new(move |current| match decided.take() {
        // As in every store, a callback that wrote nothing is not asked again: callers keep its reason for giving up.
        Some((action @ (CasAction::Keep | CasAction::Abort(_)), _)) => Box::pin(ready(action)),
        Some((action, seen)) if current.as_ref().is_some_and(|current| current.is_same(&seen)) => {
            Box::pin(ready(action))
        }
        _ => Box::pin(asked.ask(current)),
    });
    let mut operation = store.cas_with(key, decide);
    poll_fn(move |context| {
        loop {
            if let Poll::Ready(result) = Pin::new(&mut operation).poll(context) {
                return Poll::Ready(result);
            }
            // After that poll, so that a store which is polled in this task has asked by now.
            let Some((current, answer)) = exchange.next(context) else { return Poll::Pending };
            let action = f(current.as_ref());
            exchange.0.lock().deciding = None;
            answer.give(action);
        }
    })
    .await
}

#[cfg(test)]
#[path = "exchange_tests.rs"]
mod tests;
