//! One walk through a scope with one peer, a page at a time.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::message::{Envelope, MAX_OUTLINES, MAX_PAGE_KEYS, OutlineRequest, Page, PageRequest, Request};
use super::pages::{name_hash, take_pairs};
use crate::cold::CollectMap as _;
use crate::kv::codec::Scope;
use crate::kv::gossip::GossipStore;
use crate::kv::gossip::durability::lineage::Lineage;
use crate::kv::gossip::durability::report::{Report, Standing, Summary};
use crate::kv::gossip::repair::outline::message::{Outline, Wanted};
use crate::kv::gossip::repair::outline::{FIRST_OUTLINE, MAX_OUTLINE};
use crate::wire::NodeName;

/// Pages double in size while they take less time than this, so that a slow link stays within the stream timeout.
const QUICK_PAGE: Duration = Duration::from_millis(750);

/// The total size of the maps after which a request gets no further outline, in bytes. It limits the time for building
/// their indexes.
const MAX_OUTLINED_BYTES: usize = 4 << 20;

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

/// The content of the response to a request.
#[derive(Clone, Copy, Debug)]
enum Awaited {
    Nothing,
    Page,
    /// The results for at most this many deferred maps.
    Comparisons(usize),
}

/// A map whose entries are still to be compared.
#[derive(Debug)]
struct Deferred {
    key: Arc<str>,
    /// The size of its next outline.
    symbols: u32,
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
    awaited: Awaited,
    at_end: bool,
    /// Whether a page has come from another process than the summary.
    peer_has_restarted: bool,
    /// The keys that the peer may want from the requested page, by their digests at the time of the request.
    offered: BTreeMap<u64, Arc<str>>,
    /// The maps that the peer may defer from the requested page, by the hashes of their names.
    maps: BTreeMap<u64, Arc<str>>,
    /// The position before the page to which the deferred maps belong.
    page_start: Position,
    deferred: VecDeque<Deferred>,
    to_push: VecDeque<Wanted>,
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
            awaited: Awaited::Nothing,
            at_end: false,
            peer_has_restarted: false,
            offered: BTreeMap::new(),
            maps: BTreeMap::new(),
            page_start: Position::default(),
            deferred: VecDeque::new(),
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

