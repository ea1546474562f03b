//! The faults that follow from a status.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use crate::rows_status::{RowsHealth, RowsStatus};

/// A fault that a node reports as a problem.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fault {
    /// Whether requests can fail.
    pub fails_requests: bool,
    /// The cause, and what to do.
    pub text: String,
}

/// Distinguishes faults from joins, starts and restarts, which end by themselves.
#[derive(Debug, Default)]
pub struct FaultDetector {
    /// The present causes. Members count separately, so that a rolling restart is no fault.
    causes: BTreeMap<Cause, Onset>,
}

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Cause {
    Requests,
    Change,
    Disk(String),
}

#[derive(Clone, Copy, Debug)]
struct Onset {
    since: Instant,
    /// Stays set while the cause lasts, so that a disk which fails now and then is reported once.
    is_fault: bool,
}

impl FaultDetector {
    /// Returns the fault, if one of its causes has lasted for `grace`. Catching up may take any time.
    pub fn observe(&mut self, status: &RowsStatus, grace: Duration, now: Instant) -> Option<Fault> {
        let known = std::mem::take(&mut self.causes);
        let mut note = |cause: Cause, is_advancing: bool| {
            let mut onset = known.get(&cause).copied().unwrap_or(Onset { since: now, is_fault: false });
            onset.is_fault |= !is_advancing && now.saturating_duration_since(onset.since) >= grace;
            self.causes.insert(cause, onset);
        };
        for member in status.lacking() {
            note(Cause::Disk(member.disk.clone()), member.is_catching_up);
        }
        if status.obstacle().is_some() {
            note(Cause::Change, false);
        }
        if !status.serves() {
            note(Cause::Requests, false);
        }

        let has_lasted = self.causes.values().any(|onset| onset.is_fault);
        let summary = (status.health != RowsHealth::Healthy).then(|| status.summary.clone());
        let change = status.obstacle().map(|_| format!("a change cannot finish: {}", status.describe_change()));
        let text = summary.into_iter().chain(change).collect::<Vec<_>>().join(". Also, ");
        has_lasted.then_some(Fault { fails_requests: !status.serves(), text })
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;
    use crate::rows::decisions::survey::Survey;
    use crate::rows_status::{RowsChange, RowsMember};

    const GRACE: Duration = Duration::from_secs(60);

    fn healthy() -> RowsStatus {
        RowsStatus { health: RowsHealth::Healthy, ..RowsStatus::of("ring", "profiles", &Survey::default()) }
    }

    fn without(id: &str) -> RowsStatus {
        let member = RowsMember {
            id: id.to_owned(),
            zone: String::new(),
            disk: id.to_owned(),
            is_joining: false,
            is_leaving: false,
            problem: Some("it does not respond".to_owned()),
            is_catching_up: false,
            may_stop: true,
        };
        RowsStatus { health: RowsHealth::Degraded, members: vec![member], ..healthy() }
    }

    fn changing(obstacle: Option<&str>) -> RowsStatus {
        let change = RowsChange {
            description: "d joins".to_owned(),
            rows_copied: 1,
            rows_left: Some(7),
            waits_for: vec!["d".to_owned()],
            obstacle: obstacle.map(str::to_owned),
        };
        RowsStatus { change: Some(change), ..healthy() }
    }

    /// Returns the fault after the last status. The statuses are half a grace period apart.
    fn fault_after(statuses: &[RowsStatus]) -> Option<Fault> {
        let mut detector = FaultDetector::default();
        let mut now = Instant::now();
        let mut fault = None;
        for status in statuses {
            fault = detector.observe(status, GRACE, now);
            now += GRACE / 2;
        }
        fault
    }

    #[test]
    fn a_rolling_restart_is_no_fault_but_a_member_that_stays_behind_is() {
        assert_eq!(fault_after(&["a", "a", "b", "b", "c", "c"].map(without)), None);
        assert!(!fault_after(&["a", "a", "a"].map(without)).unwrap().fails_requests);
    }

    #[test]
    fn catching_up_is_no_fault_but_does_not_end_one() {
        let mut catching_up = without("a");
        catching_up.members[0].is_catching_up = true;
        assert_eq!(fault_after(&[without("a"), catching_up.clone(), catching_up.clone()]), None);
        assert!(fault_after(&[without("a"), catching_up.clone(), without("a"), catching_up]).is_some());
    }

    #[test]
    fn a_long_change_is_a_fault_only_with_an_obstacle() {
        assert_eq!(fault_after(&[None; 3].map(changing)), None);
        assert!(changing(None).is_fine());

        let blocked = [Some("d: its store fails"); 3].map(changing);
        let text = "a change cannot finish: d joins; 1 row copied, about 7 left; waits for d; blocked by d: its store \
                    fails";
        assert_eq!(fault_after(&blocked), Some(Fault { fails_requests: false, text: text.to_owned() }));
        assert!(!blocked[0].is_fine());
    }

    #[test]
    fn a_state_that_stays_unknown_is_a_fault() {
        let unknown = RowsStatus::of("ring", "profiles", &Survey::default());
        assert!(!unknown.is_fine());
        assert!(fault_after(&[unknown.clone(), unknown.clone(), unknown]).unwrap().fails_requests);
    }
}
