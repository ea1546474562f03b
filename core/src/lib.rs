//! The pure state machines of [Annulus](https://docs.rs/annulus): no socket, no clock, no task, no file.
//!
//! **This is an implementation crate.** It changes with every release of `annulus`, which depends on exactly one
//! version of it and re-exports what is meant for use. Depend on `annulus`.
//!
//! | room | what is in it |
//! |---|---|
//! | [`ring`] | the ring value and its merge, tokens, lookup, replication, an instance's life |
//! | [`kv`] | the contract of a store, mergeable values, and the gossip store's core |
//! | [`migration`] | the multi store's core: mirroring by join, backfill, flip |
//! | [`guide`] | the guided migration: decisions, who follows them, what comes next |
//! | [`swim`] | membership: probes, suspicion, gossip, push/pull |
//! | [`wire`] | bytes to messages and back, as memberlist writes them |
//! | [`clock`] | the only way a core learns the time |
//! | [`shared_map`] | a map whose copies share what they have in common |
//! | [`backoff`], [`rate`] | when to try again, and how often others may come |
//! | [`names`] | the answer to a name that stands for nothing |

#![forbid(unsafe_code)]
#![cfg_attr(test, allow(clippy::disallowed_methods, clippy::disallowed_types))]

pub mod backoff;
pub mod clock;
pub mod guide;
mod hash;
pub mod kv;
pub mod migration;
pub mod names;
mod prefetch;
pub mod rate;
pub mod ring;
pub mod shared_map;
pub mod swim;
pub mod wire;
