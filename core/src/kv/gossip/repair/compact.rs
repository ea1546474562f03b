//! The compact protocol between Annulus nodes: ten-byte heartbeats, and repair without a full state exchange.
//!
//! A node periodically sends a checksum of its state to a random peer. On a mismatch the peer replies with a sketch of
//! its state, from which the first node computes the differences. It requests the entries that it lacks and sends those
//! that the peer lacks. An idle cluster sends only an occasional small packet; after a change, nodes compare every
//! second. A map that differs is [reconciled](super::reconcile) entry by entry. If repair fails, the node
//! [falls back](super::fallback) to streams.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};

use super::Repair;
use super::sketch::{FIRST_SYMBOLS, MAX_SYMBOLS};
use crate::clock::Now;
use crate::kv::codec::Codec;
use crate::kv::gossip::merge::outcome::Source;
use crate::kv::gossip::spread::Sender;
use crate::kv::gossip::{GossipStore, MessageWay, Output, Peer};
use crate::kv::pair::{ExtendedPair, append_state, read_state};
use crate::kv::types::digest_map::digest_of;
use crate::wire::NodeName;
use crate::wire::compact::Outbound;
use crate::wire::compact::{Compact, CompactMessage, Symbol};

/// Interval between state comparisons with a peer after the store has changed.
const COMPARE_INTERVAL_AFTER_CHANGE: Duration = Duration::from_secs(1);

/// Interval between state comparisons with a peer while the store is idle.
const COMPARE_INTERVAL_IDLE: Duration = Duration::from_secs(16);

/// Minimum time before the same entry is requested again.
const REQUEST_RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Number of requests for one entry after which repair falls back to push/pull.
const MAX_REQUEST_ATTEMPTS: u32 = 5;

/// Maximum number of entries requested in one message.
const MAX_REQUESTED_ENTRIES: usize = 512;

/// Maximum number of past requests remembered.
const MAX_REMEMBERED_REQUESTS: usize = 4096;

/// Maximum bytes of entries in one message. A peer that needs more sends another request.
pub(super) const MAX_REPAIR_BYTES: usize = 1 << 20;

/// Maximum number of overdue heartbeats listed in one comparison.
const MAX_STALE_HEARTBEATS: usize = 8;

/// The schedule of this node's periodic state comparisons with peers, and its recent repair requests.
#[derive(Debug)]
pub(crate) struct ComparisonSchedule {
    /// When the next comparison is due, or `None` if there is nothing to compare.
    pub(crate) at: Option<Instant>,
    pause: Duration,
    idle_pause: Duration,
    /// Random state for jitter, so that nodes started together compare at different times.
    jitter_state: u64,
    /// For each requested digest: when it was last requested, and how many times.
    asked: BTreeMap<u64, (Instant, u32)>,
}

impl ComparisonSchedule {
    pub(crate) fn new(node: &str, push_pull_interval: Duration) -> Self {
        let idle_pause = match push_pull_interval {
            Duration::ZERO => COMPARE_INTERVAL_IDLE,
            interval => interval.clamp(COMPARE_INTERVAL_AFTER_CHANGE, COMPARE_INTERVAL_IDLE),
        };
        Self {
            idle_pause,
            at: None,
            pause: COMPARE_INTERVAL_AFTER_CHANGE,
            jitter_state: digest_of([node.as_bytes()]) as u64 | 1,
            asked: BTreeMap::new(),
        }
    }

    /// Schedules an early comparison, because peers may have missed a change. Heartbeats do not trigger this.
    pub(crate) fn schedule_early(&mut self, now: Instant) {
        self.pause = COMPARE_INTERVAL_AFTER_CHANGE;
        let at = now + self.with_jitter(COMPARE_INTERVAL_AFTER_CHANGE);
        self.at = Some(self.at.map_or(at, |before| before.min(at)));
    }

    fn schedule_next(&mut self, now: Instant) {
        let pause = self.with_jitter(self.pause);
        self.at = Some(now + pause);
        self.pause = (self.pause * 2).min(self.idle_pause);
    }

