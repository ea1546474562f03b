//! Tests of the decisions and the procedures.

#![allow(clippy::unwrap_used)]

mod simulation;
