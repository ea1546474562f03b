//! A channel that holds its latest value, and wakes its receivers in a fixed order.
//!
//! This wraps [`tokio::sync::watch`], which spreads waiting receivers over several lists at random. Only a compiler
//! flag can seed that choice, so a simulation could not be replayed. Receivers here wait in one list instead.

use std::sync::Arc;

use tokio::sync::Notify;
use tokio::sync::watch::error::RecvError;
use tokio::sync::watch::{self, Ref};
use tokio::task::coop::cooperative;

/// Like [`watch::Sender`].
#[derive(Debug, Default)]
pub(crate) struct Sender<T> {
    value: watch::Sender<T>,
    /// Dropped after `value`, so that the receivers find the channel closed when they wake.
    waiters: WakeOnDrop,
}

#[derive(Debug, Default)]
struct WakeOnDrop(Arc<Notify>);

impl Drop for WakeOnDrop {
    fn drop(&mut self) {
        self.0.notify_waiters();
    }
}

impl<T> Sender<T> {
    pub(crate) fn new(value: T) -> Self {
        Self { value: watch::Sender::new(value), waiters: WakeOnDrop::default() }
    }

    pub(crate) fn subscribe(&self) -> Receiver<T> {
        Receiver { value: self.value.subscribe(), waiters: self.waiters.0.clone() }
    }

    pub(crate) fn borrow(&self) -> Ref<'_, T> {
        self.value.borrow()
    }

    pub(crate) fn send_if_modified(&self, modify: impl FnOnce(&mut T) -> bool) -> bool {
        let is_modified = self.value.send_if_modified(modify);
        if is_modified {
            self.waiters.0.notify_waiters();
        }
        is_modified
    }

    pub(crate) fn send_modify(&self, modify: impl FnOnce(&mut T)) {
        self.value.send_modify(modify);
        self.waiters.0.notify_waiters();
    }

    pub(crate) fn send_replace(&self, mut value: T) -> T {
        self.send_modify(|current| std::mem::swap(current, &mut value));
        value
    }
}

/// Like [`watch::Receiver`].
#[derive(Clone, Debug)]
pub(crate) struct Receiver<T> {
    value: watch::Receiver<T>,
    waiters: Arc<Notify>,
}

impl<T> Receiver<T> {
    pub(crate) fn borrow(&self) -> Ref<'_, T> {
        self.value.borrow()
    }

    pub(crate) fn borrow_and_update(&mut self) -> Ref<'_, T> {
        self.value.borrow_and_update()
    }

    pub(crate) fn mark_changed(&mut self) {
        self.value.mark_changed();
    }

    #[cfg(feature = "sharding")]
    pub(crate) fn mark_unchanged(&mut self) {
        self.value.mark_unchanged();
    }

    /// Waits for a value that this receiver has not seen. Fails if there is none and the sender was dropped.
    #[expect(clippy::disallowed_methods, reason = "the result is ready by then")]
    pub(crate) async fn changed(&mut self) -> Result<(), RecvError> {
        loop {
            // Created before the check, so that it receives a change that follows the check.
            let woken = self.waiters.notified();
            if !matches!(self.value.has_changed(), Ok(false)) {
                break;
            }
            woken.await;
        }
        self.value.changed().await
    }

    /// Waits until the value meets the condition. Unlike tokio's method, this does not mark the value as seen.
    pub(crate) async fn wait_for(&mut self, mut condition: impl FnMut(&T) -> bool) -> Result<Ref<'_, T>, RecvError> {
        let Self { value, waiters } = &*self;
        cooperative(async move {
            loop {
                let woken = waiters.notified();
                // Checked before the value, so that the last value of a dropped sender counts.
                let open = value.has_changed();
                if let Some(found) = Some(value.borrow()).filter(|current| condition(current)) {
                    return Ok(found);
                }
                open?;
                woken.await;
            }
        })
        .await
    }
}

#[cfg(test)]
mod tests {
    use futures_util::stream::FuturesUnordered;
    use futures_util::{FutureExt as _, StreamExt as _};

    use super::*;

    #[tokio::test]
    async fn receivers_wake_in_the_order_in_which_they_began_to_wait() {
        let sender = Sender::new(false);
        let wait = |number| {
            let mut receiver = sender.subscribe();
            async move { receiver.wait_for(|is_set| *is_set).await.map(|_| number).expect("the sender lives") }
        };
        let mut waiting: FuturesUnordered<_> = (0..20).map(wait).collect();
        assert_eq!(waiting.next().now_or_never(), None);
        sender.send_replace(true);
        assert_eq!(waiting.collect::<Vec<_>>().await, Vec::from_iter(0..20));
    }

    #[tokio::test]
    async fn a_dropped_sender_ends_the_wait_and_leaves_its_last_value() {
        let sender = Sender::new(0);
        let mut behind = sender.subscribe();
        sender.send_replace(1);
        let mut current = sender.subscribe();
        let mut waiting = Box::pin(current.changed());
        assert!((&mut waiting).now_or_never().is_none());

        drop(sender);
        assert!(matches!(waiting.now_or_never(), Some(Err(_))));
        assert!(behind.changed().await.is_ok());
        assert!(behind.wait_for(|value| *value == 1).await.is_ok());
        assert!(behind.wait_for(|value| *value == 2).await.is_err());
    }
}
