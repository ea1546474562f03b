//! The hash ring: its stored value, merging, key ownership and instance lifecycle.
//!
//! # Layout
//! - [`desc`], [`codec`]: the ring value (instances with tokens, states and heartbeats) and its wire format.
//! - [`lattice`], [`compat`]: the order-independent merge and dskit's merge. [`rules`] selects one.
//! - [`admission`], [`ahead`]: filtering of remote entries and of future timestamps.
//! - [`tokens`]: key hashing, token generation and conflict resolution.
//! - [`snapshot`]: an immutable ring for lookups, built on `roster` (instances) and `topology` (ownership).
//! - [`replication`], [`operation`], [`options`]: quorums, lookup operations and lookup settings.
//! - [`fan_out`]: calling replicas until a quorum responds.
//! - `shuffle`: shuffle sharding for tenants.
//! - [`ranges`], [`plan`]: key ranges, their movement, and the effect of a planned change.
//! - [`health_clock`], `writes`: keeping instances healthy while the store is unreachable or rejects writes.
//! - [`offset`]: estimation of the local clock's error.
//! - `roll`: compact heartbeats.
//! - [`partition`]: partitions of a data set that instances own jointly.
//! - [`lifecycle`]: an instance's states from PENDING to LEFT.
//!
//! ```
//! use annulus_core::ring::{Desc, Instance, Operation, RingOptions, Snapshot, key_hash};
//! use std::{sync::Arc, time::Duration};
//!
//! let mut desc = Desc::default();
//! desc.instances.insert("a".into(), Instance { timestamp: 100, tokens: [7, 9].into(), ..Instance::default() });
//! let options = RingOptions { replication_factor: 1, ..RingOptions::default() };
//! let ring = Arc::new(Snapshot::build(&desc, &options, Duration::from_secs(110)));
//! let set = ring.get(key_hash("user-7"), Operation::Write)?;
//! assert_eq!(set.ids().collect::<Vec<_>>(), ["a"]);
//! # Ok::<(), annulus_core::ring::RingError>(())
//! ```

pub mod admission;
pub mod ahead;
pub mod codec;
pub mod compat;
pub mod desc;
pub mod fan_out;
mod fields;
pub mod health_clock;
pub mod lattice;
pub mod lifecycle;
pub mod offset;
pub mod operation;
pub mod options;
pub mod parity;
pub mod partition;
pub mod plan;
pub mod ranges;
pub mod replication;
mod ring_instance;
mod roll;
#[cfg(test)]
mod roll_tests;
mod roster;
mod ruled;
pub mod rules;
mod shuffle;
mod sightings;
pub mod snapshot;
pub mod tokens;
mod topology;
mod writes;

pub use codec::RingCodec;
pub use compat::merge_dskit;
pub use desc::{Desc, Instance, InstanceState, digest};
pub use fan_out::{Batch, CallError, Quorum, Rest};
pub use fields::UnknownFields;
pub use health_clock::HealthClock;
pub use lifecycle::{Edit, Input, Lifecycle, LifecycleConfig, LifecycleDurable, Output};
pub use offset::{ClockEstimate, ClockOffset, Offsets};
pub use operation::{Operation, UnknownOperation};
pub use options::{LookupStrategy, RingOptions};
pub use parity::{Differences, RingParity};
pub use plan::{Balance, Plan, PlanError, PlannedChange, PlannedInstance};
pub use ranges::{KeyRange, RangeMove, Shift};
pub use replication::{RingError, Strategy};
pub use ring_instance::RingInstance;
pub use rules::{MergeStrategy, RingRules};
pub use sightings::{MemberVerdict, Sightings};
pub use snapshot::{Heartbeat, InstanceCounts, Owner, Replicas, ReplicationSet, Shard, Snapshot};
pub use tokens::{TokenGenerator, key_hash, owner_map};
