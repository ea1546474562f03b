//! Joins one key of a backup with its stored value.
//!
//! Gossip hides old tombstones from readers and lets a local write override them, and the two stores of a migration may
//! have different tombstones. The backup's value therefore loses its removed entries before any store receives it.

use annulus_core::clock::Now;
use annulus_core::kv::gossip::Contents;
use annulus_core::kv::raw::RawValue;
use annulus_core::kv::{CasAction, CasOutcome, Store, StoreError, Value, ValueError};

use super::{Import, ImportOutcome};
use crate::node::backup::BackupFailure;

impl Import {
    /// Merges a key that differs from the backup. Skips it if a stored copy does not decode, or if only one side is a
    /// raw value.
    pub(super) async fn merge(&self) -> Result<ImportOutcome, BackupFailure> {
        let now = self.stores.node.now();
        let invalid = |error| StoreError::of_value(&self.key, error);
        let stores = self.stores.written();
        let mut copies = Vec::new();
        for store in &stores {
            match store.get_latest(&self.key).await {
                Err(StoreError::Decode { .. }) => return Ok(ImportOutcome::Skipped),
                entry => copies.push(entry?.map(|entry| entry.value)),
            }
        }

        if copies.iter().flatten().any(|copy| mixes_raw_and_json(copy, &self.value)) {
            return Ok(ImportOutcome::Skipped);
        }

        let in_gossip = self.stores.written_gossip().and_then(|gossip| gossip.with_old_tombstones(&self.key));
        let surviving = not_removed(&self.value, copies.iter().flatten().chain(&in_gossip), now).map_err(invalid)?;
        let Some(surviving) = surviving else { return Ok(ImportOutcome::Unchanged) };

        let mut outcome = ImportOutcome::Unchanged;
        for (store, copy) in stores.iter().zip(&copies) {
            if let Some(copy) = copy {
                let joined = copy.join(&surviving, now).map_err(invalid)?;
                if joined.change.is_none() {
                    continue;
                }
                self.check_size(&**store, &joined.value)?;
            }
            self.intended.get_or_init(|| ImportOutcome::Merged);
            if self.options.dry_run || self.join(&**store, surviving.clone()).await? {
                outcome = ImportOutcome::Merged;
            }
        }
        Ok(outcome)
    }

    /// Returns `true` if the store changed.
    async fn join(&self, store: &dyn Store, value: Value) -> Result<bool, StoreError> {
        let now = self.stores.node.now();
        let key = self.key.clone();
        let gossip: Option<Contents> = self.stores.written_gossip().cloned();
        // A repair may have delivered more old tombstones since the key was read.
        let join = move |_: Option<&Value>| {
            let in_gossip = gossip.as_ref().and_then(|gossip| gossip.with_old_tombstones(&key));
            match not_removed(&value, &in_gossip, now) {
                Ok(surviving) => surviving.map_or(CasAction::Keep, CasAction::Join),
                Err(error) => CasAction::Abort(error.to_string()),
            }
        };
        let outcome = store.cas(&self.key, Box::new(join)).await.inspect_err(|_| self.distrust_parity())?;
        Ok(matches!(outcome, CasOutcome::Written { .. }))
    }
}

/// Returns `true` if one value is raw and the other has JSON entries. Their join would not be readable as raw.
fn mixes_raw_and_json(stored: &Value, saved: &Value) -> bool {
    let has_entries = |value: &Value| !value.without_tombstones(None).0.content().is_empty();
    RawValue::of(stored).is_some() != RawValue::of(saved).is_some() && has_entries(stored) && has_entries(saved)
}

/// Returns the part of `value` that no tombstone in `copies` removes.
pub(super) fn not_removed<'a>(
    value: &Value,
    copies: impl IntoIterator<Item = &'a Value>,
    now: Now,
) -> Result<Option<Value>, ValueError> {
    let mut surviving = value.clone();
    for copy in copies {
        let Some(tombstones) = copy.without_tombstones(None).0.join(copy, now)?.change else { continue };
        let Some(rest) = tombstones.join(&surviving, now)?.change else { return Ok(None) };
        surviving = rest;
    }
    Ok(Some(surviving))
}
