//! The status of a shard table, for operators.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::lease_status::LeaseStatus;
use crate::cold::ColdSort as _;

/// The state of a shard table, as one node knows it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ShardingStatus {
    /// The table's name.
    pub name: String,
    /// The ring whose instances run the shards.
    pub ring: String,
    /// Whether the shards are protected by leases.
    pub leases: bool,
    /// The stores that hold the leases, or `None` without leases.
    pub lease_stores: Option<LeaseStatus>,
    /// Whether this node was told to give its shards away.
    pub draining: bool,
    /// Whether this node sees fewer than half of the last stable membership.
    pub minority: bool,
    /// The reason why this node cannot take part normally, if there is one.
    pub problem: Option<String>,
    /// The number of requests on this node that are waiting for a shard in transit.
    pub waiting: usize,
    /// This node's totals since the table was started.
    pub counters: ShardingCounters,
    /// The participants, sorted by id.
    pub instances: Vec<InstanceShards>,
    /// The shards, in order.
    pub shards: Vec<ShardStatus>,
    /// The state of placement by load, or `None` if no participant has it switched on.
    pub balancing: Option<BalancingStatus>,
}

impl ShardingStatus {
    /// Returns the number of shards in a state.
    #[must_use]
    pub fn count(&self, state: ShardState) -> usize {
        self.shards.iter().filter(|shard| shard.state() == state).count()
    }

    /// Returns up to `limit` shards that receive requests, starting with the highest rate.
    #[must_use]
    pub fn hottest(&self, limit: usize) -> Vec<&ShardStatus> {
        let mut shards: Vec<_> = self.shards.iter().filter(|shard| shard.requests_per_minute > Some(0)).collect();
        shards.cold_sort_by_key(|shard| std::cmp::Reverse(shard.requests_per_minute));
        shards.truncate(limit);
        shards
    }
}

/// The state of a table's placement by load.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct BalancingStatus {
    /// Whether an operator has paused it.
    pub paused: bool,
    /// Any other reason why no further shard moves for load now.
    pub blocked_by: Option<String>,
}

impl fmt::Display for BalancingStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.paused, &self.blocked_by) {
            (false, None) => f.write_str("active"),
            (false, Some(reason)) => write!(f, "waiting, because {reason}"),
            (true, None) => f.write_str("paused"),
            (true, Some(reason)) => write!(f, "paused; also, {reason}"),
        }
    }
}

/// One node's totals for a shard table.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ShardingCounters {
    /// Shards started.
    pub started: u64,
    /// Shards that have ended, for any reason.
    pub stopped: u64,
    /// Shards started without an orderly release by their previous owner.
    pub takeovers: u64,
    /// Shards cancelled because they were lost or did not stop in time.
    pub cancelled: u64,
    /// How often the lease lapsed while shards were running.
    pub leases_lost: u64,
}

/// A participant in a shard table.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct InstanceShards {
    /// The instance's id.
    pub id: String,
    /// The instance's address.
    pub addr: String,
    /// The instance's weight, or 0 if it accepts no shards.
    pub weight: u32,
    /// Whether the instance is considered live.
    pub live: bool,
    /// The number of shards that the instance runs.
    pub shards: usize,
    /// The sum of the [loads](ShardStatus::load) of those shards, or `None` if one is unknown.
    pub load: Option<u64>,
}

/// The state of one shard.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ShardStatus {
    /// The shard's number.
    pub shard: u32,
    /// The instance that runs the shard, or `None` if no instance is known to run it.
    pub owner: Option<String>,
    /// The instance that should run the shard, or `None` if no instance accepts shards.
    pub target: Option<String>,
    /// The latest known epoch, or 0 without leases.
    pub epoch: u64,
    /// How often the shard has changed its owner.
    pub moves: u64,
    /// The recent rate of requests and messages, or `None` if no owner reports it. The rate of another instance's shard
    /// can be two heartbeats old.
    pub requests_per_minute: Option<u64>,
    /// The load per minute, or `None` if no owner reports it. If all participants balance by load, it is the mean of
    /// the requests or charged costs over five minutes. Otherwise it equals `requests_per_minute`, once the owner has
    /// reported a measurement of its current shards.
    pub load: Option<u64>,
    /// Whether balancing has given the shard another target than placement by count would.
    #[serde(default)]
    pub moved_for_load: bool,
}

impl ShardStatus {
    /// Returns whether the shard runs, and whether it will stay with its owner.
    #[must_use]
    pub fn state(&self) -> ShardState {
        match (&self.owner, &self.target) {
            (None, _) => ShardState::Unowned,
            (Some(owner), Some(target)) if owner != target => ShardState::Moving,
            (Some(_), _) => ShardState::Running,
        }
    }
}

/// A summary of a shard's owner and target.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ShardState {
    /// The shard runs, and no other instance should run it.
    Running,
    /// The shard's owner has yet to hand it over to its target.
    Moving,
    /// No live instance runs the shard, so its requests wait.
    Unowned,
}

impl ShardState {
    /// Returns the state's name in lower case.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Running => "running",
            Self::Moving => "moving",
            Self::Unowned => "unowned",
        }
    }
}
