//! Tests of the library through its public interface. Each folder is a subject, and each file in it a suite.
//!
//! They share one program because each program takes five seconds to link. To run one suite:
//! `cargo test --test library stores::memory::`.

#![allow(clippy::unwrap_used)]
#![cfg_attr(not(feature = "slow"), allow(dead_code, unused_imports, reason = "the slow tests share these helpers"))]

mod book;
mod compatibility;
mod config;
mod http;
mod instances;
#[cfg(feature = "slow")]
mod interop;
mod membership;
mod migration;
mod node;
mod performance_page;
mod repo;
mod ring;
mod rows;
mod sharding;
mod stores;
mod tutorial;
mod wire;
