//! Spawns tasks with boxed futures, to reduce compile time.
//!
//! tokio instantiates its task machinery, some hundred functions, for each future type and scheduler. Boxed futures
//! with the same output type share one instantiation, at the cost of one allocation per task.

#[cfg(feature = "testing")]
pub(crate) mod gate;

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
    let work: BoxFuture<'static, T> = Box::pin(work);
    #[cfg(feature = "testing")]
    let work = behind_current_gate(work);
    runtime.spawn(work)
}

/// In a test cluster, makes a task pause and end with the simulated process that spawns it.
#[cfg(feature = "testing")]
fn behind_current_gate<T: Send + 'static>(work: BoxFuture<'static, T>) -> BoxFuture<'static, T> {
    let Some(gate) = gate::Gate::current() else { return work };
    Box::pin(async move {
        if let Some(output) = gate.run(work).await {
            return output;
        }
        std::future::pending().await
    })
}

/// Like [`tokio::task::spawn_local`].
pub(crate) fn spawn_local<T: 'static>(work: impl Future<Output = T> + 'static) -> JoinHandle<T> {
    tokio::task::spawn_local::<LocalBoxFuture<'static, T>>(Box::pin(work))
}
