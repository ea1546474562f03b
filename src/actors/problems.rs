//! What is wrong on a node right now, in one place: for the log, the metrics, `/ready`, and whoever has to mend it.
//!
//! Whatever notices that something is not as it should be, although the node goes on, raises a problem here, under a
//! code that alerts can name and a subject (a member, a key, a file), and clears it when it is over. The log has a line
//! when it begins, one a minute while it lasts, and one when it is over; so nothing that is wrong can look healthy, and
//! nothing that is wrong many times a second can fill a disk.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

/// How often the log has a line about a problem that lasts.
const LOG_EVERY: Duration = Duration::from_secs(60);

/// Most problems that are kept apart. Others decide how many subjects there are; what is above is counted only.
const MOST: usize = 256;

/// What a problem means for the node's readiness.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Severity {
    /// The node serves; somebody should look.
    Warning,
    /// The node must not be given work: `/ready` answers 503 while the problem lasts.
    NotReady,
}

impl Severity {
    /// The name in status pages.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Warning => "warning",
            Self::NotReady => "not_ready",
        }
    }
}

/// Something that is wrong now.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Problem {
    /// Its kind, for alerts: the label of `annulus_problems`, listed in `docs/operations.md`.
    pub code: Cow<'static, str>,
    /// What it is about: the name of a member, ring, key, file, setting.
    pub subject: String,
    /// What is wrong, why it matters, and what to do.
    pub text: String,
    /// What it means for readiness.
    pub severity: Severity,
    /// For how long it has lasted, in milliseconds.
    pub for_ms: u64,
    /// How often it was noticed.
    pub times: u64,
}

