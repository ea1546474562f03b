//! Enforces the two promises of `docs/upgrades.md` against the baselines in `tests/releases/`.
//!
//! Commands and flags are checked in `cli/src/compatibility.rs`, JSON in `cli/tests/command/json_fields.rs`, and
//! backups in `cli/tests/command/backup.rs`. The library's interface is checked by compiling `tests/releases/programs`.

mod backends;
mod confirmations;
mod data;
mod disks;
mod doubts;
mod durable_fleet;
mod frames;
mod keyless;
mod map_repair;
mod markers;
mod names;
mod raw_values;
mod rosters;
mod rows;
mod transfers;
mod upgrade;
