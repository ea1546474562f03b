//! Metrics for the messages and states of shard tables.

use std::sync::Arc;

use super::super::view::{NodeView, labelled};
use super::super::{Metric, Sample};
use super::shards::{SHARD, TABLE};
use super::{counter, gauge, histogram};
use crate::actors::messages::mailbox::Traffic;
use crate::actors::sharding::table::Table;

pub(super) static METRICS: &[Metric] = &[
    counter("annulus_shard_messages", "Asks and tells that reached a handler on this node", TABLE, |node| {
        labelled(tables(node)?.iter().map(|table| {
            let handled: u64 = table.traffic().map(|shard| shard.handled).sum();
            ([table.ring.name.to_string(), table.name.clone()], handled)
        }))
    }),
    counter(
        "annulus_shard_message_errors",
        "Asks and tells from this node that failed, by the kind of error",
        &["ring", "table", "kind"],
        |node| {
            labelled(
                tables(node)?
                    .iter()
                    .flat_map(|table| table.errors().map(move |(kind, count)| (labels(table, kind.to_owned()), count))),
            )
        },
    ),
    histogram("annulus_shard_ask_duration_seconds", "Duration of this node's asks, failed ones too", TABLE, |node| {
        let of_table =
            |table: &Arc<Table>| Some(([table.ring.name.to_string(), table.name.clone()], table.ask_durations()?));
        labelled(tables(node)?.iter().filter_map(of_table))
    }),
    gauge("annulus_shard_mailbox_messages", "Queued and unfinished messages of each local shard", SHARD, |node| {
        by_running_shard(node, |shard| shard.messages)
    }),
    gauge("annulus_shard_mailbox_bytes", "Size of each local shard's queued and unfinished messages", SHARD, |node| {
        by_running_shard(node, |shard| shard.bytes)
    }),
    gauge(
        "annulus_shard_state_bytes",
        "Encoded size of the state with which each local shard started",
        SHARD,
        |node| by_running_shard(node, |shard| shard.state_bytes),
    ),
];

fn tables(node: &NodeView<'_>) -> Option<Vec<Arc<Table>>> {
    Some(node.system.sharding.tables()).filter(|tables| !tables.is_empty())
}

fn labels(table: &Table, last: String) -> [String; 3] {
    [table.ring.name.to_string(), table.name.clone(), last]
}

fn by_running_shard(node: &NodeView<'_>, value: fn(&Traffic) -> usize) -> Option<Vec<Sample>> {
    labelled(tables(node)?.iter().flat_map(|table| {
        let running = table.traffic().filter(|shard| shard.is_running);
        running.map(move |shard| (labels(table, shard.shard.to_string()), value(&shard)))
    }))
}
