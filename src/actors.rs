//! The runtime of a node: one module per actor, plus shared helpers.
//!
//! Each actor is a thin shell that adds a mailbox, timers and I/O to a pure core or to a published snapshot. State that
//! must survive a crash lives in the actor's `…Shared` struct, from which the actor is rebuilt.
//!
//! All actors follow three conventions. They interact only through the messages in [`protocol`], holding a `Recipient`
//! for each message that they send. Requests to an actor that may crash go through `ask`. Streams are consumed by a
//! `StreamHandler` and reopened after a restart.
//!
//! # Layout
//!
//! * [`protocol`]: all messages; `ask`: requests and deferred responses; `timer`: a core's deadlines.
//! * [`supervision::guard`]: restarts an actor in place after a panic or stop; [`supervision::supervisor`]: owns the tree; `exit`: how a node
//!   ended.
//! * `transport` (with `streams` and `framing`), [`membership`], `gossip`: packets, members and the gossip store.
//! * `gossip_tls`, `handshakes`, `certificates`: TLS between members, handshake outcomes and certificate files.
//! * `joining`, `seeds`, `srv`, [`membership::seed_tracker`]: joining the cluster; [`membership::keys`], [`membership::metadata`]: keys, labels and metadata of a
//!   running node; `strangers`: rejected peers; `news`: detection of lost broadcasts.
//! * `mirror`: the multi store's actor; `multi`: its `Store` implementation; [`migration::coordinator`]: coordination of a fleet-wide
//!   migration.
//! * `ring_watcher`, [`ring::heartbeat`]: the local view of a ring, and this node's instance in it; [`ring::watcher::shadow`]: the same ring
//!   in the secondary store.
//! * `partition_ring`: the local view of a partition ring, and the partitions that this node owns.
//! * `propagation`: gossip delay measurement; `lone_ring`: detection of mistyped ring keys; [`config_watcher`]: the
//!   runtime configuration.
//! * `system`: startup and shutdown; `own_files`: locks on the node's files.
//! * [`diagnostics::events`], [`diagnostics::problems`]: node events and active problems; `servers`: failed servers of a store; `user_code`:
//!   panics in application code.

pub(crate) mod config_watcher;
pub(crate) mod diagnostics;
pub(crate) mod gossip;
pub(crate) mod membership;
pub(crate) mod migration;
pub(crate) mod protocol;
pub(crate) mod ring;
pub(crate) mod supervision;
pub(crate) mod system;
pub(crate) mod transport;
