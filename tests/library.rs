//! Tests of the library through its public interface. Each module is a suite.
//!
//! They share one program because each program takes five seconds to link. To run one suite:
//! `cargo test --test library memory_store::`.

#![allow(clippy::unwrap_used)]

mod compatibility;
mod config;
mod http;
mod interop;
mod membership;
mod migration;
mod node;
mod repo;
mod ring;
mod stores;
mod wire;
