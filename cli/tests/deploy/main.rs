//! The promise: the kit in `deploy/` is as good as the code. Every manifest renders into objects that Kubernetes takes,
//! and says what is true of the agent; each step of a move differs from the one before by what the guide says, and
//! nodes with the settings out of the manifests walk the whole way; the image and the unit for systemd do what they
//! say.
//!
//! It takes fifteen seconds, nearly all of it waiting: some fifty agents start and leave, a few at a time, as in a
//! rollout. The first time Go compiles Kubernetes' types, for a minute more.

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
