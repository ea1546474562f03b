//! The final check of the old store before the migration is sealed.
//!
//! A node that loses gossip after its flip still mirrors its writes. If it is killed before it reconnects, those writes
//! exist only in the old store, inside keys that both stores have. No other node has seen them, so only a thorough
//! comparison can find them.

use super::epoch::{Epoch, Stage, Step};
use super::gates::LEFTOVERS;
use super::summary::summarize;
use crate::kv::StoreNames;
use crate::migration::ParityReport;

/// Returns whether the stores must be compared before `next` is issued. The check must precede the first commit of the
/// seal, which cannot be undone.
#[must_use]
pub fn begins_seal(latest: &Epoch, next: &Epoch) -> bool {
    matches!((&latest.step, &next.step), (Step::Prepare { .. }, Step::Commit { next: Stage::Sealed, .. }))
        && !next.overrides.contains_key(LEFTOVERS)
}

/// Returns `seal` if the comparison shows that sealing loses no data. Otherwise returns a decision to stay in the
/// current stage, with the reason.
#[must_use]
pub fn seal_or_stay(seal: Epoch, compared: Result<&ParityReport, &str>, names: StoreNames) -> Epoch {
    let found = match compared {
        Ok(report) => {
            let values = report.values.iter().filter(|(_, value)| value.missing_in_primary > 0);
            let keys: Vec<String> = values.map(|(key, _)| key).chain(&report.only_secondary.ids).cloned().collect();
            if keys.is_empty() {
                return seal;
            }
            let (old, keys) = (names.of(seal.from), summarize(&keys));
            format!("some writes to {keys} exist only in {old}. Run `annulus migrate restore` to copy them")
        }
        Err(error) => format!("the stores could not be compared: {error}"),
    };
    let reason = format!("not sealed: {LEFTOVERS}: {found}; use --override {LEFTOVERS}=REASON to seal anyway");
    Epoch { step: Step::Rest, goal: seal.stage, reason, ..seal }
}
