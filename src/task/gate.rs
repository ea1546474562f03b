//! Suspends and cancels the tasks of a simulated process.

use std::cell::RefCell;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::Notify;

thread_local! {
    /// The gate of the task that is being polled.
    static CURRENT: RefCell<Option<Gate>> = const { RefCell::new(None) };
}

/// The state of a simulated process.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum RunState {
    #[default]
    Running,
    Paused,
    Killed,
}

/// Controls whether a group of tasks runs. Tasks that they spawn through [`crate::task`] join the group.
#[derive(Clone, Debug, Default)]
pub(crate) struct Gate(Arc<(Mutex<RunState>, Notify)>);

impl Gate {
    /// Returns the gate of the calling task, if it has one.
    pub(super) fn current() -> Option<Self> {
        CURRENT.try_with(|current| current.borrow().clone()).ok().flatten()
    }

    pub(crate) fn state(&self) -> RunState {
        *self.0.0.lock()
    }

    pub(crate) fn set(&self, state: RunState) {
        *self.0.0.lock() = state;
        self.0.1.notify_waiters();
    }

    /// Calls `work` as a member of the group.
    pub(crate) fn enter<T>(&self, work: impl FnOnce() -> T) -> T {
        /// Restores the previous gate, also after a panic.
        struct Restore(Option<Gate>);

        impl Drop for Restore {
            fn drop(&mut self) {
                CURRENT.set(self.0.take());
            }
        }

        let _restore = Restore(CURRENT.replace(Some(self.clone())));
        work()
    }

    /// Polls `work` whenever the process is running. Drops it and returns `None` if the process is killed.
    pub(crate) async fn run<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        let mut work = pin!(work);
        loop {
            let changed = self.0.1.notified();
            match self.state() {
                RunState::Running => tokio::select! {
                    biased;
                    () = changed => {}
                    output = poll_fn(|context| self.enter(|| work.as_mut().poll(context))) => return Some(output),
                },
                RunState::Paused => changed.await,
                RunState::Killed => return None,
            }
        }
    }
}