    /// Lets every entry be requested again.
    pub(crate) fn forget_requests(&mut self) {
        self.asked.clear();
    }

    /// Returns `pause` with a jitter of ±25 %.
    fn with_jitter(&mut self, pause: Duration) -> Duration {
        self.jitter_state =
            self.jitter_state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        pause * 3 / 4 + pause.mul_f64((self.jitter_state >> 40) as f64 / f64::from(1 << 25))
    }

    /// Selects the digests that may be requested now, and records those requests. Also returns whether any of them
    /// has now exceeded `MAX_REQUEST_ATTEMPTS`.
    fn filter_requests(&mut self, now: Instant, digests: Vec<u64>) -> (Vec<u64>, bool) {
        if self.asked.len() > MAX_REMEMBERED_REQUESTS {
            self.asked.retain(|_, (at, _)| now.saturating_duration_since(*at) < REQUEST_RETRY_INTERVAL);
        }
        let mut due = Vec::new();
        let mut attempts_exhausted = false;
        for digest in digests {
            if due.len() == MAX_REQUESTED_ENTRIES || self.asked.len() > MAX_REMEMBERED_REQUESTS {
                break;
            }
            let (at, times) = self.asked.entry(digest).or_insert((now, 0));
            if *times > 0 && now.saturating_duration_since(*at) < REQUEST_RETRY_INTERVAL {
                continue;
            }
            *at = now;
            *times += 1;
            attempts_exhausted |= *times > MAX_REQUEST_ATTEMPTS;
            due.push(digest);
        }
        (due, attempts_exhausted)
    }
}

impl GossipStore {
    /// Handles a compact message from another Annulus node.
    pub(crate) fn handle_compact(&mut self, now: Now, message: Bytes) {
        let Ok(Compact { from, body: said }) = Compact::decode(message) else {
            self.stats.invalid_pair += 1;
            return;
        };
        if matches!(said, CompactMessage::Beats(_) | CompactMessage::Compare { .. }) {
            self.fallback.reply_received();
        }
        match said {
            CompactMessage::Beats(beats) => {
                self.stats.beats += beats.len() as u64;
                let unknown = self.apply_heartbeats(now, beats);
                self.repair().request_entries(now, &from, unknown);
            }
            CompactMessage::Request(digests) => self.repair().send_entries(now, &from, &digests, false),
            CompactMessage::Entries { is_response: is_answer, pairs } => {
                self.handle_entries(now, &from, pairs, is_answer);
            }
            CompactMessage::Compare { sum, stale } => {
                self.repair().answer_heartbeats(&from, &stale);
                self.apply_heartbeats(now, stale);
                self.repair().compare(now, &from, sum);
            }
            CompactMessage::Sketch(symbols) => self.repair().handle_sketch(now, &from, &symbols),
            CompactMessage::RequestSketch(symbols) => {
                let symbols = usize::try_from(symbols).unwrap_or(MAX_SYMBOLS).clamp(FIRST_SYMBOLS, MAX_SYMBOLS);
                self.repair().send_sketch(&from, symbols);
            }
            CompactMessage::Reconcile(step) => self.handle_step(now, &from, step),
            CompactMessage::Store { id, pairs } => {
                if read_state(pairs, self.config.max_keys_with_reserve())
                    .extended()
                    .all(|pair| self.merge_acked_pair(now, pair, &from, self.config.node.clone()))
                {
                    self.sender().send_compact(&from, CompactMessage::Stored { id, unix_millis: now.unix_millis() });
                }
            }
            // The transfers handle these if the node has a disk.
            CompactMessage::Save { .. } => {}
            // The membership core handles these.
            CompactMessage::Announce(_)
            | CompactMessage::Fetch(_)
            | CompactMessage::Updates(_)
            | CompactMessage::Crash(_) => {}
            CompactMessage::Stored { id, unix_millis } => {
                self.contents.lock().outputs.push_back(Output::Kept { id, by: from, unix_millis });
            }
        }
    }

