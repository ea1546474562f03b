//! A bounded history of recent changes, for the overview page.
#![cfg_attr(not(feature = "pages"), allow(dead_code, reason = "only the pages read the history"))]

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use annulus_core::clock::Now;
use parking_lot::Mutex;

use super::disclosure::is_without_values;
use super::events::NodeEvent;

/// How long a change is kept.
pub(crate) const WINDOW: Duration = Duration::from_secs(15 * 60);

/// Changes of the same kind within this time share one entry, so that a large outage does not fill the history.
const GROUP_WITHIN: Duration = Duration::from_secs(10);

const MAX_ENTRIES: usize = 200;

/// Maximum subjects named in one entry. Further subjects are only counted.
const MAX_SUBJECTS: usize = 5;

/// Maximum characters of a title or a subject.
const MAX_CHARS: usize = 300;

/// Whether a change is for the better or the worse.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Impact {
    Good,
    Neutral,
    Warning,
    Bad,
}

/// One change, or several of the same kind.
#[derive(Clone, Debug)]
pub(crate) struct Change {
    /// The time of the first change in this entry.
    pub(crate) at: Now,
    pub(crate) impact: Impact,
    pub(crate) title: String,
    /// The affected members, instances or other objects. May be empty.
    pub(crate) subjects: Vec<String>,
    /// The number of subjects that are not named.
    pub(crate) more: usize,
    /// Whether the title or a subject can name a key of the application.
    pub(crate) can_name_keys: bool,
}

/// The changes within [`WINDOW`].
#[derive(Debug)]
pub(crate) struct RecentChanges {
    /// The changes, newest first.
    pub(crate) changes: Vec<Change>,
    /// Whether older changes within the window were dropped to limit the history's size.
    pub(crate) truncated: bool,
}

/// Records changes.
#[derive(Debug, Default)]
pub(crate) struct History(Mutex<Entries>);

#[derive(Debug, Default)]
struct Entries {
    /// Newest first.
    changes: VecDeque<Change>,
    /// The time of the newest change that was dropped for lack of space.
    dropped: Option<Instant>,
}

impl History {
    /// Records a change that names no key of the application. `subject` may be empty.
    pub(crate) fn record(&self, now: Now, impact: Impact, title: &str, subject: &str) {
        self.insert(now, impact, title, subject, false);
    }

    fn insert(&self, now: Now, impact: Impact, title: &str, subject: &str, can_name_keys: bool) {
        let title = truncate(title);
        let subject = truncate(subject);
        let mut entries = self.0.lock();
        for recent in entries.changes.iter_mut().take_while(|change| age(now, change.at.mono) < GROUP_WITHIN) {
            let is_named = recent.subjects.iter().any(|named| named == subject);
            if recent.title == title && recent.subjects.is_empty() == subject.is_empty() {
                if !is_named && !subject.is_empty() {
                    recent.add(subject);
                }
                return;
            }
            // Stop searching: merging into an older entry would put this subject's changes out of order.
            if is_named || subject.is_empty() {
                break;
            }
        }
        let subjects = if subject.is_empty() { Vec::new() } else { vec![subject.to_owned()] };
        entries.changes.push_front(Change {
            at: now,
            impact,
            title: title.to_owned(),
            subjects,
            more: 0,
            can_name_keys,
        });
        if entries.changes.len() > MAX_ENTRIES {
            entries.dropped = entries.changes.pop_back().map(|change| change.at.mono);
        }
    }

