//! The hash ring: its stored value, merging, key ownership and instance lifecycle.
//!
//! # Layout
//! - [`desc`], [`codec`]: the ring value (instances with tokens, states and heartbeats) and its wire format.
//! - [`merge`]: the order-independent merge, dskit's merge, and the admission of entries from peers.
//! - [`tokens`]: key hashing, token generation and conflict resolution.
//! - [`lookup`]: immutable snapshots, replication, shuffle sharding and key ranges.
//! - [`fan_out`]: calling replicas until a quorum responds.
//! - [`plan`]: the effect of a planned change.
//! - [`health`]: instance health during store outages and clock errors, the ring's verdict, and merged clusters.
//! - [`settings`]: comparing the settings that decide owners across nodes.
//! - [`name`]: keeping rings with different names and the default key apart.
//! - [`fleet`]: one list of all members and instances.
//! - `heartbeat_tracker`: compact heartbeats.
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
//!
//! # Invariants
//!
//! The table lists the properties that must always hold, and the tests that check them. Paths are relative to
//! `core/src/ring/` unless stated otherwise. A name without a path is a test function in `merge/lattice/laws.rs`.
//!
//! | Invariant | Test |
//! |---|---|
//! | Merging is commutative, associative and idempotent | `law_1_…`, `law_2_…`, `law_3_…` |
//! | Merging never loses an entry or replaces it with an older one | `law_4_…` |
//! | The delta between two rings contains exactly the entries that differ | `law_5_…` |
//! | The order, repetition and grouping of updates do not affect the result | `law_6_…` |
//! | Unknown fields survive decoding and encoding | `codec/tests.rs` |
//! | The same ring gives the same owners as in dskit | `merge/dskit/tests.rs`, top-level `tests/ring/vectors.rs` |
//! | A removed instance stays removed, even if a network partition outlasts its tombstone | `merge/admission/tests.rs` |
//! | Entries from peers are rejected if their timestamp is too old, too far in the future, or missing | `merge/admission/tests.rs` |
//! | Each token has one owner, and two rings with the same digest (hash) have the same owners | `every_token_has_one_owner_…`, `equal_digests_imply_equal_owners_…` |
//! | An instance's tokens and heartbeat are changed only by that instance | `a_merge_invents_nothing`, `lifecycle/tests/others.rs` |
//! | The smaller side of a network partition removes no instance of the larger side | `lifecycle/tests/auto_forget.rs` |
//! | An instance never returns to an earlier state unless it registers again | `lifecycle/tests.rs` |
//! | If the store loses an instance's entry, the instance rewrites it with its original registration time | `lifecycle/tests.rs` |

pub mod codec;
pub mod desc;
pub mod fan_out;
pub mod fleet;
pub mod health;
mod heartbeat_tracker;
pub mod lifecycle;
pub mod lookup;
pub mod merge;
pub mod name;
pub mod parity;
pub mod partition;
pub mod plan;
mod protobuf;
pub mod settings;
pub mod tokens;

pub use codec::RingCodec;
pub use desc::{Desc, Instance, InstanceState, digest};
pub use fan_out::{Batch, CallError, Quorum, Rest};
pub use health::clock::HealthClock;
pub use health::clock_offset::{ClockEstimate, ClockOffset, Offsets};
pub use health::sightings::Sightings;
pub use lifecycle::{Edit, Input, Lifecycle, LifecycleConfig, LifecycleDurable, Output};
pub use lookup::operation::Operation;
pub use lookup::options::{LookupStrategy, RingOptions};
pub use lookup::placement::Placement;
pub use lookup::ranges::{KeyRange, RangeMove, Shift};
pub use lookup::reference::{Proxy, SnapshotRef};
pub use lookup::replication::{RingError, Strategy};
pub use lookup::ring_instance::RingInstance;
pub use lookup::snapshot::{Availability, Heartbeat, InstanceCounts, Owner, Replicas, ReplicationSet, Shard, Snapshot};
pub use merge::dskit::merge_dskit;
pub use merge::rules::{MergeStrategy, RingRules};
pub use parity::{Differences, RingParity};
pub use plan::{Balance, Plan, PlanError, PlannedChange, PlannedInstance};
pub use protobuf::UnknownFields;
pub use tokens::{TokenGenerator, key_hash, owner_map, parse_hash};
