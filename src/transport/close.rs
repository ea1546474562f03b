//! The signal that ends all pending calls when a transport closes.

use crate::task::watch;

/// A one-way flag that wakes current and future waiters once it is set.
#[derive(Debug)]
pub(super) struct CloseSignal {
    closed: watch::Sender<bool>,
}

impl CloseSignal {
    pub(super) fn new() -> Self {
        Self { closed: watch::Sender::new(false) }
    }

    pub(super) fn close(&self) {
        self.closed.send_replace(true);
    }

    pub(super) fn is_closed(&self) -> bool {
        *self.closed.borrow()
    }

    /// Runs `work` until it is done, or fails with `NotConnected` as soon as the signal is set.
    pub(super) async fn unless_closed<T>(&self, work: impl Future<Output = std::io::Result<T>>) -> std::io::Result<T> {
        let mut closed = self.closed.subscribe();
        tokio::select! {
            biased;
            // `wait_for` fails only if the sender is dropped, which cannot happen while `self` owns it.
            _ = closed.wait_for(|closed| *closed) => Err(super::closed_error()),
            done = work => done,
        }
    }
}
