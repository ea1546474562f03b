//! The result of a run, and its exit codes.

use annulus_dskit::inspect::Ownership;
use serde_json::Value;

pub(super) const EXIT_UNSAFE: u8 = 1;
pub(super) const EXIT_BAD_INPUT: u8 = 2;
pub(super) const EXIT_UNKNOWN: u8 = 3;
pub(super) const EXIT_INTERRUPTED: u8 = 130;

/// The result of one run, before the comparison with `--against`.
pub(super) struct Outcome {
    pub(super) json: Value,
    pub(super) text: String,
    pub(super) exit_code: u8,
    /// `None` if no ring was found.
    pub(super) ownership: Option<Ownership>,
}
