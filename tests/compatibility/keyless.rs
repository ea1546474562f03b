//! Checks that the tombstone of an entry whose key was missing still removes that entry.
//!
//! `tests/releases/COMMIT/keyless` holds such a tombstone on a disk, and in the messages of the node that made it.

use std::fs;
use std::path::Path;

use annulus_core::kv::gossip::{GossipConfig, GossipStore, Input};
use annulus_core::kv::{CasAction, LwwMap, Value};
use annulus_core::wire::compact::{Compact, CompactMessage};
use annulus_testkit::checks::releases::{recording, released};
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::durable_fleet::{Fleet, MINUTE, VALUES, WINDOW, pack};
use super::frames::{at, respond, sketch, store_with};

const KEY: &str = "map/late";
const ID: u64 = 7;

/// The disk of node 0, which has the key with the entries `kept` and `removed`.
const WRITER: &str = "writer.redb.gz";
/// The disk of node 1, which lacks the key, and has the tombstone of `removed`.
const REMOVER: &str = "remover.redb.gz";

/// The messages of a store that has only the tombstone, in hexadecimal.
#[derive(Serialize, Deserialize)]
struct Messages {
    state: String,
    sketch: String,
    confirmation: String,
}

fn record_disks(fixture: &Path) {
    let mut fleet = Fleet::for_recording(2).filled();
    fleet.cluster.cut(&[0], &[1]);
    fleet.insert("late", "kept");
    fleet.insert("late", "removed");
    fleet.cluster.advance(MINUTE / 6);
    let now = fleet.cluster.node(1).now();
    fleet.update_on(1, "map/", "late", |map: &mut LwwMap<u32>| _ = map.remove(now, "removed"));
    fleet.cluster.advance(MINUTE / 6);
    fleet.kill(&[0, 1]);
    fleet.save_time(fixture);
    pack(&fleet.data_dir(0).join(VALUES), &fixture.join(WRITER));
    pack(&fleet.data_dir(1).join(VALUES), &fixture.join(REMOVER));
}

#[test]
fn released_disks_keep_their_keyless_tombstones() {
    if let Some(fixture) = recording("keyless/disks") {
        record_disks(&fixture);
    }
    for fixture in released("keyless/disks") {
        let mut fleet = Fleet::after(&fixture, 2);
        fleet.start_with(0, &fixture.join(WRITER));
        assert_eq!(fleet.entries(0, "late"), ["kept", "removed"]);
        fleet.start_with(1, &fixture.join(REMOVER));
        assert_eq!(fleet.entries(0, "late"), ["kept"]);
        assert_eq!(fleet.entries(1, "late"), ["kept"]);
    }
}

/// Returns an empty store. Without a removal window, its digests would leave the tombstones out.
fn store_with_window(node: &str) -> GossipStore {
    store_with(GossipConfig { node: Some(node.into()), removal_window: WINDOW, ..GossipConfig::default() })
}

fn record_messages(file: &Path) {
    let mut map = LwwMap::<u32>::new();
    map.remove(at(2), "removed");
    let mut store = store_with_window("node-1");
    store.cas(at(2), KEY, &mut |_| CasAction::Write(Value::new(map.clone()))).unwrap();

    let claim = store.claim(at(3), KEY, None);
    let messages = Messages {
        confirmation: hex::encode(store.confirm_request(at(3), &claim, ID).unwrap()),
        state: hex::encode(store.local_state()),
        sketch: sketch(&mut store),
    };
    fs::write(file, format!("{:#}\n", serde_json::json!(messages))).unwrap();
}

fn merge_state(store: &mut GossipStore, bytes: Bytes) {
    store.handle(at(10), Input::RemoteState { bytes, join: true });
}

#[track_caller]
fn assert_earlier_write_is_removed(mut store: GossipStore) {
    assert!(store.list("").is_empty());
    let mut map = LwwMap::<u32>::new();
    map.insert(at(0), "kept", 7);
    map.insert(at(0), "removed", 8);
    let mut writer = store_with_window("writer");
    writer.join(at(0), KEY, &Value::new(map)).unwrap();

    merge_state(&mut store, writer.local_state());
    let value = store.get(KEY).unwrap().value;
    assert_eq!(value.downcast_ref::<LwwMap<u32>>().unwrap().iter().collect::<Vec<_>>(), [("kept", &7)]);
}

#[test]
fn released_messages_deliver_their_keyless_tombstones_with_the_same_digests() {
    if let Some(file) = recording("keyless/messages.json") {
        record_messages(&file);
    }
    for file in released("keyless/messages.json") {
        let messages: Messages = serde_json::from_slice(&fs::read(file).unwrap()).unwrap();
        let mut store = store_with_window("node-1");
        merge_state(&mut store, hex::decode(&messages.state).unwrap().into());
        assert_eq!(hex::encode(store.local_state()), messages.state);
        assert_eq!(sketch(&mut store), messages.sketch);
        assert_earlier_write_is_removed(store);

        let mut peer = store_with_window("peer");
        let response = respond(&mut peer, hex::decode(&messages.confirmation).unwrap().into());
        assert!(matches!(Compact::decode(response).unwrap().body, CompactMessage::Stored { id: ID, .. }));
        assert_earlier_write_is_removed(peer);
    }
}
