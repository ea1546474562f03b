//! The last look at the old store, before it is given up.
//!
//! A node that is cut off from gossip after its flip still mirrors what it writes. If it is killed before it is heard
//! again, the old store alone has those writes, inside keys that both stores have. No node sees that by itself, as none
//! was ever shown them: only a thorough comparison does.

use super::epoch::{Epoch, Stage, Step};
use super::gates::LEFTOVERS;
use super::words::few;
use crate::migration::ParityReport;

/// Whether the stores must be compared before `next` is decided. Once anybody was told to seal, it is too late.
#[must_use]
pub fn begins_seal(latest: &Epoch, next: &Epoch) -> bool {
    matches!((&latest.step, &next.step), (Step::Prepare { .. }, Step::Commit { next: Stage::Sealed, .. }))
        && !next.overrides.contains_key(LEFTOVERS)
}

/// The decision to seal, if nothing is lost by it; otherwise the one to stay, with the reason.
#[must_use]
pub fn seal_or_stay(seal: Epoch, compared: Result<&ParityReport, &str>) -> Epoch {
    let found = match compared {
        Ok(report) => {
            let values = report.values.iter().filter(|(_, value)| value.missing_in_primary > 0);
            let keys: Vec<String> = values.map(|(key, _)| key).chain(&report.only_secondary.ids).cloned().collect();
            if keys.is_empty() {
                return seal;
            }
            let (old, keys) = (seal.from, few(&keys));
            format!("only {old} has some of what was written to {keys}. `annulus migrate restore` takes it over")
        }
        Err(error) => format!("the stores could not be compared: {error}"),
    };
    let reason = format!("given up: {LEFTOVERS}: {found}; --override {LEFTOVERS}=REASON seals all the same");
    Epoch { step: Step::Rest, goal: seal.stage, reason, ..seal }
}
