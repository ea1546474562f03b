//! Overwrites a key with a raw value as a client's write does, so that it wins against every earlier change.
//!
//! A key that looks equal is written too, because a change through another node may not have arrived yet.

use annulus_core::kv::raw::RawValue;
use annulus_core::kv::{CasAction, LwwMap, StoreError, Value};
use serde_json::Value as Json;

use super::{Found, Import, OnDifference};

impl Import {
    pub(super) fn is_plain(&self) -> bool {
        self.options.raw && self.options.on_difference == OnDifference::Overwrite
    }

    /// Writes the value with the current time, and removes the other entries that the key has in either store. `copy` is
    /// the state of the key in the secondary.
    pub(super) async fn write_plain(&self, found: Found, copy: Found) -> Result<(), StoreError> {
        if found == Found::Undecodable {
            self.stores.primary.delete(&self.key).await?;
        }

        let node = &self.stores.node;
        let mirrored = match node.system.mirror.as_ref().zip(self.stores.mirrored_side()) {
            Some((mirror, secondary)) if matches!(copy, Found::Different { .. }) => {
                mirror.read(secondary, &self.key).await?
            }
            _ => None,
        };
        let now = node.now();
        let raw = RawValue::of(&self.value);
        let overwrite = move |current: Option<&Value>| {
            let Some(raw) = &raw else { return CasAction::Abort("the value is not raw".into()) };
            let mut map = as_map(current).cloned().unwrap_or_default();
            for (name, _) in as_map(mirrored.as_ref()).into_iter().flat_map(LwwMap::iter) {
                map.remove(now, name);
            }
            CasAction::Write(raw.replacing(map, now))
        };
        node.store().cas(&self.key, Box::new(overwrite)).await.map(drop)
    }
}

fn as_map(value: Option<&Value>) -> Option<&LwwMap<Json>> {
    value?.downcast_ref()
}
