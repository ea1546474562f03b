//! Joining, rejoining and leaving the cluster.

pub(super) mod catch_up;
pub(super) mod duplicate_name;
pub(super) mod fast_rejoin;
pub(super) mod join;
pub(super) mod leave;
pub(super) mod leave_check;
mod leave_notices;
pub(super) mod rejoin;
pub(super) mod restart;
