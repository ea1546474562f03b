//! The placeholders that stand for custom stores in stored decisions and in exchanges with 0.1.6.
//!
//! A custom store is written as `multi`. Of two custom stores, the alphabetically later one is written as `inmemory`.
//! Built-in stores stand for themselves. Placeholders occur in two places only:
//!
//! - Stored data since format 3: decisions, acknowledgements and a node's saved decision. The key or the file name
//!   holds the real names. A decision's hash covers the placeholders.
//! - HTTP responses to and from 0.1.6, which cannot parse other names. The field `store_names` maps each placeholder to
//!   the real name.

use std::collections::BTreeMap;

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::cold::{ColdSort as _, CollectMap as _};
use crate::kv::StoreName;

const PLACEHOLDERS: [StoreName; 2] = [StoreName::MULTI, StoreName::IN_MEMORY];

/// The fields that hold the name of a store, in any type that is translated.
const FIELDS: [&str; 5] = ["store", "primary", "secondary", "from", "to"];

/// The field of a response that maps placeholders to names.
const TABLE: &str = "store_names";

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

/// Converts the response of a node with these `stores` to the form that 0.1.6 reads.
pub fn hide_names(response: &mut Value, stores: &[StoreName]) {
    let table = Translation::from_placeholders(stores).0;
    if table.is_empty() {
        return;
    }
    Translation::to_placeholders(stores).apply_to_json(response);
    if let Some(fields) = response.as_object_mut() {
        fields.insert(TABLE.to_owned(), serde_json::json!(table));
    }
}

/// Restores the names in a response from 0.1.6, including those in the summaries of a fleet. Other responses stay
/// unchanged.
pub fn restore_names(response: &mut Value) {
    if let Some(table) = response.get(TABLE).and_then(|table| serde_json::from_value(table.clone()).ok()) {
        Translation(table).apply_to_json(response);
        response.as_object_mut().map(|fields| fields.remove(TABLE));
    }
    let nodes = response.get_mut("nodes").and_then(Value::as_array_mut).into_iter().flatten();
    nodes.filter_map(|node| node.get_mut("summary")).for_each(restore_names);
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

    #[test]
    fn a_response_is_converted_both_ways_and_the_multi_store_keeps_its_name() {
        let named = json!({
            "store": "multi", "primary": "redis", "secondary": "memberlist",
            "gates": [{"objection": {"code": "writes_refused", "store": "redis"}}],
        });
        let hidden = json!({
            "store": "multi", "primary": "multi", "secondary": "memberlist",
            "gates": [{"objection": {"code": "writes_refused", "store": "multi"}}],
            "store_names": {"multi": "redis"},
        });

        let mut response = named.clone();
        hide_names(&mut response, &["redis", "memberlist"].map(name));
        assert_eq!(response, hidden);

        let mut fleet = json!({"nodes": [{"summary": hidden}, {"summary": null}]});
        restore_names(&mut fleet);
        assert_eq!(fleet, json!({"nodes": [{"summary": named}, {"summary": null}]}));
    }
}
