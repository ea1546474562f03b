//! Reports the changes of a set of rows.

use annulus_core::rows::decisions::status::RowsStatus;

use crate::actors::ring::watcher::shared::RingShared;

/// Reports the status after a survey. `before` is the status after the previous one.
pub(super) fn report(ring: &RingShared, before: Option<&RowsStatus>, status: &RowsStatus) {
    let RowsStatus { name, health, summary, step, .. } = status;
    if before.is_none_or(|before| before.health != *health) {
        tracing::info!(ring = %ring.name, rows = %name, %health, "{summary}");
    }
    if before.is_some_and(|before| before.step != *step) {
        let change = status.change.as_ref().map_or("none", |change| change.description.as_str());
        tracing::info!(ring = %ring.name, rows = %name, step, change, "the layout of the rows has changed");
    }
}
