//! The reasons why a node does not use the table that it found.

use super::Leases;
use crate::claims::lease_record::LeaseTable;

#[derive(Clone, Debug, PartialEq, Eq, Hash, thiserror::Error)]
pub(in crate::sharding) enum Refusal {
    #[error(
        "the lease store has a table of {stored} shards, but this node is configured with {configured}. The number of \
         shards cannot change: configure {stored}, or use another table name"
    )]
    Shards { stored: usize, configured: usize },
    #[error(
        "the lease table is missing, or older than one that was already in use. Either this node has another lease \
         store or kv.root than the table had, or the store was wiped or restored from a backup. No shard runs here, \
         because epochs would repeat. Restore the settings or the latest table; to change the store, then use \
         `annulus shards move-leases`. If the table is lost, stop all instances, delete its keys, and set \
         kv.lease_epoch_base above every epoch used so far"
    )]
    Outdated,
    #[error(
        "this node finds only the redirect or reservation of a move, so the leases are in another store. Add that \
        store to kv.lease_stores"
    )]
    Closed,
    #[error(
        "only the second lease store has a table, and no move put it there. If the other instances use that table, \
         list its store first in kv.lease_stores. If it is a copy, delete it"
    )]
    Unmarked,
    #[error(
        "instance {0} keeps its lease in another store than this node, so both could hold a shard. List that store \
         first in kv.lease_stores, delete any copy of the table, and run `annulus shards move-leases`"
    )]
    Foreign(String),
}

impl Leases {
    /// Returns `true` if this node has never taken part, and its store does not hold the current table.
    pub(in crate::sharding) fn has_wrong_store(&self) -> bool {
        self.is_joining() && !matches!(self.refusal, None | Some(Refusal::Shards { .. }))
    }

    pub(super) fn refusal_of(&self, table: &LeaseTable, floor: u64) -> Option<Refusal> {
        let stored = table.epochs.len();
        let configured = self.table.epochs.len();
        if stored != configured {
            return Some(Refusal::Shards { stored, configured });
        }
        let is_lower = table.epochs.iter().zip(&self.table.epochs).any(|(stored, known)| stored < known);
        let is_replaced = self.table.creator.is_some() && (is_lower || self.table.creator != table.creator);
        (is_replaced || table.epoch_sum() < floor).then_some(Refusal::Outdated)
    }
}
