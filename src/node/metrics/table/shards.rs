//! Metrics for shard tables. A node without tables exports none of them.

use annulus_core::sharding::{LoadShares, ShardState, ShardStatus, ShardingStatus};

use super::super::view::{NodeView, labelled};
use super::super::{Metric, Sample, Value};
use super::{counter, gauge};

pub(super) const TABLE: &[&str] = &["ring", "table"];
pub(super) const SHARD: &[&str] = &["ring", "table", "shard"];

pub(super) static METRICS: &[Metric] = &[
    gauge(
        "annulus_shards",
        "Shards in the table by state: running, moving or unowned",
        &["ring", "table", "state"],
        |node| {
            labelled(tables(node)?.iter().flat_map(|table| {
                let states = [ShardState::Running, ShardState::Moving, ShardState::Unowned];
                states.map(|state| (labels(table, state.as_str().to_owned()), table.count(state)))
            }))
        },
    ),
    gauge("annulus_shards_owned", "Shards that this node runs", TABLE, |node| {
        by_table(node, |table| owned(node, table).count())
    }),
    gauge("annulus_shard_epoch", "Epoch of each shard that this node runs, or 0 without leases", SHARD, |node| {
        by_owned_shard(node, |shard| shard.epoch)
    }),
    gauge("annulus_shard_moves", "How often each shard that this node runs has changed its owner", SHARD, |node| {
        by_owned_shard(node, |shard| shard.moves)
    }),
    gauge(
        "annulus_shard_load_imbalance",
        "Load of the busiest instance over the mean, by weight; absent without a known load",
        TABLE,
        |node| {
            labelled(tables(node)?.iter().filter_map(|table| {
                Some(([table.ring.clone(), table.name.clone()], LoadShares::of(table)?.imbalance()))
            }))
        },
    ),
    counter("annulus_shard_starts", "Shards started on this node", TABLE, |node| {
        by_table(node, |table| table.counters.started)
    }),
    counter("annulus_shard_stops", "Shards that ended on this node, for any reason", TABLE, |node| {
        by_table(node, |table| table.counters.stopped)
    }),
    counter("annulus_shard_takeovers", "Shards started without a release by their previous owner", TABLE, |node| {
        by_table(node, |table| table.counters.takeovers)
    }),
    counter("annulus_shard_cancellations", "Shards cancelled because they were lost or stopped late", TABLE, |node| {
        by_table(node, |table| table.counters.cancelled)
    }),
    counter("annulus_shard_leases_lost", "Times that this node's lease lapsed while it ran shards", TABLE, |node| {
        by_table(node, |table| table.counters.leases_lost)
    }),
    gauge("annulus_shard_waiting_requests", "Requests that are waiting for a shard in transit", TABLE, |node| {
        by_table(node, |table| table.waiting)
    }),
    gauge("annulus_shard_draining", "Whether this node is draining or drained", TABLE, |node| {
        by_table(node, |table| table.draining)
    }),
    gauge("annulus_shard_minority", "Whether this node sees fewer than half of the participants", TABLE, |node| {
        by_table(node, |table| table.minority)
    }),
];

fn tables<'a>(node: &'a NodeView<'_>) -> Option<&'a [ShardingStatus]> {
    (!node.shard_tables.is_empty()).then_some(&node.shard_tables[..])
}

fn labels(table: &ShardingStatus, last: String) -> [String; 3] {
    [table.ring.clone(), table.name.clone(), last]
}

fn owned<'a>(node: &'a NodeView<'_>, table: &'a ShardingStatus) -> impl Iterator<Item = &'a ShardStatus> {
    let id = node.system.config.node.id.as_str();
    table.shards.iter().filter(move |shard| shard.owner.as_deref() == Some(id))
}

fn by_table<V: Into<Value>>(node: &NodeView<'_>, value: impl Fn(&ShardingStatus) -> V) -> Option<Vec<Sample>> {
    labelled(tables(node)?.iter().map(|table| ([table.ring.clone(), table.name.clone()], value(table))))
}

/// Only a shard's owner exports its series, so the number of series does not grow with the fleet.
fn by_owned_shard(node: &NodeView<'_>, value: fn(&ShardStatus) -> u64) -> Option<Vec<Sample>> {
    labelled(
        tables(node)?.iter().flat_map(|table| {
            owned(node, table).map(move |shard| (labels(table, shard.shard.to_string()), value(shard)))
        }),
    )
}
