//! The registry of a node's active problems, used by the log, the metrics, `/ready` and operators.
//!
//! Code that detects a non-fatal fault raises a problem and clears it when the fault is resolved. A problem is
//! identified by a code, which alerts can match, and a subject such as a member, key or file. It is logged when it
//! begins, once a minute while it lasts, and when it ends. Faults thus stay visible without flooding the log.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

/// Interval between log lines for a persisting problem.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// Maximum active problems. Peers control the number of subjects, so any further problems are only counted.
const MAX_PROBLEMS: usize = 256;

/// The effect of a problem on the node's readiness.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Severity {
    /// The node keeps serving, but an operator should investigate.
    Warning,
    /// The node must not receive traffic: `/ready` returns 503 while the problem lasts.
    NotReady,
}

impl Severity {
    /// Returns the name shown on status pages.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Warning => "warning",
            Self::NotReady => "not_ready",
        }
    }
}

/// An active problem on a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Problem {
    /// The problem code. It is a label of the `annulus_problems` metric; see [`ProblemCode`](crate::ProblemCode).
    pub code: Cow<'static, str>,
    /// The affected member, ring, key, file or setting. May be empty.
    pub subject: String,
    /// What is wrong, why it matters, and what to do.
    pub text: String,
    /// The effect on readiness.
    pub severity: Severity,
    /// Time since the problem began, in milliseconds.
    pub for_ms: u64,
    /// Number of times that the problem has been raised since it began.
    pub times: u64,
}

impl Problem {
    /// Returns the URL of the page that explains the problem, such as `/explain/store_lost`. It is relative to the
    /// address at which the node serves its pages.
    #[must_use]
    pub fn url(&self) -> String {
        format!("/explain/{}", self.code)
    }
}

impl std::fmt::Display for Problem {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.subject.as_str() {
            "" => write!(f, "{}: {}", self.code, self.text),
            subject => write!(f, "{} ({subject}): {}", self.code, self.text),
        }
    }
}

/// The problems of one node, shared by all of its actors.
#[derive(Debug, Default)]
pub(crate) struct ProblemRegistry(Mutex<Registry>);

#[derive(Debug, Default)]
struct Registry {
    current: BTreeMap<(&'static str, String), ActiveProblem>,
    /// Number of times that a problem began, by code.
    begun: BTreeMap<&'static str, u64>,
    /// Number of problems dropped because the registry was full.
    unlisted: u64,
}

#[derive(Debug)]
struct ActiveProblem {
    text: String,
    severity: Severity,
    since: Instant,
    logged: Instant,
    /// The time at which the problem expires unless it is raised again.
    until: Option<Instant>,
    times: u64,
}

/// Indicates whether a raised problem should be logged.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum RaiseOutcome {
    /// The problem is new.
    New,
    /// The problem persists and is due to be logged again.
    LogAgain,
    /// Nothing to log.
    Suppressed,
}

