//! Reads and writes JSON maps, the value type that every node has a codec for.

use annulus::clock::Now;
use annulus::kv::{Kv, LwwMap, StoreError};
use annulus::{JSON_PREFIX, Node};
use serde_json::Value;

pub type Map = LwwMap<Value>;

/// Returns a node's client for the maps under [`JSON_PREFIX`].
pub fn values(node: &Node) -> Kv<Map> {
    node.kv(JSON_PREFIX)
}

/// Sets one entry of a map by CAS. Creates the map if the key is absent.
///
/// # Errors
/// If the write fails.
pub async fn try_set_entry(store: &Kv<Map>, key: &str, entry: &str, value: Value) -> Result<(), StoreError> {
    let write = move |old: Option<Map>| {
        let mut map = old.unwrap_or_default();
        map.insert(Now::read(), entry, value.clone());
        Ok(Some(map))
    };
    store.cas(key, write).await.map(drop)
}

/// Sets one entry of a map under [`JSON_PREFIX`]. The write must succeed.
pub async fn set_entry(node: &Node, key: &str, entry: &str, value: impl Into<Value>) {
    try_set_entry(&values(node), key, entry, value.into()).await.unwrap();
}
