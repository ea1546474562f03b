//! Places shards by load.
//!
//! Each owner measures its shards' loads in a [`Window`], and reports them in its claim. The first live participant
//! runs the [`Planner`], and publishes a [`Plan`](crate::claims::plan::Plan) when a node carries too much. Every node
//! computes the targets from the plan and the [`Fleet`]. The plan's hash is part of the view's digest, so a view still
//! has one target for each shard. Either side of a move can call it off, by publishing the next plan.

mod fleet;
mod layout;
mod load;
mod plan;
mod planner;
mod shares;

use std::time::Duration;

pub(super) use self::fleet::{Fleet, Instance};
pub(super) use self::load::Window;
pub(super) use self::planner::Planner;
pub use self::shares::LoadShares;

/// The interval between two decisions of the planner. The other times of balancing are multiples of it.
pub const BALANCE_ROUND: Duration = Duration::from_secs(60);

/// The mean load per minute that the instances need. Below it, chance alone would cause moves.
pub(super) const MIN_LOAD: u64 = 600;

/// Returns `true` if the total load of so many instances is high enough to be balanced.
pub(super) fn is_enough(load: u128, instances: usize) -> bool {
    load >= u128::from(MIN_LOAD) * instances as u128
}

#[cfg(test)]
mod tests;
