//! Reduces the events of a watch to the entries that changed, for the parameter `changes`.

use std::collections::BTreeMap;

use annulus_core::clock::Now;
use annulus_core::kv::Mergeable as _;

use super::{JsonForm, JsonMap, StoreChange};

/// The maps that one client has received, by key. They share their memory with the store's.
#[derive(Default)]
pub(super) struct SentMaps(BTreeMap<String, JsonMap>);

impl SentMaps {
    /// Returns the event with only the changed entries, if the client can rebuild its value from those.
    pub(super) fn reduce(&mut self, event: StoreChange, now: Now) -> StoreChange {
        let Some(JsonForm::Map(map)) = &event.value else {
            self.0.remove(&event.key);
            return event;
        };
        let earlier = self.0.insert(event.key.clone(), map.clone());
        match earlier.and_then(|earlier| changed_entries(earlier, map.clone(), now)) {
            Some(entries) => StoreChange { value: Some(JsonForm::Map(entries)), partial: true, ..event },
            None => event,
        }
    }
}

/// Returns `None` if an entry has gone back in time, as after a restore.
fn changed_entries(mut earlier: JsonMap, mut later: JsonMap, now: Now) -> Option<JsonMap> {
    let entries = later.delta(Some(&earlier), now).unwrap_or_default();
    earlier.join(&entries, now);
    earlier.remove_tombstones(None);
    later.remove_tombstones(None);
    (earlier == later).then_some(entries)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::{Value as Json, json};

    use super::*;

    fn reduce(sent: &mut SentMaps, map: Json) -> Json {
        let value = Some(JsonForm::Map(serde_json::from_value(map).unwrap()));
        let event = StoreChange { key: "k".to_owned(), version: Some(1), value, partial: false };
        json!(sent.reduce(event, Now::read()))
    }

    #[test]
    fn an_entry_that_vanishes_without_a_tombstone_is_sent_as_removed() {
        let mut sent = SentMaps::default();
        reduce(&mut sent, json!({ "a": { "value": 1, "stamp": 1 }, "b": { "value": 2, "stamp": 1 } }));
        let event = reduce(&mut sent, json!({ "a": { "value": 1, "stamp": 1 } }));
        assert_eq!(event["partial"], true);
        assert_eq!(event["value"], json!({ "b": { "stamp": event["value"]["b"]["stamp"] } }));
    }

    #[test]
    fn a_map_that_goes_back_in_time_is_sent_whole() {
        for earlier in [json!({ "value": 2, "stamp": 2 }), json!({ "stamp": 2 })] {
            let mut sent = SentMaps::default();
            reduce(&mut sent, json!({ "a": earlier }));
            let restored = json!({ "a": { "value": 1, "stamp": 1 } });
            assert_eq!(reduce(&mut sent, restored.clone()), json!({ "key": "k", "version": 1, "value": restored }));
        }
    }
}
