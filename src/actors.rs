//! The runtime of a node: one module per actor, plus shared helpers.
//!
//! Each actor is a thin shell that adds a mailbox, timers and I/O to a pure core or to a published snapshot. State that
//! must survive a crash lives in the actor's `…Shared` struct, from which the actor is rebuilt.
//!
//! All actors follow three conventions. They send each other only the messages in [`protocol`]. Requests to an actor
//! that may crash go through `ask`. Streams are consumed by a `StreamHandler` and reopened after a restart.
//!
//! # Layout
//!
//! A module imports only those that are listed before it, which `tests/repo.rs` checks.
//!
//! * [`slice`](mod@slice) and [`downcast`]: helpers for the tasks that run the application's actors.
//! * [`protocol`]: all messages.
//! * [`diagnostics`]: events and problems.
//! * [`supervision`]: restarts after a panic, escalation, requests to actors that may crash, and timers.
//! * [`config_watcher`]: the runtime configuration.
//! * `disk`: the file that holds the gossip store's values, with the feature `durable`.
//! * [`membership`]: the member list, seeds and joining, encryption keys and metadata.
//! * [`transport`]: packets, streams and TLS between members.
//! * [`gossip`]: the gossip store and its watches.
//! * [`migration`]: the multi store and its mirror.
//! * [`ring`]: the local view of each ring, and this node's partitions.
//! * [`coordinator`]: guided migrations.
//! * `messages` and [`pump`]: the queues and connections that carry the application's messages to its actors.
//! * `instances`: the application's actors on each instance.
//! * [`heartbeat`]: this node's instances, and their hand-overs.
//! * [`sharding`]: shard tables.
//! * `rows`: replicated rows.
//! * [`system`]: startup, wiring and shutdown, and the checks that span several actors.

pub(crate) mod config_watcher;
pub(crate) mod coordinator;
pub(crate) mod diagnostics;
#[cfg(feature = "durable")]
pub(crate) mod disk;
#[cfg(feature = "sharding")]
pub(crate) mod downcast;
pub(crate) mod gossip;
pub(crate) mod heartbeat;
#[cfg(feature = "messages")]
pub(crate) mod instances;
pub(crate) mod membership;
#[cfg(feature = "messages")]
pub(crate) mod messages;
pub(crate) mod migration;
pub(crate) mod protocol;
#[cfg(feature = "sharding")]
pub(crate) mod pump;
pub(crate) mod ring;
#[cfg(feature = "messages")]
pub(crate) mod rows;
#[cfg(feature = "sharding")]
pub(crate) mod sharding;
#[cfg(feature = "sharding")]
pub(crate) mod slice;
pub(crate) mod supervision;
pub(crate) mod system;
pub(crate) mod transport;

/// Runs a test on a single-threaded runtime on which actors can start.
#[cfg(test)]
#[allow(clippy::unwrap_used)]
fn run_local<T>(test: impl Future<Output = T>) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    tokio::task::LocalSet::new().block_on(&runtime, test)
}
