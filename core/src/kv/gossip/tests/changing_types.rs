//! Stores with different versions of an entry's type.

use std::cell::RefCell;

use serde::{Deserialize, Serialize};

use super::compact_protocol::Cluster;
use super::*;
use crate::kv::{CborCodec, LwwValue};

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Old {
    rate: u8,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct New {
    burst: Option<u8>,
    rate: u16,
}

const WIDER: New = New { burst: Some(2), rate: 1 };
const UNDECODABLE: New = New { burst: None, rate: 300 };

fn codec<V: LwwValue>() -> Arc<dyn Codec> {
    Arc::new(CborCodec::<LwwMap<V>>::new("map"))
}

fn pair_of_nodes(codecs: [Arc<dyn Codec>; 2]) -> Cluster {
    let codecs = RefCell::new(codecs.into_iter());
    Cluster::new(2, |all| all.register(KEY, codecs.borrow_mut().next().unwrap()), 0)
}

/// Delivers the entries `0`, `1` and so on to one node, from a writer that has left.
fn deliver<V: LwwValue>(cluster: &mut Cluster, number: usize, values: &[V]) {
    let mut map = LwwMap::new();
    for (index, value) in values.iter().enumerate() {
        map.insert(cluster.now, index.to_string(), value.clone());
    }
    let value = serde_cbor::to_vec(&map).unwrap().into();
    let pair = KeyValuePair { key: KEY.into(), value, codec: "map".into(), deleted: false, update_time_millis: 0 };
    cluster.stores[number].handle(cluster.now, Input::UserMessage(pair.to_bytes()));
}

/// Returns the entries that a node holds, as a reader of type `V` would decode them.
fn held<V: LwwValue>(cluster: &Cluster, number: usize) -> Vec<V> {
    let stored = cluster.stores[number].contents.lookup(KEY).unwrap();
    let map: LwwMap<V> = serde_cbor::from_slice(&stored.codec.encode(&stored.value).unwrap()).unwrap();
    map.iter().map(|(_, value)| value.clone()).collect()
}

#[track_caller]
fn assert_repair_ends(cluster: &mut Cluster) {
    cluster.pass(MINUTE);
    let before = *cluster.stores[0].stats();
    cluster.pass(MINUTE);
    assert_eq!(cluster.stores[0].stats().compared_different, before.compared_different);
    assert!(cluster.stores[0].stats().compared_equal > before.compared_equal);
}

#[test]
fn nodes_with_different_types_agree_on_a_tie() {
    let mut cluster = pair_of_nodes([codec::<Old>(), codec::<New>()]);
    deliver(&mut cluster, 0, &[Old { rate: 9 }, Old { rate: 9 }]);
    deliver(&mut cluster, 1, &[WIDER, UNDECODABLE]);
    assert_repair_ends(&mut cluster);
    assert_eq!(held::<New>(&cluster, 0), [WIDER, UNDECODABLE]);
}

#[test]
fn a_stripped_copy_is_repaired_with_and_without_a_removal_window() {
    for lacks_window in [false, true] {
        let mut cluster = pair_of_nodes([codec::<Old>(), codec::<Old>()]);
        for store in &mut cluster.stores {
            store.set_fleet(cluster.now, Fleet { lacks_window, has_windowless: lacks_window, ..Fleet::default() });
        }
        deliver(&mut cluster, 0, &[WIDER]);
        deliver(&mut cluster, 1, &[Old { rate: 1 }]);
        cluster.loss = 100;
        cluster.settle();
        cluster.loss = 0;
        assert_repair_ends(&mut cluster);
        assert_eq!(held::<New>(&cluster, 1), [WIDER]);
    }
}
