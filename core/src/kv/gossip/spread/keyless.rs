//! Sends [keyless tombstones](crate::kv::gossip::merge::keyless), if all members store them.

use super::Sender;
use crate::kv::codec::{Codec as _, Route};
use crate::kv::gossip::Output;
use crate::kv::gossip::merge::keyless::QUEUE_SUFFIX;
use crate::kv::gossip::state::State;
use crate::kv::gossip::state::keyless::Keyless;
use crate::kv::value::Value;
use crate::wire::message::UserBroadcast;

impl Sender<'_> {
    /// Returns `true` if the keyless tombstones of this type are sent to the members.
    pub(crate) fn shares_keyless(&self, state: &State, route: &Route) -> bool {
        state.fleet.shares_keyless(self.config.is_annulus_only(route))
    }

    /// Returns a key's keyless tombstones if they are sent to the members.
    pub(crate) fn shared_keyless(&self, key: &str) -> Option<Keyless> {
        let state = self.contents.lock();
        state.keyless.get(key).filter(|keyless| self.shares_keyless(&state, &keyless.codec.route)).cloned()
    }

    /// Broadcasts some of a key's keyless tombstones, if the members store them.
    pub(crate) fn broadcast_keyless(&self, key: &str, tombstones: &Value, local: bool) {
        let Some(keyless) = self.shared_keyless(key) else { return };
        let Ok(encoded) = keyless.codec.encode(tombstones) else { return };
        let broadcast = UserBroadcast {
            key: format!("{key}{QUEUE_SUFFIX}").into(),
            content: tombstones.content(),
            version: 0,
            local,
            annulus_only: self.config.is_annulus_only(&keyless.codec.route),
            payload: Keyless { encoded: encoded.into(), ..keyless }.pair(key).to_bytes(),
            beats: Vec::new(),
            retires: Vec::new(),
            removes: None,
        };
        self.contents.lock().outputs.push_back(Output::Broadcast(broadcast));
    }
}
