//! The core against a virtual network, against single messages, and against random bytes.
#![allow(clippy::unwrap_used)]

mod broadcasts;
mod cluster;
mod encryption;
pub(super) mod fixture;
mod foreign_cluster;
#[allow(clippy::duplicate_mod, reason = "rooms must not share modules")]
#[path = "../../../testkit/src/measure/growth.rs"]
mod growth;
mod harness;
#[path = "../../../testkit/src/cluster/label_step.rs"]
mod label_step;
mod labels;
mod limits;
mod probes;
mod properties;
mod rules;
mod size;
mod zones;
