//! Runs two futures on separate threads, so that they overlap even if they block instead of yielding.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use futures_util::future::{BoxFuture, try_join};
use tokio::sync::Notify;
use tokio::task::JoinError;

use crate::env::Env;

/// How long one thread waits for the other to start.
const MAX_HEAD_START: Duration = Duration::from_millis(5);

/// Starts both futures at the same moment, and returns their outputs.
pub(super) async fn in_parallel<T: Send + 'static>(futures: [BoxFuture<'static, T>; 2]) -> Result<(T, T), JoinError> {
    let started = Arc::new(AtomicUsize::new(0));
    let [first, second] = futures.map(|future| {
        let started = started.clone();
        poll_on_threads(Box::pin(async move {
            // Spin, because waking a thread takes longer than a write to a local file.
            let deadline = Env::default().instant() + MAX_HEAD_START;
            started.fetch_add(1, Ordering::Relaxed);
            while started.load(Ordering::Relaxed) < 2 && Env::default().instant() < deadline {
                std::thread::yield_now();
            }
            future.await
        }))
    });
    try_join(first, second).await
}

struct Woken(Notify);

impl Wake for Woken {
    fn wake(self: Arc<Self>) {
        self.0.notify_one();
    }
}

/// Runs each poll in the runtime's blocking pool. Blocking on the whole future there would deadlock a test with paused
/// time, which does not advance while that pool is busy.
async fn poll_on_threads<T: Send + 'static>(mut future: BoxFuture<'static, T>) -> Result<T, JoinError> {
    let woken = Arc::new(Woken(Notify::new()));
    loop {
        let waker = Waker::from(woken.clone());
        let poll = move || (future.as_mut().poll(&mut Context::from_waker(&waker)), future);
        future = match Env::default().spawn_blocking(poll).await? {
            (Poll::Ready(output), _) => return Ok(output),
            (Poll::Pending, future) => future,
        };
        woken.0.notified().await;
    }
}
