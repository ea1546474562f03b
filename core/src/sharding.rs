//! Assigns a fixed number of shards to the instances of a ring, and moves them in order.
//!
//! Every participating node publishes a [claim](crate::claims) on a shared board: its weight, the shards that it runs,
//! and a digest of the participants that it considers live. [`place`] turns the live participants into a target for
//! each shard. A node starts a shard only when all live participants have published the same digest and none claims the
//! shard. With leases, a compare-and-swap on a linearizable store grants the shard instead.
//!
//! | Module | Decides |
//! |---|---|
//! | `placement` | which instance should run a shard |
//! | `balance` | which shards run elsewhere, because of their load |
//! | `participants` | which participants are live, whether they agree, and whether this node is in a minority |
//! | `leases` | which session may run a shard, with which epoch, and in which store |
//! | `machine` | when to start, stop and cancel a shard, and what to publish |
//! | `shedder` | which asks an overloaded shard refuses |
//!
//! Time is a [`Duration`](std::time::Duration) since an arbitrary origin, on a clock that keeps running while the
//! machine is suspended. Wall clocks only order an operator's pauses of balancing.

mod balance;
pub mod frame;
mod lease_status;
mod leases;
mod machine;
mod participants;
mod placement;
mod rules;
mod shedder;
mod status;
mod table;
pub mod transfer;

pub use self::balance::{BALANCE_ROUND, LoadShares};
pub use self::lease_status::LeaseStatus;
pub use self::leases::{LeaseOrder, Operation, Request, Response, Side};
pub use self::machine::{Admission, Backlog, Endpoint, Sample, StuckPolicy};
pub use self::machine::{Config, Input, Origin, Output, ShardMachine, ShardingEvent, StopReason, Summary};
pub use self::machine::{Failure, LOSS_REPORTED_FOR, Search, SearchStep, SharedLoss, Source, State};
pub use self::participants::{Pulse, RingView};
pub use self::placement::{place, shard_of_key};
pub use self::shedder::Shedder;
pub use self::status::{BalancingStatus, InstanceShards, ShardState, ShardStatus, ShardingCounters, ShardingStatus};
pub use self::table::{Peer, ShardTable};

#[cfg(test)]
mod tests;
