//! Detects a request that its caller gives up on.
//!
//! A caller's timeout can be shorter than the client's, as with leases. The client then never sees an error, and would
//! stay on a hung server forever.

use std::time::Duration;

use tokio::time::Instant;

/// A request that is dropped sooner is no evidence against its server. The shortest lease times out after 250 ms.
const MIN_WAIT: Duration = Duration::from_millis(100);

struct Pending<F: FnOnce()> {
    sent: Instant,
    fail_over: Option<F>,
}

impl<F: FnOnce()> Drop for Pending<F> {
    fn drop(&mut self) {
        if let Some(fail_over) = self.fail_over.take().filter(|_| self.sent.elapsed() >= MIN_WAIT) {
            fail_over();
        }
    }
}

/// Runs `request`. Calls `fail_over` if the caller waits for it and then drops it unfinished.
pub(in crate::stores) async fn if_abandoned<T>(request: impl Future<Output = T>, fail_over: impl FnOnce()) -> T {
    let mut pending = Pending { sent: Instant::now(), fail_over: Some(fail_over) };
    let result = request.await;
    pending.fail_over.take();
    result
}
