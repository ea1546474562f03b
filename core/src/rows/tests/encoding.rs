//! The order of keys, the digests of rows, and rows from other versions of a program.

use std::sync::Arc;

use futures_util::FutureExt as _;
use parking_lot::Mutex;
use proptest::prelude::*;
use serde::ser::SerializeMap as _;
use serde::{Deserialize, Serialize, Serializer};
use serde_json::{Value, json};

use crate::ring::key_hash;
use crate::rows::model::any_store::Origin;
use crate::rows::model::encoding::{Entry, MAX_ROW};
use crate::rows::model::message::{Failure, TenantRows};
use crate::rows::model::row::{Row, RowKey, RowStore, ScannedRow};

/// A row as this version of a program knows it.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Profile {
    name: String,
    #[serde(default)]
    places: Vec<Place>,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Place {
    city: String,
}

impl Row for Profile {
    fn key(&self) -> RowKey {
        RowKey::new(&self.name)
    }

    fn merge(&mut self, _: Self) {}
}

/// A row of any version, whose fields are encoded in this order.
#[derive(Deserialize)]
struct Fields(Vec<(String, Value)>);

impl Serialize for Fields {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut map = serializer.serialize_map(Some(self.0.len()))?;
        self.0.iter().try_for_each(|(name, value)| map.serialize_entry(name, value))?;
        map.end()
    }
}

impl Row for Fields {
    fn key(&self) -> RowKey {
        RowKey::new("alice")
    }

    fn merge(&mut self, _: Self) {}
}

fn entry(fields: &[(&str, Value)]) -> Entry {
    let fields = fields.iter().map(|(name, value)| ((*name).to_owned(), value.clone()));
    Entry::encode(&Fields(fields.collect()), MAX_ROW).unwrap()
}

/// A store that only collects the rows to merge.
struct Merged(Arc<Mutex<Vec<Profile>>>);

impl RowStore for Merged {
    type Row = Profile;
    type Error = &'static str;

    async fn merge(&self, _: &str, rows: Vec<Profile>) -> Result<(), Self::Error> {
        self.0.lock().extend(rows);
        Ok(())
    }

    async fn scan(&self, _: &str, _: &RowKey, _: usize) -> Result<Vec<ScannedRow<Profile>>, Self::Error> {
        Err("unused")
    }

    async fn remove(&self, _: &str, _: Vec<RowKey>) -> Result<(), Self::Error> {
        Err("unused")
    }

    async fn tenants(&self, _: &str, _: usize) -> Result<Vec<String>, Self::Error> {
        Err("unused")
    }

    async fn load_record(&self) -> Result<Option<Vec<u8>>, Self::Error> {
        Err("unused")
    }

    async fn save_record(&self, _: Vec<u8>) -> Result<(), Self::Error> {
        Err("unused")
    }
}

/// Stores an entry together with a good one. Returns the reason why the first is refused.
fn refusal_of(first: Entry) -> Option<String> {
    let merged = Arc::default();
    let rows = vec![first, entry(&[("name", json!("alice"))])];
    let store = Merged(Arc::clone(&merged)).into_any_store();
    let outcome = store.merge(vec![TenantRows { tenant: "shop".to_owned(), rows }], Origin::Client);
    let outcome = outcome.now_or_never().unwrap().unwrap().remove(0);
    assert_eq!(merged.lock().len(), if outcome.is_ok() { 2 } else { 1 });
    outcome.err().inspect(|failure| assert!(matches!(failure, Failure::BadRow(_)))).map(|failure| failure.to_string())
}

#[test]
fn a_row_that_would_be_stored_incompletely_is_refused_alone() {
    let with = |name, value| refusal_of(entry(&[("name", json!("alice")), (name, value)]));
    assert_eq!(with("places", json!([{"city": "Oslo"}])), None);
    assert_eq!(with("age", Value::Null), None);
    assert!(with("age", json!(0)).unwrap().contains("would drop"));
    assert!(with("places", json!([{"city": "Oslo"}, {"city": "Rome", "zip": 1}])).unwrap().contains("would drop"));
    assert!(with("places", json!(5)).unwrap().starts_with(r#"row "alice" of tenant "shop""#));
    assert!(refusal_of(entry(&[("name", json!("bob"))])).unwrap().contains(r#"gives it the key "bob""#));
}

#[test]
fn a_digest_ignores_the_order_of_a_map_and_nothing_else() {
    let row = entry(&[("a", json!(1)), ("b", json!([1, 2]))]);
    let reordered = entry(&[("b", json!([1, 2])), ("a", json!(1))]);
    let digest = row.digest("shop", 1);
    assert_ne!(row.bytes, reordered.bytes);
    assert_eq!(reordered.digest("shop", 1), digest);
    assert_ne!(entry(&[("a", json!(1)), ("b", json!([2, 1]))]).digest("shop", 1), digest);
    assert_ne!(row.digest("shoe", 1), digest);
    assert_ne!(row.digest("shop", 2), digest);
    // Nodes of different releases compare their digests.
    assert_eq!(digest, 10_592_508_583_560_310_133);
}

#[test]
fn an_oversized_row_is_refused_with_its_size() {
    let row = Profile { name: "alice".to_owned(), places: Vec::new() };
    assert!(Entry::encode(&row, 20).is_ok());
    assert_eq!(Entry::encode(&row, 19).unwrap_err().reason, "it has 20 bytes, more than the limit of 19");
}

fn bytes() -> impl Strategy<Value = Vec<u8>> {
    proptest::collection::vec(prop_oneof![Just(0), Just(0xfe), Just(0xff), any::<u8>()], 0..7)
}

proptest! {
    #[test]
    fn keys_and_their_ring_keys_sort_as_their_bytes(one in bytes(), other in bytes()) {
        let low = RowKey::from_bytes(one.clone().min(other.clone()));
        let high = RowKey::from_bytes(one.max(other));
        prop_assert!(low <= high && low.ring_key() <= high.ring_key());
        prop_assert!(low == high || low.successor() <= high);
        prop_assert!(RowKey::first_of(low.ring_key()) <= low);
        prop_assert_eq!(RowKey::first_of(low.ring_key()).ring_key(), low.ring_key());
    }

    #[test]
    fn a_group_spans_exactly_its_rows(group in "[aé]{0,2}", other in "[aé]{0,2}", name in bytes()) {
        let span = RowKey::in_group(&group, [])..RowKey::after_group(&group);
        let row = RowKey::in_group(&other, name);
        prop_assert_eq!(span.contains(&row), group == other);
        prop_assert!(!span.contains(&RowKey::new(&other)));
        prop_assert_eq!(row.ring_key(), key_hash(other.as_bytes()));
    }

    #[test]
    fn arbitrary_bytes_are_refused_as_a_row_but_have_a_digest(bytes in proptest::collection::vec(any::<u8>(), 0..40)) {
        let mut row = entry(&[]);
        row.bytes = bytes;
        prop_assert_ne!(row.digest("shop", 1), row.digest("shop", 2));
        prop_assert!(refusal_of(row).is_some());
    }
}

#[test]
fn a_key_shows_its_group_and_a_binary_name() {
    assert_eq!(RowKey::new("ann").to_string(), r#""ann""#);
    assert_eq!(RowKey::in_group("ann", "draft").to_string(), r#""draft" in group "ann""#);
    assert_eq!(RowKey::in_group("ann", 7_u16.to_be_bytes()).to_string(), r#"0x0007 in group "ann""#);
    assert_eq!(RowKey::new([b'a', 0xfe, b'b']).to_string(), "0x61fe62");
}
