//! Records the listings that serve as evidence for the gates `access` and `prefix`.

use super::MultiCore;
use crate::clock::Now;
use crate::kv::{StoreError, StoreName, Visibility};
use crate::migration::model::message::{PrefixListing, TaskResult};

impl MultiCore {
    /// Records whether a listing was complete, and reduces it to its keys. Returns other results unchanged.
    ///
    /// During a restore, fails if a used prefix has hidden keys, so that its values do not count as restored.
    pub(super) fn record_access(&mut self, result: TaskResult, now: Now) -> Result<TaskResult, StoreError> {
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

    /// Records a listing of unmirrored keys. If the listing failed, keeps the previous successful result, so that an
    /// outage of the primary does not block a flip to the other store.
    pub(super) fn record_unmirrored(&mut self, store: StoreName, keys: Result<Vec<String>, String>) {
        if store == self.shared.primary_name() && (keys.is_ok() || !matches!(self.unmirrored, Some(Ok(_)))) {
            self.unmirrored = Some(keys);
        }
    }
}
