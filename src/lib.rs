//! Annulus turns the instances of a server into a consistent hash ring.
//!
//! Each instance embeds a [`Node`], which claims a share of the key space, sends heartbeats and detects failed peers.
//! Any instance can then look up the owners of a key in local memory. The ring is stored in gossip between the
//! instances (SWIM with Lifeguard, plus a mergeable key-value store), in Consul or in etcd. A running cluster can
//! migrate from one store to another without losing an instance.
//!
//! On top of the ring, nodes can run [shards](#shards), which give each key one actor or task, and share small
//! [values](#values), such as limits and feature flags.
//!
//! # Example
//!
//! The crate is not published. Depend on a local clone, or use `git = "<URL of your clone>"` in place of `path`:
//!
//! ```toml
//! [dependencies]
//! annulus = { path = "../annulus" }
//! tokio = { version = "1", features = ["macros", "rt-multi-thread"] }
//! ```
//!
//! This program starts three nodes that gossip over loopback, and looks up the replicas of a key. A real service starts
//! one node per process.
//!
//! ```
//! use annulus::{Config, Node, Operation, key_hash};
//!
//! #[tokio::main]
//! async fn main() -> Result<(), Box<dyn std::error::Error>> {
//!     let mut nodes = Vec::new();
//!     let mut seeds: Vec<String> = Vec::new();
//!     for number in 1..=3 {
//!         let config = Config::builder(format!("cache-{number}"))
//!             .address(format!("127.0.0.1:900{number}")) // your service's address, which lookups return
//!             .bind("127.0.0.1".parse()?, 0) // the gossip socket; port 0 picks a free port
//!             .join_members(seeds.clone()) // gossip addresses of running nodes
//!             .ring("cache") // three replicas per key by default
//!             .build()?;
//!         let node = Node::builder(config).start().await?;
//!         seeds.push(node.gossip_addr().expect("gossip is the default store").to_string());
//!         nodes.push(node);
//!     }
//!
//!     let ring = nodes[0].ring("cache").expect("the ring is configured");
//!     ring.wait_for_instances(3).await?;
//!
//!     let replicas = ring.get(key_hash("tenant-7"), Operation::Write)?;
//!     assert_eq!(replicas.len(), 3);
//!     for instance in replicas.instances() {
//!         println!("write tenant-7 to {} at {}", instance.id, instance.addr);
//!     }
//!
//!     for node in &nodes {
//!         node.leave().await;
//!     }
//!     Ok(())
//! }
//! ```
//!
//! Continue with the **[embedding guide](crate::embedding)**. It covers lookups, request routing, sharded work
//! and testing. The main types are [`Config`], [`Node`] and [`RingHandle`].
//!
//! # Shards
//!
//! A shard table divides keys into a fixed number of shards, and runs each on one instance, as an actix actor or a
//! tokio task. When instances come and go, the old owner stops a shard before the new owner starts it. With leases, a
//! shard has one owner even in a network partition. The module [`sharding`] has the guide.
//!
//! ```no_run
//! # use annulus::sharding::{Sharding, ShardingError};
//! # async fn example(ring: annulus::RingHandle) -> Result<(), ShardingError> {
//! let jobs = Sharding::builder(&ring, "jobs", 64)
//!     .start(|shard| async move {
//!         println!("shard {} runs on this node", shard.id());
//!         shard.stopping().await;
//!     })
//!     .await?;
//! # Ok(()) }
//! ```
//!
//! # Values
//!
//! Every node can read, change and watch the values in the ring's store through a [`Kv`](kv::Kv). Concurrent changes
//! are merged. See the [guide to values](crate::values).
//!
//! ```no_run
//! # use annulus::kv::{LwwMap, StoreError};
//! # async fn example(node: annulus::Node) -> Result<(), StoreError> {
//! let limits = node.kv::<LwwMap<u32>>("limits/");
//! limits
//!     .cas("tenant-7", |old| {
//!         let mut map = old.unwrap_or_default();
//!         map.insert(node.now(), "burst", 100);
//!         Ok(Some(map))
//!     })
//!     .await?;
//! # Ok(()) }
//! ```
//!
//! # What Annulus does not promise
//!
//! - **Ownership is not a lock.** Nodes see ring changes at different times. Two nodes can both consider themselves the
//!   owner of a key: briefly after any change, and for as long as a network partition lasts.
//! - **Compare-and-swap is not a lock in gossip.** [`Kv::cas`](kv::Kv::cas) compares against the local copy only.
//!   Concurrent calls on different nodes can all succeed, and their changes are merged.
//! - **Gossip acknowledges a write before other nodes have it.** The write is lost if its node dies before passing it
//!   on, unless you wait for [`Node::confirm`]. Values survive a stop of all nodes in `node.data_dir`.
//! - **Annulus does not store your data.** Lookups show which instances own a key. With the `rows` module, your service
//!   supplies the storage, and Annulus replicates and moves the rows.
//! - **Failure detection takes time.** With default settings, gossip usually detects a crashed process within a second,
//!   and a failed host after six seconds or more. With Consul or etcd, lookups return either for a minute.
//! - **Every holder of the gossip key is fully trusted.** Beyond loopback, a node needs
//!   [that key](config::ConfigBuilder::encryption_key) or an explicit alternative.
//!
//! `docs/reliability.md` in the repository lists the guarantees and limits in full.
//!
//! # Features
//!
//! | feature | default | enables |
//! |---|---|---|
//! | `consul` | yes | the Consul store |
//! | `consul-tls` | no | TLS to Consul |
//! | `etcd` | no | the etcd store |
//! | `etcd-tls` | no | TLS to etcd |
//! | `http` | yes | the `http` module: JSON API, metrics and a built-in server |
//! | `pages` | yes | the status pages of that module |
//! | `sharding` | yes | the `sharding` module, which `messages` and `routing` also enable |
//! | `https` | no | TLS for that server, and for its requests to other nodes |
//! | `axum`, `actix-web` | no | mounting the pages and API in your own server; they enable `pages` |
//! | `messages` | no | `ask` and `tell` by key between nodes, state that moves with its shard, and the modules `instances` and `rows` |
//! | `row-store` | no | `rows::DiskStore`, which keeps replicated rows in a directory; it enables `messages` |
//! | `routing` | no | the `routing` module: middleware that forwards each request to an owner of its key |
//! | `routing-tls` | no | TLS for forwarded requests |
//! | `testing` | no | the `testing` module: clusters in virtual time for your own tests |
//! | `tls` | no | TLS for gossip between nodes |
//! | `durable` | yes | Keeps the values of gossip in `node.data_dir` |
//! | `dns-srv` | no | `dnssrv+name` and `dnssrvnoa+name` seeds in `join_members` |
//! | `interfaces` | no | network interface names in place of addresses |
//!
//! Gossip and the in-memory store need no feature, so they work with `default-features = false`. The five TLS features
//! build the `ring` cryptography crate, which needs a C compiler. To see the items of all features, run
//! `cargo doc -p annulus --all-features --open` in the repository.
//!
//! # Platforms
//!
//! Annulus needs Rust 1.100 or later. It is tested on Linux on x86-64. For Linux on Arm, the wire and ring vectors and a
//! small fleet of agents have run in an emulator, but nothing has run on Arm hardware. For macOS and Windows, the
//! default features pass `cargo check`, but nothing has been run.
//!
//! The `process_…` metrics exist only on Linux. Connecting to Consul through a Unix socket and checking the permissions
//! of token files work only on Unix.
//!
//! # The manual
//!
//! The rest of the manual is in the repository, where `scripts/book` renders it. The guides here refer to these pages:
//!
//! | subject | page |
//! |---|---|
//! | a first service, and the terms | `docs/tutorial.md`, `docs/concepts.md` |
//! | messages, and state that moves with a shard | `docs/messages.md` |
//! | replicated rows and tenants | `docs/replication.md` |
//! | timers and failures of shards | `docs/reference/sharding.md` |
//! | lease stores | `docs/reference/leases.md`, `kubernetes/README.md` |
//! | values on disk, and backups | `docs/durability.md`, `docs/backup.md` |
//! | migrating to another store | `docs/migration.md` |
//! | limits | `docs/reference/limits.md` |
//!
//! # Crates
//!
//! This crate is the public API. It runs the protocol state machines of `annulus-core` in supervised actors, and
//! re-exports the stable types of that crate. Do not depend on `annulus-core` directly. The `annulus` command is in the
//! crate `annulus-cli`, and the lease store for Kubernetes in `annulus-kubernetes`.

