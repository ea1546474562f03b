//! Lends the application's store to the procedures, so that the node can release it while handles remain.

use std::ops::Range;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use annulus_core::rows::model::any_store::{AnyStore, Call, Found, Lookup, Origin, Outcome, Scan, Scanned};
use annulus_core::rows::model::log::LogPage;
use annulus_core::rows::model::message::{Failure, TenantRows};
use annulus_core::rows::model::row::RowKey;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use tokio_util::task::TaskTracker;

use crate::task::Spawner;

/// A store whose calls fail once it is closed. A call that has begun runs to its end, even if it is dropped.
pub(super) struct LentStore {
    store: Mutex<Option<Arc<dyn AnyStore>>>,
    /// The running calls. Each has a reference to the store.
    pub(super) calls: TaskTracker,
    spawner: Spawner,
}

impl LentStore {
    pub(super) fn new(store: Arc<dyn AnyStore>, spawner: Spawner) -> Self {
        Self { store: Mutex::new(Some(store)), calls: TaskTracker::new(), spawner }
    }

    /// Refuses further calls, and drops the store after the running ones.
    pub(super) fn close(&self) {
        let store = self.store.lock().take();
        drop(store);
        self.calls.close();
    }

    pub(super) fn is_closed(&self) -> bool {
        self.calls.is_closed()
    }

    fn call<T, F>(&self, call: impl FnOnce(Arc<dyn AnyStore>) -> F) -> Call<'static, T>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, Failure>> + Send + 'static,
    {
        // The token comes first, so that a wait after the closing covers every call that got the store.
        let token = self.calls.token();
        let call = self.store.lock().clone().map(call);
        let work = async move {
            let _token = token;
            call.ok_or_else(|| Failure::store("it is closed, because the node is ending"))?.await
        };
        Lasting { work: Some(work.boxed()), spawner: self.spawner.clone() }.boxed()
    }
}

impl AnyStore for LentStore {
    fn merge(&self, parts: Vec<TenantRows>, origin: Origin) -> Call<'_, Vec<Outcome>> {
        self.call(move |store| async move { store.merge(parts, origin).await })
    }

    fn look_up(&self, lookup: Lookup) -> Call<'_, Vec<Found>> {
        self.call(move |store| async move { store.look_up(lookup).await })
    }

    fn scan<'a>(&'a self, scan: &'a Scan) -> Call<'a, Scanned> {
        let scan = scan.clone();
        self.call(move |store| async move { store.scan(&scan).await })
    }

    fn remove<'a>(&'a self, tenant: &'a str, keys: Vec<RowKey>) -> Call<'a, ()> {
        let tenant = tenant.to_owned();
        self.call(move |store| async move { store.remove(&tenant, keys).await })
    }

    fn tenants<'a>(&'a self, after: &'a str, limit: usize) -> Call<'a, Vec<String>> {
        let after = after.to_owned();
        self.call(move |store| async move { store.tenants(&after, limit).await })
    }

    fn load_record(&self) -> Call<'_, Option<Vec<u8>>> {
        self.call(|store| async move { store.load_record().await })
    }

    fn save_record(&self, record: Vec<u8>) -> Call<'_, ()> {
        self.call(move |store| async move { store.save_record(record).await })
    }

    fn lack_of_room(&self) -> Option<String> {
        self.store.lock().as_ref()?.lack_of_room()
    }

    fn log_end(&self) -> Option<u64> {
        self.store.lock().as_ref()?.log_end()
    }

    fn read_log(&self, numbers: Range<u64>) -> Call<'_, Option<LogPage>> {
        self.call(move |store| async move { store.read_log(numbers).await })
    }

    fn count(&self, tenants: Vec<String>) -> Call<'_, Option<Vec<u64>>> {
        self.call(move |store| async move { store.count(tenants).await })
    }

    fn load_notes(&self) -> Call<'_, Option<Vec<u8>>> {
        self.call(|store| async move { store.load_notes().await })
    }

    fn save_notes(&self, notes: Vec<u8>) -> Call<'_, ()> {
        self.call(move |store| async move { store.save_notes(notes).await })
    }
}

/// A call that continues in a task if it is dropped. The store may be at work on another thread.
struct Lasting<T: Send + 'static> {
    /// `None` once the call has returned or panicked.
    work: Option<BoxFuture<'static, T>>,
    spawner: Spawner,
}

impl<T: Send + 'static> Future for Lasting<T> {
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

impl<T: Send + 'static> Drop for Lasting<T> {
    fn drop(&mut self) {
        if let Some(work) = self.work.take() {
            drop(self.spawner.clone().spawn(work.map(drop)));
        }
    }
}
