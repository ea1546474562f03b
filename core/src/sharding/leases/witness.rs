//! Checks that a joining node uses the same store as its peers. A copy has the same content, but receives no renewals.
//!
//! The joining node reads the session of an established peer, its *witness*, and then publishes a query. The witness
//! reads the table, renews its session, and publishes an answer. If the joining node sees the session renewed, both use
//! one store. If the session is unchanged after the answer, and the table has not moved, they do not.

use std::collections::BTreeMap;
use std::time::Duration;

use super::request::{Operation, Response};
use super::{Goal, Leases};
use crate::claims::lease_record::{Content, Lane, Record};

/// An established peer, as its claim describes it.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(in crate::sharding) struct Witness {
    pub(in crate::sharding) instance: String,
    pub(in crate::sharding) session: u64,
    pub(in crate::sharding) answered: bool,
}

/// The joining node's side of the check.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Joining {
    /// By session. Probes are never dropped, because an answer refers to the first read.
    probes: BTreeMap<u64, Probe>,
    /// A witness whose renewal is missing, and whether a read of the table has begun since.
    suspect: Option<(Witness, bool)>,
    /// The instance that is known to use another store.
    foreign: Option<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Probe {
    /// The first read: the session's version unless it was absent or revoked, and the witness at that time.
    first: Option<(Option<u64>, Witness)>,
    /// The witness when the read in flight was sent.
    sent: Option<Witness>,
    next: Duration,
}

/// The witness's side of the check: the progress of each query.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(in crate::sharding) struct Answers(BTreeMap<u32, Progress>);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Progress {
    Received,
    Reading,
    Read,
    Renewing,
    Renewed,
}

impl Answers {
    pub(in crate::sharding) fn ready(&self) -> impl Iterator<Item = u32> {
        self.0.iter().filter(|(_, progress)| **progress == Progress::Renewed).map(|(query, _)| *query)
    }

    pub(super) fn has(&self, progress: Progress) -> bool {
        self.0.values().any(|one| *one == progress)
    }

    pub(super) fn advance(&mut self, from: Progress, to: Progress) {
        self.0.values_mut().filter(|one| **one == from).for_each(|one| *one = to);
    }
}

impl Leases {
    pub(in crate::sharding) const fn is_joining(&self) -> bool {
        self.joining.is_some()
    }

    /// Returns `true` if this node has read a witness's session, and may therefore publish its query.
    pub(in crate::sharding) fn has_probed(&self, session: u64) -> bool {
        self.joining.as_ref().and_then(|joining| joining.probes.get(&session)).is_some_and(|one| one.first.is_some())
    }

    pub(super) fn probe_times(&self) -> impl Iterator<Item = Duration> {
        self.joining.iter().flat_map(|joining| joining.probes.values()).map(|probe| probe.next)
    }

    pub(super) fn step_witnesses(&mut self, now: Duration, goal: &Goal) {
        let progress = |query: &u32| (*query, self.answers.0.get(query).copied().unwrap_or(Progress::Received));
        self.answers.0 = goal.queries.iter().map(progress).collect();
        self.dirty |= self.answers.has(Progress::Received);
        for witness in &goal.witnesses {
            let Some(joining) = self.joining.as_mut().filter(|_| self.located) else { return };
            let probe = joining.probes.entry(witness.session).or_default();
            if probe.sent.is_none() && now >= probe.next {
                probe.sent = Some(witness.clone());
                self.send(self.home, Lane::Probe(witness.session), Operation::Read);
            }
        }
    }

    pub(super) fn on_probe_response(&mut self, now: Duration, id: u64, response: Response) {
        let next = now + self.poll_interval() / if self.refusal.is_some() { 1 } else { 8 };
        let Some(joining) = &mut self.joining else { return };
        let Some(probe) = joining.probes.get_mut(&id) else { return };
        let Some(witness) = probe.sent.take() else { return };
        probe.next = next;
        let version = match response {
            Response::Found(Record(Content::Session(found)), version) => (!found.revoked).then_some(version),
            Response::Absent => None,
            _ => return,
        };
        let Some((first, earlier)) = &probe.first else {
            probe.first = Some((version, witness));
            return;
        };
        let has_answered = witness.answered && !earlier.answered;
        if version == *first && has_answered {
            joining.suspect.get_or_insert((witness, false));
            self.refresh();
        } else if version != *first && version.is_some() {
            self.joining = None;
        }
    }

    /// Records that a read of the table begins.
    pub(super) fn note_table_read(&mut self) {
        self.answers.advance(Progress::Received, Progress::Reading);
        if let Some(Joining { suspect: Some((_, is_reading)), .. }) = &mut self.joining {
            *is_reading = true;
        }
    }

    /// Records that the read has found the table. Returns the instance that is known to use another store, if any.
    pub(super) fn note_table_found(&mut self) -> Option<String> {
        self.answers.advance(Progress::Reading, Progress::Read);
        let joining = self.joining.as_mut()?;
        if let Some((witness, _)) = joining.suspect.take_if(|(_, is_reading)| *is_reading) {
            joining.foreign.get_or_insert(witness.instance);
        }
        joining.foreign.clone()
    }
}
