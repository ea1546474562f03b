//! Decides whether a migration to gossip leaves the application's values without disks.

use std::collections::BTreeSet;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::objection::Objection;
use crate::kv::gossip::transfer::Saving;
use crate::kv::{StoreKind, StoreName};
use crate::swim::{Durable, Member, Trailer};
use crate::wire::MemberState;
use crate::wording::list;

/// Maximum number of nodes or prefixes named in a reason.
const MAX_NAMED: usize = 10;

const REMEDY: &str = "Give every node a node.data_dir and leave memberlist.durable on, and restart the nodes one at a \
                      time. Fix any disk_failed problem";

fn disk_of(member: &Member) -> Option<Durable> {
    Trailer::of(&member.announced)?.durable
}

/// Returns `true` if a member that has not left keeps values on disk. Unreachable members and failed disks count.
#[must_use]
pub fn has_disk(members: &[Arc<Member>]) -> bool {
    members.iter().any(|member| member.state != MemberState::Left && disk_of(member).is_some())
}

/// The objections of the gate `disks` to the two steps that it blocks.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DiskObjections {
    /// The objection to the flip.
    pub flip: Option<Objection>,
    /// The objection to the seal.
    pub seal: Option<Objection>,
}

/// The evidence for the gate `disks`, on a node that holds values and has not turned `memberlist.durable` off.
#[derive(Clone, Copy, Debug)]
pub struct DiskCheck {
    /// Whether a change of any value would reach a disk.
    pub saving: Saving,
    /// The migration's old store.
    pub from: StoreName,
    /// The migration's new store.
    pub to: StoreName,
    /// Whether the flip is over, so that the seal comes next.
    pub has_flipped: bool,
    /// Whether the node is in development mode, where writes need no disk.
    pub is_development: bool,
}

impl DiskCheck {
    /// Returns the objection to the next step.
    #[must_use]
    pub fn objection(&self) -> Option<Objection> {
        if self.to != StoreKind::Memberlist {
            return None;
        }
        let cause = match self.saving {
            Saving::Works => return None,
            Saving::NoDisk => "no member has a working disk",
            Saving::Unknown | Saving::LacksType => "no member with a working disk is known to save all types of values",
        };
        let consequence = if self.has_flipped {
            (self.from != StoreKind::InMemory).then_some("after the seal a stop of all nodes would lose the values")?
        } else {
            (!self.is_development).then_some("after the flip writes of values would be refused")?
        };
        let reason = format!(
            "{cause}, so {consequence}. Give the nodes a node.data_dir, or set memberlist.durable: false to keep values \
             only in memory"
        );
        Some(Objection::Violated { reason })
    }
}

/// A warning that a stop of all nodes can lose the application's values once they are only in gossip.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct DataLoss {
    /// Whether the risk could be neither confirmed nor ruled out.
    pub unknown: bool,
    /// The prefixes and nodes concerned, and the remedy.
    pub reason: String,
}

/// Returns the warning for a node that reports nothing about durability.
#[must_use]
pub fn unreported() -> Option<DataLoss> {
    let reason = format!(
        "the queried node did not report whether values are durable. If the new store is gossip, a stop of all nodes \
         may lose them. {REMEDY}"
    );
    Some(DataLoss { unknown: true, reason })
}

/// The nodes that are not known to keep values on disk.
#[derive(Debug)]
pub struct VolatileNodes {
    confirmed: BTreeSet<String>,
    unknown: BTreeSet<String>,
}

impl VolatileNodes {
    /// Evaluates the members' announcements. Returns `None` if every node is durable. Observers do not count.
    #[must_use]
    pub fn among(members: &[Arc<Member>], unreachable: &BTreeSet<String>) -> Option<Self> {
        let mut nodes = Self { confirmed: BTreeSet::new(), unknown: unreachable.clone() };
        for member in members.iter().filter(|member| member.is_live() && !member.is_observer()) {
            let name = member.name.to_string();
            nodes.unknown.remove(&name);
            match Trailer::of(&member.announced) {
                Some(trailer) if trailer.durable.is_some_and(|disk| !disk.has_failed) => {}
                Some(_) => _ = nodes.confirmed.insert(name),
                None => _ = nodes.unknown.insert(name),
            }
        }
        (!nodes.confirmed.is_empty() || !nodes.unknown.is_empty()).then_some(nodes)
    }

    /// Returns the warning, given the prefixes that have values, or the reason why they could not be listed.
    #[must_use]
    pub fn evaluate(&self, prefixes: Result<Vec<String>, String>) -> Option<DataLoss> {
        let values = match &prefixes {
            Ok(prefixes) if prefixes.is_empty() => return None,
            Ok(prefixes) => format!("the values under {}", list(prefixes, MAX_NAMED)),
            Err(error) => format!("any values ({error})"),
        };

        let groups = [("gossip is not durable on", &self.confirmed), ("durability is unknown on", &self.unknown)];
        let groups = groups.into_iter().filter(|(_, nodes)| !nodes.is_empty());
        let causes: Vec<_> = groups.map(|(cause, nodes)| format!("{cause} {}", list(nodes, MAX_NAMED))).collect();
        let causes = causes.join(", and ");
        Some(DataLoss {
            unknown: prefixes.is_err() || self.confirmed.is_empty(),
            reason: format!("after the seal, a stop of all nodes can lose {values}, because {causes}. {REMEDY}"),
        })
    }
}
