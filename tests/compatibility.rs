//! Enforces the two promises of `docs/upgrades.md` against the baselines in `tests/releases/`.
//!
//! Commands and flags are checked in `cli/src/compatibility.rs`, and JSON in `cli/tests/command/json_fields.rs`.

mod api;
mod backends;
mod data;
mod frames;
mod names;
mod rustdoc;
