//! Tests of the migration core: individual rules (`rules`, `reading`, `parity`), and fleets in virtual time (`world`,
//! `fleet`, the fault scenarios in `scenarios`, and fleets with other kinds of nodes in `mixed`).
#![allow(clippy::unwrap_used)]

mod backfill;
mod deletions;
pub(crate) mod evidence;
mod fixtures;
mod fleet;
pub(crate) mod map;
mod mirror_changes;
mod mixed;
mod monotonic_reads;
mod order;
mod parity;
mod problems;
mod repair;
mod restore;
mod retractions;
mod rollback;
mod rules;
mod scale;
pub(crate) mod scenarios;
mod sizes;
mod store_mismatch;
pub(crate) mod stores;
mod together;
mod unstorable;
mod values;
pub(crate) mod world;

/// Returns whether the value is a `Map`, which the simulations use in place of a ring.
pub(super) fn stands_for_a_ring(value: &crate::kv::Value) -> bool {
    value.is::<map::Map>()
}