        let mut header = Request { to: self.peer.to_string(), ..Request::default() };
        if !self.to_push.is_empty() {
            self.awaited = Awaited::Nothing;
        } else if !self.deferred.is_empty() {
            let request = self.outline_request(now, store, scope);
            self.awaited = Awaited::Comparisons(request.outlines.len());
            header.outlines = Some(request);
        } else {
            self.awaited = Awaited::Page;
            header.page = Some(self.page_request(store, scope));
        }
        let pairs = take_pairs(&mut self.to_push, self.page_bytes, |wanted| store.outliner().pair(now, wanted));
        Some(Envelope { header, pairs })
    }

    fn page_request(&mut self, store: &GossipStore, scope: &Scope) -> PageRequest {
        let keys = store.sender().next_keys(scope, &self.position.after);
        let maps = keys.iter().filter(|key| store.outliner().map_size(key).is_some());
        self.maps = maps.map(|key| (name_hash(key), key.clone())).collect_map();

        let mut request = store.page_request(scope, &self.position.after, &keys, self.page_bytes);
        request.maps.extend(self.maps.keys());
        if self.direction == Direction::Both {
            let digested = keys.into_iter().filter_map(|key| Some((store.current_digest(&key)?, key)));
            self.offered = digested.collect_map();
        }
        request
    }

    /// Returns the request for the first deferred maps. Together, its outlines are no larger than the largest one.
    fn outline_request(&self, now: Instant, store: &GossipStore, scope: &Scope) -> OutlineRequest {
        let mut outlines = Vec::new();
        let mut symbols = 0;
        let mut map_bytes = 0;
        for map in self.deferred.iter().take(MAX_OUTLINES) {
            symbols += map.symbols;
            if symbols > MAX_OUTLINE || map_bytes > MAX_OUTLINED_BYTES {
                break;
            }
            map_bytes += store.outliner().map_size(&map.key).unwrap_or(0);
            let outline = store.outliner().outline(now, &map.key, map.symbols);
            outlines.push(outline.unwrap_or_else(|| Outline { key: map.key.to_string(), ..Outline::default() }));
        }
        let has_more = !self.at_end || outlines.len() < self.deferred.len();
        OutlineRequest { scope: scope.clone(), outlines, max_bytes: self.page_bytes as u64, has_more }
    }

    /// Handles a response whose pairs have been merged. Returns the reason if the pass cannot continue.
    pub(super) fn advance(&mut self, now: Instant, store: &GossipStore, page: Option<Page>) -> Result<(), String> {
        self.request = None;
        if now.saturating_duration_since(self.sent_at) < QUICK_PAGE {
            self.page_bytes = self.page_bytes.saturating_mul(2).min(store.config.page_bytes);
        }
        if matches!(self.awaited, Awaited::Nothing) {
            return Ok(());
        }

        let page = page.ok_or("the response has no page")?;
        if self.summary.standing() == Standing::Source && page.standing() != Standing::Source {
            return Err("the member has restarted".to_owned());
        }
        self.peer_has_restarted |= page.process != self.summary.process;
        match self.awaited {
            Awaited::Comparisons(outlines) => self.maps_compared(outlines, page.compared),
            _ => self.page_received(page),
        }
    }

    fn page_received(&mut self, page: Page) -> Result<(), String> {
        if page.last.as_ref().is_some_and(|last| *last <= self.position.after) {
            return Err("the page does not follow the previous one".to_owned());
        }

        let mut maps = std::mem::take(&mut self.maps);
        let deferred: BTreeSet<Arc<str>> = page.deferred.iter().filter_map(|hash| maps.remove(hash)).collect();
        let offered = std::mem::take(&mut self.offered);
        let wanted = page.wanted.iter().take(MAX_PAGE_KEYS).filter_map(|digest| offered.get(digest));
        let in_page = wanted.filter(|key| page.last.as_deref().is_none_or(|last| ***key <= *last));
        self.to_push = in_page.filter(|key| !deferred.contains(*key)).map(|key| Wanted::whole(key)).collect();
        self.deferred = deferred.into_iter().map(|key| Deferred { key, symbols: FIRST_OUTLINE }).collect();

        self.at_end = page.last.is_none();
        let next =
            Position { after: page.last.unwrap_or_default(), keys: self.position.keys.saturating_add(page.keys) };
        self.page_start = std::mem::replace(&mut self.position, next);
        Ok(())
    }

    fn maps_compared(&mut self, outlines: usize, compared: Vec<Wanted>) -> Result<(), String> {
        let is_valid = |(map, wanted): (&Deferred, &Wanted)| {
            *map.key == *wanted.key && wanted.symbols.is_none_or(|larger| map.symbols < larger && larger <= MAX_OUTLINE)
        };
        if !(1..=outlines).contains(&compared.len()) || !self.deferred.iter().zip(&compared).all(is_valid) {
            return Err("the response does not match the request".to_owned());
        }

        let maps: Vec<Deferred> = self.deferred.drain(..compared.len()).collect();
        for (map, wanted) in maps.into_iter().zip(compared) {
            match wanted.symbols {
                Some(symbols) => self.deferred.push_back(Deferred { symbols, ..map }),
                None if self.direction == Direction::Both => self.to_push.push_back(wanted),
                None => {}
            }
        }
        Ok(())
    }

    pub(super) fn is_done(&self) -> bool {
        self.at_end && self.deferred.is_empty() && self.to_push.is_empty()
    }

    /// Returns the position up to which all keys have arrived.
    pub(super) fn into_finished_position(self) -> Position {
        if self.deferred.is_empty() { self.position } else { self.page_start }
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
