//! The stored state of one key.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;

use super::liveness::Liveness;
use super::retained::Retained;
use crate::clock::Now;
use crate::kv::codec::{Codec, CodecError, KeyCodec, Route};
use crate::kv::pair::{ExtendedPair, Extension, KeyValuePair, MAX_VALUE_LEN};
use crate::kv::value::{NoContent, Value};

/// The stored state of one key.
#[derive(Clone)]
pub(crate) struct Stored {
    pub(crate) codec: Arc<KeyCodec>,
    pub(crate) value: Value,
    /// Expired tombstones, kept so that the entries they removed cannot return.
    pub(crate) forgotten: Option<Value>,
    /// Tombstones that have left `value`, but not the removal window.
    pub(crate) retained: Retained,
    pub(crate) liveness: Liveness,
    /// When this node deleted the key or learned of the delete. `None` for a live key.
    pub(crate) deleted_since: Option<Instant>,
    /// When this node last discarded the key's content.
    pub(crate) discarded_at: Option<Now>,
    pub(crate) version: u64,
    /// An approximate upper bound on the encoded size. Avoids encoding the whole value to check the limits.
    pub(crate) size_bound: usize,
    /// Cached for peers, digests and the disk, and cleared on every change.
    pub(crate) encoded: Option<Encoding>,
    /// Whether the last sweep left nothing for the next one, and the value has not changed since.
    pub(crate) settled: bool,
    /// The Unix second in which expired tombstones were last removed.
    pub(crate) swept_at: i64,
    /// The number of tombstones that the last sweep found.
    pub(crate) tombstones: u64,
    /// Recent local changes.
    pub(crate) own: Option<OwnChange>,
}

/// The encoded content of a key.
#[derive(Clone)]
pub(crate) struct Encoding {
    pub(crate) value: Bytes,
    pub(crate) old_tombstones: Bytes,
}

impl Encoding {
    pub(super) fn into_pair(
        self,
        key: &str,
        route: &Route,
        liveness: Liveness,
        horizon_secs: i64,
        no_content: bool,
    ) -> ExtendedPair {
        let pair = KeyValuePair {
            key: key.to_owned(),
            value: self.value,
            codec: route.id.clone(),
            deleted: liveness.deleted,
            update_time_millis: liveness.millis,
        };
        let added = Extension { horizon_secs, no_content, old_tombstones: self.old_tombstones, ..liveness.extension() };
        ExtendedPair { pair, added }
    }
}

/// This node's recent changes to one key, joined into one value so that they can be repeated.
#[derive(Clone)]
pub(crate) struct OwnChange {
    pub(crate) change: Value,
    /// The last of the changes.
    pub(crate) latest: Value,
    pub(crate) last: Instant,
    /// The time of the last change, in microseconds since the Unix epoch.
    pub(crate) micros: i64,
    /// The time of the last change whose stamps do not show when it was made, or 0.
    pub(crate) unstamped_micros: i64,
}

/// How long local changes are kept for rebroadcast.
const OWN_CHANGE_LIFETIME: Duration = Duration::from_secs(60);

/// Returns `true` if a local change that was made at `changed` is still kept.
pub(crate) fn is_recent(changed: Instant, now: Now) -> bool {
    now.mono.saturating_duration_since(changed) <= OWN_CHANGE_LIFETIME
}

impl Stored {
    /// Returns `true` for a delete without a value. If its type has no empty value, it may also be recent.
    pub(crate) fn is_old_delete(&self) -> bool {
        self.liveness.deleted && self.value.is::<NoContent>()
    }

    /// Returns `true` for a delete that is kept even without the removal window.
    pub(crate) const fn is_recent_delete(&self) -> bool {
        self.deleted_since.is_some()
    }

    /// Returns a pair that carries `value`, which is all or part of the stored value.
    pub(crate) fn pair(&self, key: &str, value: &Value) -> Result<ExtendedPair, CodecError> {
        Ok(self.pair_of(key, self.encode_part(value)?))
    }

    /// Returns a pair that carries the entries and the old tombstones at `paths`, if the type has parts.
    pub(crate) fn pair_at(&self, key: &str, paths: &[String]) -> Option<ExtendedPair> {
        let paths: Vec<&str> = paths.iter().map(String::as_str).collect();
        let mut part = Self { value: self.value.part_at(&paths)?, ..self.clone() };
        if let Some(whole) = &mut part.retained.whole {
            whole.value = whole.value.part_at(&paths)?;
        }
        Some(part.encode().ok()?.into_pair(key, &self.codec.route, self.liveness, self.retained.horizon, false))
    }

    fn encode_part(&self, value: &Value) -> Result<Bytes, CodecError> {
        // An unreadable value has the same type. In a live key, it must fail to encode.
        if self.liveness.deleted && value.is::<NoContent>() {
            return Ok(Bytes::new());
        }
        Ok(self.codec.encode(value)?.into_boxed_slice().into())
    }

    /// Encodes the value and its old tombstones.
    pub(crate) fn encode(&self) -> Result<Encoding, CodecError> {
        let value = self.encode_part(&self.value)?;
        let old = self.old_tombstones().map(|old| self.encode_part(&old)).transpose()?;
        // If the value has outgrown its old tombstones, the next sweep drops them.
        let old_tombstones = old.filter(|old| value.len() + old.len() <= MAX_VALUE_LEN).unwrap_or_default();
        Ok(Encoding { value, old_tombstones })
    }

    /// Builds a pair from an encoded value.
    pub(crate) fn pair_of(&self, key: &str, value: Bytes) -> ExtendedPair {
        let encoding = Encoding { value, old_tombstones: Bytes::new() };
        encoding.into_pair(key, &self.codec.route, self.liveness, self.retained.horizon, self.is_old_delete())
    }

    /// Returns `true` if the pair is byte-identical to the cached encoding, as most pairs in a push/pull are.
    pub(crate) fn is_identical(&self, pair: &ExtendedPair, liveness: Liveness) -> bool {
        // Other programs drop the exact times when they relay a pair.
        let is_same_event = self.liveness.millis == liveness.millis && self.liveness.deleted == liveness.deleted;
        let is_known = is_same_event && self.liveness.merge(liveness, &self.codec) == self.liveness;
        let is_equal =
            |known: &Encoding| known.value == pair.value && known.old_tombstones == pair.added.old_tombstones;
        is_known && self.encoded.as_ref().is_some_and(is_equal)
    }
}

/// Returns the stored state for a new key.
pub(crate) fn new_key(codec: Arc<KeyCodec>, value: Value, liveness: Liveness) -> Stored {
    Stored {
        codec,
        value,
        forgotten: None,
        retained: Retained::default(),
        liveness,
        deleted_since: None,
        discarded_at: None,
        version: 0,
        size_bound: 0,
        encoded: None,
        settled: false,
        swept_at: 0,
        tombstones: 0,
        own: None,
    }
}
