//! Tests of sharding: placement vectors, single scenarios, random histories and a model check.

#![allow(clippy::unwrap_used)]

mod balancing;
mod histories;
mod loads;
mod model;
mod moves;
mod optional;
mod owners;
mod placement;
mod restarts;
mod scenarios;
mod states;
mod terms;
mod transfers;
mod world;

use std::collections::BTreeMap;

use super::leases::Leases;
use super::{Operation, Request, Response, Side};
use crate::claims::lease_record::{Content, Lane, LeaseTable, Record};

/// A linearizable store of records and their versions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Store(BTreeMap<String, (Record, u64)>);

/// Returns the table that decides who owns a shard, with the store of its sessions. It is the only open table, or the
/// one that awaits its activation.
fn current_table(stores: &[Store]) -> Option<(Side, &LeaseTable)> {
    match [stores[0].table(), stores[1].table()] {
        [Some(Content::Table(_)), Some(Content::Table(_))] => None,
        [Some(Content::Table(table)), _] => Some((Side::First, table)),
        [_, Some(Content::Table(table))] => Some((Side::Second, table)),
        [Some(Content::Closed(a)), Some(Content::Closed(b))] => {
            [(a, b, Side::Second), (b, a, Side::First)].into_iter().find_map(|(from, to, side)| {
                from.redirect
                    .as_ref()
                    .filter(|redirect| redirect.target == to.id)
                    .map(|redirect| (side, &redirect.successor))
            })
        }
        _ => None,
    }
}

/// Returns `true` if the current table assigns the shard to the node's session in that table's store.
fn is_backed(stores: &[Store], leases: &Leases, shard: u32) -> bool {
    let Some((side, table)) = current_table(stores) else { return false };
    let session = if side == leases.home { leases.session() } else { leases.twin() };
    session.is_some_and(|(session, _)| Some(session) == table.owners[shard as usize])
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
