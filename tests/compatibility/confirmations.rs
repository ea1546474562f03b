//! Checks the requests with which a writer asks its peers to confirm a change.
//!
//! Since format 6, a request has the time at which the writer began to wait, and can state that a key is absent.

use std::fs;
use std::path::Path;

use annulus_core::kv::gossip::GossipStore;
use annulus_core::kv::{LwwMap, Value};
use annulus_core::wire::compact::{Compact, CompactMessage};
use annulus_testkit::checks::releases::{recording, released};
use serde::{Deserialize, Serialize};

use super::frames::{at, empty_store, respond};

const KEY: &str = "map/a";
const ID: u64 = 7;

/// The second at which the writer asks.
const ASKED: u64 = 5;

/// The requests, in hexadecimal.
#[derive(Serialize, Deserialize)]
struct Requests {
    absence: String,
    write: String,
}

fn store_with_key(node: &str, created: u64) -> GossipStore {
    let mut map = LwwMap::<u32>::new();
    map.insert(at(created), "entry", 7);
    let mut store = empty_store(node);
    store.join(at(created), KEY, &Value::new(map)).unwrap();
    store
}

fn peer_with_delete(deleted: u64) -> GossipStore {
    let mut store = store_with_key("peer", 0);
    store.delete(at(deleted), KEY).unwrap();
    store
}

fn record(file: &Path) {
    let request = |store: GossipStore| {
        let claim = store.claim(at(ASKED), KEY, None);
        hex::encode(store.confirm_request(at(ASKED), &claim, ID).unwrap())
    };
    let requests = Requests { absence: request(empty_store("writer")), write: request(store_with_key("writer", 0)) };
    fs::write(file, format!("{:#}\n", serde_json::json!(requests))).unwrap();
}

/// Returns `false` if the peer responds with its own state instead.
fn confirms(mut peer: GossipStore, request: &str) -> bool {
    let response = respond(&mut peer, hex::decode(request).unwrap().into());
    match Compact::decode(response).unwrap().body {
        CompactMessage::Stored { id: ID, .. } => true,
        CompactMessage::Entries { .. } => false,
        other => panic!("unexpected response: {other:?}"),
    }
}

#[test]
fn released_requests_are_confirmed_unless_the_writer_missed_an_earlier_change() {
    if let Some(file) = recording("confirmations.json") {
        record(&file);
    }
    for file in released("confirmations.json") {
        let requests: Requests = serde_json::from_slice(&fs::read(file).unwrap()).unwrap();
        assert!(confirms(empty_store("peer"), &requests.absence));
        assert!(confirms(store_with_key("peer", ASKED + 1), &requests.absence));
        assert!(!confirms(store_with_key("peer", ASKED - 1), &requests.absence));

        assert!(confirms(empty_store("peer"), &requests.write));
        assert!(confirms(peer_with_delete(ASKED + 1), &requests.write));
        assert!(!confirms(peer_with_delete(ASKED - 1), &requests.write));
    }
}
