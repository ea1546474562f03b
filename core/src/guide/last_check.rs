//! The leader's comparison of both stores just before a seal, or the abort of a migration that has flipped.
//!
//! A node that is killed loses the changes that it had not mirrored yet. They then exist in one store only, and no
//! other node knows of them, so only a comparison of all keys can find them.

use std::collections::BTreeMap;

use super::chain::Chain;
use super::epoch::{Epoch, Stage, Step};
use super::summary::summarize;
use crate::migration::gates::LEFTOVERS;
use crate::migration::{Blocker, GateState, ParityReport};

/// A step that needs a comparison first, which decides the gate `leftovers`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LastCheck {
    /// The seal.
    Seal,
    /// The last step of an abort.
    Abort,
}

impl LastCheck {
    /// Returns the check for passing through the stages in `way`, after the decisions in `chain`.
    #[must_use]
    pub fn of(chain: &Chain, way: &[Stage], overrides: &BTreeMap<String, String>) -> Option<Self> {
        let check = match way {
            [Stage::Flipped, Stage::Sealed, ..] => Self::Seal,
            [stage, .., Stage::Wired] if *stage == Stage::Flipped || has_flipped(chain) => Self::Abort,
            _ => return None,
        };
        (!overrides.contains_key(LEFTOVERS)).then_some(check)
    }

    /// Returns the check that must precede `next`, the decision after the latest in `chain`.
    pub(super) fn before(chain: &Chain, latest: &Epoch, next: &Epoch) -> Option<Self> {
        let (Step::Prepare { .. }, Step::Commit { next: stage, .. }) = (&latest.step, &next.step) else { return None };
        Self::of(chain, &[latest.stage, *stage], &next.overrides)
    }

    /// Returns the blocker that follows from a node's comparison.
    #[must_use]
    pub fn blocker(compared: Result<&ParityReport, &str>) -> Option<Blocker> {
        let (state, reason) = match compared {
            Ok(report) if report.unreadable.count > 0 => {
                (GateState::Closed, format!("{} cannot be read", summarize(&report.unreadable.ids)))
            }
            Ok(report) => {
                // A value that only the primary has may have been deleted in the other store.
                let only_primary = report.only_primary.ids.iter().filter(|key| !report.rings.contains_key(*key));
                let keys: Vec<String> =
                    report.values.keys().chain(&report.only_secondary.ids).chain(only_primary).cloned().collect();
                if keys.is_empty() {
                    return None;
                }
                let primary = report.primary;
                let secondary = report.secondary;
                let keys = summarize(&keys);
                let reason = format!(
                    "{secondary} and {primary} differ in {keys}. Decide with `annulus migrate resolve`, or merge the \
                     secondary into the primary with `annulus migrate restore`"
                );
                (GateState::Closed, reason)
            }
            Err(error) => (
                GateState::Unknown,
                format!("the stores may differ: {error}. Repeat the command to compare them again"),
            ),
        };
        Some(Blocker::of_fleet(LEFTOVERS, state, reason))
    }

    /// Returns the decision to issue after the comparison: `next`, or one to stay in the current stage.
    pub(super) fn decide(self, next: Epoch, compared: Result<&ParityReport, &str>) -> Epoch {
        let Some(Blocker { gate, reason, .. }) = Self::blocker(compared) else { return next };
        let (outcome, verb) = match self {
            Self::Seal => ("sealed", "seal"),
            Self::Abort => ("aborted", "abort"),
        };
        let reason = format!("not {outcome}: {gate}: {reason}; use --override {gate}=REASON to {verb} anyway");
        Epoch { step: Step::Rest, goal: next.stage, releases: false, reason, ..next }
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
        .map_or(!epochs.is_empty(), flips)
}
