//! The `access` gate: names the prefixes whose keys a store hides from this node.
//!
//! Consul omits such keys from its listings, so the backfill and the comparison cannot notice that they are missing.

use std::collections::BTreeSet;

use super::ACCESS;
use super::objection::Objection;
use crate::clock::Now;
use crate::kv::{Listing, StoreError, Visibility};
use crate::migration::status::MAX_LISTED_KEYS;
use crate::migration::{Gate, MigrationFault, MigrationProblem, MultiCore, Side, TaskResult};
use crate::wording::list;

/// A listing of a registered prefix of values.
#[derive(Clone, Debug)]
pub struct PrefixListing {
    /// The listed store.
    pub side: Side,
    /// The prefix.
    pub prefix: String,
    /// Whether every node registers the prefix, even in a fleet that has only rings.
    pub is_built_in: bool,
    /// The store's response.
    pub listing: Listing,
}

/// The evidence from the listings so far.
#[derive(Debug, Default)]
pub(crate) struct Access {
    /// For each side, the prefixes whose last listing was incomplete.
    hidden: [BTreeSet<String>; 2],
    /// The prefixes that the application registered, or under which a store has had keys.
    used: BTreeSet<String>,
}

impl MultiCore {
    /// Records whether a listing was complete, and reduces it to its keys. Returns other results unchanged.
    ///
    /// During a restore, fails if a used prefix has hidden keys, so that its values do not count as restored.
    pub(crate) fn record_access(&mut self, result: TaskResult, now: Now) -> Result<TaskResult, StoreError> {
        let TaskResult::Listing(PrefixListing { side, prefix, is_built_in, listing }) = result else {
            return Ok(result);
        };
        if !is_built_in || !listing.keys.is_empty() || listing.visibility == Visibility::Filtered {
            self.access.used.insert(prefix.clone());
        }

        let hidden = &mut self.access.hidden[side.index()];
        if listing.visibility != Visibility::Complete {
            hidden.insert(prefix.clone());
            if self.restore.is_running() && self.access.used.contains(&prefix) {
                let reason = "this node may not read the keys under this prefix";
                return Err(StoreError::refused(self.shared.config.name(side), "list", prefix, reason));
            }
        } else if hidden.remove(&prefix) {
            self.include_new_keys(now);
        }
        Ok(TaskResult::Keys(listing.keys))
    }

    /// Returns `None` unless a store hides keys. Only a used prefix of the primary keeps the gate from opening.
    pub(super) fn access_gate(&self, _: Now) -> Option<Gate> {
        let primary = self.shared.durable.primary;
        let reason = self.unchecked(primary).or_else(|| self.unchecked(primary.other()))?;
        if !self.access.hidden[primary.index()].is_disjoint(&self.access.used) {
            return Some(self.shared.gate(ACCESS, Err(Objection::Unchecked { reason })));
        }
        Some(Gate { warning: Some(reason.clone()), ..self.shared.gate(ACCESS, Ok(reason)) })
    }

    /// Reports each store that hides keys while the node mirrors.
    pub(crate) fn keys_hidden(&self) -> impl Iterator<Item = MigrationProblem> {
        [Side::A, Side::B].into_iter().filter(|_| self.mirrors()).filter_map(|side| {
            let text = self.unchecked(side)?;
            let subject = self.shared.config.name(side).to_string();
            Some(MigrationProblem { code: MigrationFault::KeysHidden, subject, text })
        })
    }

    fn unchecked(&self, side: Side) -> Option<String> {
        let hidden = &self.access.hidden[side.index()];
        (!hidden.is_empty()).then(|| {
            format!(
                "the keys under {} are unchecked, because this node may not read all of them in {}. Any hidden values \
                 are not copied, compared or restored. Add the missing rule to the node's ACL token",
                list(hidden.iter().map(|prefix| format!("{prefix:?}")), MAX_LISTED_KEYS),
                self.shared.config.name(side)
            )
        })
    }
}