#![forbid(unsafe_code)]
#![cfg_attr(docsrs, feature(doc_cfg))]
#![cfg_attr(test, allow(clippy::disallowed_methods))]

mod actors;
pub mod config;
#[cfg(feature = "_client")]
mod connector;
mod env;
mod histogram;
#[cfg(feature = "http")]
pub mod http;
#[cfg(feature = "messages")]
pub mod instances;
#[doc(hidden)]
pub mod internal;
mod manual;
pub mod node;
#[cfg(feature = "routing")]
pub mod routing;
#[cfg(feature = "messages")]
pub mod rows;
#[cfg(feature = "sharding")]
pub mod sharding;
pub mod stores;
mod task;
#[cfg(feature = "testing")]
pub mod testing;
mod text_file;
mod tls;
mod transport;

pub use config::{Config, JSON_PREFIX};
pub use node::{
    Exit, Exposition, Fault, HandOver, HandOverReason, LeaveReport, MetricsFormat, Node, NodeBuilder, NodeCollector,
    NodeEvent, NotReady, PartitionRingHandle, Problem, ProblemCode, RangeChange, RingHandle, RingView, Severity,
    StartError, WaitError,
};
pub use ring::{Operation, ReplicationSet, RingError, key_hash};

// The modules below re-export the stable part of `annulus-core`. The rest of that crate may change in any release.

