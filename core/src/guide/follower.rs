//! Tracks the decision that a node follows.

use std::hash::{Hash, Hasher};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::epoch::{Epoch, EpochId, Stage, Step};

/// The follower state that a node persists to disk.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FollowerState {
    /// The ID of the decision that the node follows.
    pub id: EpochId,
    /// The decision that the node follows.
    pub epoch: Epoch,
    /// Whether the decision is a commit that the node must not apply. See [`Follower::adopt`].
    pub fresh: bool,
}

impl Hash for FollowerState {
    fn hash<H: Hasher>(&self, state: &mut H) {
        // The ID includes a hash of the whole decision.
        (&self.id, self.fresh).hash(state);
    }
}

/// Tracks the decision that a node follows and the stage that it should be in.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Follower {
    persisted: Option<Arc<FollowerState>>,
}

impl Follower {
    /// Creates a follower from the state that a previous process persisted, if any.
    #[must_use]
    pub fn resume(persisted: Option<FollowerState>) -> Self {
        Self { persisted: persisted.map(Arc::new) }
    }

    /// Returns the state that must be persisted before the node acknowledges the decision.
    #[must_use]
    pub fn persisted(&self) -> Option<&FollowerState> {
        self.persisted.as_deref()
    }

    /// Handles a decision found in either store. Returns whether the node adopted it.
    ///
    /// The node adopts only decisions with a higher number. It therefore keeps the first one that it sees for each
    /// number, because the leader relies on its acknowledgement.
    ///
    /// A node without persisted state may have acknowledged a rival decision before it restarted. If the first decision
    /// it finds is a commit, it stays in the current stage and reports itself as `fresh`.
    pub fn adopt(&mut self, id: &EpochId, epoch: &Epoch) -> bool {
        let is_later = self.persisted().is_none_or(|known| id.number > known.id.number);
        if is_later {
            let fresh = self.persisted.is_none() && matches!(epoch.step, Step::Commit { .. });
            self.persisted = Some(Arc::new(FollowerState { id: id.clone(), epoch: epoch.clone(), fresh }));
        }
        is_later
    }

    /// Returns the stage that the node named `own` should be in, or `None` if there is no decision or the guided
    /// migration was cancelled.
    #[must_use]
    pub fn target(&self, own: &str) -> Option<Stage> {
        let FollowerState { epoch, fresh, .. } = self.persisted().filter(|persisted| !persisted.epoch.is_released())?;
        Some(match &epoch.step {
            Step::Commit { next, only } if !fresh && only.as_ref().is_none_or(|only| only.contains(own)) => *next,
            _ => epoch.stage,
        })
    }

    /// Returns whether the node named `own` is a canary of the current commit.
    #[must_use]
    pub fn is_canary(&self, own: &str) -> bool {
        let step = self.persisted().map(|persisted| &persisted.epoch.step);
        matches!(step, Some(Step::Commit { only: Some(only), .. }) if only.contains(own))
    }
}
