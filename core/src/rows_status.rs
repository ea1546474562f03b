//! The status of replicated rows, as nodes report it. The HTTP API has these types without the feature `rows`, because
//! the command reads them.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::plural::count;
use crate::wording::list;

/// The number of instances that a sentence names.
const MAX_NAMED: usize = 5;

/// The verdict on a set of rows. Displays in lower case.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, strum::Display, strum::VariantArray)]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
#[non_exhaustive]
pub enum RowsHealth {
    /// This node has not found out.
    Unknown,
    /// No instance has a layout, so requests fail.
    Unfounded,
    /// The rows that the disks had before the founding are being put in place. Requests wait.
    Founding,
    /// Every row has all its copies.
    Healthy,
    /// Requests succeed, but rows lack a copy.
    Degraded,
    /// Requests for some keys fail, or instances belong to different foundings.
    Failing,
}

/// The state of a set of replicated rows, as one node sees it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct RowsStatus {
    /// The name of the ring.
    pub ring: String,
    /// The name of the rows.
    pub name: String,
    /// The verdict.
    pub health: RowsHealth,
    /// The reason for the verdict, and what to do.
    pub summary: String,
    /// The number of steps that the fleet has decided.
    pub step: u64,
    /// The change that is running, or that cannot begin.
    pub change: Option<RowsChange>,
    /// The members of the installed layout, and then those that only the pending one has.
    pub members: Vec<RowsMember>,
    /// The installed shard sizes.
    pub shard_sizes: ShardSizes,
    /// Why this node is not ready.
    pub not_ready: Option<String>,
    /// Whether this node may stop now, without failing requests or leaving a row with one copy.
    pub may_stop: bool,
    /// Whether this node has a disk that must be kept. Only a leave or a drain ends that.
    pub is_disk_needed: bool,
    /// The rows that this process has copied from or to other instances, apart from writes.
    pub rows_copied: u64,
    /// The rows that this process has removed, because they had moved or expired.
    pub rows_removed: u64,
}

/// A change of the layout.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct RowsChange {
    /// What changes.
    pub description: String,
    /// The rows that the members have copied for it.
    pub rows_copied: u64,
    /// An estimate of the rows that are left to copy, once the members have made one.
    pub rows_left: Option<u64>,
    /// The instances that have not finished copying.
    pub waits_for: Vec<String>,
    /// Why the change cannot finish at present.
    pub obstacle: Option<String>,
}

/// A member of a layout.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct RowsMember {
    /// The instance's id.
    pub id: String,
    /// The instance's zone.
    pub zone: String,
    /// The id of its disk.
    pub disk: String,
    /// Whether only the pending layout has it.
    pub is_joining: bool,
    /// Whether only the installed layout has it.
    pub is_leaving: bool,
    /// Why it lacks rows or cannot serve them.
    pub problem: Option<String>,
    /// Whether that problem is only a running comparison with the other replicas, as after every start.
    pub is_catching_up: bool,
    /// Whether it may stop now, because all members in the other domains have their rows.
    pub may_stop: bool,
}

/// The number of instances among which each tenant's rows are divided: its shuffle shard.
///
/// 0 means all instances, and is the default. Any other size below the replication factor counts as that factor. With
/// zones, a size is rounded up to a multiple of their number.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ShardSizes {
    /// The size for tenants that are not listed.
    pub default: usize,
    /// The sizes of particular tenants.
    pub tenants: BTreeMap<String, usize>,
}

#[doc(hidden)]
impl RowsStatus {
    /// Returns whether every row has all its copies, and no change is blocked.
    #[must_use]
    pub fn is_fine(&self) -> bool {
        self.health == RowsHealth::Healthy && self.obstacle().is_none()
    }

    /// Describes the running change, its progress, and the instances that it waits for.
    #[must_use]
    pub fn describe_change(&self) -> String {
        let Some(change) = &self.change else { return "none".to_owned() };
        let copied = count(change.rows_copied, "row");
        let left =
            change.rows_left.map_or_else(|| "the rest not counted yet".to_owned(), |n| format!("about {n} left"));
        let mut parts = vec![change.description.clone(), format!("{copied} copied, {left}")];
        if !change.waits_for.is_empty() {
            parts.push(format!("waits for {}", list(&change.waits_for, MAX_NAMED)));
        }
        parts.extend(self.obstacle().map(|obstacle| format!("blocked by {obstacle}")));
        parts.join("; ")
    }

    /// States whether this node may stop, whether its disk is needed, and why it is not ready.
    #[must_use]
    pub fn describe_node(&self) -> String {
        let stop = if self.may_stop { "may stop" } else { "must not stop now" };
        let disk = if self.is_disk_needed { "its disk is needed" } else { "it has no disk that is needed" };
        let not_ready = self.not_ready.as_ref().map(|reason| format!("; not ready: {reason}"));
        format!("{stop}; {disk}{}", not_ready.unwrap_or_default())
    }

    /// Returns why the running change cannot finish.
    #[must_use]
    pub fn obstacle(&self) -> Option<&str> {
        self.change.as_ref()?.obstacle.as_deref()
    }

    /// Returns the members of the installed layout that lack rows or cannot serve them.
    pub fn lacking(&self) -> impl Iterator<Item = &RowsMember> {
        self.members.iter().filter(|member| !member.is_joining && member.problem.is_some())
    }

    /// Returns `true` if requests succeed.
    #[must_use]
    pub const fn serves(&self) -> bool {
        matches!(self.health, RowsHealth::Healthy | RowsHealth::Degraded)
    }
}

#[doc(hidden)]
impl RowsMember {
    /// Returns the member's part in the running change.
    #[must_use]
    pub const fn role(&self) -> &'static str {
        match (self.is_joining, self.is_leaving) {
            (true, _) => "joining",
            (false, true) => "leaving",
            (false, false) => "member",
        }
    }
}
