//! Tests of sharding: placement vectors, single scenarios, random histories and a model check.

#![allow(clippy::unwrap_used)]

mod histories;
mod loads;
mod model;
mod moves;
mod placement;
mod restarts;
mod scenarios;
mod terms;
mod world;

use std::collections::BTreeMap;

use super::leases::Leases;
use super::leases::record::{Content, LeaseTable};
use super::{Lane, Operation, Record, Request, Response};

/// A linearizable store of records and their versions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Store(BTreeMap<String, (Record, u64)>);

/// Returns the table that decides who owns a shard: the only open one, or the one that awaits its activation.
fn current_table(stores: &[Store]) -> Option<&LeaseTable> {
    match [stores[0].table(), stores[1].table()] {
        [Some(Content::Table(_)), Some(Content::Table(_))] => None,
        [Some(Content::Table(table)), _] | [_, Some(Content::Table(table))] => Some(table),
        [Some(Content::Closed(a)), Some(Content::Closed(b))] => [(a, b), (b, a)]
            .into_iter()
            .find_map(|(from, to)| from.seal.as_ref().filter(|seal| seal.target == to.id))
            .map(|seal| &seal.successor),
        _ => None,
    }
}

/// Returns `true` if the current table assigns the shard to one of the node's sessions.
fn is_backed(stores: &[Store], leases: &Leases, shard: u32) -> bool {
    let owner = current_table(stores).and_then(|table| table.owners[shard as usize]);
    leases.session().into_iter().chain(leases.twin()).any(|(session, _)| Some(session) == owner)
}

impl Store {
    fn table(&self) -> Option<&Content> {
        self.0.get("table").map(|(record, _)| &record.0)
    }

    fn sessions(&self) -> usize {
        self.0.keys().filter(|key| key.starts_with("sessions/")).count()
    }

    fn apply(&mut self, Request { lane, operation, .. }: Request) -> Response {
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
