//! Transfers application values in pages, over streams that this node opens. A push/pull holds at most 20 MiB.
//!
//! The work comes in three sizes:
//!
//! | Term | Meaning |
//! |---|---|
//! | Pass | One walk through one [`Scope`] with one peer, a page at a time |
//! | Round | A pass with every live member, for each scope that differs |
//! | Review | As many rounds as an export, a leave or a change of the roster needs |
//!
//! A page request lists the digests that the sender has in a range of keys, so the responder keeps no state and sends
//! only the keys that differ. It defers the maps that both sides have, and the next requests carry their
//! outlines (`repair/outline.rs`). Outside rounds, each scope's `Replica` starts passes for three purposes:
//!
//! - **Catching up.** A node requests summaries until it finds a *source*, a member that has the scope's type and has
//!   caught up itself. It pulls that member's keys in order, and resumes with another source after a failure. If there
//!   is no source, it merges the copies of all members. It does not finish while a member without pages is alive.
//! - **Repair.** If comparisons by packet fail, the node runs a pass with one member, in both directions.
//! - **Leaving.** A node delays its leave until a remaining member has its keys.
//!
//! The same messages carry lineages, rosters and doubts. Their rules, and those for loading a disk, are in
//! [`durability`](super::durability).
//!
//! [`Transfers`] is a state machine without I/O. After any of its inputs, and at its deadline, call
//! [`Transfers::step`] and send the requests from [`Transfers::poll_request`].

mod coverage;
mod disk;
mod doubts;
mod failures;
mod message;
mod pages;
mod pass;
mod replica;
mod respond;
mod review;
mod round;
mod status;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;

use self::doubts::DoubtPush;
use self::failures::Failures;
use self::message::MAX_SCOPES;
pub use self::message::{Coverage, Envelope, Request, Response, TransferError, is_transfer};
pub use self::replica::Saving;
use self::replica::{Replica, View};
use self::review::Review;
pub use self::review::{Purpose, Reviewed};
pub use self::status::ScopeStatus;
use super::GossipStore;
use super::durability::local_copy::LocalCopy;
use super::durability::report::Standing;
use super::durability::{Disk, own_node};
use super::state::peers::Peer;
use crate::clock::Now;
use crate::cold::CollectMap as _;
use crate::kv::codec::Scope;
use crate::wire::NodeName;
use crate::wire::compact::{Compact, CompactMessage, MAGIC, RECONCILE, SAVE};

/// Maximum concurrent requests for summaries. More than one, so that a dead member does not delay the start.
const MAX_QUESTIONS: usize = 3;

/// Maximum concurrent passes. Each holds one page in memory.
const MAX_PASSES: usize = 4;

/// Interval at which retries and timeouts are checked while there is work.
const BUSY_INTERVAL: Duration = Duration::from_millis(100);

/// Interval at which a node that lacks expected keys checks whether they have arrived.
const RECHECK_INTERVAL: Duration = Duration::from_secs(5);

/// A request to send on a new stream. Pass its outcome to [`Transfers::completed`].
#[derive(Clone, Debug)]
pub struct Outgoing {
    /// Identifies the request.
    pub id: u64,
    /// The member to connect to.
    pub to: NodeName,
    /// The message.
    pub message: Envelope<Request>,
}

/// A request for summaries that awaits its response.
#[derive(Debug)]
struct Question {
    peer: NodeName,
    scopes: Vec<Scope>,
}

/// The requests that wait to be sent.
#[derive(Debug, Default)]
struct Requests {
    last_id: u64,
    queue: VecDeque<Outgoing>,
}

impl Requests {
    fn push(&mut self, to: &NodeName, message: Envelope<Request>) -> u64 {
        self.last_id += 1;
        self.queue.push_back(Outgoing { id: self.last_id, to: to.clone(), message });
        self.last_id
    }
}

/// The state machine of transfers. See the [module documentation](self).
#[derive(Debug)]
pub struct Transfers {
    name: NodeName,
    /// The start of this process, in Unix microseconds.
    started: u64,
    joined: bool,
    leaving: bool,
    /// The store's count of registrations, and its peers, at the last step.
    registered: u64,
    peers: Arc<[Peer]>,
    /// The checksums of the node ids of those peers and of this node.
    live: BTreeSet<u32>,
    replicas: BTreeMap<Scope, Replica>,
    questions: BTreeMap<u64, Question>,
    disk: Option<Disk>,
    doubts: DoubtPush,
    review: Review,
    failures: Failures,
    requests: Requests,
    has_input: bool,
    next_retry: Option<Instant>,
    next_recheck: Option<Instant>,
    /// The next repair of a node that makes no comparisons, because it does not use the compact encoding.
    next_periodic: Option<Instant>,
}