    /// Records an event, unless it is routine. The ring watcher records changes of instances, with their IDs.
    pub(super) fn record_event(&self, now: Now, event: &NodeEvent) {
        let can_name_keys = match event {
            NodeEvent::EntriesRefused { .. } | NodeEvent::Migration { .. } => true,
            NodeEvent::ProblemBegan { code, .. } | NodeEvent::ProblemEnded { code, .. } => !is_without_values(code),
            _ => false,
        };
        let record = |impact, title: &str, subject: &str| self.insert(now, impact, title, subject, can_name_keys);
        match event {
            NodeEvent::MemberJoined { name } => record(Impact::Good, "Joined the gossip cluster", name),
            NodeEvent::MemberSuspected { name } => record(Impact::Warning, "Stopped responding to probes", name),
            NodeEvent::MemberRecovered { name } => record(Impact::Good, "Responding to probes again", name),
            NodeEvent::MemberFailed { name } => record(Impact::Bad, "Declared dead in gossip", name),
            NodeEvent::MemberLeft { name } => record(Impact::Neutral, "Left the gossip cluster", name),
            NodeEvent::MemberConflict { name, .. } => record(Impact::Bad, "Name claimed by two members", name),
            NodeEvent::PartitionRingChanged { ring, .. } => record(Impact::Neutral, "Partition ring changed", ring),
            NodeEvent::EntriesRefused { key, .. } => {
                record(Impact::Warning, "Entries rejected because of their timestamps", key);
            }
            NodeEvent::RuntimeConfigChanged { .. } => record(Impact::Neutral, "Runtime file loaded", ""),
            NodeEvent::RuntimeConfigRefused { reason } => record(Impact::Bad, "Runtime file rejected", reason),
            // Skip gate events: gates open and close often, and the migration page already lists them.
            NodeEvent::Migration { step, what } if !step.starts_with("gate_") => {
                record(Impact::Neutral, &format!("Migration: {what}"), "");
            }
            NodeEvent::ProblemBegan { code, subject, .. } => {
                record(Impact::Bad, &format!("Problem {code} began"), subject);
            }
            NodeEvent::ProblemEnded { code, subject } => {
                record(Impact::Good, &format!("Problem {code} ended"), subject);
            }
            NodeEvent::ActorRestarted { actor, .. } => record(Impact::Warning, "Actor restarted", actor),
            _ => {}
        }
    }

    pub(crate) fn recent(&self, now: Now) -> RecentChanges {
        let entries = self.0.lock();
        let changes = entries.changes.iter().take_while(|change| age(now, change.at.mono) <= WINDOW);
        RecentChanges {
            changes: changes.cloned().collect(),
            truncated: entries.dropped.is_some_and(|at| age(now, at) <= WINDOW),
        }
    }
}

impl Change {
    fn add(&mut self, subject: &str) {
        if self.subjects.len() < MAX_SUBJECTS {
            self.subjects.push(subject.to_owned());
        } else {
            self.more += 1;
        }
    }
}

fn age(now: Now, at: Instant) -> Duration {
    now.mono.saturating_duration_since(at)
}

fn truncate(text: &str) -> &str {
    text.char_indices().nth(MAX_CHARS).map_or(text, |(end, _)| &text[..end])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn after(start: Now, seconds: u64) -> Now {
        let time = Duration::from_secs(seconds);
        Now { mono: start.mono + time, unix: start.unix + time }
    }

    fn lines(history: &History, now: Now) -> Vec<String> {
        let line = |change: &Change| format!("{} {} +{}", change.title, change.subjects.join(","), change.more);
        history.recent(now).changes.iter().map(line).collect()
    }

    #[test]
    fn equal_changes_share_an_entry_but_each_subject_stays_in_order() {
        let history = History::default();
        let start = Now::read();
        for number in 0..1000 {
            history.record(start, Impact::Bad, "died", &format!("n{number}"));
        }
        history.record(after(start, 1), Impact::Good, "joined", "n1");
        history.record(after(start, 2), Impact::Bad, "died", "n1");
        history.record(after(start, 20), Impact::Bad, "died", "n2");
        let expected = ["died n2 +0", "died n1 +0", "joined n1 +0", "died n0,n1,n2,n3,n4 +995"];
        assert_eq!(lines(&history, after(start, 20)), expected);
    }

    #[test]
    fn history_is_bounded_in_size_and_age_and_reports_what_it_dropped() {
        let history = History::default();
        let start = Now::read();
        for number in 0..=MAX_ENTRIES {
            history.record(start, Impact::Neutral, &format!("{number}{}", "ä".repeat(1000)), "");
        }
        let recent = history.recent(after(start, 900));
        assert_eq!((recent.changes.len(), recent.truncated), (MAX_ENTRIES, true));
        assert_eq!(recent.changes[0].title.chars().count(), MAX_CHARS);
        let later = history.recent(after(start, 901));
        assert_eq!((later.changes.len(), later.truncated), (0, false));
    }
}
