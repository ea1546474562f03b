//! One walk through a scope with one peer, a page at a time.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::message::{Envelope, MAX_PAGE_KEYS, Page, Request};
use crate::cold::CollectMap as _;
use crate::kv::codec::Scope;
use crate::kv::gossip::GossipStore;
use crate::kv::gossip::durability::lineage::Lineage;
use crate::kv::gossip::durability::report::{Report, Standing, Summary};
use crate::wire::NodeName;

/// Pages double in size while they take less time than this, so that a slow link stays within the stream timeout.
const QUICK_PAGE: Duration = Duration::from_millis(750);

/// The direction in which a pass copies keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Direction {
    Pull,
    /// Also sends the keys that the peer lacks, because the peer may be unable to connect to this node.
    Both,
}

/// How far a pass has come.
#[derive(Clone, Debug, Default)]
pub(super) struct Position {
    /// The last key that is done.
    after: String,
    /// The number of the peer's keys up to there.
    pub(super) keys: u64,
}

/// The two copies at the start of a pass that covers the whole scope.
#[derive(Debug)]
pub(super) struct Lineages {
    pub(super) ours: Lineage,
    pub(super) theirs: Report,
    /// The store's count of rejected pairs.
    pub(super) rejected: u64,
}

/// See the [module](self).
#[derive(Debug)]
pub(super) struct Pass {
    pub(super) peer: NodeName,
    /// The peer's copy when the pass began.
    pub(super) summary: Summary,
    pub(super) direction: Direction,
    pub(super) position: Position,
    pub(super) begun: Instant,
    pub(super) lineages: Option<Lineages>,
    /// Whether an earlier attempt to catch up was interrupted.
    pub(super) is_retry: bool,
    /// The id of the request that awaits its response.
    pub(super) request: Option<u64>,
    /// The store's count of pairs dropped for lack of space, when the pass began.
    dropped: u64,
    sent_at: Instant,
    page_bytes: usize,
    awaits_page: bool,
    at_end: bool,
    /// Whether a page has come from another process than the summary.
    peer_has_restarted: bool,
    /// The keys that the peer may want from the requested page, by their digests at the time of the request.
    offered: BTreeMap<u64, Arc<str>>,
    to_push: VecDeque<Arc<str>>,
}

impl Pass {
    pub(super) fn new(
        now: Instant,
        store: &GossipStore,
        peer: NodeName,
        summary: Summary,
        direction: Direction,
    ) -> Self {
        Self {
            peer,
            summary,
            direction,
            position: Position::default(),
            begun: now,
            lineages: None,
            is_retry: false,
            request: None,
            dropped: store.stats.dropped,
            sent_at: now,
            page_bytes: store.config.first_page_bytes(),
            awaits_page: false,
            at_end: false,
            peer_has_restarted: false,
            offered: BTreeMap::new(),
            to_push: VecDeque::new(),
        }
    }

    /// Returns the next request, or `None` if the pass must wait.
    pub(super) fn next_request(
        &mut self,
        now: Instant,
        store: &mut GossipStore,
        scope: &Scope,
    ) -> Option<Envelope<Request>> {
        // The peer can only want keys whose digests it is given.
        if self.request.is_some() || (self.direction == Direction::Both && !store.repair().update_digests()) {
            return None;
        }
        self.sent_at = now;
        self.awaits_page = self.to_push.is_empty();

        let page = self.awaits_page.then(|| {
            let keys = store.sender().next_keys(scope, &self.position.after);
            let request = store.page_request(scope, &self.position.after, &keys, self.page_bytes);
            if self.direction == Direction::Both {
                let digested = keys.into_iter().filter_map(|key| Some((store.current_digest(&key)?, key)));
                self.offered = digested.collect_map();
            }
            request
        });
        let pairs = store.sender().take_pairs(&mut self.to_push, self.page_bytes);
        Some(Envelope { header: Request { to: self.peer.to_string(), page, ..Request::default() }, pairs })
    }

    /// Handles a response whose pairs have been merged. Returns the reason if the pass cannot continue.
    pub(super) fn advance(&mut self, now: Instant, store: &GossipStore, page: Option<Page>) -> Result<(), String> {
        self.request = None;
        if now.saturating_duration_since(self.sent_at) < QUICK_PAGE {
            self.page_bytes = self.page_bytes.saturating_mul(2).min(store.config.page_bytes);
        }
        if !self.awaits_page {
            return Ok(());
        }

        let page = page.ok_or("the response has no page")?;
        if self.summary.standing() == Standing::Source && page.standing() != Standing::Source {
            return Err("the member has restarted".to_owned());
        }
        if page.last.as_ref().is_some_and(|last| *last <= self.position.after) {
            return Err("the page does not follow the previous one".to_owned());
        }

        let offered = std::mem::take(&mut self.offered);
        let wanted = page.wanted.iter().take(MAX_PAGE_KEYS).filter_map(|digest| offered.get(digest));
        let in_page = wanted.filter(|key| page.last.as_deref().is_none_or(|last| ***key <= *last));
        self.to_push = in_page.cloned().collect();
        self.position.keys = self.position.keys.saturating_add(page.keys);
        self.peer_has_restarted |= page.process != self.summary.process;
        self.at_end = page.last.is_none();
        self.position.after = page.last.unwrap_or_default();
        Ok(())
    }

    pub(super) fn is_done(&self) -> bool {
        self.at_end && self.to_push.is_empty()
    }

    /// Returns the lineages at the start, if the pass covers the whole scope and this node has rejected no pair since.
    pub(super) fn intact_lineages(&self, store: &GossipStore) -> Option<&Lineages> {
        self.lineages.as_ref().filter(|start| start.rejected == store.contents.rejected())
    }

    /// Returns `true` if the pass has covered the copy that the summary describes. Deleted keys may expire meanwhile,
    /// so their number proves nothing.
    pub(super) const fn covers_summary(&self) -> bool {
        !self.peer_has_restarted
    }

    /// Returns `true` if this node dropped keys that the peer's higher limits allow. With equal limits, the whole
    /// cluster is full, and this node is as complete as any other.
    pub(super) fn exceeds_limits(&self, store: &GossipStore) -> bool {
        let has_lower_limits = (store.config.max_keys as u64) < self.summary.max_keys
            || (store.config.max_bytes as u64) < self.summary.max_bytes;
        has_lower_limits && store.stats.dropped > self.dropped
    }

    /// Returns `true` if another source can continue from this pass's position.
    pub(super) fn is_resumable(&self) -> bool {
        self.direction == Direction::Pull && self.summary.standing() == Standing::Source
    }
}
