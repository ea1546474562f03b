//! Faults of the application's own code, as problems of the node: which key, what panicked, what to do.

use std::time::Duration;

use annulus_core::kv::Codecs;

use super::events::EventHub;
use super::problems::Severity;

/// For how long a panic counts as something that is wrong. What causes it mostly comes again: with push/pull, at the
/// next read.
const SHOWN_FOR: Duration = Duration::from_secs(300);

/// From now on every panic of a codec, or of a type of value, is reported under the key that it happened to.
pub(super) fn report_faults(codecs: &Codecs, events: &EventHub) {
    let events = events.clone();
    codecs.faults().listen(move |key, fault| {
        let text = format!(
            "{fault}. The read or write of this key was skipped; the node and its other keys are unaffected. Fix the \
             application's codec or value type, or delete the key"
        );
        events.raise_for(SHOWN_FOR, "user_code_panicked", key, Severity::Warning, text);
    });
}
