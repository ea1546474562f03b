//! Checks the messages in which two nodes repair a large map entry by entry.
//!
//! They carry digests of the entries. If those changed, repair with a node of the release would never end.

use annulus_core::kv::gossip::{Fleet, GossipStore, Input, Output};
use annulus_core::kv::{LwwMap, Value};
use annulus_core::wire::compact::{Compact, CompactMessage, Outbound};
use annulus_testkit::checks::releases::{Facts, assert_samples_unchanged};
use bytes::Bytes;

use super::frames::{at, empty_store, sketch};

const KEY: &str = "map/large";

/// Enough entries for the key's digest to be the sum of theirs.
const SHARED_ENTRIES: u32 = 1000;

/// Returns a store that has the shared entries, and one with the node's name.
fn store(node: &str, shared: Bytes) -> GossipStore {
    let mut store = empty_store(node);
    let mut fleet = Fleet::default();
    fleet.repairs_entries = true;
    store.set_fleet(at(1), fleet);
    store.handle(at(1), Input::RemoteState { bytes: shared, join: true });
    let mut own = LwwMap::<u32>::new();
    own.insert(at(2), node, 7);
    store.join(at(2), KEY, &Value::new(own)).unwrap();
    store
}

fn shared_state() -> Bytes {
    let mut map = LwwMap::<u32>::new();
    (0..SHARED_ENTRIES).for_each(|number| map.insert(at(0), format!("entry-{number}"), number));
    let mut store = empty_store("writer");
    store.join(at(0), KEY, &Value::new(map)).unwrap();
    store.local_state()
}

/// Returns the store's responses.
fn deliver(store: &mut GossipStore, messages: Vec<Bytes>) -> Vec<Bytes> {
    for message in messages {
        store.handle(at(10), Input::UserMessage(message));
    }
    let responses = std::iter::from_fn(|| store.poll_output()).filter_map(|output| match output {
        Output::Send(Outbound::ToMember { bytes, .. }) => Some(bytes),
        _ => None,
    });
    responses.collect()
}

#[test]
fn released_steps_in_the_repair_of_a_map_keep_their_bytes() {
    let mut stores = ["node-1", "node-2"].map(|node| store(node, shared_state()));
    let first = sketch(&mut stores[0]);
    let mut facts = Facts::from([format!("0-sketch {first}")]);
    let mut messages = vec![Bytes::from(hex::decode(first).unwrap())];
    for (round, name) in ["1-outline", "2-wanted"].into_iter().enumerate() {
        messages = deliver(&mut stores[(round + 1) % 2], messages);
        let is_step =
            |bytes: &&Bytes| matches!(Compact::decode((*bytes).clone()).unwrap().body, CompactMessage::Reconcile(_));
        facts.insert(format!("{name} {}", hex::encode(messages.iter().find(is_step).expect(name))));
    }
    let entries = deliver(&mut stores[1], messages);
    deliver(&mut stores[0], entries);

    for store in &stores {
        let value = store.get(KEY).unwrap().value;
        assert_eq!(value.downcast_ref::<LwwMap<u32>>().unwrap().iter().count(), SHARED_ENTRIES as usize + 2);
    }
    assert_samples_unchanged("map-repair", &facts);
}
