//! The room that deletes and removals free.

use super::removals::{keeping, sweep};
use super::*;
use crate::kv::CodecError;

const MAX_BYTES: usize = 10_000;

/// A codec without an empty value, as most structs have.
struct NeverEmpty;

impl Codec for NeverEmpty {
    fn id(&self) -> &str {
        "annulus.lwwmap"
    }

    fn encode(&self, value: &Value) -> Result<Vec<u8>, CodecError> {
        Map::codec().encode(value)
    }

    fn decode(&self, bytes: &[u8]) -> Result<Value, CodecError> {
        Map::codec().decode(bytes)
    }

    fn to_json(&self, value: &Value) -> Result<serde_json::Value, CodecError> {
        Map::codec().to_json(value)
    }
}

fn small() -> GossipStore {
    let mut store = GossipStore::new(GossipConfig { max_bytes: MAX_BYTES, ..keeping() }, codecs());
    store.codecs.register("own/", Arc::new(NeverEmpty));
    store.set_fleet(start(), Fleet::default());
    store
}

/// Returns a value that takes more than half of the store.
fn large(now: Now) -> Value {
    Value::new(map(now, &[&"x".repeat(MAX_BYTES * 6 / 10)]))
}

#[test]
fn a_delete_frees_room_on_every_node_even_if_the_old_value_arrives_again() {
    for prefix in ["app/", "own/"] {
        let mut here = small();
        let mut there = small();
        let now = start();
        for round in 0..5 {
            let key = format!("{prefix}{round}");
            here.join(now, &key, &large(now)).unwrap();
            let written = broadcasts(&mut here);
            deliver(&mut there, now, &written);
            assert!(there.get(&key).is_some(), "{key}");

            here.delete(now, &key).unwrap();
            deliver(&mut there, now, &broadcasts(&mut here));
            deliver(&mut here, now, &written);
            assert!(here.get(&key).is_none() && there.get(&key).is_none(), "{key}");
            assert!(broadcasts(&mut here).iter().any(|answer| pair_of(answer).deleted), "the sender missed the delete");
        }
        assert!(here.contents().occupied_bytes() < 10 && there.contents().occupied_bytes() < 10);
    }
}

#[test]
fn a_recent_delete_without_a_value_outlasts_the_removal_window() {
    let mut store = small();
    let now = start();
    store.join(now, "own/1", &large(now)).unwrap();
    let written = broadcasts(&mut store);
    store.delete(now, "own/1").unwrap();

    store.set_fleet(now, Fleet { lacks_window: true, ..Fleet::default() });
    sweep(&mut store, now + 2 * MINUTE);
    deliver(&mut store, now + 2 * MINUTE, &written);
    assert!(store.get("own/1").is_none());
    sweep(&mut store, now + 8 * MINUTE);
    assert!(!store.knows("own/1"));
}

#[test]
fn content_that_merging_members_need_counts_once_and_blocks_no_delete() {
    let mut here = small();
    let mut there = small();
    let now = start();
    here.set_merging_peers(MergingPeers::Annulus);
    there.set_merging_peers(MergingPeers::Annulus);
    here.join(now, KEY, &large(now)).unwrap();
    let written = broadcasts(&mut here);
    let size = here.contents().occupied_bytes();
    here.delete(now, KEY).unwrap();
    assert_eq!(here.contents().occupied_bytes(), size);
    let deleted = broadcasts(&mut here);
    assert_eq!(names(&deleted[0]), names(&written[0]), "dskit expects the whole value with a delete");

    insert(&mut there, now, KEY, "a", 1);
    there.join(now, "app/filler", &large(now)).unwrap();
    deliver(&mut there, now, &deleted);
    assert!(there.get(KEY).is_none());
    assert!(there.contents().occupied_bytes() <= MAX_BYTES);
}

#[test]
fn replaced_entries_free_their_room() {
    let mut store = small();
    let now = start();
    let name = "x".repeat(MAX_BYTES / 10);
    insert(&mut store, now, KEY, "other", 0);
    for number in 0..8 {
        insert(&mut store, now, KEY, &name, number);
    }
    remove(&mut store, now, KEY, &name);
    store.join(now, "app/next", &large(now)).unwrap();
}