impl ProblemRegistry {
    /// Records a problem. It stays active until it is cleared or, if `lasts` is set, until it has not been raised for
    /// that long.
    pub(crate) fn record(
        &self,
        now: Instant,
        (code, subject): (&'static str, &str),
        text: String,
        severity: Severity,
        lasts: Option<Duration>,
    ) -> RaiseOutcome {
        let mut registry = self.0.lock();
        let until = lasts.map(|lasts| now + lasts);
        if let Some(current) = registry.current.get_mut(&(code, subject.to_owned())) {
            current.text = text;
            current.severity = severity;
            current.until = until;
            current.times += 1;
            if now.saturating_duration_since(current.logged) < LOG_INTERVAL {
                return RaiseOutcome::Suppressed;
            }
            current.logged = now;
            return RaiseOutcome::LogAgain;
        }
        if registry.current.len() >= MAX_PROBLEMS {
            registry.unlisted += 1;
            return RaiseOutcome::Suppressed;
        }
        *registry.begun.entry(code).or_default() += 1;
        let current = ActiveProblem { text, severity, since: now, logged: now, until, times: 1 };
        registry.current.insert((code, subject.to_owned()), current);
        RaiseOutcome::New
    }

    /// Ends a problem and returns whether it was active.
    pub(crate) fn end(&self, code: &'static str, subject: &str) -> bool {
        let mut registry = self.0.lock();
        registry.current.remove(&(code, subject.to_owned())).is_some()
    }

    /// Returns whether a problem with this code is active, for any subject.
    pub(crate) fn contains(&self, code: &str) -> bool {
        self.0.lock().current.keys().any(|(active, _)| *active == code)
    }

    /// Removes and returns the expired problems.
    pub(crate) fn expire(&self, now: Instant) -> Vec<(&'static str, String)> {
        let mut registry = self.0.lock();
        let over: Vec<_> = registry
            .current
            .iter()
            .filter(|(_, current)| current.until.is_some_and(|until| until <= now))
            .map(|(key, _)| key.clone())
            .collect();
        for key in &over {
            registry.current.remove(key);
        }
        over
    }

    /// Returns all active problems, ordered by code and subject.
    pub(crate) fn list(&self, now: Instant) -> Vec<Problem> {
        let registry = self.0.lock();
        let lasting = |current: &ActiveProblem| current.until.is_none_or(|until| until > now);
        let millis = |since| u64::try_from(now.saturating_duration_since(since).as_millis()).unwrap_or(u64::MAX);
        registry
            .current
            .iter()
            .filter(|(_, current)| lasting(current))
            .map(|((code, subject), current)| Problem {
                code: Cow::Borrowed(code),
                subject: subject.clone(),
                text: current.text.clone(),
                severity: current.severity,
                for_ms: millis(current.since),
                times: current.times,
            })
            .collect()
    }

    /// Returns how often a problem began, by code, and the number of problems dropped because the registry was full.
    pub(crate) fn begun(&self) -> (BTreeMap<&'static str, u64>, u64) {
        let registry = self.0.lock();
        (registry.begun.clone(), registry.unlisted)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);
    const WARNING: Severity = Severity::Warning;

    #[test]
    fn problem_is_reported_at_onset_and_then_once_a_minute() {
        let problems = ProblemRegistry::default();
        let start = Instant::now();
        let record = |at| problems.record(start + SECOND * at, ("flap", "n"), format!("at {at}"), WARNING, None);
        assert_eq!(record(0), RaiseOutcome::New);
        assert_eq!(record(59), RaiseOutcome::Suppressed);
        assert_eq!(record(60), RaiseOutcome::LogAgain);
        assert_eq!(record(61), RaiseOutcome::Suppressed);
        let listed = problems.list(start + SECOND * 62);
        assert_eq!(listed.len(), 1);
        assert_eq!((listed[0].text.as_str(), listed[0].for_ms, listed[0].times), ("at 61", 62_000, 4));
        assert!(problems.end("flap", "n"));
        assert!(!problems.end("flap", "n"), "the problem already ended");
        assert!(problems.list(start + SECOND * 62).is_empty());
        assert_eq!(record(63), RaiseOutcome::New);
        assert_eq!(problems.begun().0["flap"], 2);
    }

    #[test]
    fn problem_expires_unless_seen_again_within_its_ttl() {
        let problems = ProblemRegistry::default();
        let start = Instant::now();
        problems.record(start, ("flap", "n"), String::new(), WARNING, Some(SECOND * 90));
        problems.record(start + SECOND * 60, ("flap", "n"), String::new(), WARNING, Some(SECOND * 90));
        assert!(problems.expire(start + SECOND * 149).is_empty());
        assert_eq!(problems.list(start + SECOND * 149).len(), 1);
        assert!(problems.list(start + SECOND * 150).is_empty());
        assert_eq!(problems.expire(start + SECOND * 150), [("flap", "n".to_owned())]);
    }

    #[test]
    fn number_of_problem_subjects_is_bounded() {
        let problems = ProblemRegistry::default();
        let start = Instant::now();
        for number in 0..2 * MAX_PROBLEMS {
            problems.record(start, ("stranger", &number.to_string()), String::new(), WARNING, None);
        }
        assert_eq!(problems.list(start).len(), MAX_PROBLEMS);
        assert_eq!(problems.begun().1, MAX_PROBLEMS as u64);
    }
}
