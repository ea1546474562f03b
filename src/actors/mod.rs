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
//! * [`guard`]: restarts an actor in place after a panic or stop; [`supervisor`]: owns the tree; `exit`: how a node
//!   ended.
//! * `transport` (with `streams` and `framing`), [`membership`], `gossip`: packets, members and the gossip store.
//! * `gossip_tls`, `handshakes`, `certificates`: TLS between members, handshake outcomes and certificate files.
//! * `joining`, `seeds`, `srv`, [`seed_book`]: joining the cluster; [`keys`], [`meta`]: keys, labels and metadata of a
//!   running node; `strangers`: rejected peers; `news`: detection of lost broadcasts.
//! * `mirror`: the multi store's actor; `multi`: its `Store` implementation; [`guide`]: coordination of a fleet-wide
//!   migration.
//! * `ring_watcher`, [`heartbeat`]: the local view of a ring, and this node's instance in it; [`shadow`]: the same ring
//!   in the secondary store.
//! * `partition_ring`: the local view of a partition ring, and the partitions that this node owns.
//! * `propagation`: gossip delay measurement; `lone_ring`: detection of mistyped ring keys; [`config_watcher`]: the
//!   runtime configuration.
//! * `system`: startup and shutdown; `own_files`: locks on the node's files.
//! * [`events`], [`problems`]: node events and active problems; `servers`: failed servers of a store; `user_code`:
//!   panics in application code.

pub(crate) mod ask;
pub(crate) mod certificates;
pub(crate) mod config_watcher;
pub(crate) mod events;
pub(crate) mod exit;
pub(crate) mod framing;
pub(crate) mod gossip;
#[cfg(feature = "tls")]
pub(crate) mod gossip_tls;
pub(crate) mod guard;
pub(crate) mod guide;
pub(crate) mod handshakes;
mod heard;
pub(crate) mod heartbeat;
mod joining;
pub(crate) mod keys;
mod lone_ring;
pub(crate) mod members;
pub(crate) mod membership;
pub(crate) mod meta;
pub(crate) mod mirror;
pub(crate) mod multi;
pub(crate) mod news;
pub(crate) mod own_files;
mod own_name;
pub(crate) mod partition_ring;
pub(crate) mod problems;
pub(crate) mod propagation;
pub(crate) mod protocol;
pub(crate) mod ring_watcher;
pub(crate) mod seed_book;
pub(crate) mod seeds;
mod servers;
pub(crate) mod shadow;
#[cfg(feature = "dns-srv")]
pub(crate) mod srv;
pub(crate) mod strangers;
pub(crate) mod streams;
pub(crate) mod supervisor;
pub(crate) mod system;
pub(crate) mod timer;
pub(crate) mod tokens_file;
pub(crate) mod transport;
mod user_code;
pub(crate) mod watch_hub;
