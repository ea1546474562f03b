//! # Annulus
//!
//! Embed this crate in a server, and its instances become a **hash ring**: they share out a key space by tokens,
//! heartbeat, notice the dead, and any of them answers "who owns this key" in nanoseconds. The ring lives in **gossip**
//! between the instances (SWIM with Lifeguard, and a mergeable key-value store on top), in Consul, or in both at once
//! while it **moves from one to the other** without a restart and without losing an instance.
//!
//! # Start here
//!
//! * [`Node`] is what a server starts and holds; [`RingHandle::get`] is the lookup.
//! * [`Config`] is what can be set, from a file or in code.
//! * `cargo run --release --example multi_node` shows five nodes moving their ring, live.
//!
//! # Layout
//!
//! | room | what is in it |
//! |---|---|
//! | [`node`] | the builder and the handle that an embedding server holds |
//! | [`config`] | what can be set: static, and runtime (reloaded while running) |
//! | [`ring`] | the ring value and its merge, tokens, lookup, replication |
//! | [`kv`] | stores and mergeable values |
//! | [`stores`] | stores that live elsewhere: Consul, etcd, in-memory |
//! | [`migration`] | how a move from one store to another stands |
//! | [`swim`], [`wire`] | members of the gossip cluster; labels and keys |
//! | [`transport`] | sockets, and a network in memory for tests |
//! | `http` | pages, JSON API and metrics (feature `http`) |
//! | `routing` | requests served where their keys live (feature `routing`) |
//! | `testing` | clusters in virtual time (feature `testing`) |
//! | [`clock`] | the time, as mergeable values are given it |
//! | [`env`](mod@env) | where a node gets its time, its chance and its threads |
//! | `operations`, `runbooks` | for whoever operates nodes: text alone |
//!
//! What decides (membership, gossip store, ring, migration) is a set of pure state machines in the crate
//! `annulus-core`; this crate runs them in supervised actors. See `docs/architecture.md`.
//!
//! # Features
//!
//! | feature | default | what |
//! |---|---|---|
//! | `consul` | yes | the Consul store |
//! | `consul-tls` | no | TLS to Consul |
//! | `etcd` | no | the etcd store |
//! | `etcd-tls` | no | TLS to etcd |
//! | `interfaces` | no | names of network interfaces in place of addresses |
//! | `tls` | no | TLS between nodes |
//! | `dns-srv` | no | `dnssrv+name` and `dnssrvnoa+name` in `join_members` |
//! | `http` | yes | pages, the JSON API, metrics, and the server that the agent runs |
//! | `https` | no | TLS for that server, and to other nodes |
//! | `axum`, `actix-web` | no | the same in a host's own server |
//! | `routing` | no | a `tower` layer that serves requests where their keys live |
//! | `testing` | no | clusters in virtual time, for your own tests |
//!
//! With `default-features = false` a library user pays for none of them. The `annulus` command is the crate
//! `annulus-cli`.

#![forbid(unsafe_code)]
#![cfg_attr(test, allow(clippy::disallowed_methods))]

mod actors;
pub mod config;
pub mod env;
mod histogram;
#[cfg(feature = "http")]
pub mod http;
pub mod node;
#[cfg(feature = "routing")]
pub mod routing;
pub mod stores;
mod task;
#[cfg(feature = "testing")]
pub mod testing;
#[cfg(feature = "_tls")]
mod tls;
pub mod transport;

pub use config::{Config, JSON_PREFIX};
pub use node::{
    Exit, Exposition, Fault, LeaveReport, MetricsFormat, Node, NodeBuilder, NodeCollector, NodeEvent, NotReady,
    PartitionRingHandle, Problem, RangeChange, RingHandle, RingView, Severity, StartError, WaitError,
};
pub use ring::{Operation, ReplicationSet, RingError, key_hash};

// What follows is all of `annulus-core` that we promise to keep. The rest of it may change with every release.

/// The time, as a value is given it.
pub mod clock {
    pub use annulus_core::clock::Now;
}

/// Stores, and values that merge: what an embedding server keeps beside its ring, and how it adds types of its own.
pub mod kv {
    pub use annulus_core::kv::laws;
    pub use annulus_core::kv::{
        Admitted, BoxFuture, CasAction, CasFn, CasOutcome, CborCodec, Changed, Codec, CodecError, Codecs, Counter,
        Decide, Entry, FailedServer, Joined, KeyChange, Known, Kv, LwwMap, LwwRegister, LwwSet, LwwValue, MergeMap,
        MergeValue, Mergeable, Refused, SharedStore, Store, StoreError, StoreKind, TypeMismatch, UpdateError, Value,
        ValueError, ValueSize, Watch,
    };
    pub use annulus_core::names::UnknownName;
}

/// How a move from one store to another stands, and what was decided about it.
pub mod migration {
    pub use annulus_core::guide::{Ack, Break, Epoch, EpochId, Fleet, Patience, Stage, Step, UnknownStage};
    pub use annulus_core::migration::{
        BackfillStatus, Gate, LargeValue, MigrationStatus, Objection, ParityReport, ParitySummary, PendingFlip, Phase,
        RestoreStatus, Rollback, ValueParity,
    };
    pub use annulus_core::ring::parity::{Fields, Heartbeats, Ids, RingParity, Sides};
}

/// The ring's value, and the snapshot that look-ups read.
pub mod ring {
    pub use annulus_core::ring::{
        Balance, Batch, CallError, Desc, Heartbeat, Instance, InstanceCounts, InstanceState, KeyRange, LookupStrategy,
        MergeStrategy, Operation, Owner, Plan, PlanError, PlannedChange, PlannedInstance, Quorum, RangeMove, Replicas,
        ReplicationSet, Rest, RingCodec, RingError, RingInstance, RingOptions, Shard, Shift, Snapshot, Strategy,
        UnknownOperation, key_hash,
    };

    /// Partitions: parts of a data set that instances own together.
    pub mod partition {
        pub use annulus_core::ring::partition::{
            OwnerState, Partition, PartitionError, PartitionOwner, PartitionReplicas, PartitionRing,
            PartitionRingCodec, PartitionRingDesc, PartitionShard, PartitionState, UnknownPartitionState,
        };
    }
}

/// Members of the gossip cluster.
pub mod swim {
    pub use annulus_core::swim::{Detour, ForeignLabels, HeardLabels, Member, NodeRole, Place, ProbeWay, SwimConfig};
    pub use annulus_core::wire::{MemberState, NodeName};
}

/// What keeps clusters apart, and keeps strangers out.
pub mod wire {
    pub use annulus_core::wire::{Compression, Key, KeyError, Label};
}

/// For whoever operates nodes: what is wrong, where to look, what to do. This module has nothing but its text, whose
/// links to other files lead there in the repository only.
#[cfg(doc)]
#[doc = include_str!("../docs/operations.md")]
pub mod operations {}

/// What to do about each alert. This module has nothing but its text.
#[cfg(doc)]
#[doc = include_str!("../docs/runbooks.md")]
pub mod runbooks {}

/// The examples in the README, compiled with the tests.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;

/// Those of the page for whoever embeds a node.
#[cfg(doctest)]
#[doc = include_str!("../docs/embedding.md")]
struct Embedding;
