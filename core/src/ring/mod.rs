//! The hash ring: its value, how replicas of it merge, who owns which key, and how an instance lives in it.
//!
//! # Layout
//! - [`desc`]: the ring value, a map of instances with their tokens, states and heartbeats; [`codec`]: its bytes.
//! - [`lattice`]: how two copies join, free of order; [`compat`]: how dskit joins them, bit for bit.
//!   [`rules`]: which of the two a ring uses; [`admission`]: which entries of others it takes over;
//!   [`ahead`]: what is dated further ahead than clocks differ.
//! - [`tokens`]: hashing keys, drawing tokens, and who owns a token that two instances claim.
//! - [`snapshot`]: an immutable ring made for look-ups; `roster`: who is in it; `topology`: who owns what, which
//!   heartbeats leave alone; [`replication`]: quorums; [`operation`]: what a look-up is for; [`options`]: how a
//!   ring is read.
//! - [`fan_out`]: asking those who have some keys, or all, until enough have answered.
//! - `shuffle`: which part of the ring a tenant gets.
//! - [`ranges`]: the keys of an instance, and which change hands; [`plan`]: what a change would move.
//! - [`health_clock`]: why a lost store does not make instances look dead, nor one that takes no writes (`writes`);
//!   [`offset`]: how far our own clock is off.
//! - `roll`: heartbeats in few bytes.
//! - [`partition`]: parts of a data set that instances own together.
//! - [`lifecycle`]: an instance's way from PENDING to LEFT.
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
