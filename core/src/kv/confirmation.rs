//! The concerns, results and errors of confirmations.

use std::time::Duration;

use futures_core::future::BoxFuture;

use super::cas::CasOutcome;
use crate::wording;

/// The node that confirms the writes to its store. Keys include their prefix.
#[doc(hidden)]
pub trait Confirmer: Send + Sync {
    /// Waits until enough nodes have a write.
    fn in_memory<'a>(
        &'a self,
        key: &'a str,
        written: &'a CasOutcome,
        concern: Concern,
        within: Duration,
    ) -> BoxFuture<'a, Result<Vec<Witness>, Unconfirmed>>;

    /// Waits until enough disks have the state of a key.
    fn on_disks<'a>(
        &'a self,
        key: &'a str,
        concern: Concern,
        within: Duration,
    ) -> BoxFuture<'a, Result<Vec<String>, NotOnDisks>>;
}

/// The write concern of a confirmation: which nodes must have a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Concern {
    /// At least this many nodes, including this one. See also [`Concern::majority_of`].
    Nodes(usize),
    /// More than half of the fleet, including this node. Members that run other software count towards the total but
    /// cannot confirm.
    ///
    /// A failed member counts until this node has reached a majority without it, so the smaller side of a network
    /// partition cannot confirm. If the key is saved on disks, more than half of those must confirm too. Otherwise a
    /// node counts only the members that it has met since its start.
    Majority,
    /// At least one node in more than half of the zones, including this node's zone. A member's zone is that of its
    /// instance in one of this node's rings. All members without a zone count as one zone.
    ///
    /// A zone counts as long as one of its members counts for [`Concern::Majority`].
    MajorityOfZones,
}

impl Concern {
    /// Returns the concern for more than half of a fleet of `fleet_size` nodes, however many of them are reachable.
    ///
    /// At most one side of a network partition can meet it, provided that the fleet has no more than `fleet_size`
    /// nodes. Raise the size before you add nodes, and count nodes that only read rings too. The caller supplies the
    /// size because a node cannot know it: one that restarts during a partition sees only its own side.
    ///
    /// ```
    /// # use annulus_core::kv::confirmation::Concern;
    /// assert_eq!(Concern::majority_of(5), Concern::Nodes(3));
    /// ```
    #[must_use]
    pub const fn majority_of(fleet_size: usize) -> Self {
        Self::Nodes(fleet_size / 2 + 1)
    }
}

/// A node that has confirmed a write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Witness {
    /// The node's member name.
    pub node: String,
    /// How far the node's clock is ahead of the local clock, in milliseconds. Not corrected for network latency.
    pub clock_ahead_ms: i64,
}

/// The error returned by `confirm`. After a timeout, the write is not undone and continues to spread by gossip.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", self.describe())]
#[non_exhaustive]
pub struct Unconfirmed {
    /// The requested write concern.
    pub concern: Concern,
    /// The other nodes that confirmed the write.
    pub by: Vec<Witness>,
    /// The members that did not confirm in time or cannot confirm.
    pub silent: Vec<String>,
    /// Whether an earlier removal has discarded the write. Both lists are then empty.
    pub is_discarded: bool,
    /// The cause, unless it is a timeout.
    reason: Option<String>,
}

/// Why a discarded change is not confirmed.
const DISCARDED: &str = "the change was discarded, because this node had not seen an earlier removal of the \
    key or entry. Make the change again";

const NO_OTHER_MEMBER: &str = "there is no other live member";

pub(super) const NO_NODE: &str = "the change cannot be confirmed, because its store belongs to no running node";

impl Unconfirmed {
    #[doc(hidden)]
    #[must_use]
    pub const fn too_few(concern: Concern, by: Vec<Witness>, silent: Vec<String>) -> Self {
        Self { concern, by, silent, is_discarded: false, reason: None }
    }

    #[doc(hidden)]
    #[must_use]
    pub fn because(concern: Concern, reason: impl Into<String>) -> Self {
        Self { reason: Some(reason.into()), ..Self::too_few(concern, Vec::new(), Vec::new()) }
    }

    #[doc(hidden)]
    #[must_use]
    pub fn discarded(concern: Concern) -> Self {
        Self { is_discarded: true, ..Self::because(concern, DISCARDED) }
    }

    fn describe(&self) -> String {
        if let Some(reason) = &self.reason {
            return reason.clone();
        }
        let by = list(self.by.iter().map(|one| &one.node));
        let rest = match self.silent.is_empty() {
            true => NO_OTHER_MEMBER.to_owned(),
            false => format!("no response from {}", list(&self.silent)),
        };
        let remedy = match self.concern {
            Concern::Majority | Concern::MajorityOfZones if !self.silent.is_empty() => {
                ". If those members are gone for good, run `annulus kv accept-loss`"
            }
            _ => "",
        };
        format!("written locally but not confirmed ({:?}): confirmed by {by}; {rest}{remedy}", self.concern)
    }
}

fn list<'a>(names: impl IntoIterator<Item = &'a String>) -> String {
    let names = wording::list(names, 10);
    if names.is_empty() { "no other node".to_owned() } else { names }
}

/// The error returned by `confirm_on_disks`.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum NotOnDisks {
    /// This node has neither an application's value under the key, nor its delete.
    #[error(
        "{0} cannot be confirmed on disks, because this node has neither an application's value nor a delete under that \
         full key"
    )]
    NoValue(String),
    /// An earlier removal that this node had not seen has discarded its change of this key.
    #[error("{0} is not on disks: {DISCARDED}")]
    Discarded(String),
    /// Too few disks confirmed the change in time. It is not undone, and continues to spread by gossip.
    #[error("changed in memory, but not on enough disks: {}", describe(.on_disks, .silent, .without_disk))]
    #[non_exhaustive]
    TooFew {
        /// The requested write concern.
        concern: Concern,
        /// The members whose disks have the change.
        on_disks: Vec<String>,
        /// The durable members that did not confirm in time.
        silent: Vec<String>,
        /// The live members that are not durable, or whose disks have failed.
        without_disk: Vec<String>,
    },
    /// The client's node has been dropped, or its store never had one.
    #[error("{NO_NODE}")]
    NoNode,
    /// The store could not create the key, for this reason. A removal of entries needs one while some member does not
    /// announce that it stores removals from missing keys.
    #[error("the removal is not on disks: {0}")]
    NotStored(String),
}

impl NotOnDisks {
    #[doc(hidden)]
    #[must_use]
    pub const fn too_few(
        concern: Concern,
        on_disks: Vec<String>,
        silent: Vec<String>,
        without_disk: Vec<String>,
    ) -> Self {
        Self::TooFew { concern, on_disks, silent, without_disk }
    }
}

fn describe(on_disks: &[String], silent: &[String], without_disk: &[String]) -> String {
    let part =
        |text: &str, names: &[String]| (!names.is_empty()).then(|| format!("{text} {}", wording::list(names, 10)));
    let parts = [
        part("on the disk of", on_disks),
        part("no response from", silent),
        part("no working disk (memberlist.durable) on", without_disk),
        (silent.is_empty() && without_disk.is_empty()).then(|| NO_OTHER_MEMBER.to_owned()),
    ];
    parts.into_iter().flatten().collect::<Vec<_>>().join("; ")
}
