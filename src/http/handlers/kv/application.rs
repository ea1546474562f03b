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
    for listed in listed_prefixes(node, prefix) {
        keys.extend(node.store().list(&listed).await?);
    }
    Ok(keys.into_iter().filter(|key| has_key(node, key)).collect())
}

/// Returns the prefixes under which the primary store's access rules may hide keys from [`keys`].
pub(super) async fn hidden_prefixes(node: &Node, prefix: &str) -> Result<Vec<String>, StoreError> {
    let mut hidden = Vec::new();
    for listed in listed_prefixes(node, prefix) {
        if node.may_hide_keys(&listed).await? {
            hidden.push(listed);
        }
    }
    Ok(hidden)
}

/// Returns the parts of `prefix` that have a registered type. The store's access rules may permit listing only those.
fn listed_prefixes(node: &Node, prefix: &str) -> BTreeSet<String> {
    let narrower = |Scope { name, .. }| match name.starts_with(prefix) {
        true => Some(name),
        false => prefix.starts_with(&name).then(|| prefix.to_owned()),
    };
    Scope::all(&node.codecs()).into_iter().filter_map(narrower).collect()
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
