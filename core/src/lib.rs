//! The pure state machines of Annulus. They use no sockets, clocks, tasks or files.
//!
//! **This is an implementation crate; depend on `annulus` instead.** Its API may change in every release. `annulus`
//! depends on exactly one version of it and re-exports the public parts.
//!
//! | Module | Contents |
//! |---|---|
//! | [`ring`] | ring values and merging, tokens, lookups, replication, instance lifecycle |
//! | [`kv`] | the store contract, mergeable values, the gossip store |
//! | [`migration`] | the multi store: mirroring, backfill, flip |
//! | [`guide`] | guided migration: decisions, followers, the leader |
//! | `sharding`, `payload` | shard tables: placement, handoff, leases and messages; need the feature `sharding` |
//! | `rows` | replicated rows: layouts, quorums, comparisons; needs the feature `rows` |
//! | [`claims`], [`rows_status`] | the data of those two parts that every node must understand |
//! | [`swim`] | membership: probes, suspicion, gossip, push/pull |
//! | [`wire`] | encoding and decoding of memberlist's wire format |
//! | [`clock`] | the time input of the state machines |
//! | [`shared_map`] | an ordered map with structural sharing |
//! | [`cold`] | sorting and collecting with little generated code |
//! | [`backoff`], [`rate`] | retry delays and rate limits |
//! | [`text`] | bounded reading and decoding of text that people supply |
//! | [`wording`], [`plural`] | lists, percentages, ages and counts in text for people |
//! | [`escape`] | escaping of text for terminals, logs and shells |
//! | [`certificate_advice`] | explanations of certificate errors |
//! | [`names`] | the error for an unknown name |

#![forbid(unsafe_code)]
#![cfg_attr(test, allow(clippy::disallowed_methods, clippy::disallowed_types))]

pub mod backoff;
pub mod certificate_advice;
pub mod claims;
pub mod clock;
pub mod cold;
pub mod escape;
pub mod guide;
mod hash;
pub mod kv;
pub mod migration;
pub mod names;
#[cfg(any(test, feature = "sharding"))]
pub mod payload;
pub mod plural;
mod prefetch;
pub mod rate;
pub mod ring;
#[cfg(any(test, feature = "rows"))]
pub mod rows;
pub mod rows_status;
#[cfg(any(test, feature = "sharding"))]
pub mod sharding;
pub mod shared_map;
pub mod swim;
#[cfg(any(test, feature = "test-support"))]
#[doc(hidden)]
pub mod test_support;
pub mod text;
pub mod wire;
pub mod wording;
