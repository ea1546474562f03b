//! The placeholders that stand for custom stores in stored data.
//!
//! A custom store is written as `multi`. Of two custom stores, the alphabetically later one is written as `inmemory`.
//! Built-in stores stand for themselves. Since format 3, this applies to decisions, acknowledgements and a node's saved
//! decision. The key or the file name holds the real names. A decision's hash covers the placeholders.

use std::collections::BTreeMap;

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::cold::{ColdSort as _, CollectMap as _};
use crate::kv::StoreName;

const PLACEHOLDERS: [StoreName; 2] = [StoreName::MULTI, StoreName::IN_MEMORY];

/// The fields that hold the name of a store, in any type that is translated.
const FIELDS: [&str; 5] = ["store", "primary", "secondary", "from", "to"];

/// Replaces the names of one node's custom stores with placeholders, or the reverse.
#[derive(Clone, Debug)]
pub struct Translation(BTreeMap<StoreName, StoreName>);

impl Translation {
    /// Creates the translation from names to placeholders for a node with these `stores`, in any order.
    #[must_use]
    pub fn to_placeholders(stores: &[StoreName]) -> Self {
        let mut custom: Vec<_> = stores.iter().copied().filter(|name| name.is_custom()).collect();
        custom.cold_sort_by_key(|name| *name);
        custom.dedup();
        Self(custom.into_iter().zip(PLACEHOLDERS).collect_map())
    }

    /// Creates the reverse of [`Self::to_placeholders`].
    #[must_use]
    pub fn from_placeholders(stores: &[StoreName]) -> Self {
        Self(Self::to_placeholders(stores).0.into_iter().map(|(name, placeholder)| (placeholder, name)).collect_map())
    }

    pub(super) fn name(&self, name: StoreName) -> StoreName {
        self.0.get(&name).copied().unwrap_or(name)
    }

    /// Translates every store in a chain of decisions, an acknowledgement or a follower's state.
    #[must_use]
    pub fn apply<T: Serialize + DeserializeOwned>(&self, value: T) -> T {
        if self.0.is_empty() {
            return value;
        }
        // Cannot fail: these types are stored as JSON, and only names change.
        let mut json = serde_json::to_value(&value).unwrap_or_default();
        self.apply_to_json(&mut json);
        serde_json::from_value(json).unwrap_or(value)
    }

    fn apply_to_json(&self, json: &mut Value) {
        match json {
            Value::Array(items) => items.iter_mut().for_each(|item| self.apply_to_json(item)),
            Value::Object(fields) => {
                let has_two_stores = fields.contains_key("secondary");
                for (field, value) in fields {
                    match (field.as_str(), value) {
                        // An operator's reasons by gate, and one gate is named `primary`.
                        ("overrides", _) => {}
                        // The multi store itself.
                        ("store", _) if has_two_stores => {}
                        (field, Value::String(text)) if FIELDS.contains(&field) => {
                            if let Ok(name) = text.parse() {
                                *text = self.name(name).into();
                            }
                        }
                        (_, value) => self.apply_to_json(value),
                    }
                }
            }
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use serde_json::json;

    use super::*;
    use crate::guide::Epoch;

    fn name(text: &str) -> StoreName {
        text.parse().unwrap()
    }

    #[test]
    fn any_two_stores_get_distinct_built_in_names_in_either_order() {
        let all = ["memberlist", "consul", "etcd", "inmemory", "redis", "postgres"].map(name);
        for pair in all.iter().flat_map(|one| all.map(|other| [*one, other])).filter(|[one, other]| one != other) {
            let hidden = pair.map(|store| Translation::to_placeholders(&pair).name(store));
            assert!(hidden.iter().all(|store| !store.is_custom()), "{pair:?}");
            let reverse = Translation::from_placeholders(&[pair[1], pair[0]]);
            assert_eq!(hidden.map(|store| reverse.name(store)), pair);
        }
    }

    #[test]
    fn a_stored_decision_keeps_its_id_and_its_texts() {
        let stored: Epoch = serde_json::from_value(json!({
            "number": 1, "previous": "", "from": "inmemory", "to": "multi", "stage": "wired", "step": "rest",
            "goal": "dual", "canary": null, "soak_ms": 0, "overrides": {"primary": "multi"}, "issuer": "multi",
            "reason": "redis", "unix_ms": 0, "releases": false,
        }))
        .unwrap();
        let stores = ["redis", "postgres"].map(name);

        let named = Translation::from_placeholders(&stores).apply(stored.clone());
        assert_eq!(named, Epoch { from: stores[0], to: stores[1], ..stored.clone() });
        assert_eq!(named.id(), stored.id());
        assert_eq!(Translation::to_placeholders(&stores).apply(named), stored);
    }
}
