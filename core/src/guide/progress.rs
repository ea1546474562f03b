//! Reports the progress of long work in acknowledgements, so that a step times out only when the work has stopped.
//!
//! The count is appended to a blocker's text, which every command shows. A leader that runs 0.2.0 reads it from there
//! too, so the form of the text must not change.

use std::collections::BTreeMap;

use crate::migration::{Objection, Progress};

const SEPARATOR: &str = "; ";

/// How often work may start over within a step and still count as progress. Work that keeps failing must time out.
const MAX_RESTARTS: u32 = 3;

/// Adds the progress of the running comparison to a blocker that waits for its result.
pub(super) fn annotate(objection: &mut Objection, progress: Progress) {
    let text = match objection {
        Objection::NotCompared { error, .. } => error.get_or_insert_default(),
        Objection::ValuesDiffer { such_as, repairing: true, .. } => such_as,
        _ => return,
    };
    if !text.is_empty() {
        text.push_str(SEPARATOR);
    }
    text.push_str(&progress.describe());
}

/// Returns the number of keys that the work behind a blocker has finished.
pub(super) fn keys_done(objection: &Objection) -> Option<usize> {
    let text = match objection {
        Objection::BackfillRuns { done, .. } | Objection::RestoreRuns { joined: done, .. } => return Some(*done),
        Objection::NotCompared { error, .. } | Objection::SizesUnknown { error, .. } => error.as_ref()?,
        Objection::ValuesDiffer { such_as, repairing: true, .. } => such_as,
        _ => return None,
    };
    let counts = text.strip_suffix(Progress::SUFFIX)?.rsplit(SEPARATOR).next()?;
    counts.split_once(' ')?.0.parse().ok()
}

/// Work that a step waits for.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Work {
    Gate { node: String, gate: String },
    FinalComparison,
}

/// The latest count of all the work in one step.
#[derive(Clone, Debug, Default)]
pub(super) struct Counts(BTreeMap<Work, Count>);

#[derive(Clone, Debug, Default)]
struct Count {
    done: usize,
    restarts: u32,
}

impl Counts {
    /// Records a count, and returns whether it shows progress.
    pub(super) fn record(&mut self, work: Work, done: usize) -> bool {
        let count = self.0.entry(work).or_default();
        let before = std::mem::replace(&mut count.done, done);
        count.restarts = count.restarts.saturating_add(u32::from(done < before));
        done > before && count.restarts <= MAX_RESTARTS
    }
}
