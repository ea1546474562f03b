//! Starts tasks with their futures in a box.
//!
//! tokio compiles all that runs, wakes and ends a task anew for each type of future and each scheduler: some hundred
//! functions. Behind a box, futures with the same output share them. That costs one allocation a task.

use futures_util::future::{BoxFuture, LocalBoxFuture};
use tokio::runtime::Handle;
use tokio::task::JoinHandle;

/// As [`tokio::spawn`].
pub(crate) fn spawn<T: Send + 'static>(work: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
    spawn_on(&Handle::current(), work)
}

/// As [`Handle::spawn`].
pub(crate) fn spawn_on<T: Send + 'static>(
    runtime: &Handle,
    work: impl Future<Output = T> + Send + 'static,
) -> JoinHandle<T> {
    runtime.spawn::<BoxFuture<'static, T>>(Box::pin(work))
}

/// As [`tokio::task::spawn_local`].
pub(crate) fn spawn_local<T: 'static>(work: impl Future<Output = T> + 'static) -> JoinHandle<T> {
    tokio::task::spawn_local::<LocalBoxFuture<'static, T>>(Box::pin(work))
}
