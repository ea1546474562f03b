//! Tests that the callback runs only in the task that polls the caller's future.
#![allow(clippy::unwrap_used)]

use std::panic::{AssertUnwindSafe, catch_unwind};

use super::*;
use crate::kv::{BoxFuture, Decide, Entry, LwwMap, StoreName, Watch};

/// A store that runs the callback twice, as after a conflicting write.
#[derive(Default)]
struct Twice {
    actions: Mutex<Vec<String>>,
    /// `first` is the value that the store finds on its first attempt. `at_hand` is the cached value that it offers
    /// before that.
    first: Option<Value>,
    at_hand: Option<Value>,
    /// The future that continues the callback request on another task.
    elsewhere: Mutex<Option<BoxFuture<'static, CasAction>>>,
}

impl Store for Twice {
    fn name(&self) -> StoreName {
        StoreName::IN_MEMORY
    }

    fn get(&self, _: &str) -> BoxFuture<'_, Result<Option<Entry>, StoreError>> {
        unimplemented!("not asked")
    }

    fn list(&self, _: &str) -> BoxFuture<'_, Result<Vec<String>, StoreError>> {
        unimplemented!("not asked")
    }

    fn get_latest(&self, _: &str) -> BoxFuture<'_, Result<Option<Entry>, StoreError>> {
        unimplemented!("not asked")
    }

    fn list_latest(&self, _: &str) -> BoxFuture<'_, Result<Vec<String>, StoreError>> {
        unimplemented!("not asked")
    }

    fn cas(&self, _: &str, _: crate::kv::CasFn) -> BoxFuture<'_, Result<CasOutcome, StoreError>> {
        unimplemented!("not asked")
    }

    fn cas_with(&self, key: &str, mut decide: Decide) -> BoxFuture<'_, Result<CasOutcome, StoreError>> {
        if key == "elsewhere" {
            *self.elsewhere.lock() = Some(decide(None));
            return Box::pin(std::future::pending());
        }
        Box::pin(async move {
            for value in [self.first.clone(), Some(a_value())] {
                let action = decide(value).await;
                self.actions.lock().push(format!("{action:?}"));
            }
            Ok(CasOutcome::Unchanged)
        })
    }

    fn at_hand(&self, _: &str) -> Option<Value> {
        self.at_hand.clone()
    }

    fn join(&self, _: &str, _: Value) -> BoxFuture<'_, Result<CasOutcome, StoreError>> {
        unimplemented!("not asked")
    }

    fn delete(&self, _: &str) -> BoxFuture<'_, Result<(), StoreError>> {
        unimplemented!("not asked")
    }

    fn watch_key(&self, _: &str) -> Watch {
        unimplemented!("not asked")
    }

    fn watch_prefix(&self, _: &str) -> Watch {
        unimplemented!("not asked")
    }

    fn refuses_key(&self, _: &str) -> Option<String> {
        unimplemented!("not asked")
    }

    fn remembers_deletion(&self, _: &str) -> bool {
        unimplemented!("not asked")
    }
}

fn a_value() -> Value {
    Value::new(LwwMap::<u32>::new())
}

fn poll<F: Future + ?Sized>(future: Pin<&mut F>) -> Poll<F::Output> {
    future.poll(&mut Context::from_waker(Waker::noop()))
}

#[test]
fn cas_callback_runs_once_per_store_attempt_and_may_borrow() {
    let store = Twice::default();
    let mut asked = Vec::new();
    let done = poll(std::pin::pin!(cas_here(&store, "k", |current| {
        asked.push(current.is_some());
        CasAction::Keep
    })));
    assert!(matches!(done, Poll::Ready(Ok(CasOutcome::Unchanged))));
    assert_eq!(asked, [false, true]);
    assert_eq!(*store.actions.lock(), ["Keep", "Keep"]);
}

/// Runs a compare-and-swap and returns the variant names of the actions that the store receives. The store has
/// `at_hand` cached and finds `first` on its first attempt. The callback returns `actions` in order.
fn taken(at_hand: &Value, first: Option<Value>, actions: [CasAction; 3]) -> Vec<String> {
    let store = Twice { first, at_hand: Some(at_hand.clone()), ..Twice::default() };
    let mut actions = actions.into_iter();
    assert!(poll(std::pin::pin!(cas_here(&store, "k", |_| actions.next().unwrap()))).is_ready());
    let kind = |action: &String| action.split('(').next().unwrap().to_owned();
    store.actions.lock().iter().map(kind).collect()
}

#[test]
fn precomputed_write_applies_once_and_only_to_the_observed_value() {
    let seen = a_value();
    let actions = || [CasAction::Write(a_value()), CasAction::Join(a_value()), CasAction::Keep];
    assert_eq!(taken(&seen, Some(seen.clone()), actions()), ["Write", "Join"]);
    for other in [Some(a_value()), None] {
        assert_eq!(taken(&seen, other, actions()), ["Join", "Keep"]);
    }
}

#[test]
fn precomputed_keep_or_abort_is_not_rerun_on_a_newer_value() {
    for (action, kind) in [(CasAction::Keep, "Keep"), (CasAction::Abort("no".to_owned()), "Abort")] {
        let actions = [action, CasAction::Join(a_value()), CasAction::Join(a_value())];
        assert_eq!(taken(&a_value(), Some(a_value()), actions)[0], kind);
    }
}

#[test]
fn callback_panic_reaches_the_caller_and_the_store_gets_an_abort() {
    let store = Twice::default();
    let mut caller = Box::pin(cas_here(&store, "elsewhere", |_| panic!("a bug in a callback")));
    let died = catch_unwind(AssertUnwindSafe(|| poll(caller.as_mut())));
    assert!(died.is_err());
    drop(caller);
    let mut asking = store.elsewhere.lock().take().unwrap();
    assert!(matches!(poll(asking.as_mut()), Poll::Ready(CasAction::Abort(_))));
}

#[test]
fn request_dropped_by_the_store_is_not_delivered() {
    let asked = Arc::<CasChannel>::default();
    drop(asked.request(None));
    assert!(asked.next(&Context::from_waker(Waker::noop())).is_none());
}
