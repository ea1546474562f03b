//! Spawns tasks with boxed futures, to reduce compile time.
//!
//! tokio instantiates its task machinery, some hundred functions, for each future type and scheduler. Boxed futures
//! with the same output type share one instantiation, at the cost of one allocation per task.

#[cfg(feature = "testing")]
pub(crate) mod gate;
pub(crate) mod watch;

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
    Spawner::on(runtime.clone()).spawn(work)
}

/// Spawns tasks on behalf of the process that created it, even if it is called from another runtime.
#[derive(Clone)]
pub(crate) struct Spawner {
    runtime: Handle,
    #[cfg(feature = "testing")]
    gate: Option<gate::Gate>,
}

impl Spawner {
    pub(crate) fn on(runtime: Handle) -> Self {
        Self {
            runtime,
            #[cfg(feature = "testing")]
            gate: gate::Gate::current(),
        }
    }

    /// Returns a spawner for the current runtime, if there is one.
    pub(crate) fn current() -> Option<Self> {
        Handle::try_current().ok().map(Self::on)
    }

    pub(crate) fn spawn<T: Send + 'static>(self, work: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
        let work: BoxFuture<'static, T> = Box::pin(work);
        #[cfg(feature = "testing")]
        let work = behind(self.gate, work);
        self.runtime.spawn(work)
    }
}

/// In a test cluster, makes a task pause and end with the simulated process that spawns it.
#[cfg(feature = "testing")]
fn behind<T: Send + 'static>(gate: Option<gate::Gate>, work: BoxFuture<'static, T>) -> BoxFuture<'static, T> {
    let Some(gate) = gate else { return work };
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
