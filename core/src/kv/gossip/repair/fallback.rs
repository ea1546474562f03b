//! Decides when repair moves from packets to streams, and when it backs off.
//!
//! [Comparisons](super::compact) need replies, which a node behind a firewall never receives. Its own streams still
//! work, so it falls back to a push/pull for the rings and a [transfer](crate::kv::gossip::transfer) for the values.
//! So does a node that finds a large difference. If a difference survives repair, the pauses grow exponentially.

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::Repair;
use crate::kv::gossip::state::peers::{Peer, Repeats};
use crate::kv::gossip::{GossipStore, Output};
use crate::wire::NodeName;
use crate::wire::compact::Outbound;

/// How long a comparison waits for a reply before it is repeated.
const REPLY_TIMEOUT: Duration = Duration::from_secs(1);

/// Number of comparisons in a row without a reply after which repair uses streams.
const MAX_UNANSWERED: u32 = 3;

/// Number of comparisons that find the same difference before repair also uses streams.
const REPEATS_BEFORE_STREAMS: u32 = 4;

/// Number of comparisons that find the same difference before each further attempt waits twice as long.
const REPEATS_BEFORE_BACKOFF: u32 = 16;

/// See the [module](self).
#[derive(Debug, Default)]
pub(crate) struct Fallback {
    /// When the last comparison counts as unanswered.
    pub(crate) reply_due: Option<Instant>,
    unanswered: u32,
    /// The differences that peers' checksums showed.
    checksums: Repeats,
    /// The member with which values should be repaired over streams.
    pub(crate) transfer_with: Option<NodeName>,
    /// Rotates the choice of that member.
    turn: usize,
}

impl Fallback {
    /// Records a packet that shows that replies can arrive.
    pub(crate) const fn reply_received(&mut self) {
        self.reply_due = None;
        self.unanswered = 0;
    }

    /// Forgets the differences with a peer, because none is left or because a failed stream explains them.
    pub(crate) fn end_backoff(&mut self, peer: &NodeName) {
        self.checksums.forget(peer);
    }

    /// Starts the wait for a reply to a comparison, if some peer can send one.
    pub(crate) fn start_reply_timer(&mut self, peers: &[Peer], now: Instant) {
        let is_expected = peers.iter().any(|peer| peer.compact);
        self.reply_due = is_expected.then(|| self.reply_due.unwrap_or(now + REPLY_TIMEOUT));
    }

    /// Requests a transfer with the member `with`, or with the next in turn.
    pub(crate) fn request_transfer(&mut self, peers: &[Peer], with: Option<&NodeName>) {
        let is_wanted = |peer: &&Peer| with.is_none_or(|name| peer.name == *name);
        let candidates: Vec<&Peer> = peers.iter().filter(is_wanted).collect();
        if let Some(peer) = candidates.get(self.turn % candidates.len().max(1)) {
            self.transfer_with = Some(peer.name.clone());
            self.turn = self.turn.wrapping_add(1);
        }
    }
}

impl GossipStore {
    /// Sets the live Annulus members, with the preferred sources of values first.
    pub fn set_peers(&mut self, now: Instant, peers: Arc<[Peer]>) {
        // A store that has never changed must compare too, because no broadcast may be reaching it.
        if self.config.node.is_some() && self.comparison.at.is_none() && !peers.is_empty() {
            self.comparison.schedule_early(now);
        }
        self.fallback.checksums.retain(&peers);
        self.peers = peers;
    }

    pub(crate) fn peer(&self, name: &NodeName) -> Option<&Peer> {
        Peer::find(&self.peers, name)
    }
}

impl Repair<'_> {
    /// Repeats a comparison that got no reply, and falls back to streams after several.
    pub(crate) fn check_reply(&mut self, now: Instant) {
        if self.fallback.reply_due.take_if(|due| *due <= now).is_none() {
            return;
        }
        self.fallback.unanswered += 1;
        if self.fallback.unanswered >= MAX_UNANSWERED {
            self.fallback.unanswered = 0;
            self.repair_over_streams(None);
        }
        self.comparison.at = Some(now);
    }

    /// Records that a peer's checksum is off by `difference`. Returns whether to send it a sketch.
    pub(crate) fn checksum_differs(&mut self, from: &NodeName, difference: u64) -> bool {
        if Peer::find(self.peers, from).is_none() {
            return true;
        }
        let repeats = self.fallback.checksums.record(from, difference);
        if repeats >= REPEATS_BEFORE_STREAMS && repeats.is_power_of_two() {
            self.repair_over_streams(Some(from));
        }
        repeats <= REPEATS_BEFORE_BACKOFF || repeats.is_power_of_two()
    }

    /// Starts a push/pull, and a transfer with the member `with` or any other.
    pub(crate) fn repair_over_streams(&mut self, with: Option<&NodeName>) {
        self.comparison.forget_requests();
        self.stats.exchanges += 1;
        self.contents.lock().outputs.push_back(Output::Send(Outbound::PushPull));
        self.fallback.request_transfer(self.peers, with);
    }
}
