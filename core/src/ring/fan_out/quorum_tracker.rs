//! Decides which instances of a set to call, when to call more, and when a quorum is reached.
//!
//! Responses are counted by *unit*: an instance, or a whole zone if zone failures are tolerated. One failed instance
//! fails its unit, and the unit's other responses are discarded.

/// The next step after a response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    Wait,
    /// Call this unit as well.
    Ask(usize),
    /// Enough units have responded.
    Done,
    /// Too many units have failed.
    Failed,
}

/// See the module documentation. Units are called in index order.
#[derive(Debug)]
pub(super) struct QuorumTracker {
    /// By unit: the number of pending calls, or `None` if one failed.
    waiting: Vec<Option<usize>>,
    asked: usize,
    /// `missing` is how many more units must respond, and `spare` is how many more may fail.
    missing: usize,
    spare: usize,
}

impl QuorumTracker {
    /// Creates a tracker. `units` yields the number of instances in each unit, and `spare` is how many units may fail.
    pub(super) fn new(units: impl Iterator<Item = usize>, spare: usize) -> Self {
        let waiting: Vec<_> = units.map(Some).collect();
        Self { asked: 0, missing: waiting.len().saturating_sub(spare).max(1), spare, waiting }
    }

    /// Returns the units to call first (all, or the minimum if `few`) and marks them as called.
    pub(super) fn begin(&mut self, few: bool) -> std::ops::Range<usize> {
        self.asked = if few { self.missing } else { self.waiting.len() };
        0..self.asked
    }

    /// Returns the next uncalled unit and marks it as called.
    pub(super) fn next_unit(&mut self) -> Option<usize> {
        let next = (self.asked < self.waiting.len()).then_some(self.asked)?;
        self.asked += 1;
        Some(next)
    }

    /// Returns `true` if some unit has not been called.
    pub(super) fn has_more(&self) -> bool {
        self.asked < self.waiting.len()
    }

    /// Returns `true` if all instances of the unit have responded.
    pub(super) fn has_responded(&self, unit: usize) -> bool {
        self.waiting[unit] == Some(0)
    }

    pub(super) fn record_success(&mut self, unit: usize) -> Step {
        if let Some(waiting) = &mut self.waiting[unit] {
            *waiting -= 1;
            self.missing -= usize::from(*waiting == 0);
        }
        if self.missing == 0 { Step::Done } else { Step::Wait }
    }

    pub(super) fn failed(&mut self, unit: usize) -> Step {
        if self.waiting[unit].take().is_none() {
            return Step::Wait;
        }
        match self.spare.checked_sub(1) {
            None => Step::Failed,
            Some(spare) => {
                self.spare = spare;
                self.next_unit().map_or(Step::Wait, Step::Ask)
            }
        }
    }
}
