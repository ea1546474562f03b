//! Lends the application's store to the procedures, so that the node can release it while handles remain.

use std::fmt::Display;
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll};

use annulus_core::rows::model::row::{RowKey, RowStore, ScannedRow};
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio_util::task::TaskTracker;

use crate::task::Spawner;

/// Keeps a store until it is closed.
pub(super) struct StoreOwner {
    store: Mutex<Option<Arc<dyn Send + Sync>>>,
    /// The running calls. Each has a reference to the store.
    pub(super) calls: TaskTracker,
}

impl StoreOwner {
    /// Refuses further calls, and drops the store after the running ones.
    pub(super) fn close(&self) {
        let store = self.store.lock().take();
        drop(store);
        self.calls.close();
    }

    pub(super) fn is_closed(&self) -> bool {
        self.calls.is_closed()
    }
}

/// A store whose calls fail once its owner is closed. A call that has begun runs to its end, even if it is dropped.
pub(super) struct LentStore<S> {
    pub(super) owner: Arc<StoreOwner>,
    store: Weak<S>,
    spawner: Spawner,
}

impl<S: RowStore> LentStore<S> {
    pub(super) fn new(store: S, spawner: Spawner) -> Self {
        let store = Arc::new(store);
        let lent = Arc::downgrade(&store);
        let store: Arc<dyn Send + Sync> = store;
        let owner = Arc::new(StoreOwner { store: Mutex::new(Some(store)), calls: TaskTracker::new() });
        Self { owner, store: lent, spawner }
    }

    fn call<T, F>(&self, call: impl FnOnce(Arc<S>) -> F) -> Call<Result<T, String>>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, S::Error>> + Send + 'static,
    {
        // The token comes first, so that a wait after the closing covers every call that got the store.
        let token = self.owner.calls.token();
        let store = self.owner.store.lock().as_ref().and_then(|_| self.store.upgrade());
        let call = store.map(call);
        let work = async move {
            let _token = token;
            let Some(call) = call else { return Err("it is closed, because the node is ending".to_owned()) };
            call.await.map_err(describe)
        };
        Call { work: Some(work.boxed()), spawner: self.spawner.clone() }
    }
}

fn describe(error: impl Display) -> String {
    format!("{error:#}")
}

impl<S: RowStore> RowStore for LentStore<S> {
    type Row = S::Row;
    type Error = String;

    fn merge(&self, tenant: &str, rows: Vec<S::Row>) -> impl Future<Output = Result<(), String>> + Send {
        let tenant = tenant.to_owned();
        self.call(move |store| async move { store.merge(&tenant, rows).await })
    }

    fn scan(
        &self,
        tenant: &str,
        from: &RowKey,
        limit: usize,
    ) -> impl Future<Output = Result<Vec<ScannedRow<S::Row>>, String>> + Send {
        let tenant = tenant.to_owned();
        let from = from.clone();
        self.call(move |store| async move { store.scan(&tenant, &from, limit).await })
    }

    fn remove(&self, tenant: &str, keys: Vec<RowKey>) -> impl Future<Output = Result<(), String>> + Send {
        let tenant = tenant.to_owned();
        self.call(move |store| async move { store.remove(&tenant, keys).await })
    }

    fn tenants(&self, after: &str, limit: usize) -> impl Future<Output = Result<Vec<String>, String>> + Send {
        let after = after.to_owned();
        self.call(move |store| async move { store.tenants(&after, limit).await })
    }

    fn load_record(&self) -> impl Future<Output = Result<Option<Vec<u8>>, String>> + Send {
        self.call(|store| async move { store.load_record().await })
    }

    fn save_record(&self, record: Vec<u8>) -> impl Future<Output = Result<(), String>> + Send {
        self.call(move |store| async move { store.save_record(record).await })
    }
}

/// A call that continues in a task if it is dropped. The store may be at work on another thread.
struct Call<T: Send + 'static> {
    /// `None` once the call has returned or panicked.
    work: Option<BoxFuture<'static, T>>,
    spawner: Spawner,
}

impl<T: Send + 'static> Future for Call<T> {
    type Output = T;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<T> {
        let Some(mut work) = self.work.take() else { return Poll::Pending };
        let result = work.poll_unpin(cx);
        if result.is_pending() {
            self.work = Some(work);
        }
        result
    }
}

impl<T: Send + 'static> Drop for Call<T> {
    fn drop(&mut self) {
        if let Some(work) = self.work.take() {
            drop(self.spawner.clone().spawn(work.map(drop)));
        }
    }
}
