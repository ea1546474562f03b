//! Exchanges the [outlines](super::outline) of the maps that a comparison by packet has found different.

use bytes::Bytes;
use prost::Message as _;

use super::Repair;
use super::compact::MAX_REPAIR_BYTES;
use super::outline::message::{Outline, Step, Wanted};
use super::outline::{Differences, FIRST_OUTLINE};
use crate::clock::Now;
use crate::kv::gossip::state::slot::Slot;
use crate::kv::gossip::{GossipStore, Peer};
use crate::kv::pair::check_key;
use crate::wire::NodeName;

/// Maximum number of maps that one comparison outlines. A transfer repairs the others.
const MAX_OUTLINES: usize = 64;

/// Maximum total size of the maps after which a comparison outlines no further one, in bytes. It limits the time for
/// building their indexes.
const MAX_OUTLINED_BYTES: usize = 32 << 20;

impl GossipStore {
    /// Handles the body of a [`Reconcile`](crate::wire::compact::CompactMessage::Reconcile) message.
    pub(super) fn handle_step(&mut self, now: Now, from: &NodeName, step: Bytes) {
        match Step::decode(step) {
            Ok(Step { outline: Some(outline), .. }) => {
                if self.accepts_outline(now, &outline) {
                    self.repair().answer_outline(now, from, &outline);
                }
            }
            Ok(Step { wanted: Some(wanted), .. }) => self.repair().send_wanted(now, from, &wanted),
            _ => self.stats.invalid_pair += 1,
        }
    }

    /// Returns `true` if this node has the outline's codec for its key. Otherwise counts the outline as invalid.
    pub(crate) fn accepts_outline(&mut self, now: Now, outline: &Outline) -> bool {
        let is_valid_key = check_key(&outline.key).is_ok();
        if is_valid_key && self.codecs.key_codec_with_id(&outline.key, &outline.codec).is_some() {
            return true;
        }
        if is_valid_key {
            self.record_unknown(now, &outline.key, &outline.codec);
        }
        self.stats.invalid_key += 1;
        false
    }
}

impl Repair<'_> {
    /// Returns the size of a key if it is repaired through an outline.
    pub(super) fn outlined_size(&self, key: &str) -> Option<usize> {
        self.outliner.map_size(key).filter(|_| self.contents.repairs_entries())
    }

    /// Sends the outlines of these maps.
    pub(super) fn send_outlines<'k>(&mut self, now: Now, to: &NodeName, keys: impl Iterator<Item = &'k str>) {
        let mut bytes = 0;
        for (count, key) in keys.enumerate() {
            if count == MAX_OUTLINES || bytes > MAX_OUTLINED_BYTES {
                return self.fallback.request_transfer(self.peers, Some(to));
            }
            bytes += self.outlined_size(key).unwrap_or(0);
            self.send_outline(now, to, key, FIRST_OUTLINE);
        }
    }

    fn send_outline(&mut self, now: Now, to: &NodeName, key: &str, symbols: u32) {
        match self.outliner.outline(now.mono, key, symbols) {
            Some(outline) => self.sender.send_compact(to, Step { outline: Some(outline), ..Step::default() }.body()),
            None => self.send_whole(now, to, key),
        }
    }

    fn answer_outline(&mut self, now: Now, from: &NodeName, outline: &Outline) {
        let Differences { for_peer, wanted } = self.outliner.compare(now.mono, outline);
        if let Some(for_peer) = for_peer {
            self.send_wanted(now, from, &for_peer);
        }
        self.sender.send_compact(from, Step { wanted: Some(wanted), ..Step::default() }.body());
    }

    fn send_wanted(&mut self, now: Now, to: &NodeName, wanted: &Wanted) {
        if let Some(symbols) = wanted.symbols {
            return self.send_outline(now, to, &wanted.key, symbols);
        }
        match self.outliner.part(now.mono, wanted) {
            Some(part) => self.sender.send_pairs(now, to, vec![part], true),
            None => self.send_whole(now, to, &wanted.key),
        }
    }

    /// Sends a whole key. A large one goes in a transfer, which has only one page in flight.
    fn send_whole(&mut self, now: Now, to: &NodeName, key: &str) {
        let is_large = |slot: Slot| slot.route().holds_values() && slot.whole_size() > MAX_REPAIR_BYTES / MAX_OUTLINES;
        if self.contents.slot(key).is_some_and(is_large) && Peer::find(self.peers, to).is_some() {
            self.fallback.request_transfer(self.peers, Some(to));
        } else {
            self.sender.send_pairs(now, to, Vec::from_iter(self.sender.shared_pair(key)), true);
        }
    }
}
