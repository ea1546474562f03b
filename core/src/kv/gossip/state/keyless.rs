//! The table of [keyless tombstones](crate::kv::gossip::merge::keyless).

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;

use super::stored::is_recent;
use crate::clock::Now;
use crate::kv::codec::{Codec as _, KeyCodec, Scope};
use crate::kv::pair::ExtendedPair;
use crate::kv::value::Value;

/// The approximate memory that a key takes beside its name and its encoded tombstones, in bytes.
const KEY_COST: usize = 512;

/// The keyless tombstones of one key.
#[derive(Clone)]
pub(crate) struct Keyless {
    pub(crate) codec: Arc<KeyCodec>,
    pub(crate) tombstones: Value,
    pub(crate) encoded: Bytes,
    /// The latest of their stamps.
    pub(crate) latest_micros: i64,
    /// When this node last removed one of the entries.
    pub(crate) own_at: Option<Instant>,
}

impl Keyless {
    /// Returns a pair that carries only these tombstones.
    pub(crate) fn pair(&self, key: &str) -> ExtendedPair {
        let mut pair = ExtendedPair::absent(key, self.codec.id());
        pair.added.keyless_tombstones = self.encoded.clone();
        pair
    }

    /// Returns `true` if this node has recently removed one of the entries.
    pub(crate) fn is_own(&self, now: Now) -> bool {
        self.own_at.is_some_and(|at| is_recent(at, now))
    }

    fn cost(&self, key: &str) -> usize {
        KEY_COST + key.len() + self.encoded.len()
    }
}

/// See the [module](self).
#[derive(Default)]
pub(crate) struct KeylessTable {
    by_key: BTreeMap<Arc<str>, Keyless>,
    by_age: BTreeSet<Age>,
    /// The approximate memory of all keys.
    pub(crate) bytes: usize,
}

/// A key's place in the order of expiry.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Age {
    pub(crate) latest_micros: i64,
    pub(crate) key: Arc<str>,
}

impl KeylessTable {
    pub(crate) fn get(&self, key: &str) -> Option<&Keyless> {
        self.by_key.get(key)
    }

    /// Sets or clears a key's tombstones, and returns the old ones. Drop those after releasing the lock.
    pub(crate) fn set(&mut self, key: &Arc<str>, new: Option<Keyless>) -> Option<Keyless> {
        let old = self.by_key.remove(key);
        if let Some(old) = &old {
            self.by_age.remove(&Age { latest_micros: old.latest_micros, key: key.clone() });
            self.bytes = self.bytes.saturating_sub(old.cost(key));
        }
        if let Some(new) = new {
            self.by_age.insert(Age { latest_micros: new.latest_micros, key: key.clone() });
            self.bytes += new.cost(key);
            self.by_key.insert(key.clone(), new);
        }
        old
    }

    pub(crate) fn oldest(&self) -> Option<&Age> {
        self.by_age.first()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&Arc<str>, &Keyless)> {
        self.by_key.iter()
    }

    /// Iterates in order over the keys of `scope` that follow `after`.
    pub(crate) fn in_scope<'a>(
        &'a self,
        scope: &'a Scope,
        after: &'a str,
    ) -> impl Iterator<Item = (&'a Arc<str>, &'a Keyless)> {
        self.by_key
            .range::<str, _>((scope.start_after(after), Bound::Unbounded))
            .take_while(|(key, _)| key.starts_with(&scope.name))
            .filter(|(key, keyless)| scope.contains(key, &keyless.codec.route.id))
    }
}
