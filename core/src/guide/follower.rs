//! How a node follows decisions.

use std::hash::{Hash, Hasher};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::epoch::{Epoch, EpochId, Stage, Step};

/// What a node keeps on its disk.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Memory {
    /// The name of the decision that it follows.
    pub id: EpochId,
    /// The decision.
    pub epoch: Epoch,
    /// Whether it is not to carry it out.
    pub fresh: bool,
}

impl Hash for Memory {
    fn hash<H: Hasher>(&self, state: &mut H) {
        // The name has all of the decision in it.
        (&self.id, self.fresh).hash(state);
    }
}

/// Which decision a node follows, and where that leads it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Follower {
    memory: Option<Arc<Memory>>,
}

impl Follower {
    /// With what an earlier life has left on the disk, if anything.
    #[must_use]
    pub fn resume(memory: Option<Memory>) -> Self {
        Self { memory: memory.map(Arc::new) }
    }

    /// What has to be on the disk before anybody learns that a decision was taken up.
    #[must_use]
    pub fn memory(&self) -> Option<&Memory> {
        self.memory.as_deref()
    }

    /// A decision was seen in one of the stores. Returns whether the node follows it from now on.
    ///
    /// It does if the number is higher, and of one number it takes the first that it sees: whoever leads counts on what
    /// it answered. A node without a memory may have answered another one of this number. So what it finds it does not
    /// carry out, if that is a commit, but stays with those who have not gone yet, and says so.
    pub fn see(&mut self, id: &EpochId, epoch: &Epoch) -> bool {
        let is_later = self.memory().is_none_or(|known| id.number > known.id.number);
        if is_later {
            let fresh = self.memory.is_none() && matches!(epoch.step, Step::Commit { .. });
            self.memory = Some(Arc::new(Memory { id: id.clone(), epoch: epoch.clone(), fresh }));
        }
        is_later
    }

    /// Where the node is to be; `None` while nobody has decided anything, and when the move is called off.
    #[must_use]
    pub fn target(&self, own: &str) -> Option<Stage> {
        let Memory { epoch, fresh, .. } = self.memory().filter(|memory| !memory.epoch.is_released())?;
        Some(match &epoch.step {
            Step::Commit { next, only } if !fresh && only.as_ref().is_none_or(|only| only.contains(own)) => *next,
            _ => epoch.stage,
        })
    }

    /// Whether the node of this name is one of those who flip first, and are watched.
    #[must_use]
    pub fn goes_first(&self, own: &str) -> bool {
        let step = self.memory().map(|memory| &memory.epoch.step);
        matches!(step, Some(Step::Commit { only: Some(only), .. }) if only.contains(own))
    }
}