impl Transfers {
    /// Creates the state machine of the member `name`. Only a node with seeds starts out not ready.
    #[must_use]
    pub fn new(now: Now, name: NodeName, store: &GossipStore, has_seeds: bool) -> Self {
        let mut transfers = Self {
            name,
            started: now.unix.as_micros() as u64,
            joined: false,
            leaving: false,
            registered: 0,
            peers: Arc::default(),
            live: BTreeSet::new(),
            replicas: BTreeMap::new(),
            questions: BTreeMap::new(),
            disk: None,
            doubts: DoubtPush::default(),
            review: Review::default(),
            failures: Failures::default(),
            requests: Requests::default(),
            has_input: true,
            next_retry: None,
            next_recheck: None,
            next_periodic: None,
        };
        transfers.follow_registrations(now.mono, store, has_seeds);
        transfers
    }

    /// Starts catching up. Call this once the first attempt to join has ended and its state has been merged.
    pub fn joined(&mut self, now: Now) {
        self.has_input = true;
        if !std::mem::replace(&mut self.joined, true) {
            self.replicas.values_mut().for_each(|replica| replica.progress_at = now.mono);
        }
    }

    /// Catches up again, because a node that has served no values for lack of seeds has met its first members.
    pub fn end_isolation(&mut self, now: Now) {
        self.has_input = true;
        if !self.leaving {
            self.replicas.values_mut().for_each(|replica| replica.resume_catching_up(now.mono));
        }
    }

    /// Forgets the requests in flight, whose responses were lost in a crash of the caller.
    pub fn restart(&mut self) {
        self.has_input = true;
        self.questions.clear();
        self.review.restart();
        for replica in self.replicas.values_mut() {
            replica.interrupt_pass();
            replica.delivery = None;
        }
    }

    /// Starts offloading this node's keys. [`ScopeStatus::delays_leave`] shows when that has ended.
    pub fn leave(&mut self, now: Now, store: &GossipStore) {
        self.has_input = true;
        self.leaving = true;
        if let Some(journal) = &mut store.contents.lock().journal {
            journal.is_leaving = true;
        }
        if let Some(disk) = &mut self.disk {
            disk.next_check = now.mono;
            disk.next_trace = now.mono;
        }
        self.failures = Failures::default();
        self.questions.clear();
        self.review.interrupt();
        self.replicas.values_mut().for_each(|replica| replica.leave(now.mono, store));
    }

    /// Ends catching up, and accepts the local keys as complete. A node that was not waiting ends the known doubts
    /// instead, and returns their descriptions. One that was waiting returns `None`.
    pub fn skip(&mut self, now: Now, store: &GossipStore) -> Option<Vec<String>> {
        self.has_input = true;
        let was_waiting = self.replicas.values().any(|replica| replica.local.standing == Standing::CatchingUp);
        self.replicas.values_mut().for_each(|replica| replica.skip(store));
        self.disk.iter_mut().for_each(Disk::acknowledge);
        (!was_waiting).then(|| self.accept_doubts(now, store))
    }

    /// Handles a user message if it is a request for the disk. Otherwise returns `false`, and the store must handle it.
    pub fn intercept(&mut self, now: Now, store: &mut GossipStore, message: &Bytes) -> bool {
        if !matches!(message[..], [MAGIC, SAVE | RECONCILE, ..]) {
            return false;
        }
        match Compact::decode(message.clone()) {
            Ok(Compact { from, body: CompactMessage::Save { id, pairs } }) => {
                self.save_whole_key(now, store, from, id, pairs);
                true
            }
            Ok(Compact { from, body: CompactMessage::Reconcile(step) }) => self.continue_save(now, store, from, step),
            _ => false,
        }
    }

    /// Handles the outcome of a request, after its pairs have been merged.
    pub fn completed(
        &mut self,
        now: Now,
        store: &mut GossipStore,
        id: u64,
        result: Result<Envelope<Response>, String>,
    ) {
        self.has_input = true;
        if let Some(question) = self.questions.remove(&id) {
            let result = result.and_then(|response| self.summaries_received(now, store, &question, response.header));
            return self.record(now.mono, store, &question.peer, result);
        }

        if self.review.round.as_mut().is_some_and(|round| round.awaiting(id).is_some()) {
            return self.round_request_completed(now, store, id, result);
        }

        let now = now.mono;
        for replica in self.replicas.values_mut() {
            replica.delivery.take_if(|delivery| delivery.request == Some(id));
            let Some(pass) = replica.pass.as_ref().filter(|pass| pass.request == Some(id)) else { continue };
            let peer = pass.peer.clone();
            let result = result.and_then(|response| replica.page_merged(now, store, response.header.page));
            if result.is_err() {
                replica.interrupt_pass();
            }
            return self.record(now, store, &peer, result);
        }
    }

