//! Tests of the decisions and the procedures.

#![allow(clippy::unwrap_used)]

mod agreement;
mod encoding;
mod fixtures;
mod formats;
mod moves;
mod notes;
mod placement;
mod planning;
mod simulation;
mod verdicts;
mod votes;
