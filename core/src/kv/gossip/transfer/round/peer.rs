//! The part of a round with one peer.
//!
//! For each batch of scopes, the node requests summaries, runs a pass for each scope that differs, and then
//! delivers its lineages. Changes that begin after the summaries may or may not be included.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use bytes::Bytes;

use crate::clock::Now;
use crate::kv::codec::Scope;
use crate::kv::gossip::GossipStore;
use crate::kv::gossip::durability::Disk;
use crate::kv::gossip::durability::local_copy::succession::{Attendance, Effort};
use crate::kv::gossip::state::peers::Peer;
use crate::kv::gossip::transfer::failures::RETRY_BACKOFF;
use crate::kv::gossip::transfer::message::{Delivered, Envelope, MAX_SCOPES, Request, Response};
use crate::kv::gossip::transfer::pass::{Direction, Lineages, Pass};
use crate::kv::gossip::transfer::replica::{MAX_ATTEMPTS, Replica};

/// A request that takes longer than this to fail is not repeated.
const QUICK_FAILURE: Duration = Duration::from_secs(1);

/// See the [module](self).
#[derive(Debug)]
pub(crate) struct PeerRound {
    pub(crate) peer: Peer,
    effort: Effort,
    /// The scopes that are not done, starting with the current batch.
    remaining: Vec<Scope>,
    batch: Batch,
    request: Option<Attempt>,
    restarts: u32,
    /// The scopes that the peer serves, and whose keys this node has got.
    pub(super) attendance: BTreeMap<Scope, Attendance>,
    /// Why this node may lack some of the peer's keys.
    pub(super) error: Option<String>,
}

/// The progress of the current batch of scopes.
#[derive(Debug, Default)]
struct Batch {
    has_summaries: bool,
    passes: VecDeque<ScopePass>,
    deliveries: Vec<Delivered>,
    attendance: BTreeMap<Scope, Attendance>,
}

#[derive(Debug)]
struct ScopePass {
    scope: Scope,
    pass: Pass,
}

/// A request that has no response yet.
#[derive(Debug)]
struct Attempt {
    message: Envelope<Request>,
    /// `None` while the request waits to be sent.
    id: Option<u64>,
    /// When it was sent, or is to be sent.
    at: Instant,
    failures: u32,
}

impl PeerRound {
    pub(super) fn new(peer: &Peer, scopes: Vec<Scope>, effort: Effort) -> Self {
        Self {
            peer: peer.clone(),
            effort,
            remaining: scopes,
            batch: Batch::default(),
            request: None,
            restarts: 0,
            attendance: BTreeMap::new(),
            error: None,
        }
    }

    pub(super) const fn is_done(&self) -> bool {
        self.remaining.is_empty()
    }

    pub(super) fn awaits(&self, id: u64) -> bool {
        self.request.as_ref().is_some_and(|request| request.id == Some(id))
    }

    /// Returns the scopes whose summaries are awaited.
    pub(crate) fn unsummarized(&self) -> Option<&[Scope]> {
        self.remaining.chunks(MAX_SCOPES).next().filter(|_| !self.batch.has_summaries)
    }

    /// Passes the next request to `send`, which returns its id. Does nothing if it must wait.
    pub(super) fn proceed(
        &mut self,
        now: Instant,
        store: &mut GossipStore,
        send: impl FnOnce(Envelope<Request>) -> u64,
    ) {
        if self.request.is_none() {
            self.request =
                self.next_message(now, store).map(|message| Attempt { message, id: None, at: now, failures: 0 });
        }
        if let Some(request) = self.request.as_mut().filter(|request| request.id.is_none() && request.at <= now) {
            request.id = Some(send(request.message.clone()));
            request.at = now;
        }
    }

    fn next_message(&mut self, now: Instant, store: &mut GossipStore) -> Option<Envelope<Request>> {
        let mut header = Request { to: self.peer.name.to_string(), ..Request::default() };
        if let Some(scopes) = self.unsummarized() {
            header.scopes = scopes.to_vec();
        } else if let Some(ScopePass { scope, pass }) = self.batch.passes.front_mut() {
            return pass.next_request(now, store, scope);
        } else {
            header.deliveries.clone_from(&self.batch.deliveries);
            header.must_save = self.effort == Effort::PassOn;
        }
        Some(Envelope { header, pairs: Bytes::new() })
    }

    /// Gives up if the peer has not sent its summaries within `timeout`.
    pub(super) fn give_up_after(&mut self, now: Instant, timeout: Duration) {
        if self.unsummarized().is_some() && self.request.as_ref().is_some_and(|request| request.at + timeout <= now) {
            self.fail(format!("{} did not respond in time", self.peer.name));
        }
    }

    /// Repeats a request that got no response, or gives up.
    pub(crate) fn request_failed(&mut self, now: Instant, error: &str) {
        let Some(request) = &mut self.request else { return };
        request.failures += 1;
        if request.failures < MAX_ATTEMPTS && now < request.at + QUICK_FAILURE {
            request.id = None;
            request.at = now + RETRY_BACKOFF.delay_after(request.failures);
        } else {
            self.fail(format!("a request to {} failed: {error}", self.peer.name));
        }
    }

