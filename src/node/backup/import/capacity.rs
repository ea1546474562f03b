//! Measures how much of `memberlist.max_keys` and `memberlist.max_bytes` an import would use.

use annulus_core::kv::gossip::Contents;
use annulus_core::kv::pair::MAX_VALUE_LEN;
use annulus_core::kv::{StoreError, StoreKind, Value, ValueError};
use serde::{Deserialize, Serialize};

use super::merge::not_removed;
use super::{Import, ImportOutcome, KeyResult};
use crate::node::Node;
use crate::node::backup::{BackupFailure, Stores};

/// The capacity that an import needs in a node's gossip store, and the capacity that is free there.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ImportCapacity {
    /// The number of additional keys.
    pub needed_keys: u64,
    /// The growth of the encoded values in bytes. Negative if they shrink.
    pub needed_bytes: i64,
    /// The unused part of `memberlist.max_keys`, or `None` if the import does not write to gossip.
    pub free_keys: Option<u64>,
    /// The unused part of `memberlist.max_bytes`, or `None` if the import does not write to gossip.
    pub free_bytes: Option<u64>,
    /// `memberlist.max_keys`, or `None` if the import does not write to gossip.
    pub max_keys: Option<u64>,
}

/// The growth of the gossip store through one key.
#[derive(Clone, Copy, Default)]
pub(crate) struct Growth {
    keys: u64,
    bytes: i64,
}

impl Node {
    /// Sums up the results of a dry run.
    pub(crate) fn import_capacity(&self, results: &[KeyResult]) -> Result<ImportCapacity, BackupFailure> {
        let stores = Stores::of(self)?;
        let gossip = stores.written_gossip();
        let config = self.config();
        let limits = &config.memberlist;
        Ok(ImportCapacity {
            needed_keys: results.iter().map(|result| result.growth.keys).sum(),
            needed_bytes: results.iter().map(|result| result.growth.bytes).sum(),
            free_keys: gossip.map(|gossip| u64::from(limits.max_keys).saturating_sub(gossip.occupied_keys() as u64)),
            free_bytes: gossip.map(|gossip| limits.max_bytes.0.saturating_sub(gossip.occupied_bytes() as u64)),
            max_keys: gossip.map(|_| limits.max_keys.into()),
        })
    }
}

impl Import {
    /// Returns the growth that `outcome` would cause. Fails if gossip could not hold the resulting value.
    pub(super) fn growth(&self, outcome: ImportOutcome) -> Result<Growth, StoreError> {
        let key = &self.key;
        let Some(gossip) = self.stores.written_gossip() else { return Ok(Growth::default()) };
        let value = match outcome {
            ImportOutcome::Added | ImportOutcome::Replaced => self.value.clone(),
            ImportOutcome::Merged => self.merged_into(gossip).map_err(|error| StoreError::of_value(key, error))?,
            _ => return Ok(Growth::default()),
        };

        let codec = self.stores.node.codecs().for_key(key).ok_or_else(|| StoreError::NoCodec { key: key.clone() })?;
        let size = codec.encode(&value).map_err(|error| StoreError::of_encoding(key, &error))?.len();
        if size > MAX_VALUE_LEN {
            return Err(StoreError::too_large(StoreKind::Memberlist, key, size, MAX_VALUE_LEN));
        }
        let occupied = gossip.occupied_by(key);
        Ok(Growth { keys: occupied.is_none().into(), bytes: size as i64 - occupied.unwrap_or_default() as i64 })
    }

    fn merged_into(&self, gossip: &Contents) -> Result<Value, ValueError> {
        let now = self.stores.node.now();
        let Some(stored) = gossip.current(&self.key).0 else { return Ok(self.value.clone()) };
        match not_removed(&self.value, &gossip.with_old_tombstones(&self.key), now)? {
            Some(surviving) => Ok(stored.join(&surviving, now)?.value),
            None => Ok(stored),
        }
    }
}
