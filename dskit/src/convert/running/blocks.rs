//! Finds every `kvstore` block that mentions Consul or etcd, whether or not it belongs to a known ring.

use crate::inspect::StoreBlock;
use annulus_core::kv::StoreKind;

use super::{Dialect, Settings, addresses};

const DEFAULT_CONSUL: &str = "localhost:8500";

/// The block from which Loki's rings inherit their store.
const COMMON_RING: &str = "common.ring.kvstore";

const HA_TRACKER: &str = "distributor.ha_tracker.kvstore";
pub(super) const HA_TRACKER_SWITCH: &str = "distributor.ha_tracker.enable_ha_tracker";

pub(super) fn find(settings: &Settings, dialect: &Dialect) -> Vec<StoreBlock> {
    let mut blocks = Vec::new();
    let paths = settings.values.keys().filter_map(|key| key.strip_suffix(".store"));
    for path in paths.filter(|path| path.ends_with("kvstore")) {
        let names = |key: &str, store: StoreKind| settings.is(&format!("{path}.{key}"), store.as_str());
        for store in [StoreKind::Consul, StoreKind::Etcd] {
            let is_in_multi = names("multi.primary", store) || names("multi.secondary", store);
            let is_selected = names("store", store) || (is_in_multi && names("store", StoreKind::Multi));
            let has_default_address = addresses(settings, path, store).iter().all(|address| address == DEFAULT_CONSUL);
            let is_off = path == HA_TRACKER && settings.switch(HA_TRACKER_SWITCH) == Some(false);
            if !has_default_address || ((is_selected || is_in_multi) && !is_off) {
                let is_ring = path == COMMON_RING || dialect.rings.iter().any(|ring| ring.store() == path);
                blocks.push(StoreBlock {
                    path: format!("{path:.200}"),
                    store,
                    is_selected,
                    has_default_address,
                    is_ring,
                });
            }
        }
    }
    blocks
}
