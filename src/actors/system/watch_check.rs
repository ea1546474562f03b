//! Reports a watch that keeps failing while the rings are readable, such as one of a prefix that the store denies.

use std::sync::Arc;
use std::time::Duration;

use annulus_core::kv::SharedStore;

use crate::actors::diagnostics::events::EventHub;
use crate::actors::diagnostics::problem_code::ProblemCode;
use crate::actors::diagnostics::problems::Severity;
use crate::actors::migration::mirror::shared::MirrorShared;

const SUBJECT: &str = "watch of values";
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// A working watch gets a response within this time, even if nothing changes.
const MAX_AGE: Duration = Duration::from_secs(30);
/// The consecutive checks that must fail. They outlast a watch's backoff after an outage or a suspension.
const FAILED_CHECKS: u32 = 6;

/// Checks the watches of `store`, or of the primary if there is a `mirror`. `pause` is their delay between requests.
pub(super) async fn run_checks(
    store: SharedStore,
    mirror: Option<Arc<MirrorShared>>,
    pause: Duration,
    events: EventHub,
) {
    let is_reported_for_ring = || {
        let problems = events.current_problems();
        problems.iter().any(|problem| problem.code == ProblemCode::StoreLost.as_str() && problem.subject != SUBJECT)
    };
    let mut failures: u32 = 0;
    loop {
        tokio::time::sleep(CHECK_INTERVAL).await;
        let store = mirror.as_ref().map_or_else(|| store.clone(), |mirror| mirror.side(mirror.view.load().primary));
        let is_stalled = store.watch_age(events.env().now()) > Some(MAX_AGE.saturating_add(pause));
        failures = if is_stalled && !is_reported_for_ring() { failures.saturating_add(1) } else { 0 };

        if failures < FAILED_CHECKS {
            events.clear(ProblemCode::StoreLost, SUBJECT);
            continue;
        }
        let text = format!(
            "a watch of {} keeps failing, so its readers miss changes. The log names the key and the error, in the \
             warning `watch cannot reach`",
            store.name()
        );
        events.raise(ProblemCode::StoreLost, SUBJECT, Severity::Warning, text);
    }
}
