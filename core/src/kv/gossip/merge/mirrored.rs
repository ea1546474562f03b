//! Applies the changes that a migration mirrors from another store, at the time when that store accepted them.
//!
//! A mirrored change arrives late. As an ordinary write, it would create a key after the delete that followed it, and
//! as an ordinary delete it would discard the writes that followed it. With its original time, it is like a peer's
//! change that was slow to arrive, and the [rules for order](super::order) apply.

use std::time::Duration;

use super::combine;
use super::commit::CommitError;
use super::order::{delete_time, latest_stamp};
use super::row::Entries as _;
use super::update::Update;
use crate::clock::Now;
use crate::kv::codec::Codec as _;
use crate::kv::gossip::state::Origin;
use crate::kv::gossip::state::keyless::Keyless;
use crate::kv::gossip::state::liveness::Liveness;
use crate::kv::gossip::state::stored::{OwnChange, Stored};
use crate::kv::gossip::{Contents, GossipStore, Output};
use crate::kv::store::StoreError;
use crate::kv::types::lww_map::micros;
use crate::kv::value::Value;

impl Contents {
    /// Reports this node's recent entries that a peer's `change` of `stored` removes. The other store of a migration
    /// may have received them after the removal.
    pub(super) fn report_removed_writes(&self, now: Now, key: &str, stored: &Stored, change: &Value) {
        let Some(own) = stored.own.as_ref().filter(|_| stored.codec.holds_values() && !stored.liveness.deleted) else {
            return;
        };
        let Some(tombstones) = change.tombstones(now) else { return };
        let Some(removed_at) = latest_stamp(&tombstones, i64::MAX) else { return };
        let written = own.change.without_tombstones(None).0;
        if let Some(change) = covered_by(&written, &tombstones, now) {
            self.lock().outputs.push_back(Output::Discarded { key: key.into(), change, removed_at, is_delete: false });
        }
    }
}

impl GossipStore {
    /// Returns whether gossip orders the mirrored changes of `key` by their original times. That needs a
    /// last-writer-wins type, and members that honour the time of a delete. `sample` is any value of the key.
    #[must_use]
    pub fn orders_mirrored(&self, key: &str, sample: Option<&Value>) -> bool {
        let Some(codec) = self.codecs.of_key(key) else { return false };
        let sample = sample.cloned().or_else(|| Some(self.get(key)?.value)).or_else(|| codec.empty());
        codec.holds_values() && self.all_discard(&codec) && sample.is_none_or(|sample| sample.is_last_writer_wins())
    }

    /// Merges writes of which the first was acknowledged at `at`, in microseconds since the Unix epoch. Returns the
    /// key's earlier value. Without `may_create`, a missing key takes only the tombstones.
    ///
    /// # Errors
    /// Returns [`StoreError::Absent`] if a delete or keyless tombstones followed all the writes, and otherwise fails
    /// like [`GossipStore::join`].
    pub fn merge_mirrored(
        &mut self,
        now: Now,
        key: &str,
        change: &Value,
        at: i64,
        may_create: bool,
    ) -> Result<Option<Value>, StoreError> {
        let codec = self.codec(key, "a join")?;
        let stored = self.contents.lookup(key);
        let deleted_at = stored.as_ref().map_or(0, |stored| stored.liveness.delete_time());
        let change = unless_removed(change, at, deleted_at, self.contents.keyless(key), now);
        let change = change.ok_or_else(|| StoreError::Absent { key: key.to_owned() })?;

        if let Some(mut live) = stored.clone().filter(|stored| !stored.liveness.deleted) {
            let before = live.value.clone();
            // A delete that this node has yet to receive may lie between the write and the key's creation.
            live.liveness.since_micros = live.liveness.since_micros.min(at.max(deleted_at + 1));
            self.write(now, key, codec, Some(live), &change, combine::merged)?;
            self.settle_keyless(now, key);
            return Ok(Some(before));
        }

        if !may_create {
            if let Some(tombstones) = change.tombstones(now) {
                self.write_whole(now, key, codec, stored, &tombstones)?;
            }
        } else if self.write(backdated(now, at), key, codec, stored, &change, combine::merged)?.is_some()
            && let Some(mut created) = self.contents.lookup(key)
        {
            // The later ones of the writes may need to be repeated after a delete.
            created.own = Some(OwnChange::with(created.own, &change, &created.codec, now));
            self.put_back(key, created);
        }
        Ok(None)
    }

