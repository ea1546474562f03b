//! Separates the application's values from rings and Annulus's own records, for the parameter `application`.

use std::collections::BTreeSet;

use annulus_core::kv::StoreError;
use annulus_core::kv::codec::Scope;
use annulus_core::migration::TableKey;

use crate::actors::migration::mirror::evidence::GUIDE_KEYS;
use crate::node::Node;

/// Returns the application's keys under `prefix`.
pub(super) async fn keys(node: &Node, prefix: &str) -> Result<Vec<String>, StoreError> {
    let mut keys = BTreeSet::new();
    // The store's access rules may permit listing only the registered prefixes.
    for Scope { name, .. } in Scope::all(&node.codecs()) {
        if name.starts_with(prefix) {
            keys.extend(node.store().list(&name).await?);
        } else if prefix.starts_with(&name) {
            keys.extend(node.store().list(prefix).await?);
        }
    }
    Ok(keys.into_iter().filter(|key| has_key(node, key)).collect())
}

/// Returns the application's deleted keys under `prefix` that gossip still remembers, if gossip is the primary store.
pub(super) fn deleted_keys(node: &Node, prefix: &str) -> Vec<String> {
    node.confirmable_deletes(prefix).into_iter().filter(|key| has_key(node, key)).collect()
}

/// Returns `true` if `key` is a name for one of the application's values.
pub(super) fn has_key(node: &Node, key: &str) -> bool {
    let config = node.config();
    // An application's prefix may cover records for which this node has no codec of their own, such as leases.
    let is_ring = |key: &str| config.rings.iter().any(|ring| config.kv.full_key(&ring.key) == key);
    let is_of_table = TableKey::parse(key).is_some_and(|table| is_ring(table.ring));
    let is_of_migration = key.starts_with(&config.kv.full_key(GUIDE_KEYS));
    !is_of_table && !is_of_migration && Scope::of_key(&node.codecs(), key).is_some()
}
