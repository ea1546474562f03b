//! The leader's comparison of both stores just before a flip, a seal, or the abort of a migration that has flipped.
//!
//! A node that is killed loses the changes that it had not mirrored yet. They then exist in one store only, and no
//! other node knows of them, so only a comparison of all keys can find them.

use super::chain::Chain;
use super::epoch::{Epoch, Stage, Step};
use super::gates::LEFTOVERS;
use super::summary::summarize;
use crate::kv::StoreNames;
use crate::migration::gates::PARITY;
use crate::migration::{Gate, ParityReport};

/// A step that needs a comparison first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LastCheck {
    Flip,
    Seal,
    Abort,
}

impl LastCheck {
    /// Returns the check that must precede `next`, the decision after the latest in `chain`.
    pub(super) fn before(chain: &Chain, latest: &Epoch, next: &Epoch) -> Option<Self> {
        let (Step::Prepare { .. }, Step::Commit { next: stage, .. }) = (&latest.step, &next.step) else { return None };
        let (check, gate) = match stage {
            Stage::Flipped => (Self::Flip, PARITY),
            Stage::Sealed => (Self::Seal, LEFTOVERS),
            Stage::Wired if has_flipped(chain) => (Self::Abort, LEFTOVERS),
            _ => return None,
        };
        (!next.overrides.contains_key(gate)).then_some(check)
    }

    /// Returns the decision to issue after the comparison: `next`, or one to stay in the current stage. A flip keeps
    /// waiting instead, while the leader's `gates` show a difference, because that may be under repair.
    pub(super) fn decide(
        self,
        next: Epoch,
        compared: Result<&ParityReport, &str>,
        gates: &[Gate],
        names: StoreNames,
    ) -> Option<Epoch> {
        let (outcome, verb) = match self {
            Self::Flip => return gates.iter().all(|gate| gate.open || gate.name != PARITY).then_some(next),
            Self::Seal => ("sealed", "seal"),
            Self::Abort => ("aborted", "abort"),
        };
        let found = match compared {
            Ok(report) if report.unreadable.count > 0 => {
                format!("{} cannot be read", summarize(&report.unreadable.ids))
            }
            Ok(report) => {
                // A value that only the primary has may have been deleted in the other store.
                let only_primary = report.only_primary.ids.iter().filter(|key| !report.rings.contains_key(*key));
                let keys: Vec<String> =
                    report.values.keys().chain(&report.only_secondary.ids).chain(only_primary).cloned().collect();
                if keys.is_empty() {
                    return Some(next);
                }
                let (old, new, keys) = (names.of(next.from), names.of(next.to), summarize(&keys));
                format!(
                    "{old} and {new} differ in {keys}. Decide with `annulus migrate resolve`, or merge the \
                     secondary into the primary with `annulus migrate restore`"
                )
            }
            Err(error) => format!("the stores could not be compared: {error}"),
        };
        let reason = format!("not {outcome}: {LEFTOVERS}: {found}; use --override {LEFTOVERS}=REASON to {verb} anyway");
        Some(Epoch { step: Step::Rest, goal: next.stage, releases: false, reason, ..next })
    }
}

/// Returns whether a node may have flipped since mirroring began. That is assumed if the log no longer reaches back.
fn has_flipped(chain: &Chain) -> bool {
    let flips = |epoch: &Epoch| {
        epoch.stage == Stage::Flipped || matches!(epoch.step, Step::Commit { next: Stage::Flipped, .. })
    };
    let epochs: Vec<Epoch> = chain.clone().into();
    epochs
        .iter()
        .rfind(|epoch| flips(epoch) || epoch.stage == Stage::Wired || epoch.previous.is_empty())
        .is_none_or(flips)
}
