//! Spawns tasks with boxed futures, to reduce compile time.
//!
//! tokio instantiates its task machinery, some hundred functions, for each future type and scheduler. Boxed futures
//! with the same output type share one instantiation, at the cost of one allocation per task.

use futures_util::future::{BoxFuture, LocalBoxFuture};
use tokio::runtime::Handle;
use tokio::task::JoinHandle;

/// Like [`tokio::spawn`].
pub(crate) fn spawn<T: Send + 'static>(work: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
    spawn_on(&Handle::current(), work)
}

/// Like [`Handle::spawn`].
pub(crate) fn spawn_on<T: Send + 'static>(
    runtime: &Handle,
    work: impl Future<Output = T> + Send + 'static,
) -> JoinHandle<T> {
    runtime.spawn::<BoxFuture<'static, T>>(Box::pin(work))
}

/// Like [`tokio::task::spawn_local`].
pub(crate) fn spawn_local<T: 'static>(work: impl Future<Output = T> + 'static) -> JoinHandle<T> {
    tokio::task::spawn_local::<LocalBoxFuture<'static, T>>(Box::pin(work))
}
