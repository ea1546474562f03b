//! Tests of sharding: placement vectors, single scenarios, random histories and a model check.

#![allow(clippy::unwrap_used)]

mod histories;
mod loads;
mod model;
mod placement;
mod restarts;
mod scenarios;
mod terms;
mod world;

use std::collections::BTreeMap;

use super::{Lane, Operation, Record, Request, Response};

/// A linearizable store of records and their versions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Store(BTreeMap<String, (Record, u64)>);

impl Store {
    fn apply(&mut self, Request { lane, operation }: Request) -> Response {
        let key = lane.key();
        match (operation, self.0.get(&key)) {
            (Operation::Read, Some((record, version))) => Response::Found(record.clone(), *version),
            (Operation::Read, None) => Response::Absent,
            (Operation::Write { record, expected }, found) if expected == found.map(|(_, version)| *version) => {
                let version = expected.unwrap_or(0) + 1;
                self.0.insert(key, (record, version));
                Response::Written(version)
            }
            (Operation::Write { .. }, _) => Response::Conflict,
            (Operation::List, _) => {
                Response::Listed(self.0.keys().filter_map(|one| one.strip_prefix(&key)?.parse().ok()).collect())
            }
            (Operation::Delete, _) => {
                self.0.remove(&key);
                Response::Absent
            }
        }
    }
}

#[test]
fn the_stored_lease_table_has_a_pinned_format_and_invalid_ones_are_rejected() {
    let table = |epochs: &str, shards: &str| {
        format!(
            r#"{{"creator":7,"epochs":{epochs},"owners":[{{"session":{{"id":7,"lease_ms":10000}},"shards":{shards}}}]}}"#
        )
    };
    let valid = table("[3,0,1]", "[0,2]");
    assert_eq!(Record::decode(Lane::Table, valid.as_bytes()).unwrap().encode(), valid.as_bytes());
    for invalid in [table("[1]", "[1]"), table("[1]", "[0,0]"), table("[18446744073709551615]", "[0]"), "{}".to_owned()]
    {
        assert!(Record::decode(Lane::Table, invalid.as_bytes()).is_err(), "{invalid}");
    }
}
