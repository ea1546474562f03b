//! Processes peers' updates and state requests in time slices.
//!
//! A peer's state may hold a hundred thousand keys, a batch of updates may hold dozens of large ones, and the local
//! state must be encoded for the response. This work proceeds one key-value pair at a time and yields after each slice.
//! Other tasks on the node's thread can then run, in particular probes; otherwise peers would declare the node dead.
//! The actor keeps taking messages meanwhile, and the core's [`Inbox`] orders them.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use annulus_core::clock::Now;
use annulus_core::kv::gossip::transfer::{Envelope, Request, Response, Transfers};
use annulus_core::kv::gossip::{GossipStore, Inbox, IncomingState, Input, Work};
use annulus_core::wire::compact::Delivery;
use bytes::Bytes;
use tokio::sync::oneshot;

use super::shared::GossipShared;
use crate::actors::diagnostics::lost_broadcasts::Repaired;
use crate::actors::membership::shared::MembershipShared;
use crate::actors::protocol::TransferOrder;
use crate::transport::BytePermit;

/// How long the actor works on the backlog before yielding. It never yields in the middle of a key-value pair.
const SLICE: Duration = Duration::from_millis(5);

/// Work that must follow the messages that arrived before it.
pub(super) enum Job {
    /// The unmerged remainder of a peer's state, or of a page. The number of pages is limited elsewhere.
    State { state: IncomingState, _permit: Option<BytePermit> },
    /// A peer's transfer request. The job before it merges its pairs.
    Request { request: Box<Request>, answer: oneshot::Sender<Option<Envelope<Response>>> },
    /// The outcome of a local transfer request. The job before it merges its pairs.
    Response { id: u64, result: Box<Result<Envelope<Response>, String>> },
    /// A request for the local state, to be encoded in at most `room` bytes. `ours` is whether the peer is an Annulus
    /// node, and `pages` whether it fetches values in pages. `encoded` is the last key encoded so far.
    LocalState { room: usize, ours: bool, pages: bool, encoded: Option<Arc<str>>, answer: oneshot::Sender<Bytes> },
    /// An order for the transfers.
    Order { order: TransferOrder, answer: oneshot::Sender<()> },
    /// A reader that waits for the earlier work.
    Barrier { answer: oneshot::Sender<()> },
    /// The store's timer. It waits too, so that a node does not start comparisons faster than it finishes them.
    Tick,
}

/// The store's counts of changes.
#[derive(Clone, Copy)]
struct Changes {
    all: u64,
    heartbeats: u64,
}

impl Changes {
    fn of(store: &GossipStore) -> Self {
        Self { all: store.stats().changed, heartbeats: store.stats().changed_heartbeats }
    }

    /// Returns the kind of the changes since `before`, if there are any.
    fn since(self, before: Self) -> Option<Repaired> {
        match self.all - before.all {
            0 => None,
            count if count <= self.heartbeats - before.heartbeats => Some(Repaired::Heartbeats),
            _ => Some(Repaired::Updates),
        }
    }
}

/// The unfinished work.
#[derive(Default)]
pub(super) struct Backlog {
    inbox: Inbox<Job>,
    /// What the peer state being merged has changed so far.
    state_change: Option<Repaired>,
    has_tick: bool,
}

impl Backlog {
    pub(super) fn is_empty(&self) -> bool {
        self.inbox.is_empty()
    }

    /// Returns whether a [`Job::Tick`] is waiting.
    pub(super) const fn has_tick(&self) -> bool {
        self.has_tick
    }

    pub(super) fn receive(&mut self, shared: &GossipShared, membership: &MembershipShared, messages: Vec<Bytes>) {
        let dropped = self.inbox.receive(&mut shared.store(), messages);
        membership.updates_dropped.fetch_add(dropped, Ordering::Relaxed);
    }

    pub(super) fn push(&mut self, job: Job) {
        self.has_tick |= matches!(job, Job::Tick);
        self.inbox.push(job);
    }

