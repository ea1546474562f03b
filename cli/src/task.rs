//! Spawns tasks with boxed futures, so that tokio's task machinery is compiled once for each output type.

use futures_util::FutureExt as _;
use tokio::task::JoinHandle;

/// Like [`tokio::spawn`].
pub(crate) fn spawn<T: Send + 'static>(work: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
    tokio::spawn(work.boxed())
}
