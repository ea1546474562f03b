//! Tests of the files in `deploy/`. Every manifest renders to valid Kubernetes objects that match the agent's
//! behaviour. Consecutive migration steps differ exactly as the guide describes, and nodes configured from the
//! manifests complete the migration. The container image and the systemd unit are also checked.
//!
//! Run them with `cargo test --test deploy`.
//!
//! They take 15 seconds, mostly spent waiting for about 50 agents to start and leave as in a rollout. The first run
//! needs another minute to compile the Kubernetes types with Go.

#![cfg(unix)]
#![allow(clippy::unwrap_used)]

mod agents;
mod cluster;
mod image;
mod manifests;
mod notify;
mod roll;
mod steps;
mod unit;