    /// Keeps the work after a crash, except for the steps of transfers: the crash may have lost their pairs.
    pub(super) fn restart(&mut self) {
        self.state_change = None;
        self.inbox.retain_jobs(|job| !matches!(job, Job::Request { .. } | Job::Response { .. }));
    }

    /// Works for one time slice. Returns whether work remains.
    pub(super) fn work(
        &mut self,
        shared: &GossipShared,
        membership: &MembershipShared,
        transfers: &mut Transfers,
    ) -> bool {
        let now = shared.now();
        while let Some(work) = self.inbox.pop() {
            if let Some(rest) = self.step(work, &mut shared.store(), transfers, shared, membership, now) {
                self.inbox.put_back(rest);
            }
            if shared.now().mono.saturating_duration_since(now.mono) >= SLICE {
                break;
            }
        }
        !self.inbox.is_empty()
    }

    /// Handles a message, or performs one step of a job and returns the remainder.
    fn step(
        &mut self,
        work: Work<Job>,
        store: &mut GossipStore,
        transfers: &mut Transfers,
        shared: &GossipShared,
        membership: &MembershipShared,
        now: Now,
    ) -> Option<Job> {
        // Peers broadcast nothing to a node that they do not know or accept yet.
        let record_push_pull = |repaired: Repaired, is_join: bool| match is_join || membership.awaits_name() {
            true => shared.news.record_expected_push_pull(),
            false => shared.news.record_push_pull(now.mono, repaired, membership.heartbeat_timeout, &shared.events),
        };
        match work {
            Work::Message(bytes) => {
                if transfers.intercept(now, store, &bytes) {
                    return None;
                }
                let before = Changes::of(store);
                let way = Delivery::of(&bytes);
                store.handle(now, Input::UserMessage(bytes));
                match (way, Changes::of(store).since(before)) {
                    (_, None) => {}
                    (Delivery::Broadcast, _) => shared.news.record_broadcast(&shared.events),
                    (Delivery::Repair, Some(repaired)) => record_push_pull(repaired, false),
                    (Delivery::Beats, _) => shared.news.record_heartbeat(now.mono, &shared.events),
                }
                None
            }
            Work::Job(Job::State { mut state, _permit }) => {
                let before = Changes::of(store);
                let has_more = store.merge_next(now, &mut state);
                self.state_change = self.state_change.max(Changes::of(store).since(before));
                if has_more {
                    return Some(Job::State { state, _permit });
                }
                if let Some(repaired) = self.state_change.take() {
                    record_push_pull(repaired, state.is_join());
                }
                None
            }
            Work::Job(Job::Request { request, answer }) => {
                if !answer.is_closed() {
                    let _ = answer.send(Some(transfers.respond(now, store, &request)));
                }
                None
            }
            Work::Job(Job::Response { id, result }) => {
                transfers.completed(now, store, id, *result);
                None
            }
            Work::Job(Job::LocalState { room, ours, pages, encoded, answer }) => {
                if !pages && let Some(key) = store.encode_next(encoded.as_deref()) {
                    return Some(Job::LocalState { room, ours, pages, encoded: Some(key), answer });
                }
                let state =
                    if pages { store.local_state_beside_pages(room) } else { store.local_state_within(room, ours) };
                if answer.send(state.clone()).is_ok() {
                    store.state_sent(now, &state);
                }
                None
            }
            Work::Job(Job::Order { order, answer }) => {
                match order {
                    TransferOrder::Begin => transfers.joined(now),
                    TransferOrder::Leave => transfers.leave(now, store),
                    #[cfg(feature = "http")]
                    TransferOrder::Imported => transfers.imported(now, store),
                }
                let _ = answer.send(());
                None
            }
            Work::Job(Job::Barrier { answer }) => {
                let _ = answer.send(());
                None
            }
            Work::Job(Job::Tick) => {
                self.has_tick = false;
                store.handle(now, Input::Tick);
                None
            }
        }
    }
}