    /// Merges the entries that a peer sent for repair, and replies with any that this node has in a newer version. Does
    /// not reply if `is_answer` shows that the message is itself a reply.
    fn handle_entries(&mut self, now: Now, from: &NodeName, pairs: Bytes, is_answer: bool) {
        let mut newer = Vec::new();
        for pair in read_state(pairs, self.config.max_keys_with_reserve()).extended() {
            if !is_answer && let Ok(pair) = &pair {
                newer.extend(self.repair().newer_than(now, pair));
            }
            let _ = self.merge_pair(now, pair.as_ref().ok(), Source::Repair);
        }
        self.sender().send_pairs(now, from, newer, true);
    }
}

impl Repair<'_> {
    /// Schedules an early comparison, if this node takes part in comparisons.
    pub(crate) fn compare_soon(&mut self, now: Instant) {
        if self.config.node.is_some() {
            self.comparison.schedule_early(now);
        }
    }

    /// Starts a comparison with a random peer if one is due.
    pub(crate) fn compare_if_due(&mut self, now: Now) {
        if self.comparison.at.is_none_or(|at| at > now.mono) {
            return;
        }
        if self.is_loading || !self.update_digests() {
            self.comparison.at = Some(now.mono + Duration::from_millis(20));
            return;
        }
        self.comparison.schedule_next(now.mono);
        let stale = {
            let state = self.contents.lock();
            self.digests.stalest(|key| state.entries.get(key)?.open(), now.unix_secs(), MAX_STALE_HEARTBEATS)
        };
        let Some(from) = self.config.node.clone() else { return };
        self.fallback.start_reply_timer(self.peers, now.mono);
        let message = Compact { from, body: CompactMessage::Compare { sum: self.digests.sum, stale } }.encode();
        self.contents.lock().outputs.push_back(Output::Send(Outbound::ToRandomPeer(message)));
    }

    fn compare(&mut self, now: Now, from: &NodeName, sum: u64) {
        if self.is_loading || !self.update_digests() {
            return;
        }
        if sum == self.digests.sum {
            self.stats.compared_equal += 1;
            self.comparison.forget_requests();
            self.fallback.end_backoff(from);
            return;
        }
        self.stats.compared_different += 1;
        if self.checksum_differs(from, sum.wrapping_sub(self.digests.sum)) {
            self.comparison.schedule_early(now.mono);
            self.send_sketch(from, FIRST_SYMBOLS);
        }
    }

    fn send_sketch(&mut self, to: &NodeName, symbols: usize) {
        let sketch = self.digests.sketch(symbols);
        self.sender.send_compact(to, CompactMessage::Sketch(sketch.symbols().to_vec()));
    }

    fn handle_sketch(&mut self, now: Now, from: &NodeName, theirs: &[Symbol]) {
        if theirs.len() < FIRST_SYMBOLS || theirs.len() > MAX_SYMBOLS || !self.update_digests() {
            return;
        }
        let sketch = self.digests.sketch(theirs.len());
        match sketch.differences(theirs) {
            Some((local, remote)) => self.exchange(now, from, &local, remote),
            // The sketch was too small, so request a larger one. Stop growing at twice as many symbols as there are
            // entries, which is enough to resolve every difference.
            None if theirs.len() * 4 <= MAX_SYMBOLS && theirs.len() < 2 * self.digests.len().max(FIRST_SYMBOLS) => {
                self.sender.send_compact(from, CompactMessage::RequestSketch((theirs.len() * 4) as u32));
            }
            None => self.repair_over_streams(Some(from)),
        }
    }

    /// Sends the keys and entries with the digests that only this node has, and requests those that only the peer has.
    fn exchange(&mut self, now: Now, with: &NodeName, local: &[u64], remote: Vec<u64>) {
        let mut map_sizes = Vec::new();
        let mut others = Vec::new();
        for digest in local {
            match self.digests.source(*digest).and_then(|source| self.outlined_size(source.key())) {
                Some(size) => map_sizes.push(size),
                None => others.push(*digest),
            }
        }

        // Messages carry little, and their receiver broadcasts them again, so many values go faster in pages.
        let differences = others.len() + remote.len().saturating_sub(map_sizes.len());
        let other_bytes = self.contents.lock().bytes.saturating_sub(map_sizes.iter().sum());
        let is_bulky = differences.saturating_mul(other_bytes / self.digests.len().max(1)) > MAX_REPAIR_BYTES;
        if is_bulky && Peer::find(self.peers, with).is_some() {
            return self.repair_over_streams(Some(with));
        }

        self.send_entries(now, with, local, false);
        // The response to an outline or a large record needs no request. If the peer's digests stand for other keys,
        // its own comparison sends those.
        if remote.len() > map_sizes.len() + self.count_large_records(&others) {
            self.request_entries(now, with, remote);
        }
    }

    fn request_entries(&mut self, now: Now, from: &NodeName, digests: Vec<u64>) {
        let (digests, attempts_exhausted) = self.comparison.filter_requests(now.mono, digests);
        if attempts_exhausted {
            return self.repair_over_streams(Some(from));
        }
        if !digests.is_empty() {
            self.stats.asked += digests.len() as u64;
            self.sender.send_compact(from, CompactMessage::Request(digests));
        }
    }

    /// Sends the current version of the entries with these digests, or an outline in place of a map.
    fn send_entries(&mut self, now: Now, to: &NodeName, digests: &[u64], is_answer: bool) {
        let mut keys = BTreeMap::<Arc<str>, Vec<Arc<str>>>::new();
        for digest in digests {
            let Some(source) = self.digests.source(*digest).or_else(|| self.digests.former(*digest)) else { continue };
            keys.entry(source.key().clone()).or_default().extend(source.entry().cloned());
        }
        let (maps, others): (Vec<_>, Vec<_>) = keys.into_iter().partition(|(key, _)| self.outlined_size(key).is_some());
        let parts = others.into_iter().filter_map(|(key, names)| self.part(&key, &names));
        self.sender.send_pairs(now, to, parts.collect(), is_answer);
        self.send_outlines(now, to, maps.iter().map(|(key, _)| &**key));
    }

    /// Encodes the named entries of a value, or the whole value if it has no per-entry digests.
    fn part(&self, key: &str, names: &[Arc<str>]) -> Option<ExtendedPair> {
        let live = self.contents.lookup(key).filter(|stored| !stored.liveness.deleted);
        let Some((stored, roll)) = live.zip(self.digests.roll(key)) else { return self.sender.shared_pair(key) };
        let value = roll.part(&stored.value, names)?;
        stored.pair(key, &value).ok()
    }

    fn newer_than(&self, now: Now, theirs: &ExtendedPair) -> Option<ExtendedPair> {
        let stored = self.contents.lookup(&theirs.key)?;
        let Some(roll) = self.digests.roll(&theirs.key).filter(|_| !stored.liveness.deleted) else {
            let ours = self.sender.shared_pair(&theirs.key)?;
            return if ours == *theirs { None } else { stored.response_to(theirs, ours, now) };
        };
        let names = roll.newer(&stored.value, &stored.codec.decode_sharing(&theirs.value, &stored.value).ok()?);
        if names.is_empty() { None } else { self.part(&theirs.key, &names) }
    }
}

impl Sender<'_> {
    pub(super) fn send_pairs(&self, now: Now, to: &NodeName, parts: Vec<ExtendedPair>, is_answer: bool) {
        let mut pairs = BytesMut::new();
        for part in parts {
            if pairs.is_empty() || pairs.len() + part.size() <= MAX_REPAIR_BYTES {
                append_state(&mut pairs, &part.to_bytes());
            }
        }
        if !pairs.is_empty() {
            let pairs = pairs.freeze();
            self.recorder.record_sent_pairs(now, MessageWay::Repair, &pairs);
            self.send_compact(to, CompactMessage::Entries { is_response: is_answer, pairs });
        }
    }

    pub(super) fn send_compact(&self, to: &NodeName, said: CompactMessage) {
        let Some(from) = self.config.node.clone() else { return };
        let bytes = Compact { from, body: said }.encode();
        self.contents.lock().outputs.push_back(Output::Send(Outbound::ToMember { to: to.clone(), bytes }));
    }
}