/// The timestamp type that is passed to mergeable values.
pub mod clock {
    pub use annulus_core::clock::Now;
}

/// The key-value store: typed access, ready-made mergeable values, and the traits for custom value types.
pub mod kv {
    pub use annulus_core::kv::laws;
    pub use annulus_core::kv::{
        CasOutcome, Changed, Codec, CodecError, Counter, Entry, InvalidStoreName, KeyChange, Kv, LwwMap, LwwRegister,
        LwwSet, LwwValue, MergeMap, MergeValue, Mergeable, Panicked, PrefixWatch, Refused, SharedStore, Store,
        StoreError, StoreKind, StoreName, TypeMismatch, UpdateError, Value, Watch, Writer,
    };
    pub use annulus_core::names::UnknownName;
}

/// The status, stages and decisions of a migration between two stores.
pub mod migration {
    pub use annulus_core::guide::{Ack, Break, Countdown, Epoch, EpochId, Fleet, Stage, Step};
    pub use annulus_core::migration::data_loss::DataLoss;
    pub use annulus_core::migration::retirement::{Retirement, StoreUse};
    pub use annulus_core::migration::{
        BackfillStatus, Blocker, FlipVerdict, Gate, GateState, LargeValue, MigrationStatus, Objection, ParityReport,
        ParitySummary, PendingFlip, Phase, RestoreStatus, Rollback, ValueParity,
    };
    pub use annulus_core::ring::parity::{Fields, Heartbeats, Ids, RingParity, Sides};

    pub use crate::node::resolve::{Keep, Resolution, ResolveError, StoreChange};
}

/// The snapshots that lookups read, their results, and plans for changes of a ring.
pub mod ring {
    pub use annulus_core::ring::{
        Balance, Batch, CallError, Desc, Instance, InstanceState, KeyRange, LookupStrategy, MergeStrategy, Operation,
        Owner, Placement, Plan, PlanError, PlannedChange, PlannedInstance, Quorum, RangeMove, Replicas, ReplicationSet,
        Rest, RingError, RingInstance, RingOptions, Shard, Shift, Snapshot, key_hash,
    };

    /// Partition rings, in which keys belong to partitions and each partition has one or more owning instances.
    pub mod partition {
        pub use annulus_core::ring::partition::{
            OwnerHealth, PartitionError, PartitionReplicas, PartitionRing, PartitionShard, PartitionState,
        };
    }
}

/// Members of the gossip cluster.
pub mod swim {
    pub use annulus_core::swim::{Member, NodeRole, ProbeWay};
    pub use annulus_core::wire::{MemberState, NodeName};
}

/// Encryption keys and compression for gossip messages.
pub mod wire {
    pub use annulus_core::wire::{Compression, Key, KeyError};
}

/// A guide to embedding a node in your service. This module contains only documentation.
///
/// [leases]: crate::sharding#leases
/// [replication-page]: crate#the-manual "docs/replication.md"
/// [sharding-page]: crate::sharding
/// [states-and-health]: crate#the-manual "docs/concepts.md"
/// [tutorial-page]: crate#the-manual "docs/tutorial.md"
///
#[cfg(any(doc, doctest))]
#[doc = include_str!("../docs/embedding.md")]
pub mod embedding {}

/// A guide to the values that nodes share. This module contains only documentation.
///
/// [backup-page]: crate#the-manual "docs/backup.md"
/// [catching-up]: crate#the-manual "docs/reference/limits.md"
/// [durability-page]: crate#the-manual "docs/durability.md"
/// [limits-page]: crate#the-manual "docs/reference/limits.md"
/// [migration-page]: crate#the-manual "docs/migration.md"
/// [seeds]: crate#the-manual "docs/concepts.md"
/// [the-removal-window]: crate#the-manual "docs/reference/limits.md"
/// [wait-for-disks]: crate#the-manual "docs/durability.md"
///
#[cfg(any(doc, doctest))]
#[doc = include_str!("../docs/values.md")]
pub mod values {}

/// Directions to the troubleshooting guide. This module contains only documentation.
///
/// Start with `annulus status` and `annulus problems`. In the repository, `docs/operations.md` lists symptoms and their
/// causes, and `docs/reference/log.md` describes the log.
///
/// # Problems by code
///
/// `annulus explain CODE` prints the meaning and remedy of a [`ProblemCode`], and every node serves them at
/// `/explain/CODE`. `docs/reference/problems.md` lists all codes.
#[cfg(doc)]
pub mod operations {}

/// Directions to the runbook of each alert. This module contains only documentation.
///
/// `annulus explain ALERT` prints an alert's runbook, and every node serves it at `/explain/ALERT`. In the repository,
/// `docs/runbooks.md` has all runbooks.
#[cfg(doc)]
pub mod runbooks {}
