//! Reports panics in the application's codecs and value types as problems.

use std::time::Duration;

use annulus_core::kv::Codecs;

use super::events::EventHub;
use super::problem_code::ProblemCode;
use super::problems::Severity;

/// Lifetime of the `user_code_panicked` problem. The cause usually recurs on the next push/pull or read.
const PROBLEM_TTL: Duration = Duration::from_secs(300);

/// Registers a listener that reports every panic of a codec or value type, with the affected key as the subject.
pub(crate) fn report_faults(codecs: &Codecs, events: &EventHub) {
    let events = events.clone();
    codecs.faults().listen(move |key, fault| {
        let text = format!(
            "{fault}. The read or write of this key was skipped; the node and its other keys are unaffected. Fix the \
             application's codec or value type, or delete the key"
        );
        events.raise_for(PROBLEM_TTL, ProblemCode::UserCodePanicked, key, Severity::Warning, text);
    });
}
