//! Tests of the migration core: individual rules (`rules`, `reading`, `parity`), and fleets in virtual time (`world`,
//! `fleet`, the fault scenarios in `scenarios`, and fleets with other kinds of nodes in `mixed`).
#![allow(clippy::unwrap_used)]

mod answers;
mod backfill;
mod deletions;
mod elsewhere;
pub(crate) mod evidence;
mod fleet;
#[allow(clippy::duplicate_mod, reason = "rooms must not share modules")]
#[path = "../../../../testkit/src/growth.rs"]
mod growth;
pub(crate) mod map;
mod mixed;
mod parity;
mod reading;
mod restore;
mod rules;
mod scale;
pub(crate) mod scenarios;
mod sizes;
pub(crate) mod stores;
mod told;
mod unfit;
mod way_back;
pub(crate) mod world;
