//! The registrations that hold an application's values, as opposed to Annulus's own records.

use std::ops::Bound;
use std::sync::Arc;

use prost::Message;

use super::guarded::{KeyScope, Route};
use super::{Codec, Codecs, KeyCodec};

/// The codec id for [beacons](crate::kv::beacons).
pub const BEACONS_CODEC: &str = "propagationDelayTracker";

/// The starts of the codec ids of shard claims, migration records and beacons.
const INTERNAL_CODECS: [&str; 3] = ["annulus.shards", "annulus.migration.", BEACONS_CODEC];

/// The keys of one registration of application values. A node catches up on each scope separately.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Message)]
pub struct Scope {
    /// The registered prefix or key.
    #[prost(string, tag = "1")]
    pub name: String,
    /// Whether `name` is a whole key.
    #[prost(bool, tag = "2")]
    pub is_key: bool,
    /// The id of the registered codec.
    #[prost(string, tag = "3")]
    pub codec: String,
}

impl Scope {
    /// Returns all scopes that are registered in `codecs`.
    #[must_use]
    pub fn all(codecs: &Codecs) -> Vec<Self> {
        codecs.routes.read().iter().filter_map(|route| route.scope()).collect()
    }

    /// Returns the scope of a key, or `None` if the key holds no application value.
    #[must_use]
    pub fn of_key(codecs: &Codecs, key: &str) -> Option<Self> {
        codecs.route(key)?.scope()
    }

    /// Like [`Scope::of_key`], without copying the scope.
    pub(in crate::kv) fn shared_by(codecs: &Codecs, key: &str) -> Option<Arc<Self>> {
        codecs.route(key)?.scope.clone()
    }

    /// Returns the scopes that a listing of `prefix` depends on. Annulus lists its own records by their registered
    /// names, and those listings depend on none.
    #[must_use]
    pub fn of_prefix(codecs: &Codecs, prefix: &str) -> Vec<Self> {
        let covering = codecs.route(prefix);
        if covering.as_ref().is_some_and(|route| !route.holds_values()) {
            return Vec::new();
        }
        let nested = Self::all(codecs).into_iter().filter(|scope| scope.name.starts_with(prefix));
        nested.chain(covering.and_then(|route| route.scope())).collect()
    }

    /// Returns `true` if the keys of this codec hold an application's values.
    #[must_use]
    pub fn covers_codec(codec: &dyn Codec) -> bool {
        !codec.goes_first() && !Self::is_internal(codec.id())
    }

    /// Returns `true` for the codec ids of Annulus's own records.
    pub(in crate::kv) fn is_internal(codec: &str) -> bool {
        INTERNAL_CODECS.iter().any(|start| codec.starts_with(start))
    }

    /// Returns the local scope that includes this scope of a peer.
    pub(in crate::kv) fn local(&self, codecs: &Codecs) -> Option<Self> {
        let routes = codecs.routes.read();
        let mut candidates = routes.iter().filter(|route| self.is_key || route.covers == KeyScope::Prefix);
        candidates.find(|route| route.matches(&self.name))?.scope().filter(|local| local.codec == self.codec)
    }

    /// Returns `true` if every key of `other` belongs to this scope.
    pub(in crate::kv) fn includes(&self, other: &Self) -> bool {
        (other.is_key || !self.is_key) && self.contains(&other.name, &other.codec)
    }

    /// Returns the lower bound of the scope's keys that follow `after`.
    pub(in crate::kv) fn start_after<'a>(&'a self, after: &'a str) -> Bound<&'a str> {
        if after < self.name.as_str() { Bound::Included(&self.name) } else { Bound::Excluded(after) }
    }

    /// Returns `true` if a value with this key and codec id belongs to the scope.
    pub(in crate::kv) fn contains(&self, key: &str, codec: &str) -> bool {
        codec == self.codec && if self.is_key { key == self.name } else { key.starts_with(&self.name) }
    }
}

impl Route {
    pub(in crate::kv) fn holds_values(&self) -> bool {
        self.scope.is_some()
    }

    fn scope(&self) -> Option<Scope> {
        self.scope.as_deref().cloned()
    }
}

impl KeyCodec {
    /// Returns `true` for an application's values, and `false` for rings and Annulus's own records.
    pub(in crate::kv) fn holds_values(&self) -> bool {
        self.route.holds_values()
    }
}
