//! The channel from a watch task to its reader. It has one slot per key, which newer changes overwrite.
//!
//! A slow reader therefore skips intermediate values but never the latest one, and memory use is bounded by the number
//! of keys.

use std::collections::{HashMap, VecDeque};
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use annulus_core::clock::Now;
use annulus_core::kv::{KeyChange, Watch};
use futures_core::Stream;
use futures_util::task::AtomicWaker;
use futures_util::{FutureExt as _, StreamExt as _, stream};
use parking_lot::{Mutex, MutexGuard};

struct Mailbox {
    slots: Mutex<Slots>,
    reader: AtomicWaker,
    /// When the store last responded, or when the watch started if it has not responded yet.
    last_response: Mutex<Instant>,
}

#[derive(Default)]
struct Slots {
    /// Keys with an unread change, oldest first.
    order: VecDeque<Arc<str>>,
    latest: HashMap<Arc<str>, KeyChange>,
    /// The watched key, if the store has lost entries of it (for example in a restore) and the watch still delivers
    /// them.
    retained: Option<Arc<str>>,
    closed: bool,
}

/// The sending half. Dropping it ends the stream.
pub(in crate::stores) struct Sender(Arc<Mailbox>);

/// The receiving half.
pub(in crate::stores) struct Receiver(Arc<Mailbox>);

/// The open watches of one store.
#[derive(Debug, Default)]
pub(in crate::stores) struct Watches(Mutex<Vec<Weak<Mailbox>>>);

impl Watches {
    /// Registers a new watch and returns both halves of its channel.
    pub(in crate::stores) fn open(&self, now: Now) -> (Sender, Receiver) {
        let mailbox = Arc::new(Mailbox {
            slots: Mutex::default(),
            reader: AtomicWaker::new(),
            last_response: Mutex::new(now.mono),
        });
        let mut open = self.0.lock();
        open.retain(|mailbox| mailbox.strong_count() > 0);
        open.push(Arc::downgrade(&mailbox));
        (Sender(mailbox.clone()), Receiver(mailbox))
    }

    /// Returns the longest time since any watch had a response from the store, or `None` if there are no watches.
    pub(in crate::stores) fn age(&self, now: Now) -> Option<Duration> {
        let open = self.0.lock();
        let last_response = open.iter().filter_map(Weak::upgrade).map(|mailbox| mailbox.last_response()).min()?;
        Some(now.mono.saturating_duration_since(last_response))
    }

    /// Returns whether any watch of `key` retains entries that the store lost.
    pub(in crate::stores) fn retain_lost(&self, key: &str) -> bool {
        self.0.lock().iter().filter_map(Weak::upgrade).any(|mailbox| mailbox.slots().retained.as_deref() == Some(key))
    }
}

impl Receiver {
    /// Returns a watch that polls `feed` whenever it has no unread change.
    pub(super) fn fed_inline(mut self, feed: impl Future<Output = ()> + Send + 'static) -> Watch {
        let mut feed = Box::pin(feed.fuse());
        Box::pin(stream::poll_fn(move |cx| {
            if self.0.slots().order.is_empty() {
                let _ = feed.poll_unpin(cx);
            }
            self.poll_next_unpin(cx)
        }))
    }
}

impl Mailbox {
    fn slots(&self) -> MutexGuard<'_, Slots> {
        self.slots.lock()
    }

    fn last_response(&self) -> Instant {
        *self.last_response.lock()
    }
}

impl std::fmt::Debug for Mailbox {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Mailbox").field("last_response", &self.last_response()).finish_non_exhaustive()
    }
}

impl Sender {
    /// Returns `false` once the receiver has been dropped.
    pub(super) fn is_open(&self) -> bool {
        Arc::strong_count(&self.0) > 1
    }

    /// Records a response from the store, whether or not it contained changes.
    pub(in crate::stores) fn record_response(&self, now: Now) {
        *self.0.last_response.lock() = now.mono;
    }

    /// Sets the key for which the watch still delivers entries that the store has lost. See `WatchView::retained`.
    pub(in crate::stores) fn retains(&self, key: Option<Arc<str>>) {
        self.0.slots().retained = key;
    }

    pub(in crate::stores) fn send(&self, change: KeyChange) {
        let mut slots = self.0.slots();
        let key = change.key.clone();
        if slots.latest.insert(key.clone(), change).is_none() {
            slots.order.push_back(key);
        }
        drop(slots);
        self.0.reader.wake();
    }
}

impl Drop for Sender {
    fn drop(&mut self) {
        self.0.slots().closed = true;
        self.0.reader.wake();
    }
}

impl Stream for Receiver {
    type Item = KeyChange;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<KeyChange>> {
        self.0.reader.register(cx.waker());
        let slots = &mut *self.0.slots();
        match slots.order.pop_front().and_then(|key| slots.latest.remove(&key)) {
            Some(change) => Poll::Ready(Some(change)),
            None if slots.closed => Poll::Ready(None),
            None => Poll::Pending,
        }
    }
}
