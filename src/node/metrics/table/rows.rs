//! Metrics for replicated rows. A node without rows exports none of them.

use std::sync::Arc;

use annulus_core::rows_status::{RowsHealth, RowsStatus};
use strum::VariantArray as _;

use super::super::view::{NodeView, labelled};
use super::super::{Metric, Sample, Value};
use super::{counter, gauge, histogram};
use crate::actors::rows::RowSet;
use crate::actors::rows::requests::{RowsOperation, RowsOutcome};

const SET: &[&str] = &["ring", "rows"];

pub(super) static METRICS: &[Metric] = &[
    gauge(
        "annulus_rows_health",
        "1 for the state of the rows (healthy, degraded, failing, unfounded, founding or unknown), and 0 for the others",
        &["ring", "rows", "health"],
        |node| {
            labelled(statuses(node)?.iter().flat_map(|status| {
                RowsHealth::VARIANTS.iter().map(move |health| (labels(status, health), *health == status.health))
            }))
        },
    ),
    gauge("annulus_rows_members_lacking", "Members of the layout that lack rows or cannot serve them", SET, |node| {
        by_set(node, |status| Some(status.lacking().count()))
    }),
    gauge("annulus_rows_may_stop", "Whether this node can stop now without failing requests", SET, |node| {
        by_set(node, |status| Some(status.may_stop))
    }),
    gauge("annulus_rows_disk_needed", "Whether this node's disk must be kept", SET, |node| {
        by_set(node, |status| Some(status.is_disk_needed))
    }),
    gauge("annulus_rows_changing", "Whether a change of the layout is running", SET, |node| {
        by_set(node, |status| Some(status.change.is_some()))
    }),
    gauge("annulus_rows_change_blocked", "Whether a running change cannot finish at present", SET, |node| {
        by_set(node, |status| Some(status.obstacle().is_some()))
    }),
    gauge("annulus_rows_change_copied", "Rows that all members have copied for the running change", SET, |node| {
        by_set(node, |status| Some(status.change.as_ref()?.rows_copied))
    }),
    gauge(
        "annulus_rows_change_left",
        "Estimated rows that are left to copy for the running change; absent until they are counted",
        SET,
        |node| by_set(node, |status| status.change.as_ref()?.rows_left),
    ),
    gauge(
        "annulus_rows_change_waits_for",
        "1 for each member that has not finished copying for the running change",
        &["ring", "rows", "member"],
        |node| {
            labelled(statuses(node)?.iter().flat_map(|status| {
                let members = status.change.iter().flat_map(|change| &change.waits_for);
                members.map(move |member| (labels(status, member), true))
            }))
        },
    ),
    counter(
        "annulus_rows_copied",
        "Rows that this node has copied from or to others, apart from writes",
        SET,
        |node| by_set(node, |status| Some(status.rows_copied)),
    ),
    counter(
        "annulus_rows_removed",
        "Rows that this node has removed, because they had moved or expired",
        SET,
        |node| by_set(node, |status| Some(status.rows_removed)),
    ),
    counter(
        "annulus_rows_requests",
        "Puts, gets and scans by outcome: success, unfounded, unavailable, bad_row or cancelled",
        &["ring", "rows", "operation", "outcome"],
        |node| {
            let sets = sets(node)?;
            let mut samples = Vec::new();
            for set in &sets {
                for (operation, metrics) in RowsOperation::VARIANTS.iter().zip(&set.requests.0) {
                    for (outcome, count) in RowsOutcome::VARIANTS.iter().zip(&metrics.outcomes) {
                        let ring = set.ring().to_owned();
                        samples.push(([ring, set.name.clone(), operation.to_string(), outcome.to_string()], count));
                    }
                }
            }
            labelled(samples)
        },
    ),
    histogram(
        "annulus_rows_request_duration_seconds",
        "Duration of puts, gets and whole scans, failed ones too",
        &["ring", "rows", "operation"],
        |node| {
            labelled(sets(node)?.iter().flat_map(|set| {
                RowsOperation::VARIANTS.iter().zip(&set.requests.0).map(move |(operation, metrics)| {
                    ([set.ring().to_owned(), set.name.clone(), operation.to_string()], metrics.durations.snapshot())
                })
            }))
        },
    ),
];

fn sets(node: &NodeView<'_>) -> Option<Vec<Arc<RowSet>>> {
    (!node.rows.is_empty()).then(|| node.system.rings.iter().flat_map(|ring| ring.rows.sets()).collect())
}

fn statuses<'a>(node: &'a NodeView<'_>) -> Option<&'a [RowsStatus]> {
    (!node.rows.is_empty()).then_some(&node.rows[..])
}

fn labels(status: &RowsStatus, last: &impl ToString) -> [String; 3] {
    [status.ring.clone(), status.name.clone(), last.to_string()]
}

fn by_set<V: Into<Value>>(node: &NodeView<'_>, value: impl Fn(&RowsStatus) -> Option<V>) -> Option<Vec<Sample>> {
    let sample = |status: &RowsStatus| Some(([status.ring.clone(), status.name.clone()], value(status)?));
    labelled(statuses(node)?.iter().filter_map(sample))
}