    /// Does the work that is due. Returns `false` if there was none, so that the [status](Self::status) is unchanged.
    pub fn step(&mut self, now: Now, store: &mut GossipStore) -> bool {
        let is_due = std::mem::take(&mut self.has_input)
            || self.registered != store.codecs.registered()
            || !Arc::ptr_eq(&self.peers, &store.peers)
            || store.fallback.transfer_with.is_some()
            || store.contents.has_new_doubts()
            || store.contents.has_values() != self.review.had_values
            || self.next_deadline().is_some_and(|deadline| deadline <= now.mono);
        if !is_due {
            return false;
        }

        self.follow_registrations(now.mono, store, false);
        // Keys that have arrived since the last step were written among the peers of that step.
        for replica in self.replicas.values_mut() {
            replica.local.note_founders(now, store, &self.peers, &self.name, self.disk.as_ref());
        }
        self.follow_peers(store);
        self.follow_loads(now, store);
        self.begin_repairs(now.mono, store);
        if self.joined {
            self.decide(now, store);
            store.is_loading = self.replicas.values().any(|replica| replica.local.saved.is_loading());
            self.continue_passes(now.mono, store);
            self.replicas.values_mut().for_each(|replica| replica.send_delivery(&mut self.requests));
            self.recheck(now.mono, store);
        } else {
            // The join has its own limits and problems, so the wait for it is no stall.
            self.replicas.values_mut().for_each(|replica| replica.progress_at = now.mono);
        }
        self.continue_review(now, store);
        self.update_doubts(now, store);
        self.push_doubts(now.mono, store);
        true
    }

    /// Returns the next request to send.
    pub fn poll_request(&mut self) -> Option<Outgoing> {
        self.requests.queue.pop_front()
    }

    /// Returns when to call [`Transfers::step`] without an input.
    #[must_use]
    pub fn next_deadline(&self) -> Option<Instant> {
        let disk = self.disk.as_ref().map(Disk::next_deadline);
        let polls = self.replicas.values().map(|replica| replica.polling.due);
        let timers = [
            self.next_retry,
            self.next_recheck,
            self.next_periodic,
            disk,
            self.doubts.next_deadline(),
            self.review.next_deadline(),
        ];
        timers.into_iter().chain(polls).flatten().min()
    }

    /// Returns the state of every scope.
    #[must_use]
    pub fn status(&self, now: Now, store: &GossipStore) -> BTreeMap<Scope, ScopeStatus> {
        let view = View { now, store, failures: &self.failures, awaits_summaries: !self.questions.is_empty() };
        let status = |replica: &Replica| (replica.local.scope.clone(), replica.status(view));
        self.replicas.values().map(status).collect_map()
    }

    /// Returns the value of [`Codecs::registered`](crate::kv::Codecs::registered) that the status covers.
    #[must_use]
    pub const fn registered(&self) -> u64 {
        self.registered
    }

    fn copies(&self) -> impl Iterator<Item = &LocalCopy> + Clone {
        self.replicas.values().map(|replica| &replica.local)
    }

    fn summaries_received(
        &mut self,
        now: Now,
        store: &mut GossipStore,
        question: &Question,
        response: Response,
    ) -> Result<(), String> {
        if response.summaries.len() != question.scopes.len() {
            return Err("the response does not match the request".to_owned());
        }
        if let Some(record) = &response.doubts {
            self.doubts.pulled(store, &question.peer, record);
        }
        store.repair().update_digests();
        let mut reports = response.reports.into_iter();
        for (scope, summary) in question.scopes.iter().zip(response.summaries) {
            let report = reports.next().unwrap_or_default();
            if let Some(replica) = self.replicas.get_mut(scope) {
                replica.summary_received(now, store, &question.peer, summary, report);
            }
        }
        Ok(())
    }

    fn record(&mut self, now: Instant, store: &mut GossipStore, peer: &NodeName, result: Result<(), String>) {
        self.failures.record(now, peer, result);
        if let Some(failure) = self.failures.of(peer) {
            store.fallback.end_backoff(peer);
            self.replicas.values_mut().for_each(|replica| replica.request_failed(peer, failure.count));
        }
    }

    fn follow_registrations(&mut self, now: Instant, store: &GossipStore, is_initial: bool) {
        let registered = store.codecs.registered();
        if std::mem::replace(&mut self.registered, registered) == registered {
            return;
        }
        let mut earlier = std::mem::take(&mut self.replicas);
        for scope in Scope::all(&store.codecs) {
            let replica = earlier.remove(&scope).unwrap_or_else(|| {
                let mut replica = Replica::new(now, scope.clone(), is_initial, self.started);
                self.disk.iter().for_each(|disk| disk.attach(&mut replica.local.saved));
                replica
            });
            self.replicas.insert(scope, replica);
        }
    }

