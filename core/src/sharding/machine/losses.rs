//! Collects the losses of state and of updates, for the node's problem and for the report of its leave.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use super::{Output, ShardMachine, Stage};
use crate::sharding::table::Peer;
use crate::wording::list;

/// How long a loss is reported as a problem.
pub const LOSS_REPORTED_FOR: Duration = Duration::from_secs(600);

/// The number of causes that are kept. The shards of earlier causes are listed under [`OTHER_CAUSES`].
const MAX_CAUSES: usize = 16;
const OTHER_CAUSES: &str = "earlier losses with other causes";

/// The number of characters that are kept of a cause.
const MAX_CAUSE_LENGTH: usize = 400;

/// The number of shards that are named for each cause.
const NAMED_SHARDS: usize = 64;

#[derive(Debug, Default)]
pub(super) struct Losses {
    /// The latest cause comes first.
    causes: VecDeque<Cause>,
    is_changed: bool,
    /// When the current drain or leave began.
    departing_since: Option<Duration>,
}

#[derive(Debug, Default)]
struct Cause {
    text: String,
    /// The time of each shard's latest loss.
    shards: BTreeMap<u32, Duration>,
    /// The shards whose loss a peer must still be informed of.
    unshared: BTreeSet<u32>,
}

/// A loss that a peer must show, because this node is about to end.
#[derive(Clone, Debug)]
pub struct SharedLoss {
    /// The peer.
    pub to: Peer,
    /// The shard.
    pub shard: u32,
    /// The description of the cause.
    pub cause: String,
}

impl Losses {
    fn describe(&self, since: Duration) -> Vec<String> {
        let describe = |cause: &Cause| {
            let recent = cause.shards.iter().filter(|(_, at)| **at >= since);
            let names = list(recent.map(|(shard, _)| format!("shard {shard}")), NAMED_SHARDS);
            (!names.is_empty()).then(|| format!("{names}: {}", cause.text))
        };
        self.causes.iter().filter_map(describe).collect()
    }

    /// Merges the two oldest causes if there are too many.
    fn limit(&mut self) {
        if let Some(oldest) = self.causes.remove(MAX_CAUSES)
            && let Some(last) = self.causes.back_mut()
        {
            OTHER_CAUSES.clone_into(&mut last.text);
            last.unshared.extend(oldest.unshared);
            for (shard, at) in oldest.shards {
                let latest = last.shards.entry(shard).or_default();
                *latest = at.max(*latest);
            }
        }
    }

    pub(super) const fn is_departing(&self) -> bool {
        self.departing_since.is_some()
    }
}

impl ShardMachine {
    /// Records that a shard has lost its state or some of its updates. The next step reports it.
    pub fn record_loss(&mut self, shard: u32, cause: &str) {
        let mut text: String = cause.chars().take(MAX_CAUSE_LENGTH).collect();
        if self.was_isolated() {
            text += &format!(" ({} had no majority, so another node may still have the state)", self.config.own.id);
        }

        let losses = &mut self.losses;
        let known = losses.causes.iter().position(|known| known.text == text).and_then(|at| losses.causes.remove(at));
        let mut cause = known.unwrap_or(Cause { text, ..Cause::default() });
        cause.shards.insert(shard, self.now);
        if losses.is_departing() {
            cause.unshared.insert(shard);
        }

        losses.causes.push_front(cause);
        losses.limit();
        losses.is_changed = true;
    }

    /// Returns the losses to send to peers, preferably each to its shard's new owner.
    #[must_use]
    pub fn unshared_losses(&self) -> Vec<SharedLoss> {
        let mut losses = Vec::new();
        for cause in &self.losses.causes {
            for &shard in &cause.unshared {
                let target = self.slots[shard as usize].target.as_ref();
                // Two draining nodes would send a loss back and forth, so only a node that has left informs such a peer.
                let peers = self.participants.live().filter(|one| one.claim.weight > 0 || self.stage == Stage::Left);
                let peers = peers.filter(|one| one.claim.message_port().is_some());
                let to = peers.max_by_key(|one| (target == Some(&one.peer), one.claim.weight));
                losses.extend(to.map(|to| SharedLoss { to: to.peer.clone(), shard, cause: cause.text.clone() }));
            }
        }
        losses
    }

    /// Records that a peer has received a loss.
    pub fn mark_shared(&mut self, loss: &SharedLoss) {
        for cause in self.losses.causes.iter_mut().filter(|cause| cause.text == loss.cause) {
            cause.unshared.remove(&loss.shard);
        }
    }

    /// Returns the time by which this node's leave must end, if it has begun.
    #[must_use]
    pub fn leave_deadline(&self) -> Option<Duration> {
        Some(self.leaving_since? + self.config.handoff_timeout)
    }

    /// Describes the losses since this node began to drain or leave, one cause in each entry.
    #[must_use]
    pub fn departure_losses(&self) -> Vec<String> {
        self.losses.departing_since.map(|since| self.losses.describe(since)).unwrap_or_default()
    }

    pub(super) fn report_losses(&mut self, now: Duration) {
        self.losses.departing_since = self.is_departing().then(|| self.losses.departing_since.unwrap_or(now));

        if std::mem::take(&mut self.losses.is_changed) {
            let recent = self.losses.describe(now.saturating_sub(LOSS_REPORTED_FOR));
            self.outputs.push_back(Output::Losses(recent.join("; ")));
        }
    }
}
