//! Limits the age and the size of keyless tombstones.
//!
//! A key's tombstones expire together, when the latest of them does. They have a budget of their own, so they never
//! take room from values. The oldest give way, which every node decides in the same way.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::clock::Now;
use crate::kv::codec::{Codec as _, KeyCodec};
use crate::kv::gossip::GossipStore;
use crate::kv::gossip::merge::removals::Retention;
use crate::kv::gossip::state::keyless::Keyless;
use crate::kv::pair::MAX_VALUE_LEN;
use crate::kv::value::Value;

/// The number of stamps that a key keeps. Each removal encodes all of the key's tombstones.
const MAX_STAMPS: usize = 4096;

const MICROS_PER_SEC: i64 = 1_000_000;

impl Retention<'_> {
    /// Returns the tombstones to keep for a key, or `None` if they have expired or do not encode.
    pub(super) fn retained_keyless(
        &self,
        now: Now,
        key: &str,
        codec: &Arc<KeyCodec>,
        tombstones: &Value,
    ) -> Option<Keyless> {
        let mut stamps = BTreeSet::new();
        tombstones.with_stamps(|stamp| {
            stamps.insert(stamp);
            true
        });
        let latest_micros = stamps.last().copied().filter(|latest| *latest >= self.keyless_kept_from(now))?;

        let tombstones = match stamps.iter().rev().nth(MAX_STAMPS) {
            Some(&dropped) => {
                self.record_keyless_drop(now, key, codec, dropped);
                tombstones.with_stamps(|stamp| stamp > dropped)?
            }
            None => tombstones.clone(),
        };
        let encoded = codec.encode(&tombstones).ok().filter(|encoded| encoded.len() <= MAX_VALUE_LEN)?.into();
        Some(Keyless { codec: codec.clone(), tombstones, encoded, latest_micros, own_at: None })
    }

    /// Returns the earliest stamp that has not expired.
    pub(super) fn keyless_kept_from(&self, now: Now) -> i64 {
        let allows_window = self.contents.lock().fleet.allows_window(!self.config.own_types_to_all);
        let mut secs = self.config.old_before(now);
        if allows_window && !self.config.removal_window.is_zero() {
            secs = secs.min(self.expires_before(now));
        }
        secs.saturating_mul(MICROS_PER_SEC)
    }

    /// Records that removals up to `stamp` are forgotten, so that an older disk counts as outdated.
    fn record_keyless_drop(&self, now: Now, key: &str, codec: &KeyCodec, stamp: i64) {
        let horizon = (stamp / MICROS_PER_SEC + 1).min(now.unix_secs());
        self.record_drop(now, key, codec, false, horizon);
        let ledger = &mut self.contents.lock().ledger;
        ledger.entry_horizon = ledger.entry_horizon.max(horizon);
    }
}

impl GossipStore {
    /// Drops the oldest keyless tombstones until the rest fit their budget.
    pub(super) fn fit_keyless(&mut self, now: Now) {
        while self.contents.lock().keyless.bytes > self.config.tombstone_budget() {
            if !self.drop_oldest_keyless(now, None) {
                return;
            }
        }
    }

    /// Drops the keyless tombstones of one key if they have expired. Returns `false` if none have.
    pub(crate) fn expire_oldest_keyless(&mut self, now: Now) -> bool {
        self.drop_oldest_keyless(now, Some(self.retention().keyless_kept_from(now)))
    }

    fn drop_oldest_keyless(&mut self, now: Now, kept_from: Option<i64>) -> bool {
        let oldest = self.contents.lock().keyless.oldest().cloned();
        let Some(oldest) = oldest.filter(|oldest| kept_from.is_none_or(|from| oldest.latest_micros < from)) else {
            return false;
        };
        if let Some(keyless) = self.contents.keyless(&oldest.key) {
            self.retention().record_keyless_drop(now, &oldest.key, &keyless.codec, oldest.latest_micros);
        }
        self.set_keyless(now, &oldest.key, None);
        true
    }
}