    fn follow_peers(&mut self, store: &GossipStore) {
        if Arc::ptr_eq(&self.peers, &store.peers) && !self.live.is_empty() {
            return;
        }
        for peer in store.peers.iter().filter(|peer| !self.live.contains(&peer.node())) {
            // The last review may have lacked this member.
            self.review.attempts = 0;
            self.replicas.values_mut().for_each(|replica| replica.local.peer_appeared(peer));
        }
        self.peers = store.peers.clone();
        self.live = self.peers.iter().map(Peer::node).chain([own_node(&self.name, self.disk.as_ref())]).collect();
        self.failures.retain(&self.peers);
        self.questions.retain(|_, question| store.peer(&question.peer).is_some());
        self.replicas.values_mut().for_each(|replica| replica.peers_changed(&self.peers));
    }

    fn begin_repairs(&mut self, now: Instant, store: &mut GossipStore) {
        if self.next_periodic.take_if(|due| *due <= now).is_some() {
            store.fallback.request_transfer(&store.peers, None);
        }
        if store.config.node.is_none() && !store.config.push_pull_interval.is_zero() {
            self.next_periodic.get_or_insert(now + store.config.push_pull_interval);
        }
        if let Some(peer) = store.fallback.transfer_with.take().filter(|peer| store.peer(peer).is_some()) {
            self.replicas.values_mut().for_each(|replica| replica.request_repair(&peer));
        }
    }

    /// Starts the transfers that the replicas need, within the limits on concurrency and retries.
    fn decide(&mut self, now: Now, store: &GossipStore) {
        let view = View { now, store, failures: &self.failures, awaits_summaries: !self.questions.is_empty() };
        let is_allowed = |peer: &NodeName| view.failures.allows(now.mono, peer);
        let is_asked = |peer: &NodeName| self.questions.values().any(|question| question.peer == *peer);
        let mut passes = self.replicas.values().filter(|replica| replica.pass.is_some()).count();
        let mut questions = BTreeMap::<NodeName, Vec<Scope>>::new();
        let mut is_busy = false;
        let cluster = self.cluster(store);

        for replica in self.replicas.values_mut() {
            if let Some(disk) = &mut self.disk {
                replica.judge_disk(view, &cluster, disk);
            }
            let mut needs = replica.decide(view);
            for peer in replica.poll_peer(view).into_iter().chain(replica.possible_savers(view)) {
                if !needs.summaries.contains(&peer) {
                    needs.summaries.push(peer);
                }
            }
            is_busy |= replica.is_busy() || !needs.summaries.is_empty() || needs.pass.is_some();

            for peer in needs.summaries.into_iter().filter(|peer| is_allowed(peer) && !is_asked(peer)) {
                if questions.contains_key(&peer) || self.questions.len() + questions.len() < MAX_QUESTIONS {
                    questions.entry(peer).or_default().push(replica.local.scope.clone());
                }
            }
            match needs.pass.filter(|pass| is_allowed(&pass.peer)) {
                Some(pass) if passes < MAX_PASSES => {
                    passes += 1;
                    replica.begin_pass(now, store, pass);
                }
                // Waiting for other scopes is no stall.
                Some(_) => replica.progress_at = now.mono,
                None => {}
            }
        }

        for (peer, scopes) in questions {
            let doubts_digest = Some(store.contents.lock().doubts.record.digest());
            for scopes in scopes.chunks(MAX_SCOPES) {
                let header =
                    Request { to: peer.to_string(), scopes: scopes.to_vec(), doubts_digest, ..Request::default() };
                let id = self.requests.push(&peer, Envelope { header, pairs: Bytes::new() });
                self.questions.insert(id, Question { peer: peer.clone(), scopes: scopes.to_vec() });
            }
        }
        self.next_retry = is_busy.then(|| now.mono + BUSY_INTERVAL);
    }

    fn continue_passes(&mut self, now: Instant, store: &mut GossipStore) {
        for replica in self.replicas.values_mut() {
            if let Some(pass) = &mut replica.pass
                && let Some(request) = pass.next_request(now, store, &replica.local.scope)
            {
                pass.request = Some(self.requests.push(&pass.peer, request));
            }
        }
    }

    fn recheck(&mut self, now: Instant, store: &GossipStore) {
        if self.next_recheck.take_if(|due| *due <= now).is_some() {
            self.replicas.values_mut().for_each(|replica| replica.check_expected(store));
        }
        if self.replicas.values().any(|replica| replica.expected.is_some()) {
            self.next_recheck.get_or_insert(now + RECHECK_INTERVAL);
        }
    }
}

#[cfg(test)]
mod tests;
