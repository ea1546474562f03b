//! Confirms a removal from a missing key while some member does not announce keyless tombstones, such as dskit.
//!
//! The writer asks its peers to confirm that they lack the key too, with a delete that has no time. A peer that has the
//! key responds with it, and the writer then applies its removal and asks again. Unless all members confirm, the writer
//! creates the key with only the tombstones.

use super::confirm::Response;
use crate::clock::Now;
use crate::kv::gossip::GossipStore;
use crate::kv::gossip::merge::order::may_precede;
use crate::kv::gossip::state::slot::Slot;
use crate::kv::pair::ExtendedPair;
use crate::kv::value::Value;

impl GossipStore {
    /// Returns the tombstones of this node's recent removal from a missing key, if the members would not store them.
    #[must_use]
    pub fn unshared_removal(&self, now: Now, key: &str) -> Option<Value> {
        let keyless = self.contents.keyless(key).filter(|keyless| keyless.is_own(now))?;
        (self.get(key).is_none() && self.sender().shared_keyless(key).is_none()).then_some(keyless.tombstones)
    }

    /// Returns `true` if a failed member or this node's disk may have keys that no member has in memory.
    #[must_use]
    pub fn may_miss_keys(&self, now: Now) -> bool {
        let state = self.contents.lock();
        let lacks_members = state.doubts.runs.values().any(|run| run.lacks_members);
        self.is_loading || lacks_members || state.fleet.misses_peer_since(self.config.window_start(now))
    }

    pub(super) fn response_to_absence(&self, now: Now, pair: &ExtendedPair) -> Response {
        let has_codec = self.codecs.key_codec_with_id(&pair.key, &pair.codec).is_some();
        if !has_codec || self.codecs.faults().in_quarantine(&pair.key, now.mono) {
            return Response::None;
        }
        let held = self.contents.lock().entries.get(&pair.key).map(Slot::liveness);
        match held {
            Some(held) if !held.deleted && may_precede(held.since_micros, pair.added.asked_micros, now) => {
                Response::SendState
            }
            _ if self.may_miss_keys(now) => Response::None,
            _ => Response::Acknowledge,
        }
    }
}