impl Problem {
    /// Where to read on, if its code is not one of the application's own: the runbook of its alert, or else its row in
    /// `docs/operations.md`.
    #[must_use]
    pub fn url(&self) -> String {
        const DOCS: &str = "https://docs.rs/annulus/latest/annulus";
        let alert = match &*self.code {
            "actor_panicked" => "AnnulusActorRestarts",
            "runtime_config_refused" => "AnnulusBadRuntimeConfig",
            "clock_off" | "future_heartbeat" | "key_dated_ahead" => "AnnulusClockSkew",
            "id_taken" | "entry_overwritten" | "name_taken" => "AnnulusDuplicateId",
            "foreign_label" | "foreign_keys" => "AnnulusForeignLabel",
            "owns_nothing" => "AnnulusInstanceOwnsNothing",
            "too_few_instances" => "AnnulusLookupsFail",
            "mirror_behind" => "AnnulusMirrorLag",
            "fleet_on_other_store" => "AnnulusPhasesDisagree",
            "store_lost" | "primary_refuses_writes" => "AnnulusStoreFailure",
            "udp_blocked" | "direct_path_lost" | "broadcasts_lost" => "AnnulusUdpBlocked",
            code => return format!("{DOCS}/operations/index.html#{code}"),
        };
        format!("{DOCS}/runbooks/index.html#{}", alert.to_lowercase())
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

/// The problems of one node. Shared by all of its shared.
#[derive(Debug, Default)]
pub(crate) struct ProblemBoard(Mutex<Board>);

#[derive(Debug, Default)]
struct Board {
    current: BTreeMap<(&'static str, String), Current>,
    /// How often a problem began, by code.
    begun: BTreeMap<&'static str, u64>,
    /// Problems for which there was no room.
    unlisted: u64,
}

#[derive(Debug)]
struct Current {
    text: String,
    severity: Severity,
    since: Instant,
    logged: Instant,
    /// It is over by itself at this time, unless it is raised again.
    until: Option<Instant>,
    times: u64,
}

/// What of a problem that was noted others should hear.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Noted {
    /// A problem began.
    Begun,
    /// It lasts, and the log has not heard of it for a while.
    Lasts,
    /// Nothing new.
    Nothing,
}

impl ProblemBoard {
    /// Notes a problem that lasts until it is cleared; with `lasts`, until it was not raised again for that long.
    pub(super) fn note(
        &self,
        now: Instant,
        (code, subject): (&'static str, &str),
        text: String,
        severity: Severity,
        lasts: Option<Duration>,
    ) -> Noted {
        let mut board = self.0.lock();
        let until = lasts.map(|lasts| now + lasts);
        if let Some(current) = board.current.get_mut(&(code, subject.to_owned())) {
            (current.text, current.severity, current.until) = (text, severity, until);
            current.times += 1;
            if now.saturating_duration_since(current.logged) < LOG_EVERY {
                return Noted::Nothing;
            }
            current.logged = now;
            return Noted::Lasts;
        }
        if board.current.len() >= MOST {
            board.unlisted += 1;
            return Noted::Nothing;
        }
        *board.begun.entry(code).or_default() += 1;
        let current = Current { text, severity, since: now, logged: now, until, times: 1 };
        board.current.insert((code, subject.to_owned()), current);
        Noted::Begun
    }

    /// Ends a problem. Whether there was one.
    pub(super) fn end(&self, code: &'static str, subject: &str) -> bool {
        let mut board = self.0.lock();
        board.current.remove(&(code, subject.to_owned())).is_some()
    }

    /// Ends what was not raised again in its time; returns what that was.
    pub(super) fn expire(&self, now: Instant) -> Vec<(&'static str, String)> {
        let mut board = self.0.lock();
        let over: Vec<_> = board
            .current
            .iter()
            .filter(|(_, current)| current.until.is_some_and(|until| until <= now))
            .map(|(key, _)| key.clone())
            .collect();
        for key in &over {
            board.current.remove(key);
        }
        over
    }

    /// All that is wrong, by code and subject.
    pub(crate) fn list(&self, now: Instant) -> Vec<Problem> {
        let board = self.0.lock();
        let lasting = |current: &Current| current.until.is_none_or(|until| until > now);
        let millis = |since| u64::try_from(now.saturating_duration_since(since).as_millis()).unwrap_or(u64::MAX);
        board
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

    /// How often a problem began, by code, and how many found no room here.
    pub(crate) fn begun(&self) -> (BTreeMap<&'static str, u64>, u64) {
        let board = self.0.lock();
        (board.begun.clone(), board.unlisted)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);
    const WARNING: Severity = Severity::Warning;

    #[test]
    fn a_problem_is_told_when_it_begins_once_a_minute_and_not_in_between() {
        let (problems, start) = (ProblemBoard::default(), Instant::now());
        let note = |at| problems.note(start + SECOND * at, ("flap", "n"), format!("at {at}"), WARNING, None);
        assert_eq!(note(0), Noted::Begun);
        assert_eq!(note(59), Noted::Nothing);
        assert_eq!(note(60), Noted::Lasts);
        assert_eq!(note(61), Noted::Nothing);
        let listed = problems.list(start + SECOND * 62);
        assert_eq!(listed.len(), 1);
        assert_eq!((listed[0].text.as_str(), listed[0].for_ms, listed[0].times), ("at 61", 62_000, 4));
        assert!(problems.end("flap", "n"));
        assert!(!problems.end("flap", "n"), "it is over already");
        assert!(problems.list(start + SECOND * 62).is_empty());
        assert_eq!(note(63), Noted::Begun);
        assert_eq!(problems.begun().0["flap"], 2);
    }

    #[test]
    fn what_is_not_seen_again_in_its_time_is_over() {
        let (problems, start) = (ProblemBoard::default(), Instant::now());
        problems.note(start, ("flap", "n"), String::new(), WARNING, Some(SECOND * 90));
        problems.note(start + SECOND * 60, ("flap", "n"), String::new(), WARNING, Some(SECOND * 90));
        assert!(problems.expire(start + SECOND * 149).is_empty());
        assert_eq!(problems.list(start + SECOND * 149).len(), 1);
        assert!(problems.list(start + SECOND * 150).is_empty());
        assert_eq!(problems.expire(start + SECOND * 150), [("flap", "n".to_owned())]);
    }

    #[test]
    fn there_is_room_for_a_bounded_number_of_subjects() {
        let (problems, start) = (ProblemBoard::default(), Instant::now());
        for number in 0..2 * MOST {
            problems.note(start, ("stranger", &number.to_string()), String::new(), WARNING, None);
        }
        assert_eq!(problems.list(start).len(), MOST);
        assert_eq!(problems.begun().1, MOST as u64);
    }
}
