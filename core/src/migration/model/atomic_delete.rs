//! Recognises a custom store that cannot delete a key at a given version.
//!
//! A mirrored delete must spare a write that arrives meanwhile, so it needs one atomic step. A backend that lacks one
//! refuses every conditional delete with a fixed reason.

use crate::kv::StoreError;

/// The reason with which such a backend refuses.
pub const NO_ATOMIC_DELETE: &str = "the backend does not implement an atomic Backend::delete_if";

/// Returns whether `error` is that refusal.
#[must_use]
pub fn lacks_atomic_delete(error: &StoreError) -> bool {
    matches!(error, StoreError::Refused { reason, .. } if reason.contains(NO_ATOMIC_DELETE))
}