    /// Applies the key's keyless tombstones to `entries`, which their mirrored copy has removed from the other store.
    ///
    /// The mirrored write of those entries would otherwise create the key after the tombstones, and so escape them. This
    /// dates the creation back to the entries' stamps.
    ///
    /// # Errors
    /// As for [`GossipStore::join`].
    pub fn follow_mirrored_removal(&mut self, now: Now, key: &str, entries: &Value) -> Result<(), StoreError> {
        let Some(keyless) = self.contents.keyless(key) else { return Ok(()) };
        let stored = self.contents.lookup(key);
        let known = stored.as_ref().map(|stored| stored.liveness).unwrap_or_default();
        let removed = covered_by(entries, &keyless.tombstones, now);
        let Some(entries) = removed.and_then(|removed| later_than(&removed, known.delete_time())) else {
            return Ok(());
        };
        let Some(written_at) = latest_stamp(&entries, i64::MAX) else { return Ok(()) };

        let liveness = match stored.is_some() && !known.deleted {
            true => Liveness { since_micros: known.since_micros.min(written_at), ..known },
            false => known.created(backdated(now, written_at), &keyless.codec).merge(known, &keyless.codec),
        };
        let update = Update { value: &entries, bytes: None, liveness, horizon: 0 };
        let merged = self.merge_remote(now, key, keyless.codec, update, stored, Origin::LOCAL);
        merged.map(drop).map_err(|_| CommitError::Encode.into_store_error(key, &self.config))
    }

    /// Deletes a key as of `at`, or as of the latest stamp that the delete has `seen`. Keeps all that followed.
    ///
    /// # Errors
    /// As for [`GossipStore::delete`].
    pub fn delete_mirrored(&mut self, now: Now, key: &str, seen: Option<&Value>, at: i64) -> Result<(), StoreError> {
        let at = seen.map_or(at, |seen| delete_time(seen, backdated(now, at)));
        let stored = self.contents.lookup(key);
        if stored.as_ref().is_some_and(|stored| stored.liveness.delete_time() >= at) {
            return Ok(());
        }
        let Some(live) = stored.filter(|stored| !stored.liveness.deleted) else {
            // A deleted key's content may have later stamps, which this delete has not seen.
            return self.delete_dated(backdated(now, at), key, |_| at);
        };
        if live.liveness.since_micros > at {
            return self.merge_own(now, key, &live, &live.value, Liveness::default().deleted_at(at));
        }
        let Some(later) = later_than(&live.value, at) else { return self.delete(backdated(now, at), key) };

        let deleted = live.liveness.deleted_at(at);
        if let Some(latest) = latest_stamp(&later.without_tombstones(None).0, i64::MAX) {
            return self.merge_own(now, key, &live, &later, deleted.repeated(latest));
        }
        self.merge_own(now, key, &live, &live.value, deleted)?;
        self.write_whole(now, key, live.codec, self.contents.lookup(key), &later).map(drop)
    }

    /// Merges a local change that has its own liveness.
    fn merge_own(
        &mut self,
        now: Now,
        key: &str,
        stored: &Stored,
        value: &Value,
        liveness: Liveness,
    ) -> Result<(), StoreError> {
        let update = Update { value, bytes: None, liveness, horizon: 0 };
        let merged = self.merge_remote(now, key, stored.codec.clone(), update, Some(stored.clone()), Origin::LOCAL);
        merged.map(drop).map_err(|_| CommitError::Encode.into_store_error(key, &self.config))
    }
}

/// Returns the part of `change` that no delete or keyless tombstone after `at` has removed.
fn unless_removed(change: &Value, at: i64, deleted_at: i64, keyless: Option<Keyless>, now: Now) -> Option<Value> {
    // A time in the future comes from a wrong clock, and says nothing about order.
    let follows = |time: i64| at < time && time <= micros(now);
    let change = if follows(deleted_at) { later_than(change, deleted_at)? } else { change.clone() };
    match keyless.and_then(|keyless| keyless.tombstones.with_stamps(follows)) {
        Some(tombstones) => change.minus(&tombstones, now),
        None => Some(change),
    }
}

/// Returns the `entries` that the `tombstones` remove.
fn covered_by(entries: &Value, tombstones: &Value, now: Now) -> Option<Value> {
    let removed = match entries.minus(tombstones, now) {
        Some(kept) => entries.minus(&kept, now),
        None => Some(entries.clone()),
    };
    removed.filter(|removed| !removed.is_empty())
}

fn later_than(value: &Value, micros: i64) -> Option<Value> {
    value.with_stamps(|stamp| stamp > micros).filter(|later| !later.is_empty())
}

fn backdated(now: Now, micros: i64) -> Now {
    Now { unix: Duration::from_micros(micros.unsigned_abs()), ..now }
}
