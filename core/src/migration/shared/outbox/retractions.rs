//! The queue of retractions for one store: entries to remove from it if the other store no longer has them.
//!
//! A retraction reads the other store, which may have failed. It therefore stays apart from the queued writes. It
//! holds none of them back and closes no gate, and a flip or a shutdown waits for only one attempt.

use std::sync::Arc;
use std::time::Instant;

use super::MAX_IN_FLIGHT;
use crate::migration::model::message::TaskId;
use crate::migration::model::order::Retraction;
use crate::shared_map::SharedMap;

/// The reason for a retraction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Ground {
    /// This node's write may have crossed a later removal.
    Crossed,
    /// A removal or delete has just taken the entries from the other store.
    Removed,
    /// A delete in the primary has discarded the entries. It lapses with a flip, because it rests on no order.
    Discarded,
}

/// A queued retraction.
#[derive(Clone, Debug)]
pub(crate) struct Item {
    pub(crate) key: Arc<str>,
    pub(crate) retraction: Retraction,
    pub(crate) ground: Ground,
    /// Its position among the queued writes.
    pub(crate) position: u64,
    /// The number of finished attempts.
    pub(crate) attempts: u32,
    /// Whether a flip or a shutdown waits for the next attempt.
    pub(crate) is_awaited: bool,
}

/// See the [module documentation](self).
#[derive(Clone, Debug, Default)]
pub(crate) struct Retractions {
    /// By due time and position.
    waiting: SharedMap<(Instant, u64), Item>,
    running: SharedMap<TaskId, Item>,
}

impl Retractions {
    pub(crate) fn push(&mut self, item: Item, due: Instant) {
        self.waiting.insert((due, item.position), item);
    }

    /// Starts the next retraction under the ID `task`, if one is due.
    pub(crate) fn start(&mut self, task: TaskId, now: Instant) -> Option<Item> {
        let (&place, _) = self.waiting.first().filter(|((due, _), _)| *due <= now)?;
        if self.running.len() >= MAX_IN_FLIGHT {
            return None;
        }
        let item = self.waiting.remove(&place)?;
        self.running.insert(task, item.clone());
        Some(item)
    }

    /// Returns the retraction that `task` has run, if any.
    pub(crate) fn finished(&mut self, task: TaskId) -> Option<Item> {
        self.running.remove(&task)
    }

    /// Returns whether a retraction up to this position is still awaited.
    pub(crate) fn is_awaited(&self, up_to: u64) -> bool {
        self.running.values().chain(self.waiting.values()).any(|one| one.is_awaited && one.position <= up_to)
    }

    /// Makes all waiting retractions due and awaited.
    pub(crate) fn hurry(&mut self, now: Instant) {
        for item in std::mem::take(&mut self.waiting).values() {
            self.push(Item { is_awaited: true, ..item.clone() }, now);
        }
    }

    /// Stops awaiting the retractions that have not started, because a store has failed.
    pub(crate) fn stop_awaiting(&mut self) {
        for (place, item) in self.waiting.clone().iter().filter(|(_, one)| one.is_awaited) {
            self.waiting.insert(*place, Item { is_awaited: false, ..item.clone() });
        }
    }

    /// Drops the waiting retractions that `keep` rejects.
    pub(crate) fn retain(&mut self, keep: impl Fn(&Item) -> bool) {
        for (place, _) in self.waiting.clone().iter().filter(|(_, one)| !keep(one)) {
            self.waiting.remove(place);
        }
    }

    /// Requeues the running retractions after an actor restart.
    pub(super) fn restart(&mut self, now: Instant) {
        for item in std::mem::take(&mut self.running).values() {
            self.push(item.clone(), now);
        }
    }

    /// Returns when the next retraction is due. One that is overdue starts when a running one finishes.
    pub(crate) fn next_deadline(&self, now: Instant) -> Option<Instant> {
        self.waiting.first().map(|((due, _), _)| *due).filter(|due| *due > now)
    }
}
