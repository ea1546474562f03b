#![allow(clippy::unwrap_used)]

use std::net::IpAddr;
use std::time::Duration;

use proptest::prelude::*;
use serde::{Deserialize, Deserializer};
use serde_json::{Value as Json, json};

use super::*;
use crate::clock::Now;
use crate::kv::encoding::structure;
use crate::kv::undecodable::check_write;

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Old {
    rate: u8,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct New {
    rate: u16,
    burst: Option<u8>,
}

const WIDER: New = New { rate: 1, burst: Some(2) };
const UNDECODABLE: New = New { rate: 300, burst: None };

/// Encodes as a map of indefinite length.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
struct Flat<V> {
    #[serde(flatten)]
    inner: V,
}

fn now() -> Now {
    Now { unix: Duration::from_secs(1), ..Now::read() }
}

/// Returns the encoding of a map with the entries `0`, `1` and so on.
fn written<V: LwwValue>(values: impl IntoIterator<Item = V>) -> Vec<u8> {
    let mut map = LwwMap::new();
    for (index, value) in values.into_iter().enumerate() {
        map.insert(now(), index.to_string(), value);
    }
    serde_cbor::to_vec(&map).unwrap()
}

fn read<V: LwwValue>(bytes: &[u8]) -> LwwMap<V> {
    LwwMap::<V>::codec().decode_partly(bytes, None).unwrap().downcast_ref::<LwwMap<V>>().unwrap().clone()
}

/// Returns a map that was decoded and encoded again, as in stored data of format 4 and earlier.
fn relayed<V: LwwValue>(bytes: &[u8]) -> Vec<u8> {
    serde_cbor::to_vec(&serde_cbor::from_slice::<LwwMap<V>>(bytes).unwrap()).unwrap()
}

#[track_caller]
fn assert_wins<V: LwwValue>(winner: &[u8], loser: &[u8]) {
    let mut map = read::<V>(loser);
    map.join(&read(winner), now());
    assert_eq!(sink::encode(&map).unwrap(), winner);
    assert_eq!(map.join(&read(loser), now()), None);
}

#[test]
fn every_reader_keeps_the_bytes_and_computes_the_same_digest() {
    fn check<V: LwwValue>(bytes: &[u8], readable: usize) {
        let map = read::<V>(bytes);
        assert_eq!(sink::encode(&map).unwrap(), bytes);
        assert_eq!(map.digest(), read::<New>(bytes).digest());
        assert_eq!([map.len(), map.iter().count()], [readable; 2]);
    }
    for bytes in [written([UNDECODABLE, WIDER]), written([UNDECODABLE, WIDER].map(|inner| Flat { inner }))] {
        check::<Old>(&bytes, 1);
        check::<Flat<Old>>(&bytes, 1);
        check::<Json>(&bytes, 2);
        check::<String>(&bytes, 0);
    }
}

#[test]
fn a_buffered_map_keeps_indefinite_lengths() {
    let inner = read::<Flat<New>>(&written([UNDECODABLE, WIDER].map(|inner| Flat { inner })));
    let bytes = serde_cbor::to_vec(&Flat { inner }).unwrap();
    let old: Flat<LwwMap<Old>> = source::decode(&bytes, OnFailure::Keep).unwrap();
    assert!(old.inner.iter().eq([("1", &Old { rate: 1 })]));
    assert_eq!(sink::encode(&old).unwrap(), bytes);
}

#[test]
fn types_that_borrow_or_have_a_binary_form_stay_readable_beside_an_undecodable_entry() {
    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    struct Host(#[serde(deserialize_with = "borrowed")] String, IpAddr, u8);

    fn borrowed<'de, D: Deserializer<'de>>(deserializer: D) -> Result<String, D::Error> {
        <&str>::deserialize(deserializer).map(str::to_owned)
    }

    let address = IpAddr::from([192, 0, 2, 1]);
    let map = read::<Host>(&written([300, 3].map(|weight| ("a".to_owned(), address, weight))));
    assert!(map.iter().eq([("1", &Host("a".into(), address, 3))]));
}

#[test]
fn other_formats_see_the_readers_type() {
    let bytes = written([WIDER]);
    assert_eq!(serde_cbor::to_vec(&read::<Old>(&bytes)).unwrap(), relayed::<Old>(&bytes));

    let json = serde_json::to_value(read::<Old>(&written([WIDER, UNDECODABLE]))).unwrap();
    assert_eq!(json["0"], json!({"value": {"rate": 1}, "stamp": 1_000_000}));
    assert_eq!(json["1"]["value"], json!({"rate": 300, "burst": null}));
    assert!(serde_json::from_value::<LwwMap<Old>>(json).is_err());
}

#[test]
fn a_plain_decode_and_a_record_refuse_an_undecodable_entry() {
    let bytes = written([UNDECODABLE]);
    assert!(LwwMap::<Old>::codec().decode(&bytes).is_err());
    assert!(RecordCodec::<LwwMap<Old>>::new("record").decode_partly(&bytes, None).is_err());
}

#[test]
fn a_stripped_copy_never_replaces_its_original() {
    fn check<Before: LwwValue, After: LwwValue>(value: After) {
        let original = written([value]);
        assert_wins::<Before>(&original, &relayed::<Before>(&original));
        assert_wins::<After>(&original, &relayed::<Before>(&original));
    }
    check::<Old, _>(WIDER);
    check::<Flat<Old>, _>(Flat { inner: WIDER });
    check::<Vec<Flat<Old>>, _>(vec![Flat { inner: WIDER }]);
}

#[test]
fn a_write_may_carry_undecodable_entries_but_not_add_one() {
    #[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
    struct Lossy {
        #[serde(skip_serializing)]
        rate: u8,
    }
    let codec = LwwMap::<Lossy>::codec();
    let check = |value: &Value| check_write(&codec, value, &codec.encode(value).unwrap());
    let stored = codec.decode_partly(&written([UNDECODABLE]), None).unwrap();
    assert_eq!(check(&stored), Ok(()));

    let mut change = LwwMap::new();
    change.insert(now(), "new", Lossy { rate: 1 });
    assert!(check(&stored.join(&Value::new(change), now()).unwrap().value).is_err());
}

proptest! {
    #[test]
    fn ties_of_definite_length_are_ordered_by_their_bytes(
        values in prop::array::uniform2(prop::collection::btree_map("[ab]", prop::collection::vec(-1..2, 0..30), 0..3)),
    ) {
        let [one, other] = values.map(|value| serde_cbor::to_vec(&value).unwrap());
        prop_assert_eq!(structure::compare(&one, &other), one.cmp(&other));
    }

    #[test]
    fn ties_of_indefinite_length_have_a_total_order(
        values in prop::collection::vec(prop::collection::btree_map("[abc]", 0..2, 0..3), 6),
    ) {
        let mut items: Vec<_> = values.iter().map(|inner| serde_cbor::to_vec(&[Flat { inner }]).unwrap()).collect();
        items.sort_by(|one, other| structure::compare(one, other));
        items.dedup();
        for (rank, one) in items.iter().enumerate() {
            for (other_rank, other) in items.iter().enumerate() {
                prop_assert_eq!(structure::compare(one, other), rank.cmp(&other_rank));
            }
        }
    }

    #[test]
    fn damaged_input_is_refused_or_relayed_in_a_stable_form(offset: prop::sample::Index, byte: u8) {
        let mut bytes = written([UNDECODABLE, WIDER].map(|inner| Flat { inner }));
        *offset.get_mut(&mut bytes) = byte;
        let codec = LwwMap::<Old>::codec();
        if let Ok(value) = codec.decode_partly(&bytes, None) {
            let relayed = codec.encode(&value).unwrap();
            prop_assert_eq!(check_write(&codec, &value, &relayed), Ok(()));
            prop_assert_eq!(sink::encode(&read::<Old>(&relayed)).unwrap(), relayed);
        }
    }
}
