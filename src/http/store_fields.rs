//! Completes the responses that name custom stores. Responses with only built-in stores are sent as they are.

use annulus_core::kv::StoreName;
use serde::Serialize;
use serde_json::Value;

use super::call::Call;
use super::response::{Response, json};

/// Like [`json`], for an object that names this node's stores.
pub(super) fn json_with_stores(call: &Call, value: &impl Serialize) -> Response {
    let stores = call.node().config().kv.names();
    if !has_custom(&stores) {
        return json(value);
    }
    let Ok(mut object) = serde_json::to_value(value) else { return json(value) };
    complete(&mut object, &stores);
    json(&object)
}

/// Returns whether an object about `stores` must be [completed](complete).
pub(super) fn has_custom(stores: &[StoreName]) -> bool {
    stores.iter().any(|store| store.is_custom())
}

/// If one of a node's `stores` is custom, repeats each top-level store field as `FIELD_name`.
pub(super) fn complete(object: &mut Value, stores: &[StoreName]) {
    let Some(fields) = object.as_object_mut().filter(|_| has_custom(stores)) else { return };
    // Beside `secondary`, `store` is the multi store itself.
    let store = (!fields.contains_key("secondary")).then_some("store");
    for field in ["primary", "secondary", "to"].into_iter().chain(store) {
        if let Some(name) = fields.get(field).cloned() {
            fields.insert(format!("{field}_name"), name);
        }
    }
}
