//! The repetition of many recent changes.

use std::collections::BTreeSet;

use super::*;
use crate::kv::CborCodec;

const KEYS: usize = 1000;
const MAX_SLICE: usize = 256;
const RECORD: &str = "shards";

/// Returns a store that has just written many values, a large one and a record, and then meets its first peer.
fn freshly_written(now: Now) -> GossipStore {
    let mut store = store();
    store.codecs.register(RECORD, Arc::new(CborCodec::<Map>::new("annulus.shards")));
    insert(&mut store, now, RECORD, "a", 1);
    insert(&mut store, now, "app/large", &"a".repeat(200_000), 1);
    for number in 0..KEYS {
        insert(&mut store, now, &format!("app/{number}"), "a", 1);
    }
    outputs(&mut store);
    store.set_peers(now.mono, [Peer { name: "peer".into(), compact: true, durable: None }].into());
    store
}

fn sent_keys(store: &mut GossipStore) -> Vec<String> {
    broadcasts(store).iter().map(|broadcast| broadcast.key.to_string()).collect()
}

#[test]
fn the_first_peer_gets_the_records_and_one_slice_and_then_a_transfer() {
    let now = start();
    let mut store = freshly_written(now);
    store.rebroadcast_own(now);
    let sent = sent_keys(&mut store);
    assert_eq!(sent[0], RECORD);
    assert_eq!(sent.len(), 1 + MAX_SLICE);

    store.handle(now + Duration::from_secs(1), Input::Tick);
    assert!(sent_keys(&mut store).is_empty());
    assert_eq!(store.fallback.transfer_with, Some("peer".into()));
}

#[test]
fn a_peer_of_another_program_gets_every_value_in_slices() {
    let mut now = start();
    let mut store = freshly_written(now);
    store.set_merging_peers(MergingPeers::Foreign);
    store.rebroadcast_own(now);
    let mut sent = BTreeSet::from_iter(sent_keys(&mut store));
    for _ in 0..4 {
        now = now + (store.next_deadline().unwrap() - now.mono);
        store.handle(now, Input::Tick);
        let slice = sent_keys(&mut store);
        assert!((1..=MAX_SLICE).contains(&slice.len()));
        sent.extend(slice);
    }
    assert_eq!(sent.len(), KEYS + 2);
}

#[test]
fn a_retry_sends_its_change_even_if_the_first_slice_did_not() {
    let now = start();
    let mut store = freshly_written(now);
    store.rebroadcast_unsent(now);
    assert!(!sent_keys(&mut store).contains(&"app/999".to_owned()));

    let later = now + Duration::from_secs(1);
    store.handle(later, Input::Tick);
    store.prepare_retry(later, "app/999");
    assert_eq!(sent_keys(&mut store), ["app/999"]);
}
