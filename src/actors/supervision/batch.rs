//! Passes items to an actor in batches, without a timer.
//!
//! The first item sends a message, and later items join that message until the actor handles it. The message owns the
//! items, so they are dropped with it if the actor stops.

use std::sync::{Arc, Weak};

use actix::{Message, Recipient};
use parking_lot::Mutex;

/// The items of a batch, or `None` once the actor has taken them.
type Items<T> = Mutex<Option<Vec<T>>>;

/// The message that carries the items.
pub(crate) struct Batch<T>(Arc<Items<T>>);

impl<T> Message for Batch<T> {
    type Result = ();
}

impl<T> Batch<T> {
    /// Closes the batch, and returns its items in the order in which they were sent.
    pub(crate) fn into_items(self) -> Vec<T> {
        self.0.lock().take().unwrap_or_default()
    }
}

/// The sender of batches.
pub(crate) struct Outbox<T: Send> {
    actor: Recipient<Batch<T>>,
    latest: Mutex<Weak<Items<T>>>,
}

impl<T: Send> Outbox<T> {
    pub(crate) fn new(actor: Recipient<Batch<T>>) -> Self {
        Self { actor, latest: Mutex::default() }
    }

    pub(crate) fn send(&self, item: T) {
        let mut latest = self.latest.lock();
        if let Some(batch) = latest.upgrade()
            && let Some(items) = &mut *batch.lock()
        {
            return items.push(item);
        }
        let batch = Arc::new(Mutex::new(Some(vec![item])));
        *latest = Arc::downgrade(&batch);
        self.actor.do_send(Batch(batch));
    }

    /// Returns `false` if the actor has stopped for good.
    pub(crate) fn is_connected(&self) -> bool {
        self.actor.connected()
    }
}
