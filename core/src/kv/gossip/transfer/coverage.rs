//! Finds the values that a member holds and this node has no type for. An export would silently omit them.

use bytes::Bytes;

use super::Outgoing;
use super::message::{Coverage, Envelope, Request};
use crate::kv::Codecs;
use crate::kv::codec::Scope;
use crate::kv::gossip::{Contents, Peer};

impl Coverage {
    /// Describes the types that this node has for the keys under `prefix`.
    #[must_use]
    pub fn new(codecs: &Codecs, prefix: &str) -> Self {
        Self { prefix: prefix.to_owned(), scopes: Scope::of_prefix(codecs, prefix) }
    }

    /// Returns the request for a member, which responds with [`Response::uncovered`](super::Response::uncovered) and
    /// its record of doubt.
    #[must_use]
    pub fn request(&self, peer: &Peer) -> Outgoing {
        let header = Request {
            to: peer.name.to_string(),
            coverage: Some(self.clone()),
            doubts_digest: Some(0),
            ..Request::default()
        };
        Outgoing { id: 0, to: peer.name.clone(), message: Envelope { header, pairs: Bytes::new() } }
    }

    /// Returns the first local, live value that this coverage omits.
    pub(super) fn first_uncovered(&self, codecs: &Codecs, contents: &Contents) -> Option<String> {
        // Whole registrations are ruled out first, so that members with the same types visit no keys.
        let includes = |remote: &Scope, local: &Scope| {
            remote.contains(&local.name, &local.codec) && (local.is_key || !remote.is_key)
        };
        let mut scopes = Scope::of_prefix(codecs, &self.prefix);
        scopes.retain(|local| !self.scopes.iter().any(|remote| includes(remote, local)));

        let state = contents.lock();
        let mut keys = scopes.iter().flat_map(|scope| state.entries.in_scope(scope, ""));
        let found = keys.find(|(key, slot)| !slot.liveness().deleted && self.omits(key, &slot.route().id));
        found.map(|(key, _)| key.to_string())
    }

    fn omits(&self, key: &str, codec: &str) -> bool {
        key.starts_with(&self.prefix) && !self.scopes.iter().any(|scope| scope.contains(key, codec))
    }
}
