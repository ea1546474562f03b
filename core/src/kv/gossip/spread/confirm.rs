//! Sends a change directly to peers that acknowledge it.

use bytes::{Bytes, BytesMut};

use crate::clock::Now;
use crate::kv::codec::Codec as _;
use crate::kv::gossip::merge::combine;
use crate::kv::gossip::merge::receive::decode;
use crate::kv::gossip::state::Origin;
use crate::kv::gossip::state::liveness::Liveness;
use crate::kv::gossip::{GossipStore, MessageWay};
use crate::kv::pair::{ExtendedPair, PairError, append_state};
use crate::kv::value::Value;
use crate::wire::compact::{Compact, CompactMessage};

impl GossipStore {
    /// Builds a message that asks a peer to store a change to `key` and acknowledge it.
    #[must_use]
    pub fn store_request(&self, key: &str, change: &Value, id: u64) -> Option<Bytes> {
        let stored = self.lookup(key)?;
        let from = self.config.node.clone()?;
        let mut pairs = BytesMut::new();
        append_state(&mut pairs, &stored.pair(key, stored.repeatable(change)).ok()?.to_bytes());
        Some(Compact { from, body: CompactMessage::Store { id, pairs: pairs.freeze() } }.encode())
    }

    /// Merges a pair whose writer awaits an acknowledgement. Returns `true` if all of it is now stored.
    pub(crate) fn merge_acked_pair(&mut self, now: Now, pair: Result<ExtendedPair, PairError>) -> bool {
        let sent = pair.as_ref().ok().cloned();
        let refused = self.stats.entries_refused;
        self.merge_pair(now, pair, Origin::Remote, MessageWay::Broadcast);
        self.stats.entries_refused == refused && sent.is_some_and(|sent| self.covers(now, &sent))
    }

    /// Returns `true` if the stored value already contains everything in the pair. Checking this after a merge is
    /// simpler than tracking the many reasons why a pair can be dropped.
    fn covers(&self, now: Now, pair: &ExtendedPair) -> bool {
        let Some(stored) = self.lookup(&pair.key) else { return false };
        let Ok(sent) = Liveness::of(pair, &*stored.codec) else { return false };
        let adds_nothing =
            |sent: Value| matches!(combine::merged(&*stored.codec, stored.whole(), &sent, now), Ok(None));
        stored.codec.id() == pair.codec
            && !self.codecs.faults().in_quarantine(&pair.key, now.mono)
            && stored.liveness.merge(sent, &*stored.codec) == stored.liveness
            && (stored.liveness.ignores(sent)
                || (sent.deleted && stored.liveness.deleted)
                || decode(&*stored.codec, &pair.value, Some(&stored.value)).is_ok_and(adds_nothing))
    }
}
