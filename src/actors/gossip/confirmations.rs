//! Routes peers' confirmations of a write to the task that waits for them.

use std::collections::BTreeMap;
use std::time::Duration;

use annulus_core::clock::Now;
use annulus_core::wire::NodeName;
use parking_lot::Mutex;
use tokio::sync::mpsc;

/// Interval between rounds of confirmation requests.
pub(crate) const RETRY_INTERVAL: Duration = Duration::from_millis(250);

/// A peer's confirmation that it has stored a write.
#[derive(Clone, Debug)]
pub(crate) struct Confirmation {
    pub(crate) by: NodeName,
    /// The peer's clock, in milliseconds since the Unix epoch.
    pub(crate) unix_millis: i64,
}

/// Tasks waiting for confirmations, keyed by write id.
#[derive(Debug)]
pub(crate) struct Confirmations(Mutex<Waiting>);

#[derive(Debug)]
struct Waiting {
    next: u64,
    /// The number of entries after the last cleanup.
    used: usize,
    by_id: BTreeMap<u64, mpsc::UnboundedSender<Confirmation>>,
}

impl Confirmations {
    /// Ids start at the time, so that a late response to an earlier process confirms nothing.
    pub(super) fn new(now: Now) -> Self {
        Self(Mutex::new(Waiting { next: now.unix.as_nanos() as u64, used: 0, by_id: BTreeMap::new() }))
    }

    /// Returns a new write id and a receiver for its confirmations.
    pub(crate) fn register(&self) -> (u64, mpsc::UnboundedReceiver<Confirmation>) {
        let (sender, kept) = mpsc::unbounded_channel();
        let mut waiting = self.0.lock();
        waiting.next += 1;
        let id = waiting.next;
        // Remove the entries whose receivers were dropped, but only when the map has doubled.
        if waiting.by_id.len() > 2 * waiting.used {
            waiting.by_id.retain(|_, sender| !sender.is_closed());
            waiting.used = waiting.by_id.len();
        }
        waiting.by_id.insert(id, sender);
        (id, kept)
    }

    /// Delivers a peer's confirmation of the write `id`.
    pub(super) fn confirm(&self, id: u64, kept: Confirmation) {
        if let Some(sender) = self.0.lock().by_id.get(&id) {
            let _ = sender.send(kept);
        }
    }
}
