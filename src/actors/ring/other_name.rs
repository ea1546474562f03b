//! Reports that a ring's default key holds a ring with another name.

use std::sync::Arc;

use crate::actors::diagnostics::events::EventHub;
use crate::actors::diagnostics::problem_code::ProblemCode;
use crate::actors::diagnostics::problems::Severity;

/// Raises the problem if `holder` has given the stored ring another name, and clears it otherwise. `section` is the
/// configuration's list that has the ring.
pub(super) fn report(events: &EventHub, section: &str, ring: &str, key: &str, holder: Option<&Arc<str>>) {
    let Some(holder) = holder else { return events.clear(ProblemCode::RingKeyTaken, ring) };
    let text = format!(
        "{section}[].key is not set, and the default {key:?} holds a ring with another name, to which {holder} \
         belongs. This node neither joins nor reads that ring. Give ring {ring} its own key, such as `key: {ring}`. To \
         share the other ring, use its name, or write its key. If the other ring is gone, restart this node"
    );
    events.raise(ProblemCode::RingKeyTaken, ring, Severity::NotReady, text);
}