    /// Handles the result of processing a response. After an error, the batch starts again.
    pub(crate) fn response_handled(&mut self, result: Result<(), String>) {
        self.request = None;
        if let Err(error) = result {
            self.batch = Batch::default();
            self.restarts += 1;
            if self.restarts >= MAX_ATTEMPTS {
                self.fail(format!("the exchange with {} failed: {error}", self.peer.name));
            }
        } else if self.batch.passes.is_empty() && self.batch.deliveries.is_empty() {
            self.attendance.append(&mut std::mem::take(&mut self.batch).attendance);
            self.remaining.drain(..self.remaining.len().min(MAX_SCOPES));
        }
    }

    fn fail(&mut self, error: String) {
        self.request = None;
        self.remaining.clear();
        self.error = Some(error);
    }

    /// Plans the rest of the batch, once the replicas have received the peer's summaries.
    pub(crate) fn compare(
        &mut self,
        now: Now,
        store: &GossipStore,
        replicas: &mut BTreeMap<Scope, Replica>,
        disk: Option<&Disk>,
    ) {
        for scope in self.unsummarized().unwrap_or_default().to_vec() {
            if let Some(replica) = replicas.get_mut(&scope) {
                self.compare_scope(now, store, replica, disk);
            }
        }
        self.batch.has_summaries = true;
    }

    fn compare_scope(&mut self, now: Now, store: &GossipStore, replica: &mut Replica, disk: Option<&Disk>) {
        let ours = replica.local.current_lineage(now, store);
        let Some(copy) = replica.copies.get(&self.peer.name) else { return };
        let scope = &replica.local.scope;
        let report = &copy.report;
        if report.unloaded.as_ref().is_some_and(|disk| disk.time.is_none() || disk.roster > ours.roster_version()) {
            self.error = Some(format!("{} has not loaded its disk, which may be newer", self.peer.name));
        }

        if copy.is_served() {
            let is_unchecked = report.seat.is_some_and(|seat| !seat.is_checked);
            let attendance = Attendance { participant: copy.participant(&self.peer), is_unchecked, has_saved: false };
            self.batch.attendance.insert(scope.clone(), attendance);
        }

        // A peer that is catching up fetches its keys itself.
        let sends = copy.is_served() && self.effort >= Effort::Send;
        // The receipt also shows that the peer has rejected none of the keys.
        if sends && report.seat.is_some() && (self.effort >= Effort::Announce || !copy.is_equal) {
            self.batch.deliveries.push(Delivered {
                scope: scope.clone(),
                lineage: ours.clone(),
                rejected: report.rejected,
                is_checked: self.effort >= Effort::Announce
                    && replica.local.seat(disk).is_checked
                    && replica.local.shortfall.is_none(),
            });
        }
        if !copy.is_equal && (sends || copy.summary.keys > 0) {
            let direction = if sends { Direction::Both } else { Direction::Pull };
            let mut pass = Pass::new(now.mono, store, self.peer.name.clone(), copy.summary, direction);
            pass.lineages = Some(Lineages { ours, theirs: report.clone(), rejected: store.contents.rejected() });
            self.batch.passes.push_back(ScopePass { scope: scope.clone(), pass });
        }
    }

    /// Handles a response that follows the summaries, after its pairs have been merged.
    pub(crate) fn advance(
        &mut self,
        now: Instant,
        store: &GossipStore,
        replicas: &mut BTreeMap<Scope, Replica>,
        response: Response,
    ) -> Result<(), String> {
        let Some(ScopePass { scope, pass }) = self.batch.passes.front_mut() else {
            return self.check_receipts(replicas, &response);
        };
        pass.advance(now, store, response.page)?;
        if !pass.is_done() {
            return Ok(());
        }

        let start = pass.intact_lineages(store).ok_or("this node has rejected some of its keys")?;
        if !pass.covers_summary() {
            return Err("it may have restarted meanwhile".to_owned());
        }
        if let Some(replica) = replicas.get_mut(scope) {
            replica.local.lineage.absorb(&start.theirs.lineage);
        }
        self.batch.passes.pop_front();
        Ok(())
    }

    fn check_receipts(&mut self, replicas: &BTreeMap<Scope, Replica>, response: &Response) -> Result<(), String> {
        let mut receipts = response.receipts.iter();
        for delivered in std::mem::take(&mut self.batch.deliveries) {
            let receipt = receipts.next().ok_or("the response does not match the request")?;
            let known = replicas.get(&delivered.scope).and_then(|replica| replica.local.lineage.roster_version());
            // That roster may list a node that is about to leave.
            if receipt.roster > known && self.restarts + 1 < MAX_ATTEMPTS {
                return Err("its roster has changed meanwhile".to_owned());
            }
            if let Some(attendance) = self.batch.attendance.get_mut(&delivered.scope) {
                attendance.participant.stays &= receipt.is_accepted;
                attendance.has_saved = receipt.is_accepted && receipt.roster <= known && response.is_saved;
            }
        }
        Ok(())
    }
}
