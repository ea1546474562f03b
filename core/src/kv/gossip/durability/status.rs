//! Describes the disk for problems, notices and readiness.

use std::collections::BTreeMap;
use std::time::Duration;

use super::Disk;
use super::findings::DoubtProblem;
use super::saved::{Phase, Saved};
use super::verdict::Wait;
use crate::clock::Now;
use crate::plural::count;
use crate::wording;

/// How long a task may take before the disk counts as failed.
const SLOW_TASK: Duration = Duration::from_secs(20);

/// The findings about disks, as texts for an operator.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct DiskStatus {
    /// Why this node's disk cannot be read or written.
    pub failure: Option<String>,
    /// The damaged file and the outdated keys that were set aside.
    pub replaced: Vec<String>,
    /// The open doubts of the whole cluster.
    pub doubts: BTreeMap<DoubtProblem, String>,
    /// Why the values that the node serves from its disk may be old.
    pub unchecked: Option<String>,
    /// The cause and the remedy, if exports stay refused for lack of members.
    pub export_blocked: Option<String>,
    /// Whether the node has loaded the only disk that counted when it stopped.
    pub is_last_disk: bool,
    /// Whether all members must keep the removals that have left the window.
    pub holds_expiry: bool,
}

impl Disk {
    pub(crate) fn is_slow(&self, now: Now) -> bool {
        self.running.as_ref().is_some_and(|running| running.since + SLOW_TASK <= now.mono)
    }

    pub(crate) fn status(&self, now: Now) -> DiskStatus {
        let slow =
            self.is_slow(now).then(|| format!("it has not responded for {}", wording::rounded_duration(SLOW_TASK)));
        DiskStatus {
            failure: self.failure.clone().or(slow),
            replaced: self.replaced.clone(),
            holds_expiry: now.mono < self.hold_until,
            ..DiskStatus::default()
        }
    }
}

impl Saved {
    /// Returns what the node does with its disk, while it waits for that.
    pub(crate) fn progress(&self) -> Option<String> {
        match &self.phase {
            Phase::Off | Phase::Writing | Phase::Waiting(Wait::Pull(_)) => None,
            Phase::Unopened => Some("opening the disk".to_owned()),
            Phase::Waiting(Wait::Primary) => Some("waiting until the primary store is known".to_owned()),
            Phase::Waiting(Wait::Peers) => Some("comparing the disk with other members".to_owned()),
            Phase::Waiting(Wait::Members(names)) => Some(format!("waiting for {}", wording::list(names, 10))),
            Phase::Loading(loading) => Some(format!("{} from the disk", count(loading.keys, "key"))),
            Phase::Rejected(_) => Some("some keys on the disk were rejected".to_owned()),
        }
    }

    /// Returns `true` if waiting longer cannot help.
    pub(crate) const fn is_stuck(&self) -> bool {
        matches!(self.phase, Phase::Rejected(_))
    }

    /// Returns the cause of a stall, if it is this node's disk.
    pub(crate) fn stall(&self, now: Now) -> Option<String> {
        match &self.phase {
            Phase::Waiting(Wait::Peers) if self.has_other_keys => Some(
                "its disk was written with other memberlist.encryption_keys, and no member has confirmed that it belongs \
                 to this cluster. Check the keys and the seeds"
                    .to_owned(),
            ),
            Phase::Off | Phase::Writing | Phase::Waiting(Wait::Pull(_) | Wait::Peers) => None,
            Phase::Unopened | Phase::Loading(_) => {
                Some("it cannot read its disk. See the problem disk_failed".to_owned())
            }
            Phase::Waiting(Wait::Primary) => Some("it does not know its primary store yet".to_owned()),
            Phase::Waiting(Wait::Members(names)) => Some(format!(
                "its disk was written {}, which exceeds memberlist.removal_window, and other members may have newer \
                 ones. Start {}, with memberlist.durable and the same node.id. On Kubernetes, that needs \
                 `podManagementPolicy: Parallel` and `publishNotReadyAddresses: true`",
                wording::ago(now.unix_secs().saturating_sub(self.record.time)),
                wording::list(names, 10)
            )),
            Phase::Rejected(row) => Some(format!("key {} on its disk {}", row.key, row.fault)),
        }
    }
}
