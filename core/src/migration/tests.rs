//! Tests of the migration core: individual rules (`rules`, `reading`, `parity`), and fleets in virtual time (`world`,
//! `fleet`, the fault scenarios in `scenarios`, and fleets with other kinds of nodes in `mixed`).
#![allow(clippy::unwrap_used)]

mod backfill;
mod deletions;
pub(crate) mod evidence;
mod fake_stores;
mod fleet;
pub(crate) mod map;
mod mixed;
mod monotonic_reads;
mod parity;
mod problems;
mod restore;
mod rollback;
mod rules;
mod scale;
pub(crate) mod scenarios;
mod sizes;
mod store_mismatch;
pub(crate) mod stores;
mod unstorable;
pub(crate) mod world;
