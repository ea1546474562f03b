//! The `annulus` command's tools for the programs that are built on Grafana's dskit: Cortex, Mimir, Loki and Tempo.
//!
//! **This is an implementation crate.** Its API may change in every release.
//!
//! | Module | Contents |
//! |---|---|
//! | [`inspect`] | the verdict of `annulus inspect`, as a pure state machine |
//! | [`convert`] | reads those programs' settings, for `annulus config convert` and `annulus inspect` |
//! | [`readers`] | read-only clients for Consul, etcd and gossip |

pub mod convert;
pub mod inspect;
pub mod readers;
