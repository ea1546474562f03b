//! Reports a set of rows in the log, the node's problems and the ring's verdict.

use std::time::Duration;

use annulus_core::ring::health::verdict::{Concern, Health};
use annulus_core::rows::decisions::report::FaultDetector;
use annulus_core::rows_status::{RowsHealth, RowsStatus};
use annulus_core::wording::list;

use crate::actors::diagnostics::problem_code::ProblemCode;
use crate::actors::diagnostics::problems::Severity;
use crate::actors::ring::watcher::shared::RingShared;

/// How long a problem outlasts the last survey. This ends the problems of a gateway that has been dropped.
const PROBLEM_DURATION: Duration = Duration::from_secs(60);

/// The number of instances that a verdict names.
const MAX_NAMED: usize = 3;

/// The state between the surveys of all sets of one name.
#[derive(Default)]
pub(super) struct Reports {
    faults: FaultDetector,
    /// The highest step that has been logged.
    step: Option<u64>,
}

impl Reports {
    /// Logs a new step, and raises or clears the set's problem.
    pub(super) fn report(&mut self, ring: &RingShared, status: &RowsStatus) {
        let RowsStatus { name, health, step, .. } = status;
        if !status.members.is_empty() && self.step < Some(*step) {
            self.step = Some(*step);
            let change = status.change.as_ref().map_or("none", |change| change.description.as_str());
            tracing::info!(ring = %ring.name, rows = %name, step, change, %health, "the rows have a new layout record");
        }

        let grace = ring.snapshot.load().options().heartbeat_timeout;
        let fault = self.faults.observe(status, grace, ring.env.instant());
        let subject = format!("{}/{name}", ring.name);
        for code in [ProblemCode::RowsDegraded, ProblemCode::RowsFailing] {
            match fault.as_ref().filter(|fault| fault.fails_requests == (code == ProblemCode::RowsFailing)) {
                Some(fault) => ring.events.raise_for(PROBLEM_DURATION, code, &subject, Severity::Warning, &fault.text),
                None => ring.events.clear(code, &subject),
            }
        }
    }
}

/// Returns what the ring's verdict must report, if anything. The text names no key, so any client may read it.
pub(super) fn concern(status: &RowsStatus) -> Option<Concern> {
    let name = &status.name;
    let text = match status.health {
        _ if status.is_fine() => return None,
        RowsHealth::Healthy => format!("A change of the rows {name} is blocked."),
        RowsHealth::Degraded => {
            let members = list(status.lacking().map(|member| &member.id), MAX_NAMED);
            format!("The rows {name} lack a copy on {members}, but their requests succeed.")
        }
        RowsHealth::Failing => format!("Requests for the rows {name} can fail."),
        RowsHealth::Unfounded => format!("The rows {name} are not founded, so their requests fail."),
        RowsHealth::Founding => format!("The rows {name} are being founded, so their requests wait."),
        _ => format!("The state of the rows {name} is unknown."),
    };
    let fails = matches!(status.health, RowsHealth::Failing | RowsHealth::Unfounded | RowsHealth::Founding);
    Some(Concern {
        health: if fails { Health::Failing } else { Health::Degraded },
        is_part_of_start: matches!(status.health, RowsHealth::Unknown | RowsHealth::Unfounded | RowsHealth::Founding),
        text,
    })
}
