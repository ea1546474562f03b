//! Orders the work that peers cause, while it arrives faster than the store can do it.
//!
//! A node that keeps up does everything in the order of arrival. For a node that is behind, three rules apply:
//!
//! 1. Heartbeats and changes of rings go first, and have limits of their own. Lookups therefore never wait for values.
//! 2. A broadcast is skipped if a copy of it is waiting. Gossip sends about a dozen copies, and the store recognises
//!    only those that closely follow the first.
//! 3. A peer's comparison is skipped if one is waiting. Each would make its sender repeat the updates that are waiting
//!    here, so the work would grow with the delay.
//!
//! Nothing else overtakes. When one of the caller's jobs is due, all that arrived before it has been handed out. A
//! heartbeat thus says nothing about the values that arrived before it, unless a job that was queued later has run.

use std::collections::{BTreeSet, VecDeque};

use bytes::Bytes;

use super::GossipStore;
use crate::kv::pair::{ExtendedPair, PairError, read_state};
use crate::wire::compact::{BEATS, COMPARE, Compact, CompactMessage, ENTRIES, MAGIC, is_compact};
use crate::wire::stream::MAX_USER_MESSAGE;

/// Maximum number of messages in each queue.
pub(super) const MAX_MESSAGES: usize = 65_536;

/// Maximum size of the waiting messages about rings, in bytes.
const MAX_RING_BYTES: usize = MAX_USER_MESSAGE;

/// Maximum size of the other waiting messages, in bytes.
const MAX_OTHER_BYTES: usize = 3 * MAX_USER_MESSAGE;

/// A unit of work from an [`Inbox`].
#[derive(Debug, PartialEq, Eq)]
pub enum Work<J> {
    /// A peer's user message.
    Message(Bytes),
    /// One of the caller's jobs.
    Job(J),
}

/// The messages from peers that wait for the store, and the caller's jobs `J` among them.
///
/// While work is waiting, heartbeats and changes of rings go first, and repeated messages are skipped.
#[derive(Debug)]
pub struct Inbox<J> {
    rings: Queue<J>,
    others: Queue<J>,
    /// The identities of the waiting messages that are not queued twice.
    identities: BTreeSet<Bytes>,
}

#[derive(Debug)]
struct Queue<J> {
    entries: VecDeque<Entry<J>>,
    /// The total size of the messages.
    bytes: usize,
    max_bytes: usize,
}

#[derive(Debug)]
struct Entry<J> {
    work: Work<J>,
    identity: Option<Bytes>,
}

impl<J> Default for Inbox<J> {
    fn default() -> Self {
        Self { rings: Queue::new(MAX_RING_BYTES), others: Queue::new(MAX_OTHER_BYTES), identities: BTreeSet::new() }
    }
}

impl<J> Inbox<J> {
    /// Returns `true` if no work is waiting.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.rings.entries.is_empty() && self.others.entries.is_empty()
    }

    /// Queues messages that have arrived together. Returns how many were dropped for lack of room. Repair delivers
    /// their updates later.
    pub fn receive(&mut self, store: &mut GossipStore, messages: Vec<Bytes>) -> u64 {
        let is_behind = !self.is_empty();
        let mut dropped = 0;
        for message in messages {
            let identity = if is_behind { store.identity_of(&message) } else { None };
            if identity.as_ref().is_some_and(|identity| self.identities.contains(identity)) {
                store.count_received(&message);
                continue;
            }
            let queue = if is_behind && store.is_about_rings(&message) { &mut self.rings } else { &mut self.others };
            if queue.entries.len() >= MAX_MESSAGES || queue.bytes + message.len() > queue.max_bytes {
                dropped += 1;
                continue;
            }
            self.identities.extend(identity.clone());
            queue.bytes += message.len();
            queue.entries.push_back(Entry { work: Work::Message(message), identity });
        }
        dropped
    }

    /// Queues a job behind all waiting work. The caller limits the number of jobs.
    pub fn push(&mut self, job: J) {
        self.others.entries.push_back(Entry { work: Work::Job(job), identity: None });
    }

    /// Puts back the remainder of the job that [`Inbox::pop`] has just returned.
    pub fn put_back(&mut self, job: J) {
        self.others.entries.push_front(Entry { work: Work::Job(job), identity: None });
    }

    /// Removes and returns the work to do next.
    pub fn pop(&mut self) -> Option<Work<J>> {
        let Entry { work, identity } = self.rings.pop().or_else(|| self.others.pop())?;
        if let Some(identity) = identity {
            self.identities.remove(&identity);
        }
        Some(work)
    }

    /// Drops the jobs that `keep` rejects.
    pub fn retain_jobs(&mut self, keep: impl Fn(&J) -> bool) {
        self.others.entries.retain(|entry| match &entry.work {
            Work::Message(_) => true,
            Work::Job(job) => keep(job),
        });
    }
}

impl<J> Queue<J> {
    const fn new(max_bytes: usize) -> Self {
        Self { entries: VecDeque::new(), bytes: 0, max_bytes }
    }

    fn pop(&mut self) -> Option<Entry<J>> {
        let entry = self.entries.pop_front()?;
        if let Work::Message(message) = &entry.work {
            self.bytes -= message.len();
        }
        Some(entry)
    }
}

impl GossipStore {
    /// Returns the bytes that a message shares with those that it makes redundant, if there can be any.
    fn identity_of(&self, message: &Bytes) -> Option<Bytes> {
        match message[..] {
            [MAGIC, COMPARE, ..] => Some(Bytes::from_static(&[MAGIC, COMPARE])),
            // The history lists every copy.
            _ if is_compact(message) || self.recorder().is_enabled() => None,
            _ => Some(message.clone()),
        }
    }

    /// Returns `true` if a message carries only heartbeats or entries of rings.
    fn is_about_rings(&self, message: &Bytes) -> bool {
        let is_ring = |pair: Result<ExtendedPair, PairError>| pair.is_ok_and(|pair| self.codecs.goes_first(&pair.key));
        match message[..] {
            [MAGIC, BEATS, ..] => true,
            [MAGIC, ENTRIES, ..] => match Compact::decode(message.clone()).map(|compact| compact.body) {
                Ok(CompactMessage::Entries { pairs, .. }) => {
                    read_state(pairs, self.config.max_keys_with_reserve()).extended().all(is_ring)
                }
                _ => false,
            },
            [MAGIC, ..] => false,
            _ => is_ring(ExtendedPair::from_bytes(message.clone())),
        }
    }
}
